package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"math"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// ProbeReady implements [storage.Messages] in a single read transaction (W7).
func (s *Store) ProbeReady(ctx context.Context, p storage.ProbeReadyParams) (storage.ProbeReadyResult, error) {
	var res storage.ProbeReadyResult
	below := cursorTimes(p.Below)
	err := s.read(ctx, "probe ready", func(c *session) error {
		res = storage.ProbeReadyResult{}
		var err error
		if res.Now, err = c.now(ctx); err != nil {
			return err
		}
		probe := func(priority int32, before int64) error {
			f := storage.FirstReady{Priority: priority}
			var at int64
			err := c.one(ctx, qProbeReady, args(p.QueueID, priority, before, res.Now.UnixMilli()), &at, &f.Position)
			switch {
			case err == nil:
				f.Found, f.ReadyTime = true, fromMillis(at)
			case !errors.Is(err, sql.ErrNoRows):
				return err
			}
			res.Priorities = append(res.Priorities, f)
			return nil
		}
		for priority, before := range below {
			if err := probe(priority, before); err != nil {
				return err
			}
		}
		for from, others := int64(math.MaxInt32), 0; others < core.MaxProbedPriorities; {
			var priority int32
			err := c.one(ctx, qClaimPriority, args(p.QueueID, from), &priority)
			if errors.Is(err, sql.ErrNoRows) {
				break
			}
			if err != nil {
				return err
			}
			from = int64(priority) - 1
			if _, ok := below[priority]; ok {
				continue
			}
			if err := probe(priority, math.MaxInt64); err != nil {
				return err
			}
			others++
		}
		storage.SortFirstReady(res.Priorities)
		return nil
	})
	if err != nil {
		return storage.ProbeReadyResult{}, err
	}
	return res, nil
}
