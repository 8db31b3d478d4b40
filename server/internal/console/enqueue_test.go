package console

import (
	"html"
	"net/http"
	"net/http/httptest"
	"net/url"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

// submitted returns the fields of a page as a browser submits them, with its changes to line breaks.
func submitted(page string) url.Values {
	form := url.Values{}
	for _, m := range regexp.MustCompile(`<input [^>]*name="(\w+)" value="([^"]*)"`).FindAllStringSubmatch(page, -1) {
		form.Set(m[1], strings.NewReplacer("\r", "", "\n", "").Replace(html.UnescapeString(m[2])))
	}
	for _, m := range regexp.MustCompile(`<textarea [^>]*name="(\w+)"[^>]*>\n?([^<]*)`).FindAllStringSubmatch(page, -1) {
		form.Set(m[1], regexp.MustCompile(`\r\n|\r|\n`).ReplaceAllString(html.UnescapeString(m[2]), "\r\n"))
	}
	if strings.Contains(page, `"base64" selected`) {
		form.Set("encoding", "base64")
	}
	return form
}

func testCopy(t *testing.T, b *replicatest.Replica, h http.Handler) {
	t.Helper()
	ctx := t.Context()
	for queue, payload := range map[string]string{
		"copy binary":      "\x00\xff\r\n",
		"copy line breaks": "\na\r\nb\rc\n" + hostile,
		"copy large":       strings.Repeat("\xff", maxFormBytes),
	} {
		original := storage.NewMessage{
			Queue: queue, Payload: []byte(payload), ContentType: "application/json", OrderingKey: "a\nb", Priority: 3, IdempotencyKey: "once",
			Attributes: map[string]string{storage.TaskAttribute: "charge", "note": "x\r\n" + hostile},
		}
		_, err := b.EnqueueOne(ctx, access.Caller{}, original)
		require.NoError(t, err)
		res, err := b.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: queue})
		require.NoError(t, err)
		_, _, err = b.SettleOne(ctx, access.Caller{}, broker.Settlement{Queue: queue, Claim: api.RefOf(res.Messages[0]), Action: storage.ActionDeadLetter})
		require.NoError(t, err)

		address := link("/enqueue", "queue", queue, "copy", wireid.Message(res.Messages[0].Message.Ref))
		form := httptest.NewRecorder()
		h.ServeHTTP(form, httptest.NewRequestWithContext(ctx, http.MethodGet, address, nil))
		for _, done := range []string{"done=enqueued", "done=duplicate"} {
			w := httptest.NewRecorder()
			r := httptest.NewRequestWithContext(ctx, http.MethodPost, address, strings.NewReader(submitted(form.Body.String()).Encode()))
			r.Header.Set("Content-Type", "application/x-www-form-urlencoded")
			h.ServeHTTP(w, r)
			require.Contains(t, w.Header().Get("Location"), done, queue)
		}

		ms, _, err := b.ListMessages(ctx, access.Caller{}, admin.ListRequest{Queue: queue, IncludePayload: true})
		require.NoError(t, err)
		require.Len(t, ms, 2)
		require.Equal(t, storage.StateDead, ms[1].State)
		m := &ms[0]
		copied := storage.NewMessage{
			Queue: queue, Payload: m.Payload, ContentType: m.ContentType, OrderingKey: m.OrderingKey, Priority: m.Priority, IdempotencyKey: "once",
			Attributes: m.Attributes,
		}
		require.Equal(t, original, copied)
	}
}

func testCopyOfBlockingVersion(t *testing.T, b *replicatest.Replica, h http.Handler) {
	t.Helper()
	const queue = "copy of a blocking version"
	ctx, anyone := t.Context(), access.Caller{}
	_, err := b.CreateQueue(ctx, anyone, api.QueueSpec{Name: queue, Settings: api.Settings{Ordering: new(storage.OrderingBlockOnDead)}})
	require.NoError(t, err)
	_, err = b.EnqueueOne(ctx, anyone, storage.NewMessage{Queue: queue, Payload: []byte("wrong"), OrderingKey: "k", ReplacePending: true})
	require.NoError(t, err)
	original := b.Poll(queue, "w", 1)[0]
	require.NoError(t, b.Apply(broker.Settlement{Queue: queue, Claim: api.RefOf(original), Action: storage.ActionDeadLetter}))

	address := link("/enqueue", "queue", queue, "copy", wireid.Message(original.Message.Ref), "payload", "corrected")
	w := httptest.NewRecorder()
	h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, http.MethodPost, address, nil))
	require.Contains(t, w.Header().Get("Location"), "done=enqueued")
	require.Empty(t, b.Poll(queue, "w", 1))

	dead := api.Filter{States: []storage.State{storage.StateDead}}
	purged, err := b.Purge(ctx, anyone, admin.BulkRequest{Queue: queue, Filter: dead, All: true})
	require.NoError(t, err)
	require.EqualValues(t, 1, purged.Count)
	claimed := b.Poll(queue, "w", 1)
	require.Len(t, claimed, 1)
	require.Equal(t, "corrected", string(claimed[0].Message.Payload))
}
