package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type revokeArgs struct {
	refArgs
	Refund     bool
	CreateTime time.Time
	ClaimTime  time.Time
}

type revokeRow struct {
	Outcome  storage.Outcome // OutcomeNone if the message is not leased with that claim
	WorkerID string
}

// Revoke implements storage.Operator. One statement revokes the claim, and a second in the same
// round trip reads the resulting message.
func (s *Store) Revoke(ctx context.Context, p storage.RevokeParams) (storage.RevokeResult, error) {
	var (
		out         storage.RevokeResult
		row         revokeRow
		live, found bool
	)
	args := revokeArgs{refArgs: newRefArgs(p.Ref), Refund: p.Refund, CreateTime: time.UnixMicro(p.Ref.Created), ClaimTime: p.ClaimTime}

	if core.Keyed(p.Ref) {
		if err := s.waitRow(ctx, "revoke", p.Ref); err != nil {
			return storage.RevokeResult{}, err
		}
	}
	t, err := s.change(ctx, "revoke", func(t *transaction) []step {
		return append(
			t.withKeys([]storage.Ref{p.Ref}, 0, s.sql.Revoke.optional(args, &row, &live)),
			s.getMessageStep(p.Ref, false, &out.Message, &found),
			s.sql.AwaitStandby.exec(none{}),
			s.sql.Now.one(none{}, &out.Now),
		)
	})
	if err != nil {
		return storage.RevokeResult{}, err
	}
	if !found {
		return storage.RevokeResult{}, fmt.Errorf("postgres: revoke: %w", storage.ErrMessageNotFound)
	}

	if live && row.Outcome != storage.OutcomeNone {
		out.Revoked = true
		out.WorkerID = row.WorkerID
		out.Ready = row.Outcome == storage.OutcomeReleased || len(t.ready) > 0
	}
	return out, nil
}
