package postgres

import (
	"context"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Purge implements storage.Operator.
func (s *Store) Purge(ctx context.Context, p storage.PurgeParams) (storage.BulkResult, error) {
	var (
		deleted changedRow
		ready   bool
		err     error
	)
	seen, state := core.Purgeable(p.Messages)
	switch state {
	case storage.StateCompleted:
		err = s.write(ctx, "purge", s.sql.PurgeCompleted.one(newSeenFinishedArgs(p.QueueID, seen), &deleted))
	case storage.StateDead, storage.StateCancelled:
		args := purgeDeadArgs{seenFinishedArgs: newSeenFinishedArgs(p.QueueID, seen), State: int16(state)}
		ready, err = s.purgeDead(ctx, p.QueueID, keyedRefs(seen), s.sql.PurgeDead.one(args, &deleted))
	default:
		ready, err = s.changeLive(ctx, "purge", seen, s.sql.PurgePending.one(newSeenLiveArgs(p.QueueID, seen), &deleted))
	}
	if err != nil {
		return storage.BulkResult{}, err
	}

	return storage.BulkResult{Changed: refsAt(seen, deleted.Changed), Ready: ready, Now: deleted.Now}, nil
}

type purgeDeadArgs struct {
	seenFinishedArgs
	State int16
}

// purgeDead runs purge after locking the ordering keys that the messages in refs block. It reports
// whether a message became claimable.
func (s *Store) purgeDead(ctx context.Context, queueID int64, refs []storage.Ref, purge step) (bool, error) {
	rows, err := s.readDead(ctx, queueID, refs)
	if err != nil {
		return false, err
	}

	blocking := slices.DeleteFunc(rows, func(r deadRow) bool { return !r.Blocks })
	if len(blocking) == 0 && !slices.ContainsFunc(refs, isCounted) {
		return false, s.write(ctx, "purge", purge)
	}

	t, err := s.changeWithKeys(ctx, "purge", func(_ *transaction, skipLocked bool) []step {
		return []step{s.lockNames(deadKeys(queueID, blocking), skipLocked), purge}
	})
	return len(t.ready) > 0, err
}
