package sqlengine

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qTerminateLock statement = "terminate_lock"
	qSweepRequeue  statement = "sweep_requeue"
	qDeadCopy      statement = "dead_copy"
	qMessageDelete statement = "message_delete"
)

// deadMove describes a message to move to the dead table.
type deadMove struct {
	ref    storage.Ref
	ties   ties
	state  storage.State // StateDead or StateCancelled
	reason storage.DeadReason
	action storage.Action // zero unless a settlement or revocation finished the message
	refund bool           // do not count the last attempt
}

// moveToDead moves messages to the dead table, keeping each message's last claim token. The caller
// must lock their rows and ordering keys first, and call blockKeys and promote afterwards.
func (c *session) moveToDead(ctx context.Context, now time.Time, moves []deadMove) error {
	if len(moves) == 0 {
		return nil
	}

	rows := make([][]any, len(moves))
	ids := make([]int64, len(moves))
	for i, b := range moves {
		c.noteEnd(b.ref.QueueID, b.ties, b.state)
		ids[i] = core.IDOf(b.ref.Position)
		rows[i] = []any{ids[i], b.ref.QueueID, b.state, b.reason, b.action, flag(b.refund)}
	}

	return c.pipeline(
		ctx, expectStep(qDeadCopy, len(rows), c.list(rows), arg("now", c.store.engine.Values.Time(now))), expectStep(qMessageDelete, len(ids), c.ids(ids)),
	)
}

// execExpect runs a write that must match exactly the given number of rows. Any other count means
// that a precondition, such as an unexpired lease, no longer holds, and the transaction is retried.
func (c *session) execExpect(ctx context.Context, q statement, rows int, args ...Arg) error {
	n, err := c.exec(ctx, q, args...)
	if err == nil && n != int64(rows) {
		err = ErrConflict
	}
	return err
}

// terminate moves the listed messages to the dead table. If cancel is set, it marks them cancelled.
// Otherwise it moves only those that can never be claimed again (C18, E7, S14), and makes the other
// members of groups whose leases have expired wait for a slot.
//
// In both cases, terminate skips a message that has a live lease, is locked by another transaction,
// or has an ordering key that is not in keys. The caller must hold the locks on keys, and
// must call promote afterwards to choose each key's next message.
func (c *session) terminate(ctx context.Context, refs []storage.Ref, cancel bool, keys lockedKeys) ([]storage.SweptMessage, error) {
	if len(refs) == 0 {
		return nil, nil
	}

	rows := make([][]any, len(refs))
	for i, ref := range refs {
		rows[i] = []any{core.IDOf(ref.Position), ref.QueueID}
	}

	var (
		ended   []storage.SweptMessage
		moves   []deadMove
		heads   []deadHead
		members [][]any
		now     time.Time
	)
	err := c.each(ctx, qTerminateLock, args(c.list(rows), arg("cancel", cancel)), func(rows Row) error {
		var (
			id            int64
			t             ties
			at, created   time.Time
			before, after storage.State
			e             storage.SweptMessage
		)
		err := rows.Scan(t.after(&id, &e.Ref.QueueID, &after, &e.DeadReason, &at, &created, &before, &e.WorkerID)...)
		if err != nil {
			return err
		}
		if !keys.has(t.key) {
			return nil
		}

		if at.After(now) {
			now = at
		}

		e.Ref.Position = core.PositionOf(id, t.keyed())
		e.Ref.Created = created.UnixMicro()
		e.LeaseExpired = before == storage.StateProcessing
		e.Requeued = after == storage.StatePending
		if after != storage.StateDead {
			e.DeadReason = storage.DeadReasonNone
		}
		ended = append(ended, e)

		if e.Requeued {
			c.noteMember(e.Ref.QueueID, t)
			members = append(members, []any{id})
			return nil
		}

		moves = append(moves, deadMove{ref: e.Ref, ties: t, state: after, reason: e.DeadReason})
		if t.isHead() && after == storage.StateDead {
			heads = append(heads, deadHead{keyID: t.key.Int64, ref: e.Ref})
		}
		return nil
	})
	if err != nil {
		return nil, err
	}
	if len(ended) == 0 {
		return nil, nil
	}

	if err := c.pipeline(ctx, c.writeSteps(qSweepRequeue, members, arg("now", c.store.engine.Values.Time(now)))...); err != nil {
		return nil, err
	}
	if err := c.moveToDead(ctx, now, moves); err != nil {
		return nil, err
	}
	return ended, c.blockKeys(ctx, heads)
}
