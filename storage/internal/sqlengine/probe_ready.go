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
	qProbeReady    statement = "probe_ready"
	qProbePriority statement = "probe_priority"
	qProbeLeases   statement = "probe_leases"
	qQuietQueues   statement = "quiet_queues"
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

		passed := map[int64]time.Time{} // where the search of each priority ended
		add := func(negPriority int64, before time.Time) error {
			f, err := c.firstReady(ctx, p.QueueID, negPriority, before)
			passed[negPriority] = core.Earlier(before, f.ReadyTime)
			out.Priorities = append(out.Priorities, f)
			return err
		}

		for _, part := range segments(p.Below) {
			if part.negPriority < -math.MaxInt32 {
				continue // no cursor in p.Below covers these priorities; the next loop checks them
			}
			if err := add(part.negPriority, part.ready); err != nil {
				return err
			}
		}

		from := int64(-math.MaxInt32)
		others := 0
		for others < core.MaxProbedPriorities {
			negPriority, found, err := c.nextPriority(ctx, p.QueueID, from)
			if err != nil {
				return err
			}
			if !found {
				return nil
			}
			from = negPriority + 1

			if _, hasCursor := passed[negPriority]; !hasCursor {
				if err := add(negPriority, latest); err != nil {
					return err
				}
				others++
			}

			end, err := c.nextLeaseEnd(ctx, p.QueueID, negPriority, passed[negPriority], out.Now)
			if err != nil {
				return err
			}
			out.NextLeaseEnd = core.Earlier(out.NextLeaseEnd, end)
		}
		return nil
	})
	if err != nil {
		return storage.ProbeReadyResult{}, err
	}

	storage.SortFirstReady(out.Priorities)
	return out, nil
}

// nextPriority returns the smallest neg_priority (negated priority) that is at least from. It
// considers only the queue's messages that are neither delayed nor blocked by an ordering key.
func (c *session) nextPriority(ctx context.Context, queueID int64, from int64) (negPriority int64, found bool, err error) {
	list := args(arg("queue_id", queueID), arg("neg_priority", from))
	err = c.each(ctx, qProbePriority, list, func(rows Row) error {
		found = true
		return rows.Scan(&negPriority)
	})
	return negPriority, found, err
}

// firstReady finds the claimable message with the earliest ready time at the given priority. It
// considers only messages that became ready before the given time.
func (c *session) firstReady(ctx context.Context, queueID int64, negPriority int64, before time.Time) (storage.FirstReady, error) {
	f := storage.FirstReady{Priority: int32(-negPriority)}
	list := args(arg("queue_id", queueID), arg("neg_priority", negPriority), arg("ready_time", c.store.engine.Values.Time(before)))
	err := c.each(ctx, qProbeReady, list, func(rows Row) error {
		f.Found = true
		err := rows.Scan(&f.ReadyTime)
		f.ReadyTime = f.ReadyTime.UTC()
		return err
	})
	return f, err
}

// nextLeaseEnd returns the earliest end of a live lease at the given priority, or zero. It considers
// only messages that became ready before the given time.
func (c *session) nextLeaseEnd(ctx context.Context, queueID int64, negPriority int64, before, now time.Time) (time.Time, error) {
	var end sql.NullTime
	list := args(
		arg("queue_id", queueID),
		arg("neg_priority", negPriority),
		arg("ready_time", c.store.engine.Values.Time(before)),
		arg("now", c.store.engine.Values.Time(now)),
	)
	err := c.one(ctx, qProbeLeases, list, &end)
	return end.Time.UTC(), err
}

// QuietQueues implements storage.Messages.
func (s *Store) QuietQueues(ctx context.Context, ids []int64) (quiet []storage.QuietQueue, _ error) {
	err := s.read(ctx, "find quiet queues", func(c *session) error {
		quiet = nil
		return c.each(ctx, qQuietQueues, args(c.ids(ids)), func(rows Row) error {
			var q storage.QuietQueue
			var next sql.NullTime
			err := rows.Scan(&q.ID, &q.Version, &next)
			q.NextReady = next.Time.UTC()
			quiet = append(quiet, q)
			return err
		})
	})
	return quiet, err
}
