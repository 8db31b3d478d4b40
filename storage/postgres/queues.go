package postgres

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

func us(d int64) time.Duration { return time.Duration(d) * time.Microsecond }

// queueSettings holds the settings of a queue as they are stored.
type queueSettings struct {
	Paused                                 bool
	DefaultLeaseUS, MinLeaseUS, MaxLeaseUS int64
	MaxAttempts                            int32
	RetryMinUS, RetryMaxUS                 int64
	RetryMultiplier, RetryJitter           float64
	MaxInFlight                            int32
	MaxClaimsPerSecond                     float64
	OrderingMode                           int16
	CompletedRetentionUS, DeadRetentionUS  int64
	MaxMessages, MaxAttemptUS              int64
	GroupInFlight                          int32
	GroupRate                              float64
	GroupOverrides                         string
	Owners                                 string
}

// queueRow holds the columns of the fragment queue_columns.
type queueRow struct {
	QueueID, Version int64
	Name             string
	CreateTime       time.Time
	queueSettings
}

func (r *queueRow) queue() storage.Queue {
	settings := storage.QueueSettings{
		Paused:             r.Paused,
		DefaultLease:       us(r.DefaultLeaseUS),
		MinLease:           us(r.MinLeaseUS),
		MaxLease:           us(r.MaxLeaseUS),
		MaxAttempts:        r.MaxAttempts,
		Retry:              storage.RetryPolicy{Min: us(r.RetryMinUS), Max: us(r.RetryMaxUS), Multiplier: r.RetryMultiplier, Jitter: r.RetryJitter},
		MaxInFlight:        r.MaxInFlight,
		MaxClaimsPerSecond: r.MaxClaimsPerSecond,
		Ordering:           storage.OrderingMode(r.OrderingMode),
		CompletedRetention: us(r.CompletedRetentionUS),
		DeadRetention:      us(r.DeadRetentionUS),
		MaxMessages:        r.MaxMessages,
		MaxAttemptDuration: us(r.MaxAttemptUS),
		PerGroup:           storage.GroupLimit{MaxInFlight: r.GroupInFlight, MaxClaimsPerSecond: r.GroupRate},
		Owners:             r.Owners,
		// jsonb has its own text form.
		GroupOverrides: storage.NewGroupOverrides(storage.GroupOverrides(r.GroupOverrides).Map()),
	}
	return storage.Queue{ID: r.QueueID, Name: r.Name, Version: r.Version, CreateTime: r.CreateTime, QueueSettings: settings}
}

func newQueueSettings(s storage.QueueSettings) queueSettings {
	return queueSettings{
		Paused:               s.Paused,
		DefaultLeaseUS:       s.DefaultLease.Microseconds(),
		MinLeaseUS:           s.MinLease.Microseconds(),
		MaxLeaseUS:           s.MaxLease.Microseconds(),
		MaxAttempts:          s.MaxAttempts,
		RetryMinUS:           s.Retry.Min.Microseconds(),
		RetryMaxUS:           s.Retry.Max.Microseconds(),
		RetryMultiplier:      s.Retry.Multiplier,
		RetryJitter:          s.Retry.Jitter,
		MaxInFlight:          s.MaxInFlight,
		MaxClaimsPerSecond:   s.MaxClaimsPerSecond,
		OrderingMode:         int16(s.Ordering),
		CompletedRetentionUS: s.CompletedRetention.Microseconds(),
		DeadRetentionUS:      s.DeadRetention.Microseconds(),
		MaxMessages:          s.MaxMessages,
		MaxAttemptUS:         s.MaxAttemptDuration.Microseconds(),
		GroupInFlight:        s.PerGroup.MaxInFlight,
		GroupRate:            s.PerGroup.MaxClaimsPerSecond,
		GroupOverrides:       string(s.GroupOverrides),
		Owners:               s.Owners,
	}
}

// nameArgs names a queue.
type nameArgs struct{ Name string }

type queueCreateArgs struct {
	Name      string
	MaxQueues int64
	queueSettings
	QueueID int64
}

type retryCreatedArgs struct {
	Queue          string
	QueueID, Limit int64
}

// CreateQueue implements storage.Queues.
func (s *Store) CreateQueue(ctx context.Context, name string, settings storage.QueueSettings, maxQueues int) (storage.Queue, error) {
	var (
		created, old       queueRow
		isCreated, existed bool
	)
	id := core.NewQueueID()
	args := queueCreateArgs{Name: name, MaxQueues: int64(maxQueues), queueSettings: newQueueSettings(settings), QueueID: id}

	err := s.write(
		ctx, "create queue",
		s.sql.QueueLock.exec(none{}),
		s.sql.QueueCreate.optional(args, &created, &isCreated),
		s.sql.IncomingRetryCreated.exec(retryCreatedArgs{Queue: name, QueueID: id, Limit: core.RetriedOnCreate}),
		s.sql.LimitSet.exec(nameArgs{Name: name}),
		s.sql.QueueGet.optional(nameArgs{Name: name}, &old, &existed),
		s.sql.AwaitStandby.exec(none{}),
	)
	switch {
	case err != nil:
		return storage.Queue{}, err
	case isCreated:
		return created.queue(), nil
	case existed:
		return storage.Queue{}, fmt.Errorf("postgres: create queue: %w", storage.ErrQueueExists)
	default:
		return storage.Queue{}, fmt.Errorf("postgres: create queue: %w", storage.ErrQueueLimit)
	}
}

// GetQueue implements storage.Queues.
func (s *Store) GetQueue(ctx context.Context, name string) (storage.Queue, error) {
	return queryQueue(ctx, s.read, "get queue", &s.sql.QueueGet, nameArgs{Name: name})
}

// GetQueueByID implements storage.Queues.
func (s *Store) GetQueueByID(ctx context.Context, id int64) (storage.Queue, error) {
	return queryQueue(ctx, s.read, "get queue", &s.sql.QueueGetByID, queueArgs{QueueID: id})
}

// queryQueue runs st, which returns a queue if it finds one, and then the steps in after. The run
// function is Store.read or Store.write.
func queryQueue[A any](
	ctx context.Context, run func(context.Context, string, ...step) error, op string, st *statement[A, queueRow], args A, after ...step,
) (storage.Queue, error) {
	var (
		row   queueRow
		found bool
	)
	steps := append([]step{st.optional(args, &row, &found)}, after...)
	if err := run(ctx, op, steps...); err != nil {
		return storage.Queue{}, err
	}
	if !found {
		return storage.Queue{}, fmt.Errorf("postgres: %s: %w", op, storage.ErrQueueNotFound)
	}
	return row.queue(), nil
}

type queueListArgs struct {
	After string
	Limit int64
}

// ListQueues implements storage.Queues.
func (s *Store) ListQueues(ctx context.Context, after string, limit int) ([]storage.Queue, error) {
	var out []storage.Queue
	args := queueListArgs{After: after, Limit: int64(max(limit, 0))}
	reset := func() { out = nil }
	err := s.read(ctx, "list queues", s.sql.QueueList.each(args, reset, func(row *queueRow) error {
		out = append(out, row.queue())
		return nil
	}))
	if err != nil {
		return nil, err
	}
	return out, nil
}

type queueUpdateArgs struct {
	Name    string
	Version int64
	queueSettings
}

// UpdateQueue implements storage.Queues.
func (s *Store) UpdateQueue(ctx context.Context, name string, settings storage.QueueSettings, version int64) (storage.Queue, error) {
	args := queueUpdateArgs{Name: name, Version: version, queueSettings: newQueueSettings(settings)}
	setLimit := s.sql.LimitSet.exec(nameArgs{Name: name})
	write := func(ctx context.Context, op string, steps ...step) error {
		return s.write(ctx, op, append([]step{s.changeKeys(name, &settings, version)}, steps...)...)
	}

	q, err := queryQueue(ctx, write, "update queue", &s.sql.QueueUpdate, args, setLimit)
	if !errors.Is(err, storage.ErrQueueNotFound) || version == 0 {
		return q, err
	}

	// Distinguish a missing queue from a version mismatch.
	if _, err := s.GetQueue(ctx, name); err != nil {
		return storage.Queue{}, err
	}
	return storage.Queue{}, fmt.Errorf("postgres: update queue: %w", storage.ErrVersionMismatch)
}

type queuePauseArgs struct {
	Name   string
	Paused bool
}

// SetPaused implements storage.Queues.
func (s *Store) SetPaused(ctx context.Context, name string, paused bool) (storage.Queue, error) {
	return queryQueue(ctx, s.write, "pause queue", &s.sql.QueuePause, queuePauseArgs{Name: name, Paused: paused})
}
