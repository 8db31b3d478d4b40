package postgres

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Reschedule implements storage.Operator.
func (s *Store) Reschedule(ctx context.Context, p storage.RescheduleParams) (storage.BatchResult, error) {
	return s.pager().Reschedule(ctx, p, s.reschedule)
}

// reschedule updates one batch of messages. It locks their ordering keys first, so that settlements
// on those keys wait. Otherwise a settlement could find its key's next message locked by reschedule
// and fail to make that message claimable.
func (s *Store) reschedule(ctx context.Context, p storage.RescheduleParams, rows []core.Match) (out storage.BatchResult, err error) {
	st := step{sql: s.sql["reschedule"], args: append(matchArgs(p.Filter, rows), nullTime(p.ReadyTime)), scan: scanBatchResult(&out)}
	if refs, _ := keyedMatches(p.Filter.QueueID, rows, false); len(refs) == 0 {
		err = s.write(ctx, "reschedule", st)
	} else {
		err = s.runWithKeyLocks(ctx, "reschedule", refs, func(skipLocked bool) []step {
			if skipLocked {
				return []step{lockRefs(s.sql["try_lock_keys"], refs, 0)}
			}
			return []step{lockRefs(s.sql["lock_keys"], refs, 0)}
		}, nil, nil, st)
	}
	out.Left = len(rows) - out.Count
	return out, err
}
