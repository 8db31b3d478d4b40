package sqlengine

import (
	"context"
	"database/sql"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qKeyStatus   statement = "key_status"
	qKeyHeads    statement = "key_heads"
	qKeyPark     statement = "key_park"
	qKeyPromote  statement = "key_promote"
	qKeyUnblock  statement = "key_unblock"
	qKeyBlocking statement = "key_blocking"
	qKeyBlock    statement = "key_block"
)

// keyState is the current state of an ordering key.
type keyState struct {
	id      int64
	queueID int64
	// blockedBy is the storage.Ref position of the dead letter recorded as blocking the ordering
	// key. The blocked field reports whether that block is still in effect.
	blockedBy sql.NullInt64
	blocked   bool
	// head is the id of the key's only message that is claimed, claimable or waiting for its group.
	// parked is the id of the oldest of the key's other unfinished messages, which must wait.
	head, parked sql.NullInt64
	// pending is true if the message in the head field was unclaimed or its lease had expired. It
	// is read without a row lock and may be out of date.
	pending bool
	// replacing reports that a message has yet to replace some older messages of the key.
	replacing bool
}

// stale reports whether k.blockedBy is obsolete, because the dead letter is gone or the queue no
// longer blocks on dead letters.
func (k keyState) stale() bool { return k.blockedBy.Valid && !k.blocked }

// idle reports whether the ordering key has no unfinished messages, is not blocked by a dead letter
// and has nothing left to replace, so that its row can be deleted.
func (k keyState) idle() bool { return !k.head.Valid && !k.parked.Valid && !k.blocked && !k.replacing }

// needsPromotion reports whether the ordering key's oldest waiting message (k.parked) should become
// its head, the only message of the key that can be claimed. It should in these cases (O5, O7):
//
//   - The key has a head, and k.parked was enqueued before that head.
//   - The key has no head and is not blocked by a dead letter.
//   - The key has no head, and k.parked was enqueued before the dead letter that blocks the key.
func (k keyState) needsPromotion() bool {
	switch {
	case !k.parked.Valid:
		return false
	case k.head.Valid:
		return k.parked.Int64 < k.head.Int64
	default:
		return !k.blocked || core.PositionOf(k.parked.Int64, true) < k.blockedBy.Int64
	}
}

// readKeys reads the state of ordering keys without taking locks.
func (c *session) readKeys(ctx context.Context, ids []int64) ([]keyState, error) {
	states := make([]keyState, 0, len(ids))
	if len(ids) == 0 {
		return nil, nil
	}
	err := c.each(ctx, qKeyStatus, args(c.ids(ids)), func(rows Row) error {
		var k keyState
		err := rows.Scan(&k.id, &k.queueID, &k.blockedBy, &k.blocked, &k.head, &k.pending, &k.parked, &k.replacing)
		states = append(states, k)
		return err
	})
	return states, err
}

// promote updates the head (the only claimable message) of each locked ordering key. Call it after
// all other changes to the keys' messages. The incomplete result is true if a row lock prevented the
// replacement of an unclaimed head; the caller may then commit and use core.RetryPromotion.
func (c *session) promote(ctx context.Context, keys lockedKeys) (incomplete bool, err error) {
	states, err := c.readKeys(ctx, keys.ids)
	if err != nil {
		return false, err
	}

	var replacing []int64
	for _, k := range states {
		if k.replacing {
			replacing = append(replacing, k.id)
		}
	}

	if len(replacing) > 0 {
		if err := c.resumeReplacing(ctx, replacing); err != nil {
			return false, err
		}
		if states, err = c.readKeys(ctx, keys.ids); err != nil {
			return false, err
		}
	}

	return c.updateHeads(ctx, states)
}

// unpark makes locked messages ready or delayed that have waited for their ordering key or their
// batch. They all get the same ready time, so that workers claim them in enqueue order (C9).
func (c *session) unpark(ctx context.Context, messages []requeued, now time.Time) error {
	if len(messages) == 0 {
		return nil
	}

	ids := core.Map(messages, func(m requeued) int64 { return m.id })
	err := c.execExpect(ctx, qKeyPromote, len(ids), c.ids(ids), arg("now", c.store.engine.Values.Time(now)))
	if err != nil && c.store.runner.Duplicate(err) {
		return ErrConflict // another message of the key was promoted after readKeys ran
	}
	if err != nil {
		return err
	}

	for _, m := range messages {
		if !m.group.Valid {
			c.ready = core.Union(c.ready, m.queueID)
		}
	}
	return c.awaitSlots(ctx, messages...)
}

// lockedRow is a message that this transaction has locked. Its ties lack the key and the flow.
type lockedRow struct {
	ties

	stage    int
	free     bool // the message is unclaimed or its lease has expired
	leaseEnd sql.NullTime
}

func (r lockedRow) pending() bool { return r.free && !r.leaseEnd.Valid }

// updateHeads makes the oldest eligible message of each ordering key its head, the only message of
// the key that can be claimed. A head that is replaced goes back to waiting (stageParked).
// updateHeads also clears obsolete records of blocking dead letters. It skips messages that another
// transaction has locked, and heads with a live lease. It leaves their keys to SweepKeys (O9).
func (c *session) updateHeads(ctx context.Context, states []keyState) (incomplete bool, err error) {
	var (
		unblock, rows, park []int64
		heads               []requeued
	)
	for _, k := range states {
		if k.stale() {
			unblock = append(unblock, k.id)
		}
		if k.needsPromotion() {
			rows = append(rows, k.parked.Int64)
			if k.head.Valid {
				rows = append(rows, k.head.Int64)
			}
		}
	}

	locked, now, err := c.tryLockMessages(ctx, rows)
	if err != nil {
		return false, err
	}

	for _, k := range states {
		if !k.needsPromotion() {
			continue
		}

		next, ok := locked[k.parked.Int64]
		if k.head.Valid {
			head, headLocked := locked[k.head.Int64]
			if !headLocked && k.pending {
				incomplete = true
			}
			canPark := headLocked && head.free && head.waitsFor != waitsForKey
			nextStoppedWaiting := ok && next.waitsFor != waitsForKey
			if !canPark || nextStoppedWaiting {
				continue
			}

			// Make the current head unclaimable even if the older message that should replace it
			// could not be locked. Otherwise the two could be delivered out of order (O5).
			park = append(park, k.head.Int64)
			c.noteMember(k.queueID, head.ties)
			incomplete = incomplete || !ok
		}

		if !ok || next.waitsFor != waitsForKey {
			continue
		}
		heads = append(heads, requeued{ties: next.ties, queueID: k.queueID, id: k.parked.Int64})
	}

	if err := c.postpone(ctx, states, heads, locked); err != nil {
		return false, err
	}

	if len(unblock) > 0 {
		if err := c.execExpect(ctx, qKeyUnblock, len(unblock), c.ids(unblock)); err != nil {
			return false, err
		}
	}
	if len(park) > 0 {
		if err := c.execExpect(ctx, qKeyPark, len(park), c.ids(park)); err != nil {
			return false, err
		}
	}

	return incomplete, c.unpark(ctx, heads, now)
}

// postpone sets the wake time of the keys that need a new head but whose first parked message is
// not among heads. That time is the end of the current head's lease, if it is known, and at most
// [core.HeadWait] from now.
func (c *session) postpone(ctx context.Context, states []keyState, heads []requeued, locked map[int64]lockedRow) error {
	states = slices.DeleteFunc(slices.Clone(states), func(k keyState) bool {
		return !k.needsPromotion() || slices.ContainsFunc(heads, func(m requeued) bool { return m.id == k.parked.Int64 })
	})
	if len(states) == 0 {
		return nil
	}

	now, err := c.now(ctx)
	if err != nil {
		return err
	}
	return c.setWakeTimes(ctx, core.Map(states, func(k keyState) []any {
		leaseEnd := core.Later(now, utc(locked[k.head.Int64].leaseEnd))
		wake := core.Earlier(leaseEnd, now.Add(core.HeadWait))
		c.wake = core.Earlier(c.wake, wake)
		return []any{k.id, jsonTime(wake)}
	}))
}

// tryLockMessages locks the given messages, skipping any that another transaction has locked. It
// returns the messages that it locked and, if there are any, the current database time.
func (c *session) tryLockMessages(ctx context.Context, ids []int64) (locked map[int64]lockedRow, now time.Time, err error) {
	locked = make(map[int64]lockedRow, len(ids))
	if len(ids) == 0 {
		return locked, now, nil
	}

	err = c.each(ctx, qKeyHeads, args(c.ids(ids)), func(rows Row) error {
		var (
			id int64
			r  lockedRow
			at time.Time
		)
		err := rows.Scan(&id, &r.stage, &r.free, &at, &r.leaseEnd, &r.group, &r.waitsFor)
		locked[id] = r
		if at.After(now) {
			now = at.UTC()
		}
		return err
	})
	return locked, now, err
}

// deadHead is a message that this transaction dead-lettered while it was the head (the only
// claimable message) of its ordering key.
type deadHead struct {
	keyID int64
	ref   storage.Ref
}

// blockKeys blocks the ordering key of each given dead letter, if its queue uses
// OrderingBlockOnDead (O7). If another dead letter already blocks the key, the one that was
// enqueued later is recorded as the blocker.
func (c *session) blockKeys(ctx context.Context, heads []deadHead) error {
	if len(heads) == 0 {
		return nil
	}

	var blocking [][]any
	rows := make([][]any, len(heads))
	for i, d := range heads {
		rows[i] = []any{d.keyID, d.ref.Position}
	}
	err := c.each(ctx, qKeyBlocking, args(c.list(rows)), func(rows Row) error {
		var keyID, position int64
		err := rows.Scan(&keyID, &position)
		blocking = append(blocking, []any{keyID, position})
		return err
	})
	if err != nil {
		return err
	}
	if len(blocking) == 0 {
		return nil
	}

	_, err = c.exec(ctx, qKeyBlock, c.list(blocking))
	return err
}
