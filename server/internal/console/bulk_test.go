package console

import (
	"html"
	"net/http"
	"net/http/httptest"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

func testReplay(t *testing.T, b *replicatest.Replica, h http.Handler) {
	t.Helper()
	ctx := t.Context()
	_, err := b.EnqueueOne(ctx, access.Caller{}, storage.NewMessage{Queue: "done"})
	require.NoError(t, err)
	res, err := b.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "done"})
	require.NoError(t, err)
	_, _, err = b.SettleOne(ctx, access.Caller{}, broker.Settlement{Queue: "done", Claim: api.RefOf(res.Messages[0]), Action: storage.ActionComplete})
	require.NoError(t, err)
	send := func(method, target string) string {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, method, target, nil))
		return w.Body.String()
	}

	require.Contains(t, send("GET", "/messages?queue=done&state=completed"), "Replay")
	confirm := regexp.MustCompile(`/bulk/run[^"]+`).FindString(send("POST", "/bulk/preview?queue=done&op=replay"))
	for range 2 {
		require.Contains(t, send("POST", html.UnescapeString(confirm)), "Replayed 1 message.")
	}
	ms, _, err := b.ListMessages(ctx, access.Caller{}, admin.ListRequest{Queue: "done"})
	require.NoError(t, err)
	require.Len(t, ms, 2)
}
