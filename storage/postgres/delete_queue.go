package postgres

import (
	"context"
	"fmt"
	"slices"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// queueLocks is the number of advisory locks that guard queues against deletion. Each queue id maps
// to one of them. The number is small so that a transaction that enqueues to many queues stays
// within PostgreSQL's default max_locks_per_transaction of 64.
const queueLocks = 32

func queueLock(id int64) int32 { return int32(id % queueLocks) }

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
	return step{sql: s.sql["enqueue_lock"], args: []any{locks}}
}

// DeleteQueue implements storage.Queues.
func (s *Store) DeleteQueue(ctx context.Context, name string, force bool) (storage.Queue, error) {
	q, err := s.GetQueue(ctx, name)
	if err == nil && force {
		err = core.DiscardIncoming(ctx, ingestDriver{s}, name)
	}
	if err != nil {
		return storage.Queue{}, err
	}
	var allowed, deleted bool
	err = s.write(
		ctx, "delete queue",
		step{sql: s.sql["queue_delete_lock"], args: []any{queueLock(q.ID)}},
		step{sql: s.sql["queue_delete"], args: []any{q.ID, force, name}, scan: scanOne(func(r pgx.Rows) error { return r.Scan(&allowed, &deleted) })},
	)
	switch {
	case err != nil:
		return storage.Queue{}, err
	case !allowed:
		return storage.Queue{}, fmt.Errorf("postgres: delete queue: %w", storage.ErrQueueNotEmpty)
	case !deleted:
		return storage.Queue{}, fmt.Errorf("postgres: delete queue: %w", storage.ErrQueueNotFound)
	}
	return q, nil
}

// ClearDeleted implements storage.Maintenance.
func (s *Store) ClearDeleted(ctx context.Context, limit int) (bool, error) {
	const op = "clear deleted queues"
	var page []core.Tombstone
	err := s.read(ctx, op, step{
		sql: s.sql["tombstone_list"], args: []any{int64(core.TombstonePage)},
		scan: scanEach(func() { page = nil }, func(r pgx.Rows) error {
			var t core.Tombstone
			err := r.Scan(&t.QueueID, &t.DeleteTime, &t.Now)
			page = append(page, t)
			return err
		}),
	})
	if err != nil {
		return false, err
	}
	return core.ClearDeleted(page, func(id int64) (found bool, err error) {
		s.forgetQueue(id)
		err = s.write(ctx, op, step{
			sql: s.sql["queue_clear"], args: []any{id, int64(limit)}, scan: scanOne(func(r pgx.Rows) error { return r.Scan(&found) }),
		})
		return found, err
	}, func(id int64) error {
		return s.write(ctx, op, step{sql: s.sql["tombstone_delete"], args: []any{id}})
	})
}

// forgetQueue removes a deleted queue from the store's in-memory sets of queue ids.
func (s *Store) forgetQueue(id int64) {
	s.limited.set(id, false)
	s.skipFastPath.set(id, false)
	s.emptyMessages.mu.Lock()
	defer s.emptyMessages.mu.Unlock()
	delete(s.emptyMessages.queues, id)
}
