package postgres

import (
	"context"
	"fmt"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// queueLocks is the number of advisory locks that guard queues against deletion. Each queue id maps
// to one of them. The number is small so that a transaction that enqueues to many queues stays
// within PostgreSQL's default max_locks_per_transaction of 64.
const queueLocks = 32

func queueLock(id int64) int32 { return int32(id % queueLocks) }

type enqueueLockArgs struct{ Locks []int32 }

// blockQueueDeletion returns a step that keeps the queues from being deleted until the transaction
// ends. An enqueue must run the step before the statement that inserts its messages (I3).
func (s *Store) blockQueueDeletion(queueIDs []int64) step {
	var locks []int32
	for _, id := range queueIDs {
		if n := queueLock(id); !slices.Contains(locks, n) {
			locks = append(locks, n)
		}
	}
	slices.Sort(locks)
	return s.sql.EnqueueLock.exec(enqueueLockArgs{Locks: locks})
}

type queueDeleteLockArgs struct{ Lock int32 }

type queueDeleteArgs struct {
	QueueID int64
	Force   bool
	Name    string
}

type queueDeleteRow struct{ Allowed, Deleted bool }

// DeleteQueue implements storage.Queues.
func (s *Store) DeleteQueue(ctx context.Context, name string, force bool) (storage.Queue, error) {
	q, err := s.GetQueue(ctx, name)
	if err == nil && force {
		err = core.DiscardIncoming(ctx, ingestDriver{s}, name)
	}
	if err != nil {
		return storage.Queue{}, err
	}

	var row queueDeleteRow
	err = s.write(
		ctx, "delete queue",
		s.sql.QueueDeleteLock.exec(queueDeleteLockArgs{Lock: queueLock(q.ID)}),
		s.sql.QueueDelete.one(queueDeleteArgs{QueueID: q.ID, Force: force, Name: name}, &row),
	)
	switch {
	case err != nil:
		return storage.Queue{}, err
	case !row.Allowed:
		return storage.Queue{}, fmt.Errorf("postgres: delete queue: %w", storage.ErrQueueNotEmpty)
	case !row.Deleted:
		return storage.Queue{}, fmt.Errorf("postgres: delete queue: %w", storage.ErrQueueNotFound)
	}
	return q, nil
}

type queueClearRow struct{ Found bool }

// ClearDeleted implements storage.Maintenance.
func (s *Store) ClearDeleted(ctx context.Context, limit int) (bool, error) {
	const op = "clear deleted queues"
	var page []core.Tombstone
	if err := s.read(ctx, op, s.sql.TombstoneList.all(limitArgs{Limit: core.TombstonePage}, &page)); err != nil {
		return false, err
	}

	return s.clearing.ClearDeleted(page, func(id int64) (found bool, err error) {
		s.forgetQueue(id)
		var row queueClearRow
		args := queueLimitArgs{QueueID: id, Limit: int64(limit)}
		_, err = s.change(ctx, op, func(t *transaction) []step { return []step{s.sql.QueueClear.one(args, &row), t.finish()} })
		if err == nil {
			err = s.write(ctx, op, s.sql.BatchClear.one(args, &found))
		}
		return found || row.Found, err
	}, func(id int64) error {
		return s.write(ctx, op, s.sql.TombstoneDelete.exec(queueArgs{QueueID: id}))
	})
}

// forgetQueue removes a deleted queue from the store's in-memory sets of queue ids.
func (s *Store) forgetQueue(id int64) {
	s.limited.set(id, false)
	s.skipFastPath.set(id, false)
}
