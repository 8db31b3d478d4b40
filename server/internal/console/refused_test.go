package console

import (
	"context"
	"database/sql"
	"net/http"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
)

// Rules: E15
func TestRefused_MessagesAreShownToPermittedUsers(t *testing.T) {
	ctx, cfg, path := t.Context(), options.Default(), filepath.Join(t.TempDir(), "q.db")
	store, err := sqlite.Open(ctx, sqlite.Config{Path: path})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	_, err = store.CreateQueue(ctx, "mine.existing", cfg.QueueDefaults, 0)
	require.NoError(t, err)
	missing := "mine." + hostile
	db, err := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(60000)")
	require.NoError(t, err)
	for _, queue := range []string{"mine.existing", missing, "secret"} {
		_, err = db.ExecContext(ctx, `INSERT INTO incoming (queue, payload, idempotency_key) VALUES (?, x'6869', ?)`, queue, hostile)
		require.NoError(t, err)
	}
	require.NoError(t, db.Close())
	_, err = store.Ingest(ctx, storage.IngestParams{Rows: storage.IncomingFilter{Limit: 3}, MaxPayloadBytes: 1})
	require.NoError(t, err)

	b := replicatest.Attach(t, store).Start()
	rl := newRelay(b, &relay.Config{})
	h := New(withParts(b, rl, Config{
		Authenticate: func(r *http.Request) (access.Caller, error) {
			grant := auth.Grant{Role: auth.Role(r.Header.Get("Role")), Pattern: "mine.*"}
			return access.Caller{Principal: &auth.Principal{Name: "user", Grants: []auth.Grant{grant}}}, nil
		},
		Report: func(_ context.Context, err error) (int, *api.Error) {
			return http.StatusBadRequest, api.AsError(err)
		},
	}))
	send := func(role, method, path, queue string) string {
		w, r := httptest.NewRecorder(), httptest.NewRequestWithContext(ctx, method, link(path, "queue", queue), nil)
		r.Header.Set("Role", role)
		h.ServeHTTP(w, r)
		return w.Body.String()
	}
	// await returns a page once it shows the text. Its first version may lack data that is loading.
	await := func(role, path, queue, text string) (page string) {
		t.Helper()
		require.Eventually(t, func() bool {
			page = send(role, "GET", path, queue)
			return strings.Contains(page, text)
		}, time.Minute, 10*time.Millisecond, "%s shows %q", path, text)
		require.NotContains(t, page, "secret")
		require.NotContains(t, page, "<img src=x")
		return page
	}
	await("observer", "/", "", "<bdi>mine.&lt;img")
	await("observer", "/refused", "", "the payload has 2 bytes")
	require.NotContains(t, await("observer", "/queue", "mine.existing", "refused 1 message"), "Retry all")
	require.NotContains(t, await("observer", "/refused", missing, "the queue does not exist"), "Retry all")
	require.Contains(t, send("observer", "POST", "/refused/retry", missing), "PERMISSION_DENIED")

	await("operator", "/queue", "mine.existing", "Retry all")
	await("operator", "/refused", missing, "Retry all")

	// This server creates queues, so the retry succeeds.
	await("admin", "/refused", missing, "Retry all")
	send("admin", "POST", "/refused/retry", missing)
	await("admin", "/refused", missing, "No refused messages")
	await("admin", "/messages", missing, "/message?id=")
}
