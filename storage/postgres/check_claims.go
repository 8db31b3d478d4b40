package postgres

import (
	"context"
	"database/sql"

	"github.com/queuebox/queuebox/storage"
)

type checkClaimsRow struct {
	Ord             int
	CancelRequested sql.NullBool // NULL if the claim is gone
}

// CheckClaims implements storage.Messages. The query returns a row for a claim only if the message
// is no longer processing under that claim's token, or if cancellation was requested.
func (s *Store) CheckClaims(ctx context.Context, claims []storage.HeldClaim) (storage.RenewResult, error) {
	var rows []checkClaimsRow
	out := storage.RenewResult{Items: make([]storage.Renewed, len(claims))}
	err := s.read(ctx, "check claims", s.sql.Now.one(none{}, &out.Now), s.sql.CheckClaims.all(heldArgsOf(claims), &rows))
	if err != nil {
		return storage.RenewResult{}, err
	}

	for i := range out.Items {
		out.Items[i].Status = storage.ItemApplied
	}
	var gone []int
	for _, row := range rows {
		out.Items[row.Ord-1].CancelRequested = row.CancelRequested.Bool
		if !row.CancelRequested.Valid {
			gone = append(gone, row.Ord-1)
		}
	}

	return s.claimWriter.ExplainLost(ctx, claims, gone, out)
}
