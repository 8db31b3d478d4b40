package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qQueueGet        statement = "queue_get"
	qQueueGetByID    statement = "queue_get_by_id"
	qQueueLock       statement = "queue_lock"
	qQueueList       statement = "queue_list"
	qQueueCount      statement = "queue_count"
	qQueueCreateLock statement = "queue_create_lock"
	qQueueInsert     statement = "queue_insert"
	qQueueUpdate     statement = "queue_update"
	qQueuePause      statement = "queue_pause"
)

// scanQueue scans a queue from a row that holds the columns of the queue_columns SQL fragment.
func scanQueue(rows Row) (storage.Queue, error) {
	var (
		q                                                          storage.Queue
		lease, lower, upper, first, last, completed, dead, attempt int64
		overrides, owners                                          sql.NullString
	)
	err := rows.Scan(&q.ID, &q.Name, &q.Version, &q.CreateTime, &q.Paused, &lease, &lower, &upper, &q.MaxAttempts,
		&first, &last, &q.Retry.Multiplier, &q.Retry.Jitter, &q.MaxInFlight, &q.MaxClaimsPerSecond,
		&q.Ordering, &completed, &dead, &q.MaxMessages, &attempt,
		&q.PerGroup.MaxInFlight, &q.PerGroup.MaxClaimsPerSecond, &overrides, &owners)

	q.Owners = owners.String
	q.GroupOverrides = storage.GroupOverrides(overrides.String)
	q.CreateTime = q.CreateTime.UTC()
	q.DefaultLease = microseconds(lease)
	q.MinLease = microseconds(lower)
	q.MaxLease = microseconds(upper)
	q.Retry.Min = microseconds(first)
	q.Retry.Max = microseconds(last)
	q.CompletedRetention = microseconds(completed)
	q.DeadRetention = microseconds(dead)
	q.MaxAttemptDuration = microseconds(attempt)
	return q, err
}

// settingsArgs returns the settings as arguments for queue_insert and queue_update.
func settingsArgs(v Values, s storage.QueueSettings) []Arg {
	us := func(d time.Duration) int64 { return d.Microseconds() }
	var overrides []byte
	if s.GroupOverrides != "" {
		overrides = []byte(s.GroupOverrides)
	}
	var owners []byte
	if s.Owners != "" {
		owners = []byte(s.Owners)
	}

	return args(
		arg("paused", s.Paused),
		arg("default_lease_us", us(s.DefaultLease)), arg("min_lease_us", us(s.MinLease)), arg("max_lease_us", us(s.MaxLease)),
		arg("max_attempts", s.MaxAttempts),
		arg("retry_min_us", us(s.Retry.Min)), arg("retry_max_us", us(s.Retry.Max)),
		arg("retry_multiplier", s.Retry.Multiplier), arg("retry_jitter", s.Retry.Jitter),
		arg("max_in_flight", s.MaxInFlight), arg("max_claims_per_second", s.MaxClaimsPerSecond),
		arg("ordering_mode", int16(s.Ordering)),
		arg("completed_retention_us", us(s.CompletedRetention)), arg("dead_retention_us", us(s.DeadRetention)),
		arg("max_messages", s.MaxMessages), arg("max_attempt_us", us(s.MaxAttemptDuration)),
		arg("group_max_in_flight", s.PerGroup.MaxInFlight), arg("group_max_claims_per_second", s.PerGroup.MaxClaimsPerSecond),
		arg("group_overrides", v.List(overrides)), arg("default_group", s.HasDefaultGroup()),
		arg("owners", v.List(owners)),
	)
}

// queueBy runs a query that selects one queue by name or id. It returns ErrQueueNotFound if there
// is no match.
func (c *session) queueBy(ctx context.Context, q statement, key Arg) (storage.Queue, error) {
	var out storage.Queue
	found := false
	err := c.each(ctx, q, args(key), func(rows Row) (err error) {
		found = true
		out, err = scanQueue(rows)
		return err
	})
	if err == nil && !found {
		err = storage.ErrQueueNotFound
	}
	return out, err
}

func (c *session) queueByName(ctx context.Context, name string) (storage.Queue, error) {
	return c.queueBy(ctx, qQueueGet, arg("name", c.store.engine.Values.Name(name)))
}

func (c *session) queueByID(ctx context.Context, id int64) (storage.Queue, error) {
	return c.queueBy(ctx, qQueueGetByID, arg("queue_id", id))
}

func (c *session) lockQueue(ctx context.Context, name string) (storage.Queue, error) {
	return c.queueBy(ctx, qQueueLock, arg("name", c.store.engine.Values.Name(name)))
}

// CreateQueue implements storage.Queues.
func (s *Store) CreateQueue(ctx context.Context, name string, settings storage.QueueSettings, maxQueues int) (storage.Queue, error) {
	var q storage.Queue
	err := s.write(ctx, "create queue", func(c *session) (txAction, error) {
		var lockID int32
		if err := c.one(ctx, qQueueCreateLock, nil, &lockID); err != nil {
			return rollback, err
		}

		_, err := c.queueByName(ctx, name)
		if err == nil {
			return rollback, storage.ErrQueueExists
		}
		if !errors.Is(err, storage.ErrQueueNotFound) {
			return rollback, err
		}

		if maxQueues > 0 {
			var n int
			if err := c.one(ctx, qQueueCount, nil, &n); err != nil {
				return rollback, err
			}
			if n >= maxQueues {
				return rollback, storage.ErrQueueLimit
			}
		}

		id := arg("queue_id", core.NewQueueID())
		_, err = c.exec(ctx, qQueueInsert, append(settingsArgs(s.engine.Values, settings), id, arg("name", s.engine.Values.Name(name)))...)
		if s.runner.Duplicate(err) {
			return rollback, storage.ErrQueueExists
		}
		if err != nil {
			return rollback, err
		}

		if _, err := c.exec(ctx, qGuardAdd, id, arg("name", s.engine.Values.Name(name))); err != nil {
			return rollback, err
		}
		if q, err = c.queueByName(ctx, name); err != nil {
			return rollback, err
		}

		if err := c.retryCreated(ctx, name); err != nil {
			return rollback, err
		}
		return commit, c.syncLimit(ctx, q)
	})
	if err != nil {
		return storage.Queue{}, err
	}

	s.incomingCursor.rescan()
	return q, nil
}

// GetQueue implements storage.Queues.
func (s *Store) GetQueue(ctx context.Context, name string) (storage.Queue, error) {
	return s.getQueue(ctx, func(c *session) (storage.Queue, error) { return c.queueByName(ctx, name) })
}

// GetQueueByID implements storage.Queues.
func (s *Store) GetQueueByID(ctx context.Context, id int64) (storage.Queue, error) {
	return s.getQueue(ctx, func(c *session) (storage.Queue, error) { return c.queueByID(ctx, id) })
}

func (s *Store) getQueue(ctx context.Context, get func(c *session) (storage.Queue, error)) (storage.Queue, error) {
	var q storage.Queue
	err := s.read(ctx, "get queue", func(c *session) (err error) {
		q, err = get(c)
		return err
	})
	if err != nil {
		return storage.Queue{}, err
	}
	return q, nil
}

// ListQueues implements storage.Queues.
func (s *Store) ListQueues(ctx context.Context, after string, limit int) ([]storage.Queue, error) {
	var out []storage.Queue
	params := args(arg("after", s.engine.Values.Name(after)), arg("limit", int64(max(limit, 0))))
	err := s.read(ctx, "list queues", func(c *session) error {
		out = nil
		return c.each(ctx, qQueueList, params, func(rows Row) error {
			q, err := scanQueue(rows)
			out = append(out, q)
			return err
		})
	})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// UpdateQueue implements storage.Queues.
func (s *Store) UpdateQueue(ctx context.Context, name string, settings storage.QueueSettings, version int64) (storage.Queue, error) {
	return s.changeQueue(ctx, "update queue", name, func(c *session, q storage.Queue) (bool, error) {
		if version != 0 && version != q.Version {
			return false, storage.ErrVersionMismatch
		}

		if err := c.changeKeys(ctx, &q, &settings); err != nil {
			return false, err
		}

		n, err := c.exec(ctx, qQueueUpdate, append(args(arg("queue_id", q.ID)), settingsArgs(s.engine.Values, settings)...)...)
		return n > 0, err
	})
}

// SetPaused implements storage.Queues.
func (s *Store) SetPaused(ctx context.Context, name string, paused bool) (storage.Queue, error) {
	return s.changeQueue(ctx, "pause queue", name, func(c *session, q storage.Queue) (bool, error) {
		if q.Paused == paused {
			return false, nil
		}
		n, err := c.exec(ctx, qQueuePause, arg("queue_id", q.ID), arg("paused", paused))
		return n > 0, err
	})
}

// changeQueue locks a queue's claim_limit row, then the queue's own row, and calls fn, which
// reports whether it changed anything. A claim also locks the claim_limit row while it reads and
// applies the queue's limits, so the limits cannot change during a claim.
func (s *Store) changeQueue(ctx context.Context, op, name string, fn func(c *session, q storage.Queue) (bool, error)) (storage.Queue, error) {
	var q storage.Queue
	err := s.write(ctx, op, func(c *session) (txAction, error) {
		current, err := c.queueByName(ctx, name)
		if err != nil {
			return rollback, err
		}

		if _, _, err := c.lockLimit(ctx, current.ID); err != nil {
			return rollback, err
		}
		if q, err = c.lockQueue(ctx, name); err != nil {
			return rollback, err
		}

		changed, err := fn(c, q)
		if err != nil {
			return rollback, err
		}
		if !changed {
			return rollback, nil
		}

		if q, err = c.queueByID(ctx, q.ID); err != nil {
			return rollback, err
		}
		return commit, c.syncLimit(ctx, q)
	})
	if err != nil {
		return storage.Queue{}, err
	}
	return q, nil
}
