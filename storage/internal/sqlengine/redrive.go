package sqlengine

import (
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qRedriveCopy  statement = "redrive_copy"
	qCallbackWait statement = "callback_wait"
	qDeadDelete   statement = "dead_delete"
)

// Redrive implements storage.Operator.
func (s *Store) Redrive(ctx context.Context, p storage.RedriveParams) (storage.BulkResult, error) {
	seen := core.InState(p.Messages, storage.StateDead)
	names, err := s.deadKeys(ctx, p.QueueID, seen, func(string, bool) bool { return true })
	if err != nil {
		return storage.BulkResult{}, err
	}

	b := &bulk{op: "redrive", queueID: p.QueueID, seen: seen, lockRows: qBulkLockDead, deadKeys: names}
	b.change = func(c *session, locked []lockedMessage, keys lockedKeys, out *storage.BulkResult) error {
		awaited, err := c.readAwaited(ctx, p.QueueID, locked)
		if err != nil {
			return err
		}

		// Leave out three kinds of message. One that was not dead when the keys were read cannot be
		// moved without the lock of its key. One that was replaced must not follow its newer
		// version (DB4). A callback of a cancelled batch would never be released (F7).
		locked = slices.DeleteFunc(locked, func(m lockedMessage) bool {
			_, known := names[m.Ref.Position]
			flow := storage.DecodeFlow(m.ties.flow.String)
			cancelled := awaited.public(core.Key{QueueID: p.QueueID, Name: flow.AfterBatch}).Cancelled
			replaced := flow.ReplacedBy != storage.Ref{}
			keyUnknown := m.OrderingKey != "" && !known
			return cancelled || replaced || keyUnknown
		})
		if len(locked) == 0 {
			return nil
		}

		out.Changed = core.Refs(seenMessages(locked))
		return c.redrive(ctx, &p, locked, keys, out.Now)
	}

	out, unpromoted, err := s.changeInBulk(ctx, b)
	out.Ready = len(out.Changed) > 0
	if err != nil {
		return out, err
	}
	if len(unpromoted) == 0 {
		return out, nil
	}

	core.RetryPromotion(ctx, s.log, func() (locked bool, err error) {
		_, err = s.change(ctx, "redrive: promote", TxShort, func(c *session) (txAction, error) {
			keys, err := c.lockKeyIDs(ctx, unpromoted, waitLocked)
			if err == nil {
				locked, err = c.promote(ctx, keys)
			}
			return commit, err
		})
		return locked, err
	})
	return out, nil
}

// readAwaited reads the batches of the callbacks among locked. It does not lock them.
func (c *session) readAwaited(ctx context.Context, queueID int64, locked []lockedMessage) (batchRecords, error) {
	var keys []core.Key
	for _, m := range locked {
		if name := storage.DecodeFlow(m.ties.flow.String).AfterBatch; name != "" {
			keys = append(keys, core.Key{QueueID: queueID, Name: name})
		}
	}

	records := batchRecords{}
	if len(keys) == 0 {
		return records, nil
	}
	return records, c.pipeline(ctx, records.readStep(c, qBatchRead, core.SortKeys(keys)...))
}

// redrive moves dead letters back to the message table. The caller has locked them and their keys.
func (c *session) redrive(ctx context.Context, p *storage.RedriveParams, locked []lockedMessage, keys lockedKeys, now time.Time) error {
	var (
		callbacks [][]any
		unparked  []requeued
	)
	moved := make([][]any, 0, len(locked))
	deleted := make([]int64, 0, len(locked))
	for i, m := range locked {
		id := core.IDOf(m.Ref.Position)
		flow := storage.DecodeFlow(m.ties.flow.String).Revived()
		c.batches.Revive(p.QueueID, flow)

		waitsFor := waitsForNothing
		switch {
		case flow.Waits():
			waitsFor = waitsForBatch
			callbacks = append(callbacks, []any{id, flow.Encode(), c.store.engine.Values.NameText(flow.AfterBatch)})
		case m.OrderingKey != "":
			waitsFor = waitsForKey
		default:
			m.ties.waitsFor = waitsForSlot // a dead member has no slot to give up
			unparked = append(unparked, requeued{ties: m.ties, queueID: p.QueueID, id: id})
		}

		after := (p.Delay + time.Duration(i)*p.Step).Microseconds()
		moved = append(moved, []any{id, after, keys.byName[core.Key{QueueID: p.QueueID, Name: m.OrderingKey}], waitsFor})
		deleted = append(deleted, id)
	}

	v := c.store.engine.Values
	copied, err := c.exec(ctx, qRedriveCopy, c.list(moved), arg("now", v.Time(now)), arg("max_attempts", p.MaxAttempts))
	if err != nil {
		return err
	}

	removed, err := c.exec(ctx, qDeadDelete, arg("queue_id", p.QueueID), c.ids(deleted))
	if err == nil && (copied != removed || int(copied) != len(moved)) {
		err = fmt.Errorf("redrive: locked %d messages but copied %d and deleted %d", len(moved), copied, removed)
	}
	if err == nil {
		err = c.pipeline(ctx, c.writeSteps(qCallbackWait, callbacks)...)
	}
	if err != nil {
		return err
	}
	return c.awaitSlots(ctx, unparked...)
}
