package postgres

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Reschedule implements storage.Operator.
func (s *Store) Reschedule(ctx context.Context, p storage.RescheduleParams) (storage.BatchResult, error) {
	return s.pager().Reschedule(ctx, p, s.reschedule)
}

type rescheduleArgs struct {
	matchArgs
	ReadyTime *time.Time
}

// reschedule updates one batch of messages. It locks their ordering keys first, so that settlements
// on those keys wait. Otherwise a settlement could find its key's next message locked by reschedule
// and fail to make that message claimable.
func (s *Store) reschedule(ctx context.Context, p storage.RescheduleParams, rows []core.Match) (_ storage.BatchResult, err error) {
	var updated countRow
	args := rescheduleArgs{matchArgs: newMatchArgs(p.Filter, rows), ReadyTime: nullTime(p.ReadyTime)}
	st := s.sql.Reschedule.one(args, &updated)
	refs, _ := keyedMatches(p.Filter.QueueID, rows, false)
	if len(refs) == 0 {
		err = s.write(ctx, "reschedule", st)
	} else {
		err = s.runWithKeyLocks(ctx, "reschedule", refs, func(skipLocked bool) []step {
			return []step{s.lockKeysOf(refs, skipLocked)}
		}, nil, nil, st)
	}
	return batchResult(updated, rows), err
}
