package sqlengine

import (
	"context"
	"fmt"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qCancelRequest  statement = "cancel_request"
	qCancelRequests statement = "cancel_requests"
)

// Cancel implements storage.Operator. It locks the row before checking its state (S13).
func (s *Store) Cancel(ctx context.Context, ref storage.Ref) (storage.CancelResult, error) {
	var out storage.CancelResult
	ready, err := s.withMessageLock(ctx, "cancel", ref, func(c *session, keys lockedKeys, locked bool) (txAction, error) {
		out = storage.CancelResult{Ref: ref}
		var err error
		if out.Now, err = c.now(ctx); err != nil {
			return rollback, err
		}

		// A restore or failover can give another message the same position (I4). This read fails if
		// the locked row belongs to such a message.
		m, err := c.message(ctx, ref, false)
		out.State = m.State
		if err != nil {
			return rollback, err
		}
		if !locked {
			return rollback, nil
		}

		return c.cancel(ctx, &out, keys)
	})
	if err != nil {
		return storage.CancelResult{}, err
	}

	out.Ready = len(ready) > 0
	return out, nil
}

// cancel cancels an unclaimed message, or asks the worker holding a claimed message to stop (S14).
// It records the outcome in out. It does nothing if a client transaction has already settled the
// message. The caller must have locked the message's row.
func (c *session) cancel(ctx context.Context, out *storage.CancelResult, keys lockedKeys) (txAction, error) {
	ended, err := c.terminate(ctx, []storage.Ref{out.Ref}, true, keys)
	if err != nil {
		return rollback, err
	}

	if len(ended) > 0 {
		_, err := c.promote(ctx, keys)
		out.State = storage.StateCancelled
		return commit, err
	}

	// Store the cancellation request in the row, where the worker will see it. If the lease has
	// expired since the terminate call above, Store.Sweep will cancel the message.
	n, err := c.exec(ctx, qCancelRequest, arg("queue_id", out.Ref.QueueID), arg("id", core.IDOf(out.Ref.Position)))
	if err == nil && n > 0 {
		out.State = storage.StateProcessing
	}
	return txAction(n > 0), err
}

// CancelMessages implements storage.Operator.
func (s *Store) CancelMessages(ctx context.Context, p storage.CancelParams) (storage.BulkResult, error) {
	seen := core.InState(p.Messages, storage.StatePending, storage.StateProcessing)
	b := &bulk{op: "cancel messages", queueID: p.QueueID, seen: seen, lockRows: qBulkLockLive}
	b.change = func(c *session, locked []lockedMessage, keys lockedKeys, out *storage.BulkResult) error {
		refs := core.Refs(seenMessages(locked))
		ended, err := c.terminate(ctx, refs, true, keys)
		if err != nil {
			return err
		}

		for _, ref := range refs {
			if slices.ContainsFunc(ended, func(m storage.SweptMessage) bool { return m.Ref == ref }) {
				out.Changed = append(out.Changed, ref)
			} else {
				out.StopRequested = append(out.StopRequested, ref)
			}
		}

		if len(out.StopRequested) == 0 {
			return nil
		}
		_, err = c.exec(ctx, qCancelRequests, c.ids(core.Map(core.Positions(out.StopRequested), core.IDOf)))
		return err
	}

	out, _, err := s.changeInBulk(ctx, b)
	return out, err
}

// withMessageLock runs fn in a transaction that has locked the message's ordering key, if any, and
// then its row. If the message is finished or does not exist, fn receives locked == false. If
// another transaction has locked the row, withMessageLock waits for the row without holding the
// ordering key's lock, and returns ErrLocked on timeout. ready is as for [Store.change].
func (s *Store) withMessageLock(
	ctx context.Context, op string, ref storage.Ref, fn func(c *session, keys lockedKeys, locked bool) (txAction, error),
) (ready []int64, err error) {
	if !core.Keyed(ref) {
		return s.change(ctx, op, TxShort, func(c *session) (txAction, error) {
			locked, err := c.waitRow(ctx, ref)
			if err != nil {
				return rollback, err
			}
			return fn(c, lockedKeys{}, locked)
		})
	}

	ctx, cancel := context.WithTimeout(ctx, s.limits.MessageWait)
	defer cancel()

	done := false
	err = s.claimWriter.WhenUnlocked(ctx, ref, func() (_ bool, err error) {
		ready, err = s.change(ctx, op, TxShort, func(c *session) (txAction, error) {
			keys, err := c.lockKeys(ctx, []storage.Ref{ref}, waitLocked)
			if err != nil {
				return rollback, err
			}

			var live, locked bool
			if live, locked, err = c.tryRow(ctx, ref); err != nil {
				return rollback, err
			}
			done = locked || !live
			if !done {
				return rollback, nil
			}

			return fn(c, keys, locked)
		})
		return done, err
	})
	if err == nil && !done {
		err = fmt.Errorf("%s: %s: %w", s.engine.Name, op, storage.ErrLocked)
	}
	return ready, err
}
