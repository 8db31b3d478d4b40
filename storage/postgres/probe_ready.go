package postgres

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// ProbeReady implements storage.Messages.
func (s *Store) ProbeReady(ctx context.Context, p storage.ProbeReadyParams) (storage.ProbeReadyResult, error) {
	var (
		out             storage.ProbeReadyResult
		priorities      []int32
		times           []time.Time
		positions       []int64
		highest, lowest []int32
	)
	g := segmentsOf(p.Below)
	for i, hasCursor := range g.hasCursor {
		if hasCursor {
			priorities, times, positions = append(priorities, g.highest[i]), append(times, g.from[i]), append(positions, g.position[i])
		} else {
			highest, lowest = append(highest, g.highest[i]), append(lowest, g.lowest[i])
		}
	}
	err := s.read(ctx, "probe ready", step{
		sql: s.sql["probe_ready"], args: []any{p.QueueID, priorities, times, positions, highest, lowest, core.MaxProbedPriorities, p.DueBelow},
		scan: scanEach(
			func() { out = storage.ProbeReadyResult{} },
			func(r pgx.Rows) error {
				var priority *int32
				var at, due *time.Time
				var position *int64
				if err := r.Scan(&out.Now, &priority, &at, &position, &due); err != nil {
					return err
				}
				out.Now, out.Due = out.Now.UTC(), utc(due)
				if priority == nil {
					return nil
				}
				f := storage.FirstReady{Priority: *priority}
				if at != nil {
					f.Found, f.ReadyTime, f.Position = true, at.UTC(), *position
				}
				out.Priorities = append(out.Priorities, f)
				return nil
			},
		),
	})
	if err != nil {
		return storage.ProbeReadyResult{}, err
	}
	return out, nil
}

// QuietQueues implements storage.Messages.
func (s *Store) QuietQueues(ctx context.Context, ids []int64) (quiet []storage.QuietQueue, _ error) {
	err := s.read(ctx, "find quiet queues", step{
		sql: s.sql["quiet_queues"], args: []any{ids},
		scan: scanEach(func() { quiet = nil }, func(r pgx.Rows) error {
			row := rawRow(r)
			quiet = append(quiet, storage.QuietQueue{ID: row.int(0), Version: row.int(1), NextReady: row.time(2)})
			return row.err
		}),
	})
	return quiet, err
}
