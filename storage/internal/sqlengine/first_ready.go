package sqlengine

import (
	"context"
	"database/sql"
	"math"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qFirstReady   statement = "probe_ready"
	qFirstUrgency statement = "probe_priority"
)

// latest is later than every ready time.
var latest = time.Date(9999, 1, 1, 0, 0, 0, 0, time.UTC)

// ProbeReady implements storage.Messages (W7).
func (s *Store) ProbeReady(ctx context.Context, p storage.ProbeReadyParams) (storage.ProbeReadyResult, error) {
	var out storage.ProbeReadyResult
	err := s.read(ctx, "probe ready", func(c *session) error {
		out = storage.ProbeReadyResult{}
		var err error
		if out.Now, err = c.now(ctx); err != nil {
			return err
		}
		add := func(urgency int64, before time.Time) error {
			f, err := c.firstReady(ctx, p.QueueID, urgency, before)
			out.Priorities = append(out.Priorities, f)
			return err
		}
		named := map[int64]bool{}
		for _, part := range segments(p.Below) {
			if part.urgency < -math.MaxInt32 {
				continue // the leading segment has no cursor
			}
			named[part.urgency] = true
			if err := add(part.urgency, part.ready); err != nil {
				return err
			}
		}
		for from, others := int64(-math.MaxInt32), 0; others < core.MaxProbedPriorities; {
			urgency, found, err := c.firstUrgency(ctx, p.QueueID, from)
			if err != nil || !found {
				return err
			}
			from = urgency + 1
			if named[urgency] {
				continue
			}
			if err := add(urgency, latest); err != nil {
				return err
			}
			others++
		}
		return nil
	})
	if err != nil {
		return storage.ProbeReadyResult{}, err
	}
	storage.SortFirstReady(out.Priorities)
	return out, nil
}

// nextPriority returns the smallest negated priority in the ready set that is at least from.
func (c *session) firstUrgency(ctx context.Context, queueID int32, from int64) (urgency int64, found bool, err error) {
	list := args(a("queue_id", queueID), a("neg_priority", from))
	err = c.each(ctx, qFirstUrgency, list, func(rows *sql.Rows) error {
		found = true
		return rows.Scan(&urgency)
	})
	return urgency, found, err
}

// firstReady finds a priority's first claimable message that became ready before the given time.
func (c *session) firstReady(ctx context.Context, queueID int32, urgency int64, before time.Time) (storage.FirstReady, error) {
	f := storage.FirstReady{Priority: int32(-urgency)}
	list := args(a("queue_id", queueID), a("neg_priority", urgency), a("ready_time", c.s.engine.Values.Time(before)))
	err := c.each(ctx, qFirstReady, list, func(rows *sql.Rows) error {
		f.Found = true
		err := rows.Scan(&f.ReadyTime)
		f.ReadyTime = f.ReadyTime.UTC()
		return err
	})
	return f, err
}
