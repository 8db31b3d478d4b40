package postgres

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type probeArgs struct {
	QueueID int64
	// The scan cursors.
	Priorities []int32
	ReadyTimes []time.Time
	Positions  []int64
	// The ranges of priorities that have no cursor, and how many priorities to return from them.
	Highest, Lowest []int32
	Limit           int64
	DueBelow        time.Time
}

type probeRow struct {
	Now, Due  time.Time
	Priority  *int32    // nil if the row holds no priority
	ReadyTime time.Time // zero if the priority has no claimable message
	Position  int64
	LeaseEnd  time.Time
}

// ProbeReady implements storage.Messages.
func (s *Store) ProbeReady(ctx context.Context, p storage.ProbeReadyParams) (storage.ProbeReadyResult, error) {
	args := probeArgs{QueueID: p.QueueID, Limit: core.MaxProbedPriorities, DueBelow: p.DueBelow}
	g := segmentsOf(p.Below)
	for i, hasCursor := range g.hasCursor {
		if hasCursor {
			args.Priorities = append(args.Priorities, g.Highest[i])
			args.ReadyTimes = append(args.ReadyTimes, g.FromTimes[i])
			args.Positions = append(args.Positions, g.FromPositions[i])
		} else {
			args.Highest = append(args.Highest, g.Highest[i])
			args.Lowest = append(args.Lowest, g.Lowest[i])
		}
	}

	var rows []probeRow
	if err := s.read(ctx, "probe ready", s.sql.ProbeReady.all(args, &rows)); err != nil {
		return storage.ProbeReadyResult{}, err
	}

	var out storage.ProbeReadyResult
	for _, row := range rows {
		out.Now = row.Now
		out.Due = row.Due
		out.NextLeaseEnd = core.Earlier(out.NextLeaseEnd, row.LeaseEnd)
		if row.Priority != nil {
			out.Priorities = append(out.Priorities, storage.FirstReady{
				Priority:  *row.Priority,
				Found:     !row.ReadyTime.IsZero(),
				ReadyTime: row.ReadyTime,
				Position:  row.Position,
			})
		}
	}
	return out, nil
}

type quietArgs struct{ QueueIDs []int64 }

type quietRow struct {
	QueueID, Version int64
	NextReady        time.Time
}

// QuietQueues implements storage.Messages.
func (s *Store) QuietQueues(ctx context.Context, ids []int64) (quiet []storage.QuietQueue, _ error) {
	reset := func() { quiet = nil }
	err := s.read(ctx, "find quiet queues", s.sql.QuietQueues.each(quietArgs{QueueIDs: ids}, reset, func(row *quietRow) error {
		quiet = append(quiet, storage.QuietQueue{ID: row.QueueID, Version: row.Version, NextReady: row.NextReady})
		return nil
	}))
	return quiet, err
}
