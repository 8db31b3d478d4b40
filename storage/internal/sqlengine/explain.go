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
	qExplainMessage statement = "explain_message"
	qExplainAhead   statement = "explain_ahead"
	qExplainLimit   statement = "explain_limit"
)

// Explain implements storage.Inspector. It reads the message first and the clock second. In the
// opposite order, a message enqueued between the two reads would appear to be delayed.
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

// readBlockers fills in the reasons why an unfinished message cannot be claimed.
func (c *session) readBlockers(ctx context.Context, x *storage.Explanation) error {
	var (
		m               = &x.Message
		v               = c.store.engine.Values
		now             = arg("now", v.Time(x.Now))
		queue           = arg("queue_id", m.Ref.QueueID)
		id              = arg("id", core.IDOf(m.Ref.Position))
		stage, state    int
		negPriority     int64
		readyTime       time.Time
		head, blockedBy sql.NullInt64
		headState       sql.NullInt16
		ready           bool
	)

	q, err := c.queueByID(ctx, m.Ref.QueueID)
	if err != nil {
		return err
	}
	x.Paused = q.Paused

	if err := c.limitsReached(ctx, q, x); err != nil {
		return err
	}

	err = c.one(ctx, qExplainMessage, args(queue, id, now),
		&stage, &state, &x.CancelRequested, &negPriority, &readyTime, &head, &headState, &blockedBy, &ready)
	if errors.Is(err, sql.ErrNoRows) {
		return nil
	}
	if err != nil {
		return err
	}

	x.Settling = storage.State(state) == storage.StateSettling
	x.LastAttempt = m.MaxAttempts > 0 && m.Attempt >= m.MaxAttempts

	// A group member that is not yet due is stored as parked. It waits only for its ready time, so
	// it is not reported as parked.
	x.Parked = stage == stageParked && (m.Blocked || m.State != storage.StatePending)

	// A group member whose lease has expired cannot be claimed until Sweep returns it to its group.
	ready = ready && (m.State == storage.StatePending || !m.InGroup())

	switch {
	case head.Valid:
		x.Head, err = c.refAt(ctx, m.Ref.QueueID, core.PositionOf(head.Int64, true))
		x.HeadState = storage.State(headState.Int16)
	case blockedBy.Valid:
		x.Head, err = c.refAt(ctx, m.Ref.QueueID, blockedBy.Int64)
		x.HeadState = storage.StateDead
	}
	if err != nil {
		return err
	}
	if !ready {
		return nil
	}

	err = c.one(ctx, qExplainAhead, args(queue, id, now, arg("neg_priority", negPriority), arg("ready_time", v.Time(readyTime))), &x.Ahead)
	if x.Ahead > core.MaxAhead {
		x.Ahead = -1
	}
	return err
}

// limitsReached records which queue limits would block the next claim (L1, L2).
func (c *session) limitsReached(ctx context.Context, q storage.Queue, x *storage.Explanation) error {
	if q.MaxClaimsPerSecond <= 0 && q.MaxInFlight <= 0 {
		return nil
	}

	var (
		b      storage.Bucket
		leased int32
	)
	err := c.one(ctx, qExplainLimit, args(arg("queue_id", q.ID), arg("now", c.store.engine.Values.Time(x.Now))), &b.Rate, &b.Full, &leased)
	if err != nil && !errors.Is(err, sql.ErrNoRows) {
		return err
	}

	if q.MaxClaimsPerSecond > 0 {
		x.RateLimit = b.At(q.MaxClaimsPerSecond, x.Now).Tokens(x.Now) < 1
	}
	x.InFlightLimit = q.MaxInFlight > 0 && leased >= q.MaxInFlight
	return nil
}
