package sqlengine

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const qCheckClaims statement = "check_claims"

// CheckClaims implements storage.Messages (T6). Its query returns only claims that are lost or have
// a cancellation request, so it usually returns no rows.
func (s *Store) CheckClaims(ctx context.Context, claims []storage.HeldClaim) (storage.RenewResult, error) {
	var (
		items []storage.Renewed
		lost  []int
		now   time.Time
	)
	err := s.read(ctx, "check claims", func(c *session) error {
		items = make([]storage.Renewed, len(claims))
		lost = nil
		list := make([][]any, len(claims))
		for i, h := range claims {
			items[i].Status = storage.ItemApplied
			list[i] = append([]any{i}, c.claimRow(h)...)
		}

		steps := []step{clockStep(&now)}
		if len(claims) > 0 {
			steps = append(steps, queryStep(qCheckClaims, args(c.list(list)), func(rows Row) error {
				var i int
				var cancelRequested sql.NullBool
				err := rows.Scan(&i, &cancelRequested)
				items[i].CancelRequested = cancelRequested.Bool
				if !cancelRequested.Valid {
					lost = append(lost, i)
				}
				return err
			}))
		}
		return c.pipeline(ctx, steps...)
	})
	if err != nil {
		return storage.RenewResult{}, err
	}

	return s.claimWriter.ExplainLost(ctx, claims, lost, storage.RenewResult{Items: items, Now: now})
}
