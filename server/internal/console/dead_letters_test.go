package console

import (
	"fmt"
	"html"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

func testErrorGroups(t *testing.T, b *replicatest.Replica, h http.Handler) {
	t.Helper()
	const queue = "charges"
	ctx, anyone := t.Context(), access.Caller{}
	kill := func(n int, cause string) {
		_, err := b.Enqueue(ctx, anyone, slices.Repeat([]storage.NewMessage{{Queue: queue}}, n))
		require.NoError(t, err)
		for i := range n {
			res, err := b.Claim(ctx, anyone, broker.ClaimRequest{Queue: queue, Lease: time.Hour})
			require.NoError(t, err)
			_, _, err = b.SettleOne(ctx, anyone, broker.Settlement{
				Queue: queue, Claim: api.RefOf(res.Messages[0]), Action: storage.ActionDeadLetter,
				Error: fmt.Sprintf("could not charge the customer for order %d: %s", i, cause),
			})
			require.NoError(t, err)
		}
	}
	kill(3, "card expired twice")
	kill(20, "gateway timeout")
	kill(1000, "card expired")
	send := func(method, target string) string {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(ctx, method, target, nil))
		return html.UnescapeString(w.Body.String())
	}
	var page string
	require.Eventually(t, func() bool {
		page = send("GET", "/dead-letters?queue="+queue)
		return strings.Contains(page, "card expired")
	}, time.Minute, time.Millisecond)
	find := func(text, pattern string) string {
		target := regexp.MustCompile(pattern).FindString(text)
		require.NotEmpty(t, target, pattern)
		return target
	}
	act := func(op, cause string) string {
		preview := send("POST", find(page, `/bulk/preview\?op=`+op+`[^"]+`+regexp.QuoteMeta(cause)+`%22[^"]+`))
		return send("POST", find(preview, `/bulk/run[^"]+`))
	}

	list := send("GET", find(page, `/messages\?[^"]+gateway[^"]+`))
	require.Equal(t, 20, strings.Count(list, `type="checkbox"`), "the older group is on the first page")
	require.NotContains(t, list, "card expired")
	require.Contains(t, act("purge", "card+expired"), "Purged 1,000 messages")
	require.Contains(t, act("redrive", "gateway+timeout"), "Returned 20 messages")
	left, _, err := b.ListMessages(ctx, anyone, admin.ListRequest{Queue: queue, Filter: api.Filter{States: []storage.State{storage.StateDead}}})
	require.NoError(t, err)
	require.Len(t, left, 3)
	for _, m := range left {
		require.Contains(t, m.LastError, "twice")
	}
}
