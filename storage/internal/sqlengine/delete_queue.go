package sqlengine

import (
	"context"
	"database/sql"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qGuardAdd        statement = "guard_add"
	qGuardDelete     statement = "guard_delete"
	qQueueInUse      statement = "queue_in_use"
	qQueueDelete     statement = "queue_delete"
	qTombstoneAdd    statement = "tombstone_add"
	qTombstoneList   statement = "tombstone_list"
	qTombstoneDelete statement = "tombstone_delete"
	qClearLockLive   statement = "clear_lock_live"
	qClearFindDead   statement = "clear_find_dead"
	qClearLockDead   statement = "clear_lock_dead"
	qClearBatches    statement = "clear_batches"
	qClearCompleted  statement = "clear_completed"
	qClearHistory    statement = "clear_history"
	qClearKeys       statement = "clear_keys"
	qClearSlots      statement = "clear_slots"
	qClearLimit      statement = "clear_limit"
)

// DeleteQueue implements storage.Queues.
func (s *Store) DeleteQueue(ctx context.Context, name string, force bool) (q storage.Queue, err error) {
	if force {
		if _, err = s.GetQueue(ctx, name); err == nil {
			err = core.DiscardIncoming(ctx, ingestDriver{s}, name)
		}
		if err != nil {
			return q, err
		}
	}

	err = s.write(ctx, "delete queue", func(c *session) (_ txAction, err error) {
		if q, err = c.queueByName(ctx, name); err != nil {
			return rollback, err
		}

		if _, err := c.exec(ctx, qGuardDelete, arg("name", s.engine.Values.Name(name))); err != nil {
			return rollback, err
		}
		if !force {
			if err := c.checkEmpty(ctx, q); err != nil {
				return rollback, err
			}
		}

		n, err := c.exec(ctx, qQueueDelete, arg("queue_id", q.ID))
		if err != nil {
			return rollback, err
		}
		if n == 0 {
			return rollback, storage.ErrQueueNotFound
		}

		_, err = c.exec(ctx, qTombstoneAdd, arg("queue_id", q.ID))
		return commit, err
	})
	if err != nil {
		return storage.Queue{}, err
	}
	return q, nil
}

// checkEmpty returns ErrQueueNotEmpty if the queue has an unfinished message, a dead letter or a
// committed row in the incoming table. No message can arrive during the check: adding one requires
// a lock on the queue's row in queue_guard, and the caller has deleted that row. On SQLite, the
// caller holds the database's write lock instead.
func (c *session) checkEmpty(ctx context.Context, q storage.Queue) error {
	var inUse bool
	err := c.one(ctx, qQueueInUse, args(arg("queue_id", q.ID)), &inUse)
	for _, refused := range []bool{false, true} {
		if err == nil && !inUse {
			var rows []storage.Incoming
			rows, err = c.listQueue(ctx, storage.IncomingFilter{Queue: q.Name, Refused: refused, Limit: 1})
			inUse = len(rows) > 0
		}
	}

	if inUse {
		return storage.ErrQueueNotEmpty
	}
	return err
}

// ClearDeleted implements storage.Maintenance.
func (s *Store) ClearDeleted(ctx context.Context, limit int) (bool, error) {
	const op = "clear deleted queues"
	var page []core.Tombstone
	err := s.read(ctx, op, func(c *session) error {
		page = nil
		return c.each(ctx, qTombstoneList, args(arg("limit", core.TombstonePage)), func(r Row) error {
			var t core.Tombstone
			err := r.Scan(&t.QueueID, &t.DeleteTime, &t.Now)
			page = append(page, t)
			return err
		})
	})
	if err != nil {
		return false, err
	}

	return s.clearing.ClearDeleted(page, func(id int64) (found bool, err error) {
		_, err = s.change(ctx, op, TxBulk, func(c *session) (_ txAction, err error) {
			found, err = c.clearRows(ctx, id, limit)
			return txAction(found), err
		})
		return found, err
	}, func(id int64) error {
		return s.write(ctx, op, func(c *session) (txAction, error) {
			_, err := c.exec(ctx, qTombstoneDelete, arg("queue_id", id))
			return commit, err
		})
	})
}

// clearRows deletes up to limit rows that belong to a deleted queue, and reports whether it found
// any. Each call deletes from only one table.
func (c *session) clearRows(ctx context.Context, queueID int64, limit int) (found bool, err error) {
	params := args(arg("queue_id", queueID), arg("limit", limit))
	// Read the ids without locking and then delete by id. A locking scan could wait for adjacent
	// rows of other queues that a client transaction has locked.
	ids, err := c.queryIDs(ctx, qIDsLive, params...)
	if err != nil {
		return false, err
	}
	if len(ids) > 0 {
		return true, c.clearLive(ctx, queueID, ids)
	}

	ids, err = c.queryIDs(ctx, qClearFindDead, params...)
	if err != nil {
		return false, err
	}
	if len(ids) > 0 {
		return true, c.clearDead(ctx, queueID, ids)
	}

	for _, table := range []struct{ batch statement }{{qClearCompleted}, {qClearHistory}, {qClearKeys}, {qClearSlots}, {qClearLimit}, {qClearBatches}} {
		n, err := c.exec(ctx, table.batch, params...)
		if err != nil {
			return n > 0, err
		}
		if n > 0 {
			return true, nil
		}
	}
	return false, nil
}

// clearLive deletes live messages of a deleted queue, and reports them to their batches. The scan of
// SweepKeys deletes the rows of their groups.
func (c *session) clearLive(ctx context.Context, queueID int64, ids []int64) error {
	slices.Sort(ids)
	var locked []int64
	err := c.each(ctx, qClearLockLive, args(c.ids(ids)), scanCleared(&locked, func(state storage.State, flow storage.Flow) {
		if state == storage.StatePending || state == storage.StateProcessing {
			state = storage.StateCancelled
		}
		c.batches.End(queueID, flow, state)
		if state == storage.StateDead { // by a settlement mark
			c.batches.Forget(queueID, flow)
		}
	}))
	if err == nil {
		_, err = c.exec(ctx, qMessageDelete, c.ids(locked))
	}
	return err
}

// clearDead is like clearLive, for dead and cancelled messages.
func (c *session) clearDead(ctx context.Context, queueID int64, ids []int64) error {
	var locked []int64
	err := c.each(ctx, qClearLockDead, args(c.ids(ids)), scanCleared(&locked, func(state storage.State, flow storage.Flow) {
		if state == storage.StateDead {
			c.batches.Forget(queueID, flow)
		}
	}))
	if err == nil {
		_, err = c.exec(ctx, qDeadDelete, arg("queue_id", queueID), c.ids(locked))
	}
	return err
}

// scanCleared returns a function that appends the id of a message to ids, and passes on the rest.
func scanCleared(ids *[]int64, note func(storage.State, storage.Flow)) func(Row) error {
	return func(rows Row) error {
		var (
			id    int64
			state storage.State
			flow  sql.NullString
		)
		err := rows.Scan(&id, &state, &flow)
		*ids = append(*ids, id)
		note(state, storage.DecodeFlow(flow.String))
		return err
	}
}
