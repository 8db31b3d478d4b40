package postgres

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type rescheduleArgs struct {
	seenLiveArgs
	ReadyTime *time.Time
}

// Reschedule implements storage.Operator.
func (s *Store) Reschedule(ctx context.Context, p storage.RescheduleParams) (storage.BulkResult, error) {
	var updated changedRow
	seen := core.InState(p.Messages, storage.StatePending)
	args := rescheduleArgs{seenLiveArgs: newSeenLiveArgs(p.QueueID, seen), ReadyTime: nullTime(p.ReadyTime)}
	if _, err := s.changeLive(ctx, "reschedule", seen, s.sql.Reschedule.one(args, &updated)); err != nil {
		return storage.BulkResult{}, err
	}
	changed := refsAt(seen, updated.Changed)
	return storage.BulkResult{Changed: changed, Ready: len(changed) > 0, Now: updated.Now}, nil
}
