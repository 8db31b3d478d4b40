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

func (s *Store) redrive(ctx context.Context, p storage.RedriveParams, rows []core.Match) (out storage.BatchResult, err error) {
	args := append(matchArgs(p.Filter, rows), p.Delay.Nanoseconds(), p.Step.Nanoseconds(), p.MaxAttempts)
	st := step{sql: s.sql["redrive"], args: args, scan: scanBatchResult(&out)}
	var headLocked bool
	refs, keys := keyedMatches(p.Filter.QueueID, rows, false)
	if len(refs) == 0 {
		err = s.write(ctx, "redrive", st)
	} else {
		err = s.runWithKeyLocks(ctx, "redrive", refs, func(skipLocked bool) []step {
			return []step{{sql: s.sql["key_create"], args: keys}, {sql: s.lockNamesSQL(skipLocked), args: keys}}
		}, nil, &headLocked, st)
	}
	if err != nil {
		return out, err
	}
	// Sweep skips index ranges that it has found to be empty. A redriven message returns to its old
	// position, which may be in such a range, so make Sweep scan that position again.
	for _, m := range rows {
		s.emptyMessages.markLive(storage.Ref{QueueID: p.Filter.QueueID, Position: m.ID})
	}
	if headLocked {
		core.RetryPromotion(ctx, s.log, func() (locked bool, err error) {
			err = s.write(ctx, "redrive: promote", lockRefs(s.sql["lock_keys"], refs, 0), s.headsStep(nil, &locked))
			return locked, err
		})
	}
	out.Left = len(rows) - out.Count
	return out, nil
}
