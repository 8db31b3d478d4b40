package postgres

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Redrive implements storage.Operator.
func (s *Store) Redrive(ctx context.Context, p storage.RedriveParams) (storage.BatchResult, error) {
	return s.pager().Redrive(ctx, p, s.redrive)
}

type redriveArgs struct {
	matchArgs
	DelayNS, StepNS int64
	MaxAttempts     int32
}

func (s *Store) redrive(ctx context.Context, p storage.RedriveParams, rows []core.Match) (_ storage.BatchResult, err error) {
	var moved countRow
	st := s.sql.Redrive.one(redriveArgs{
		matchArgs:   newMatchArgs(p.Filter, rows),
		DelayNS:     p.Delay.Nanoseconds(),
		StepNS:      p.Step.Nanoseconds(),
		MaxAttempts: p.MaxAttempts,
	}, &moved)
	var headLocked bool
	refs, keys := keyedMatches(p.Filter.QueueID, rows, false)
	if len(refs) == 0 {
		err = s.write(ctx, "redrive", st)
	} else {
		err = s.runWithKeyLocks(ctx, "redrive", refs, func(skipLocked bool) []step {
			return []step{s.sql.KeyCreate.exec(keys), s.lockNames(keys, skipLocked)}
		}, nil, &headLocked, st)
	}
	if err != nil {
		return storage.BatchResult{Now: moved.Now, Count: moved.Count}, err
	}
	// Sweep skips index ranges that it has found to be empty. A redriven message returns to its old
	// position, which may be in such a range, so make Sweep scan that position again.
	for _, m := range rows {
		s.emptyMessages.markLive(storage.Ref{QueueID: p.Filter.QueueID, Position: m.ID})
	}
	if headLocked {
		core.RetryPromotion(ctx, s.log, func() (locked bool, err error) {
			err = s.write(ctx, "redrive: promote", lockRefs(&s.sql.LockKeys, refs, 0), s.headsStep(nil, &locked))
			return locked, err
		})
	}
	return batchResult(moved, rows), nil
}
