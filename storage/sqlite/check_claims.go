package sqlite

import (
	"context"
	"database/sql"

	"github.com/queuebox/queuebox/storage"
)

// CheckClaims implements [storage.Messages] (T6). One query, which usually returns no rows, finds
// the claims that have ended or have a cancellation request. The same read transaction then looks
// up the reason for each claim that ended.
func (s *Store) CheckClaims(ctx context.Context, claims []storage.HeldClaim) (storage.RenewResult, error) {
	res := storage.RenewResult{Items: make([]storage.Renewed, len(claims))}
	positions := make([]int64, len(claims))
	tokens := make([]byte, 0, tokenBytes*len(claims))
	for i, h := range claims {
		res.Items[i].Status = storage.ItemApplied
		positions[i] = h.Ref.Position
		tokens = append(tokens, h.Token[:]...)
	}
	list, err := toJSON(positions)
	if err != nil {
		return storage.RenewResult{}, err
	}
	err = s.read(ctx, "check claims", func(c *session) error {
		var gone []int
		err := c.each(ctx, qCheckClaims, args(list, tokens), func(rows *row) error {
			var i int
			var cancelRequested sql.NullBool
			err := rows.Scan(&i, &cancelRequested)
			if err == nil && !cancelRequested.Valid {
				gone = append(gone, i)
			} else if err == nil {
				res.Items[i].CancelRequested = cancelRequested.Bool
			}
			return err
		})
		if err != nil {
			return err
		}
		for _, i := range gone {
			facts, err := c.claimFacts(ctx, claims[i].Ref, claims[i].Token)
			if err != nil {
				return err
			}
			res.Items[i] = facts.Renewed()
		}
		res.Now, err = c.now(ctx)
		return err
	})
	if err != nil {
		return storage.RenewResult{}, err
	}
	return res, nil
}
