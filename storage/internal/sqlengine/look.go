package sqlengine

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const qLook statement = "check_claims"

// CheckClaims implements storage.Messages (T6). Its query returns only claims that are lost or have
// a cancellation request, so it usually returns no rows.
func (s *Store) CheckClaims(ctx context.Context, claims []storage.HeldClaim) (storage.RenewResult, error) {
	var (
		items []storage.Renewed
		gone  []int
		now   time.Time
	)
	err := s.read(ctx, "look", func(c *session) error {
		items, gone = make([]storage.Renewed, len(claims)), nil
		list := make([][]any, len(claims))
		for i, h := range claims {
			items[i].Status = storage.ItemApplied
			list[i] = append([]any{i}, c.claimRow(h)...)
		}
		steps := []step{clock(&now)}
		if len(claims) > 0 {
			steps = append(steps, reading(qLook, args(c.list(list)), func(rows *sql.Rows) error {
				var i int
				var asked sql.NullBool
				err := rows.Scan(&i, &asked)
				if items[i].CancelRequested = asked.Bool; !asked.Valid {
					gone = append(gone, i)
				}
				return err
			}))
		}
		return c.together(ctx, steps...)
	})
	if err != nil {
		return storage.RenewResult{}, err
	}
	return s.fence.ExplainLost(ctx, claims, gone, storage.RenewResult{Items: items, Now: now})
}
