package sqlite

import (
	"context"
	"database/sql"
	"errors"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Explain implements [storage.Inspector]. It reads one snapshot, and reads the clock after the
// snapshot starts so that no committed change appears to be in the future.
func (s *Store) Explain(ctx context.Context, ref storage.Ref) (storage.Explanation, error) {
	var x storage.Explanation
	err := s.read(ctx, "explain", func(c *session) error {
		x = storage.Explanation{}
		var err error
		if x.Message, err = c.message(ctx, ref, false); err != nil {
			return err
		}
		if x.Now, err = c.now(ctx); err != nil {
			return err
		}
		return c.readBlockers(ctx, &x)
	})
	if err != nil {
		return storage.Explanation{}, err
	}
	return x, nil
}

// readBlockers fills in the conditions that prevent an unfinished message from being claimed.
func (c *session) readBlockers(ctx context.Context, x *storage.Explanation) error {
	m := &x.Message
	var (
		stage         int
		state         storage.State
		head, blocked sql.NullInt64
		headState     sql.NullInt16
		ready         bool
	)
	q, err := c.queueBy(ctx, qQueueGetByID, m.Ref.QueueID)
	if err != nil {
		return err
	}
	x.Paused = q.Paused
	if err := c.limitsReached(ctx, q, x); err != nil {
		return err
	}
	err = c.one(ctx, qExplainMessage, args(m.Ref.QueueID, m.Ref.Position, x.Now.UnixMilli()),
		&stage, &state, &x.CancelRequested, &head, &headState, &blocked, &ready)
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	if err != nil {
		return err
	}
	x.Settling = state == storage.StateSettling
	x.LastAttempt = m.MaxAttempts > 0 && m.Attempt >= m.MaxAttempts
	x.Parked = stage == stageParked
	switch {
	case head.Valid:
		x.Head, x.HeadState = storage.Ref{QueueID: m.Ref.QueueID, Position: head.Int64}, storage.State(headState.Int16)
	case blocked.Valid:
		x.Head, x.HeadState = storage.Ref{QueueID: m.Ref.QueueID, Position: blocked.Int64}, storage.StateDead
	}
	if !ready {
		return nil
	}
	err = c.one(ctx, qExplainAhead, args(m.Ref.QueueID, m.Priority, m.ReadyTime.UnixMilli(), m.Ref.Position, x.Now.UnixMilli()), &x.Ahead)
	if x.Ahead > core.MaxAhead {
		x.Ahead = -1
	}
	return err
}

// limitsReached records in x whether the queue is at its in-flight or rate limit (L1, L2).
func (c *session) limitsReached(ctx context.Context, q storage.Queue, x *storage.Explanation) error {
	if q.MaxClaimsPerSecond > 0 {
		var b storage.Bucket
		err := c.one(ctx, qLimitBucket, args(q.ID), &b.Rate, &b.Full)
		if err != nil && !errors.Is(err, sql.ErrNoRows) {
			return err
		}
		x.RateLimit = b.At(q.MaxClaimsPerSecond, x.Now).Tokens(x.Now) < 1
	}
	if q.MaxInFlight > 0 {
		var leased int32
		var end sql.NullInt64
		if err := c.one(ctx, qLimitLeased, args(q.ID), &leased, &end); err != nil {
			return err
		}
		x.InFlightLimit = leased >= q.MaxInFlight
	}
	return nil
}
