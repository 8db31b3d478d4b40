package postgres

import (
	"context"
	"database/sql"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// messageRow holds the columns of the fragment message_columns.
type messageRow struct {
	QueueID, Position, PayloadBytes   int64
	IdempotencyKey, OrderingKey       string
	Payload, Result, CheckpointData   []byte
	Priority, Attempt, MaxAttempts    int32
	InheritsLimit                     bool
	State                             storage.State
	DeadReason                        storage.DeadReason
	CreateTime, ReadyTime, ExpireTime time.Time
	ClaimTime, LeaseEnd, FinishTime   time.Time
	LastError, ReasonCode, WorkerID   string
	AttemptHistory, Progress          string
	Blocked                           bool
	GroupKey                          sql.NullString
	column.Encoded
}

func (r *messageRow) message() (storage.Message, error) {
	m := storage.Message{
		Ref:            storage.Ref{QueueID: r.QueueID, Position: r.Position, Created: r.CreateTime.UnixMicro()},
		IdempotencyKey: r.IdempotencyKey,
		OrderingKey:    r.OrderingKey,
		Payload:        r.Payload,
		PayloadBytes:   r.PayloadBytes,
		Priority:       r.Priority,
		State:          r.State,
		Attempt:        r.Attempt,
		MaxAttempts:    r.MaxAttempts,
		InheritsLimit:  r.InheritsLimit,
		CreateTime:     r.CreateTime,
		ReadyTime:      r.ReadyTime,
		ExpireTime:     r.ExpireTime,
		LastError:      r.LastError,
		DeadReason:     r.DeadReason,
		ReasonCode:     core.VisibleCode(r.State, r.ReasonCode),
		WorkerID:       r.WorkerID,
		LeaseEnd:       r.LeaseEnd,
		FinishTime:     r.FinishTime,
		Result:         r.Result,
		ClaimTime:      r.ClaimTime,
		Blocked:        r.Blocked,
		FailedAttempts: column.DecodeAttempts(r.AttemptHistory),
		Progress:       r.Progress,
		Checkpoint:     r.CheckpointData,
	}

	setGroup(&m, r.GroupKey)
	err := r.DecodeInto(&m)
	return m, err
}

type messageGetArgs struct {
	refArgs
	WithPayload bool
}

// getMessageStep returns a step that reads a message. It does not find another message that has
// the same position but a different create time (I4).
func (s *Store) getMessageStep(ref storage.Ref, payload bool, into *storage.Message, found *bool) step {
	args := messageGetArgs{refArgs: newRefArgs(ref), WithPayload: payload}
	reset := func() { *found = false }
	return s.sql.MessageGet.each(args, reset, func(row *messageRow) (err error) {
		*into, err = row.message()
		*found = into.Ref == ref
		return err
	})
}

// GetMessage implements storage.Inspector.
func (s *Store) GetMessage(ctx context.Context, ref storage.Ref, payload bool) (storage.Message, error) {
	var (
		out   storage.Message
		found bool
	)
	if err := s.read(ctx, "get message", s.getMessageStep(ref, payload, &out, &found)); err != nil {
		return storage.Message{}, err
	}
	if !found {
		return storage.Message{}, fmt.Errorf("postgres: get message: %w", storage.ErrMessageNotFound)
	}
	return out, nil
}

type unfinishedRow struct {
	Index      int
	CreateTime time.Time
	State      storage.State
}

// Unfinished implements storage.Inspector.
func (s *Store) Unfinished(ctx context.Context, refs []storage.Ref) (map[storage.Ref]storage.State, error) {
	states := make(map[storage.Ref]storage.State, len(refs))
	reset := func() { clear(states) }
	find := s.sql.Unfinished.each(newRefsArgs(refs), reset, func(row *unfinishedRow) error {
		if ref := refs[row.Index]; ref.Created == row.CreateTime.UnixMicro() {
			states[ref] = row.State
		}
		return nil
	})
	err := s.read(ctx, "find unfinished messages", find)
	return states, err
}

// FindByKey implements storage.Inspector.
func (s *Store) FindByKey(ctx context.Context, queueID int64, key string) (storage.Ref, error) {
	var (
		owner keyOwnerRow
		found bool
	)
	args := idempotencyKeysArgs{QueueIDs: []int64{queueID}, Keys: []string{key}}
	if err := s.read(ctx, "find by key", s.sql.EnqueueKeysRead.optional(args, &owner, &found)); err != nil {
		return storage.Ref{}, err
	}
	if !found || owner.CreateTime.IsZero() {
		return storage.Ref{}, fmt.Errorf("postgres: find by key: %w", storage.ErrMessageNotFound)
	}
	return storage.Ref{QueueID: queueID, Position: owner.Position, Created: owner.CreateTime.UnixMicro()}, nil
}

type keyNameArgs struct {
	QueueID int64
	Name    string
}

// HasPending implements storage.Inspector.
func (s *Store) HasPending(ctx context.Context, queueID int64, orderingKey string) (pending bool, err error) {
	err = s.read(ctx, "has pending", s.sql.KeyPending.one(keyNameArgs{QueueID: queueID, Name: orderingKey}, &pending))
	return pending, err
}
