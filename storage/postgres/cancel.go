package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type cancelArgs struct {
	refArgs
	CreateTime time.Time
}

type cancelRow struct {
	NewState *storage.State // nil for a settling message
}

// Cancel implements storage.Operator. One statement cancels an unfinished message or, if a worker
// holds its lease, requests cancellation. A second statement in the same round trip reads the
// message's state, in case the message finished before or during the first statement.
func (s *Store) Cancel(ctx context.Context, ref storage.Ref) (storage.CancelResult, error) {
	out := storage.CancelResult{Ref: ref}
	notFound := fmt.Errorf("postgres: cancel: %w", storage.ErrMessageNotFound)

	var (
		row         cancelRow
		m           storage.Message
		live, found bool
	)
	args := cancelArgs{refArgs: newRefArgs(out.Ref), CreateTime: time.UnixMicro(out.Ref.Created)}
	steps := []step{
		s.sql.Cancel.optional(args, &row, &live),
		s.getMessageStep(out.Ref, false, &m, &found),
		s.sql.AwaitStandby.exec(none{}),
		s.sql.Now.one(none{}, &out.Now),
	}

	if core.Keyed(out.Ref) {
		if err := s.waitRow(ctx, "cancel", out.Ref); err != nil {
			return storage.CancelResult{}, err
		}
	}
	t, err := s.change(ctx, "cancel", func(t *transaction) []step { return t.withKeys([]storage.Ref{ref}, 0, steps...) })
	if err != nil {
		return storage.CancelResult{}, err
	}

	out.Ready = len(t.ready) > 0
	switch {
	case live && row.NewState != nil:
		out.State = *row.NewState
	case found:
		out.State = m.State
	default:
		return storage.CancelResult{}, notFound
	}
	return out, nil
}

type cancelMessagesRow struct {
	changedRow
	StopRequested []int64
}

// CancelMessages implements storage.Operator. It waits for the standby even if it writes nothing,
// because it also reports cancellation requests that an earlier transaction wrote.
func (s *Store) CancelMessages(ctx context.Context, p storage.CancelParams) (storage.BulkResult, error) {
	var row cancelMessagesRow
	seen := core.InState(p.Messages, storage.StatePending, storage.StateProcessing)
	cancel := s.sql.CancelMessages.one(newSeenLiveArgs(p.QueueID, seen), &row)
	ready, err := s.changeLive(ctx, "cancel messages", seen, cancel, s.sql.AwaitStandby.exec(none{}))
	if err != nil {
		return storage.BulkResult{}, err
	}

	return storage.BulkResult{
		Changed:       refsAt(seen, row.Changed),
		StopRequested: refsAt(seen, row.StopRequested),
		Ready:         ready,
		Now:           row.Now,
	}, nil
}
