package postgres

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Purge implements storage.Operator.
func (s *Store) Purge(ctx context.Context, p storage.PurgeParams) (storage.BatchResult, error) {
	return s.pager().Purge(ctx, p, s.purge)
}

type purgeCompletedArgs struct {
	QueueID     int64
	Positions   []int64
	CreateTimes []time.Time
}

// purge deletes a batch of messages. Deleting a pending message, or a dead message that blocks its
// ordering key, can make the key's next message claimable. purge therefore locks those ordering
// keys first.
func (s *Store) purge(ctx context.Context, t core.Table, f storage.ListMessagesParams, rows []core.Match) (out storage.BatchResult, err error) {
	var (
		st      step
		deleted countRow
		ready   []int64
	)
	switch t {
	case core.Completed:
		args := purgeCompletedArgs{QueueID: f.QueueID, Positions: core.MatchIDs(rows), CreateTimes: createTimes(rows)}
		st = s.sql.PurgeCompleted.one(args, &deleted)
	case core.Dead:
		st = s.sql.PurgeDead.one(newMatchArgs(f, rows), &deleted)
	default:
		st = s.sql.PurgePending.one(newMatchArgs(f, rows), &deleted)
	}
	refs, keys := keyedMatches(f.QueueID, rows, t != core.Pending)
	if len(refs) == 0 {
		err = s.write(ctx, "purge", st)
	} else {
		err = s.runWithKeyLocks(ctx, "purge", refs, func(skipLocked bool) []step {
			if t == core.Dead {
				return []step{s.lockNames(keys, skipLocked)}
			}
			return []step{s.lockKeysOf(refs, skipLocked)}
		}, &ready, nil, st)
	}
	out = batchResult(deleted, rows)
	out.Ready = len(ready) > 0
	return out, err
}
