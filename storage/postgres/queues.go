package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

func us(d int64) time.Duration { return time.Duration(d) * time.Microsecond }

func scanQueue(r pgx.Rows) (storage.Queue, error) {
	var (
		q                                                                storage.Queue
		mode                                                             int16
		lease, minLease, maxLease, first, last, completed, dead, attempt int64
	)
	err := r.Scan(
		&q.ID, &q.Name, &q.Version, &q.CreateTime, &q.Paused, &lease, &minLease, &maxLease, &q.MaxAttempts,
		&first, &last, &q.Retry.Multiplier, &q.Retry.Jitter, &q.MaxInFlight, &q.MaxClaimsPerSecond,
		&mode, &completed, &dead, &q.MaxMessages, &attempt, &q.PerGroup.MaxInFlight, &q.PerGroup.MaxClaimsPerSecond, (*string)(&q.GroupOverrides),
	)
	q.GroupOverrides = storage.NewGroupOverrides(q.GroupOverrides.Map()) // jsonb has its own text form
	q.CreateTime = q.CreateTime.UTC()
	q.Ordering = storage.OrderingMode(mode)
	q.DefaultLease, q.MinLease, q.MaxLease = us(lease), us(minLease), us(maxLease)
	q.Retry.Min, q.Retry.Max = us(first), us(last)
	q.CompletedRetention, q.DeadRetention = us(completed), us(dead)
	q.MaxAttemptDuration = us(attempt)
	return q, err
}

func settingsArgs(s storage.QueueSettings) []any {
	return []any{
		s.Paused, s.DefaultLease.Microseconds(), s.MinLease.Microseconds(), s.MaxLease.Microseconds(), s.MaxAttempts,
		s.Retry.Min.Microseconds(), s.Retry.Max.Microseconds(), s.Retry.Multiplier, s.Retry.Jitter,
		s.MaxInFlight, s.MaxClaimsPerSecond, int16(s.Ordering),
		s.CompletedRetention.Microseconds(), s.DeadRetention.Microseconds(), s.MaxMessages, s.MaxAttemptDuration.Microseconds(),
		s.PerGroup.MaxInFlight, s.PerGroup.MaxClaimsPerSecond, string(s.GroupOverrides),
	}
}

// oneQueue returns a scanner for an optional queue row.
func oneQueue(q *storage.Queue, found *bool) func(pgx.Rows) error {
	return scanEach(func() { *found = false }, func(r pgx.Rows) (err error) {
		*found = true
		*q, err = scanQueue(r)
		return err
	})
}

// CreateQueue implements storage.Queues.
func (s *Store) CreateQueue(ctx context.Context, name string, settings storage.QueueSettings, maxQueues int) (storage.Queue, error) {
	var (
		created, old       storage.Queue
		isCreated, existed bool
	)
	id, args := core.NewQueueID(), append([]any{name, int64(maxQueues)}, settingsArgs(settings)...)
	err := s.write(
		ctx, "create queue",
		step{sql: s.sql["queue_lock"]},
		step{sql: s.sql["queue_create"], args: append(args, id), scan: oneQueue(&created, &isCreated)},
		step{sql: s.sql["incoming_retry_created"], args: []any{name, id, int64(core.RetriedOnCreate)}},
		step{sql: s.sql["limit_set"], args: []any{name}},
		step{sql: s.sql["queue_get"], args: []any{name}, scan: oneQueue(&old, &existed)},
		step{sql: s.sql["await_standby"]},
	)
	switch {
	case err != nil:
		return storage.Queue{}, err
	case isCreated:
		return created, nil
	case existed:
		return storage.Queue{}, fmt.Errorf("postgres: create queue: %w", storage.ErrQueueExists)
	default:
		return storage.Queue{}, fmt.Errorf("postgres: create queue: %w", storage.ErrQueueLimit)
	}
}

// GetQueue implements storage.Queues.
func (s *Store) GetQueue(ctx context.Context, name string) (storage.Queue, error) {
	return s.getQueue(ctx, step{sql: s.sql["queue_get"], args: []any{name}})
}

// GetQueueByID implements storage.Queues.
func (s *Store) GetQueueByID(ctx context.Context, id int64) (storage.Queue, error) {
	return s.getQueue(ctx, step{sql: s.sql["queue_get_by_id"], args: []any{id}})
}

func (s *Store) getQueue(ctx context.Context, st step) (q storage.Queue, err error) {
	var found bool
	st.scan = oneQueue(&q, &found)
	if err := s.read(ctx, "get queue", st); err != nil {
		return storage.Queue{}, err
	}
	if !found {
		return storage.Queue{}, fmt.Errorf("postgres: get queue: %w", storage.ErrQueueNotFound)
	}
	return q, nil
}

// ListQueues implements storage.Queues.
func (s *Store) ListQueues(ctx context.Context, after string, limit int) ([]storage.Queue, error) {
	var out []storage.Queue
	err := s.read(ctx, "list queues", step{
		sql: s.sql["queue_list"], args: []any{after, int64(max(limit, 0))},
		scan: scanEach(func() { out = nil }, func(r pgx.Rows) error {
			q, err := scanQueue(r)
			out = append(out, q)
			return err
		}),
	})
	if err != nil {
		return nil, err
	}
	return out, nil
}

// UpdateQueue implements storage.Queues.
func (s *Store) UpdateQueue(ctx context.Context, name string, settings storage.QueueSettings, version int64) (storage.Queue, error) {
	args := append([]any{name, version}, settingsArgs(settings)...)
	q, err := s.changeQueue(ctx, "update queue", step{sql: s.sql["queue_update"], args: args}, step{sql: s.sql["limit_set"], args: []any{name}})
	if !errors.Is(err, storage.ErrQueueNotFound) || version == 0 {
		return q, err
	}
	// Distinguish a missing queue from a version mismatch.
	if _, err := s.GetQueue(ctx, name); err != nil {
		return storage.Queue{}, err
	}
	return storage.Queue{}, fmt.Errorf("postgres: update queue: %w", storage.ErrVersionMismatch)
}

// SetPaused implements storage.Queues.
func (s *Store) SetPaused(ctx context.Context, name string, paused bool) (storage.Queue, error) {
	return s.changeQueue(ctx, "pause queue", step{sql: s.sql["queue_pause"], args: []any{name, paused}})
}

func (s *Store) changeQueue(ctx context.Context, op string, st step, after ...step) (q storage.Queue, err error) {
	var found bool
	st.scan = oneQueue(&q, &found)
	if err := s.write(ctx, op, append([]step{st}, after...)...); err != nil {
		return storage.Queue{}, err
	}
	if !found {
		return storage.Queue{}, fmt.Errorf("postgres: %s: %w", op, storage.ErrQueueNotFound)
	}
	return q, nil
}
