package postgres

import (
	"context"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type unclaimArgs struct {
	QueueID   int64
	Positions []int64
	Tokens    [][16]byte
	ClaimID   [16]byte
}

type unclaimRow struct {
	countRow
	Replaced []int64
}

// Unclaim implements storage.Messages.
func (s *Store) Unclaim(ctx context.Context, p storage.UnclaimParams) (storage.UnclaimResult, error) {
	positions := make([]int64, 0, len(p.Claims))
	tokens := make([][16]byte, 0, len(p.Claims))
	var keyed []storage.Ref
	for _, c := range p.Claims {
		if c.Ref.QueueID == p.QueueID {
			positions = append(positions, c.Ref.Position)
			tokens = append(tokens, c.Token)
			if core.Keyed(c.Ref) {
				keyed = append(keyed, c.Ref)
			}
		}
	}

	args := unclaimArgs{QueueID: p.QueueID, Positions: positions, Tokens: tokens, ClaimID: p.ClaimID}
	var released unclaimRow
	steps := []step{s.sql.Unclaim.one(args, &released), s.sql.RefundLive.exec(args), s.sql.RefundDead.exec(args)}
	if len(keyed) > 0 {
		steps = append(steps, after(func() []step {
			if len(released.Replaced) == 0 {
				return nil
			}
			queues := slices.Repeat([]int64{p.QueueID}, len(released.Replaced))
			return []step{s.sql.ReplaceCancel.exec(refsArgs{QueueIDs: queues, Positions: released.Replaced})}
		}))
	}

	// The head of each ordering key is chosen again. If an earlier message of the key was redriven
	// during the claim, it must be delivered first (O7).
	if _, err := s.change(ctx, "unclaim", func(t *transaction) []step { return t.withKeys(keyed, 0, steps...) }); err != nil {
		return storage.UnclaimResult{}, err
	}
	return storage.UnclaimResult{Unclaimed: released.Count, Now: released.Now}, nil
}
