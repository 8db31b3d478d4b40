package mongodb

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// CheckClaims implements storage.Messages.
func (s *Store) CheckClaims(ctx context.Context, claims []storage.HeldClaim) (res storage.RenewResult, err error) {
	if res.Now, err = s.Now(ctx); err != nil {
		return res, err
	}
	res.Items = make([]storage.Renewed, len(claims))
	var lost []int
	for id, indexes := range byQueue(claims, heldRef) {
		found, err := s.readMessages(ctx, id, core.Map(indexes, func(i int) storage.Ref { return claims[i].Ref }))
		if err != nil {
			return storage.RenewResult{}, classify("check claims", err)
		}
		for _, i := range indexes {
			res.Items[i].Status = storage.ItemApplied
			// Fence: only the token is checked. A claim whose lease has expired counts as held,
			// because a renewal may be about to commit.
			if m := found[claims[i].Ref.Position]; m.claimedWith(claims[i].Token) {
				res.Items[i].CancelRequested = m.mustStop()
			} else {
				lost = append(lost, i)
			}
		}
	}
	return s.claimWriter.ExplainLost(ctx, claims, lost, res)
}
