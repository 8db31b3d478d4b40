package console

import (
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

func testGroups(t *testing.T, b *replicatest.Replica, h http.Handler) {
	t.Helper()
	const queue = "grouped"
	ctx, anyone := t.Context(), access.Caller{}
	_, err := b.CreateQueue(ctx, anyone, api.QueueSpec{Name: queue, Settings: api.Settings{
		MaxInFlightPerGroup: new(int32(1)),
		GroupOverrides:      new(storage.NewGroupOverrides(map[string]storage.GroupLimit{"": {MaxInFlight: 1234}, "idle " + hostile: {MaxClaimsPerSecond: 0.025}})),
	}})
	require.NoError(t, err)
	member := storage.NewMessage{Queue: queue, GroupKey: hostile, Batch: storage.BatchRef{Queue: queue, Key: hostile}}
	debounced := storage.NewMessage{Queue: queue, OrderingKey: "k", ReplacePending: true, Delay: time.Hour}
	sent, err := b.Enqueue(ctx, anyone, []storage.NewMessage{member, member, {Queue: queue, AfterBatch: hostile}, debounced, debounced})
	require.NoError(t, err)
	claimed, err := b.Claim(ctx, anyone, broker.ClaimRequest{Queue: queue, Lease: time.Hour})
	require.NoError(t, err)
	saved := storage.Checkpoint{Data: []byte("page 7"), HasData: true, Progress: "70% " + hostile, HasProgress: true}
	_, err = b.Renew(ctx, anyone, queue, []broker.Renewal{{Claim: api.RefOf(claimed.Messages[0]), Checkpoint: saved}})
	require.NoError(t, err)

	get := func(path string, params ...any) string {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodGet, link(path, append(params, "queue", queue)...), nil))
		return w.Body.String()
	}
	message := func(i int, params ...any) string {
		return get("/message", append(params, "id", wireid.Message(sent.Items[i].Ref))...)
	}
	require.Eventually(t, func() bool { return strings.Contains(get("/queue"), "Largest groups") }, time.Minute, time.Millisecond)
	for want, page := range map[string]string{
		"Group limit reached":       get("/queue"),
		"70% &lt;img":               get("/messages", "group", hostile),
		"Progress":                  message(0),
		"page 7":                    message(0, "payload", "1"),
		"Waiting for a slot":        message(1),
		"Callback of batch":         message(2),
		"2 unfinished, 0 completed": message(1),
		"Batch &lt;img":             get("/messages", "batch", hostile),
		"After batch &lt;img":       get("/messages", "after_batch", hostile),
		"Replaced by":               message(3),
	} {
		require.Contains(t, page, want)
		require.NotContains(t, page, "<img src=x", want)
	}
	require.NotContains(t, message(0), "page 7")
	require.NotContains(t, get("/messages", "batch", hostile), "After batch")
	require.Regexp(t, `(?s)Group overrides.*\(default\).*>1,234<.*Not overridden.*idle &lt;img.*Not overridden.*>0\.025<`, get("/queue"))

	copied := httptest.NewRecorder()
	h.ServeHTTP(copied, httptest.NewRequestWithContext(ctx, http.MethodPost, link("/enqueue", "queue", queue, "copy", wireid.Message(sent.Items[2].Ref)), nil))
	require.Contains(t, copied.Body.String(), "would not wait for its batch")

	copied = httptest.NewRecorder()
	h.ServeHTTP(copied, httptest.NewRequestWithContext(ctx, http.MethodPost, link("/enqueue", "queue", queue, "copy", wireid.Message(sent.Items[3].Ref)), nil))
	require.Equal(t, http.StatusSeeOther, copied.Code, copied.Body)
	require.NotContains(t, message(4), "Replaced by", "a copy of the old version must not cancel the new one")

	overrides := func(path, group string) map[string]storage.GroupLimit {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodPost, link(path, "queue", queue, "group", group), nil))
		require.Equal(t, http.StatusSeeOther, w.Code, w.Body)
		q, err := b.GetQueue(ctx, anyone, queue)
		require.NoError(t, err)
		return q.GroupOverrides.Map()
	}
	require.Equal(t, storage.GroupLimit{MaxInFlight: 1234, Paused: true}, overrides("/group/pause", "")[""])
	require.Len(t, overrides("/group/pause", hostile), 3)
	require.Regexp(t, `(?s)Paused groups.*\(default\).*Resume group.*&lt;img`, get("/settings"))
	require.Len(t, overrides("/group/resume", hostile), 2)
	require.Equal(t, storage.GroupLimit{MaxInFlight: 1234}, overrides("/group/resume", "")[""])
}
