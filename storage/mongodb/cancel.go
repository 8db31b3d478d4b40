package mongodb

import (
	"context"
	"errors"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Cancel implements storage.Operator.
func (s *Store) Cancel(ctx context.Context, ref storage.Ref) (res storage.CancelResult, err error) {
	res.Ref = ref
	t, err := s.withMessage(ctx, "cancel", ref, func(t *tx, q *queue, m *message) {
		if m.Mark != nil {
			t.finishMark(q, m) // apply the application's settlement first; it may leave m pending
		}
		if !m.finished() {
			m.requestCancel()
		}
		if m.free(t.now) {
			m.terminate(q, t.now)
		}
		res.State = m.State
		t.commit = true // commit even if unchanged, to wait until an earlier cancel is durable
	})
	if err != nil {
		return storage.CancelResult{}, err
	}
	res.Ready = len(t.ready) > 0
	res.Now = t.now
	return res, nil
}

// CancelMessages implements storage.Operator.
func (s *Store) CancelMessages(ctx context.Context, p storage.CancelParams) (storage.BulkResult, error) {
	var running []storage.Ref
	seen := core.InState(p.Messages, storage.StatePending, storage.StateProcessing)
	res, err := s.changeInBulk(ctx, "cancel messages", p.QueueID, seen, func(t *tx, q *queue, batch []*message) error {
		running = nil
		for _, m := range batch {
			m.requestCancel()
			if m.free(t.now) {
				m.terminate(q, t.now)
				continue
			}
			running = append(running, m.ref())
			// The request may exist already. Lock the message and commit even so, as Cancel does.
			t.checks = append(t.checks, m)
			t.commit = true
		}
		return nil
	})
	if len(res.Changed) == 0 {
		return res, err
	}
	res.Changed = slices.DeleteFunc(res.Changed, func(ref storage.Ref) bool { return slices.Contains(running, ref) })
	res.StopRequested = running
	return res, nil
}

// withMessage loads a message and calls change on it, in a transaction that locks the message
// before committing. If an application's transaction has locked the message, withMessage retries
// for up to core.LockTimeout.
func (s *Store) withMessage(ctx context.Context, op string, ref storage.Ref, change func(*tx, *queue, *message)) (last *tx, err error) {
	err = s.whenUnlocked(ctx, func() error {
		return s.write(ctx, op, ref.QueueID, func(t *tx, q *queue) error {
			if err := t.load(q.Queue, []storage.Ref{ref}, false); err != nil {
				return err
			}
			switch m := t.messages[messageID(ref)]; {
			case m == nil || m.ref() != ref || !m.retained(q, t.now):
				return storage.ErrMessageNotFound
			case t.locked[m.ID]:
				return errMessageLocked
			default:
				last = t
				t.checks = append(t.checks, m)
				change(t, q, m)
				return nil
			}
		})
	})
	if errors.Is(err, storage.ErrQueueNotFound) {
		err = storage.ErrMessageNotFound
	}
	return last, err
}
