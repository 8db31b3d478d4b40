package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"maps"
	"math"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qClockLast    statement = "clock_last"
	qClockPage    statement = "clock_page"
	qClockCorrect statement = "clock_correct"
)

// CorrectTimes implements storage.Maintenance. It scans the messages of all queues in id order.
func (s *Store) CorrectTimes(ctx context.Context, p storage.CorrectTimesParams) (storage.CorrectTimesResult, error) {
	var (
		next  storage.Ref
		ahead []int64
	)
	err := s.read(ctx, "find wrong times", func(c *session) (err error) {
		ahead, next, err = c.findAhead(ctx, core.IDOf(p.After.Position), max(p.Limit, 1))
		return err
	})
	if err != nil {
		return storage.CorrectTimesResult{}, err
	}

	res := storage.CorrectTimesResult{Found: len(ahead) > 0, Next: next}
	pace := s.sweepPacer(ctx)
	for ids := range slices.Chunk(ahead, s.limits.SweepRows) {
		pace()
		if err := s.correctTimes(ctx, ids); err != nil {
			return res, &storage.StepError{Step: "clock", Err: err}
		}
	}
	return res, nil
}

// findAhead scans up to limit messages, and returns the ids of those whose stored times are too far
// in the future. next is zero at the end of the table.
func (c *session) findAhead(ctx context.Context, after int64, limit int) (ahead []int64, next storage.Ref, err error) {
	last := int64(math.MaxInt64)
	err = c.one(ctx, qClockLast, args(arg("after", after), arg("rows", int64(limit-1))), &next.QueueID, &last)
	switch {
	case err == nil:
		next.Position = core.PositionOf(last, false)
	case !errors.Is(err, sql.ErrNoRows):
		return nil, next, err
	}

	err = c.each(ctx, qClockPage, args(arg("after", after), arg("last", last)), func(rows Row) error {
		var id int64
		err := rows.Scan(&id)
		ahead = append(ahead, id)
		return err
	})
	return ahead, next, err
}

// correctTimes corrects the ready times and lease ends of those messages that are not locked.
func (s *Store) correctTimes(ctx context.Context, ids []int64) error {
	return s.writeBulk(ctx, "correct times", func(c *session) (txAction, error) {
		locked, now, err := c.tryLockMessages(ctx, ids)
		if err != nil {
			return rollback, err
		}
		if len(locked) == 0 {
			return rollback, nil
		}

		_, err = c.exec(ctx, qClockCorrect, c.ids(slices.Sorted(maps.Keys(locked))), arg("now", s.engine.Values.Time(now)))
		return commit, err
	})
}
