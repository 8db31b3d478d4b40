package postgres_test

import (
	"context"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// A concurrent claim can briefly lock hundreds of leased rows. Settlements and renewals of those
// rows must be retried as a batch, not one by one (S7, R1).
//
// Rules: S7
func TestLockedRows_AreRetriedAsBatch(t *testing.T) {
	const n = 300
	for _, what := range []string{"complete", "retry", "renew"} {
		t.Run(what, func(t *testing.T) {
			d := newDatabase(t, false)
			s, network := openProxied(t, d)
			d.store = s
			c := newCounter(t, d)
			q := queue(t, d.store, "held")
			enqueue(t, d.store, q.ID, n)
			held := claim(t, d.store, q.ID, n, time.Minute)
			require.Len(t, held, n)
			ctx := context.WithoutCancel(t.Context())
			conn := d.connect(t)
			statements, _ := c.measure(t, func() {
				tx, err := conn.Begin(ctx)
				require.NoError(t, err)
				_, err = tx.Exec(ctx, "SELECT 1 FROM queuebox.message FOR UPDATE")
				require.NoError(t, err)
				// The store retries the batch for only about 250 ms, so the proxy delays the first
				// retry until the rows are released. It cuts no connection.
				var attempts atomic.Int32
				network.CutAt(proxy.BeforeRequest, func(st proxy.Statement) bool {
					if strings.Contains(st.SQL, "SKIP LOCKED") && attempts.Add(1) == 2 {
						assert.NoError(t, tx.Commit(ctx))
					}
					return false
				})
				defer network.Disarm()
				require.NoError(t, d.applyAll(t.Context(), what, held))
				require.GreaterOrEqual(t, attempts.Load(), int32(2), "the first attempt must find the rows locked")
			})
			t.Logf("%d statements", statements)
			require.Less(t, statements, n/2)
		})
	}
}

// applyAll settles or renews the claims and returns an error unless every item is applied.
func (d *database) applyAll(ctx context.Context, what string, held []storage.Claimed) error {
	var (
		p storage.SettleParams
		r storage.RenewParams
	)
	for _, m := range held {
		action := storage.ActionComplete
		if what == "retry" {
			action = storage.ActionRetry
		}
		p.Items = append(p.Items, storage.Settlement{Ref: m.Message.Ref, Token: m.Token, Action: action})
		r.Items = append(r.Items, storage.Renewal{Ref: m.Message.Ref, Token: m.Token, Lease: time.Minute})
	}
	if what == "renew" {
		out, err := d.store.Renew(ctx, r)
		for i, item := range out.Items {
			if item.Status != storage.ItemApplied {
				return fmt.Errorf("renewal %d: status %d", i, item.Status)
			}
		}
		return err
	}
	out, err := d.store.Settle(ctx, p)
	for i, item := range out.Items {
		if item.Status != storage.ItemApplied {
			return fmt.Errorf("settlement %d: status %d", i, item.Status)
		}
	}
	return err
}
