package sqlite

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"slices"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// keySet holds the ids of ordering keys that may need a new head (the key's one claimable message).
// A transaction adds a message's ordering key when it finishes or requeues the message, and passes
// the set to promote before it commits.
type keySet map[int64]struct{}

func (k keySet) add(rows []keyedRow) {
	for _, r := range rows {
		k[r.keyID] = struct{}{}
	}
}

// sorted returns the ordering key ids in ascending order.
func (k keySet) sorted() []int64 { return slices.Sorted(maps.Keys(k)) }

// keyedRow is an unfinished message that has an ordering key.
type keyedRow struct {
	keyID int64
	id    int64
	head  bool
}

// keyedRows returns those of the listed messages that have an ordering key. The list argument holds
// message ids encoded by idList.
func (c *session) keyedRows(ctx context.Context, list string) ([]keyedRow, error) {
	var keyed []keyedRow
	err := c.each(ctx, qKeyRows, args(list), func(rows *row) error {
		var r keyedRow
		err := rows.Scan(&r.keyID, &r.id, &r.head)
		keyed = append(keyed, r)
		return err
	})
	return keyed, err
}

// block blocks the ordering keys of messages that were just dead-lettered, if their queue uses
// OrderingBlockOnDead (O7). A message blocks its key only if it was the key's head (the one
// claimable message), not if it was waiting behind the head.
func (c *session) block(ctx context.Context, died []keyedRow) error {
	for _, r := range died {
		if !r.head {
			continue
		}
		if _, err := c.exec(ctx, qKeyBlock, fmt.Sprintf("[[%d,%d]]", r.keyID, core.PositionOf(r.id, true))); err != nil {
			return err
		}
	}
	return nil
}

// keyState is the current state of an ordering key.
type keyState struct {
	id      int64
	queueID int64
	// blockedBy is the position of the dead letter recorded as blocking the ordering key. The
	// blocked field reports whether that block is still in effect.
	blockedBy sql.NullInt64
	blocked   bool
	// head is the id of the ordering key's one claimable or claimed message. parked is the id of the
	// oldest message that is waiting for its turn. unleased is true if no worker holds the head.
	head, parked sql.NullInt64
	unleased     bool
}

// stale reports whether k.blockedBy is obsolete, because the dead letter is gone or the queue no
// longer blocks on dead letters.
func (k keyState) stale() bool { return k.blockedBy.Valid && !k.blocked }

// next decides whether to change the ordering key's head, its one claimable message. promote is
// true if the oldest waiting ("parked") message should become the head. park is true if it replaces
// a current head, which must go back to waiting. If a dead letter blocks the key, a message
// enqueued before that dead letter can still become the head.
func (k keyState) next() (promote, park bool) {
	switch {
	case !k.parked.Valid:
		return false, false
	case k.head.Valid:
		displaced := k.unleased && k.parked.Int64 < k.head.Int64
		return displaced, displaced
	default:
		return !k.blocked || k.parked.Int64 < core.IDOf(k.blockedBy.Int64), false
	}
}

// loadKeys reads the state of the given ordering keys.
func (c *session) loadKeys(ctx context.Context, keyIDs []int64) ([]keyState, error) {
	list, err := idList(keyIDs)
	if err != nil {
		return nil, err
	}
	states := make([]keyState, 0, len(keyIDs))
	err = c.each(ctx, qKeyStatus, args(list), func(rows *row) error {
		var k keyState
		err := rows.Scan(&k.id, &k.queueID, &k.blockedBy, &k.blocked, &k.head, &k.unleased, &k.parked)
		states = append(states, k)
		return err
	})
	return states, err
}

// promote chooses the head (the one claimable message) of each given ordering key, and returns the
// queues in which a key gained a new head. Call it under the write lock, after all other changes to
// those keys' messages.
func (c *session) promote(ctx context.Context, keyIDs []int64) ([]int64, error) {
	if len(keyIDs) == 0 {
		return nil, nil
	}
	states, err := c.loadKeys(ctx, keyIDs)
	if err != nil {
		return nil, err
	}
	return c.updateHeads(ctx, states)
}

// updateHeads gives an ordering key a new head (its one claimable message) whenever [keyState.next]
// calls for one. A head that is replaced goes back to waiting. updateHeads also clears obsolete
// blocked_by values (see [keyState.stale]). It returns the ids of the queues with a new head.
func (c *session) updateHeads(ctx context.Context, states []keyState) ([]int64, error) {
	var unblock, park, heads []int64
	var ready []int64
	for _, k := range states {
		if k.stale() {
			unblock = append(unblock, k.id)
		}
		promote, step := k.next()
		if step {
			park = append(park, k.head.Int64)
		}
		if promote {
			heads = append(heads, k.parked.Int64)
			ready = core.Union(ready, k.queueID)
		}
	}
	for _, step := range []struct {
		q  query
		on []int64
	}{{qKeyUnblock, unblock}, {qKeyPark, park}, {qKeyPromote, heads}} {
		if len(step.on) == 0 {
			continue
		}
		list, err := idList(step.on)
		if err != nil {
			return nil, err
		}
		if _, err := c.exec(ctx, step.q, list); err != nil {
			return nil, err
		}
	}
	return ready, nil
}
