package postgres

import (
	"context"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Explain implements storage.Inspector. It reads the message and the state of its queue from one
// consistent database snapshot.
func (s *Store) Explain(ctx context.Context, ref storage.Ref) (storage.Explanation, error) {
	var (
		m     storage.Message
		found bool
		row   explainRow
	)
	err := s.snapshot(ctx, "explain", s.getMessageStep(ref, false, &m, &found), s.sql.Explain.one(newRefArgs(ref), &row))
	if err != nil {
		return storage.Explanation{}, err
	}
	if !found {
		return storage.Explanation{}, fmt.Errorf("postgres: explain: %w", storage.ErrMessageNotFound)
	}

	live := row.State != nil
	out := storage.Explanation{
		Message:         m,
		Now:             row.Now,
		Paused:          row.Paused,
		CancelRequested: row.CancelRequested,
		Settling:        live && *row.State == storage.StateSettling,
		LastAttempt:     live && m.MaxAttempts > 0 && m.Attempt >= m.MaxAttempts,
		Parked:          row.Stage == stageParked || row.Stage == stageWaiting,
		Ahead:           row.Ahead,
	}

	switch {
	case row.HeadPosition != 0:
		out.Head = storage.Ref{QueueID: ref.QueueID, Position: row.HeadPosition, Created: row.HeadCreateTime.UnixMicro()}
		out.HeadState = row.HeadState
	case row.BlockedBy != 0:
		out.Head = storage.Ref{QueueID: ref.QueueID, Position: row.BlockedBy, Created: row.HeadCreateTime.UnixMicro()}
		out.HeadState = storage.StateDead
	}

	out.InFlightLimit, out.RateLimit = row.limitsReached()
	if out.Ahead > core.MaxAhead {
		out.Ahead = -1
	}
	return out, nil
}

type explainRow struct {
	Now                     time.Time
	Paused, CancelRequested bool
	Stage                   int16
	State                   *storage.State // nil if the message is not live
	Ahead                   int64

	// The head of the message's ordering key, or else the dead message that blocks the key.
	HeadPosition, BlockedBy int64
	HeadState               storage.State
	HeadCreateTime          time.Time

	// The queue's limits and their usage.
	MaxInFlight, Leased int64
	MaxClaimsPerSecond  float64
	Rate                *float64 // nil if no claim has recorded its usage
	FullNS              int64
}

// limitsReached reports which limits would block the next claim (L1, L2).
func (r *explainRow) limitsReached() (inFlight, rate bool) {
	inFlight = r.MaxInFlight > 0 && r.Leased >= r.MaxInFlight
	if r.MaxClaimsPerSecond > 0 && r.Rate != nil {
		rate = storage.Bucket{Rate: *r.Rate, Full: r.FullNS}.At(r.MaxClaimsPerSecond, r.Now).Tokens(r.Now) < 1
	}
	return inFlight, rate
}
