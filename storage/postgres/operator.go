package postgres

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// seenArgs holds what every bulk statement needs to know about messages that were listed earlier.
type seenArgs struct {
	QueueID     int64
	Positions   []int64
	CreateTimes []time.Time
	Attempts    []int32
	MaxBytes    int64
}

func newSeenArgs(queueID int64, seen []storage.Message) seenArgs {
	return seenArgs{
		QueueID:     queueID,
		Positions:   core.Positions(core.Refs(seen)),
		CreateTimes: core.Map(seen, func(m storage.Message) time.Time { return time.UnixMicro(m.Ref.Created) }),
		Attempts:    core.Map(seen, func(m storage.Message) int32 { return m.Attempt }),
		MaxBytes:    core.TxBytes,
	}
}

// seenFinishedArgs describes finished messages that have the same state.
type seenFinishedArgs struct {
	seenArgs
	FinishTimes []time.Time
}

func newSeenFinishedArgs(queueID int64, seen []storage.Message) seenFinishedArgs {
	return seenFinishedArgs{
		seenArgs:    newSeenArgs(queueID, seen),
		FinishTimes: core.Map(seen, func(m storage.Message) time.Time { return m.FinishTime }),
	}
}

// seenLiveArgs holds the arguments of the fragment lock_live.
type seenLiveArgs struct {
	seenArgs
	States     []int16
	ClaimTimes []*time.Time
	ReadyTimes []time.Time
	Blocked    []bool
}

func newSeenLiveArgs(queueID int64, seen []storage.Message) seenLiveArgs {
	return seenLiveArgs{
		seenArgs:   newSeenArgs(queueID, seen),
		States:     core.Map(seen, func(m storage.Message) int16 { return int16(m.State) }),
		ClaimTimes: core.Map(seen, func(m storage.Message) *time.Time { return nullTime(m.ClaimTime) }),
		ReadyTimes: core.Map(seen, func(m storage.Message) time.Time { return m.ReadyTime }),
		Blocked:    core.Map(seen, func(m storage.Message) bool { return m.Blocked }),
	}
}

// changedRow lists the positions of the messages that a bulk statement changed.
type changedRow struct {
	Now     time.Time
	Changed []int64
}

// refsAt returns the references of the messages that have one of the positions.
func refsAt(seen []storage.Message, positions []int64) (refs []storage.Ref) {
	for i := range seen {
		if slices.Contains(positions, seen[i].Ref.Position) {
			refs = append(refs, seen[i].Ref)
		}
	}
	return refs
}

// keyedRefs returns the references of the keyed messages.
func keyedRefs(seen []storage.Message) []storage.Ref {
	return slices.DeleteFunc(core.Refs(seen), func(ref storage.Ref) bool { return !core.Keyed(ref) })
}

// deadRow describes a dead message that is keyed.
type deadRow struct {
	Position          int64
	OrderingKey, Flow string
	Blocks            bool
}

// readDead returns what the transaction that changes dead messages must know in advance.
func (s *Store) readDead(ctx context.Context, queueID int64, refs []storage.Ref) (rows []deadRow, err error) {
	if len(refs) == 0 {
		return nil, nil
	}
	args := messagePositionsArgs{QueueID: queueID, Positions: core.Positions(refs)}
	err = s.read(ctx, "read keys of dead messages", s.sql.DeadKeys.all(args, &rows))
	return rows, err
}

// deadKeys returns the ordering keys of dead messages. The statements ignore an empty name.
func deadKeys(queueID int64, rows []deadRow) keyNamesArgs {
	return keyNamesArgs{
		QueueIDs: slices.Repeat([]int64{queueID}, len(rows)),
		Names:    core.Map(rows, func(r deadRow) string { return r.OrderingKey }),
	}
}

// lockNames returns a step that locks the given ordering keys.
func (s *Store) lockNames(keys keyNamesArgs, skipLocked bool) step {
	if skipLocked {
		return s.sql.TryLockKeysByName.exec(keys)
	}
	return s.sql.LockKeysByName.exec(keys)
}

// changeLive runs steps that change unfinished messages, in a transaction that first locks their
// keys. Otherwise a settlement could find its key's next message locked and fail to make it
// claimable. The result reports whether a message became claimable.
func (s *Store) changeLive(ctx context.Context, op string, seen []storage.Message, steps ...step) (bool, error) {
	refs := keyedRefs(seen)
	if len(refs) == 0 {
		return false, s.write(ctx, op, steps...)
	}

	t, err := s.changeWithKeys(ctx, op, func(_ *transaction, skipLocked bool) []step {
		lock := &s.sql.LockKeys
		if skipLocked {
			lock = &s.sql.TryLockKeys
		}
		return append([]step{lockRefs(lock, refs, 0)}, steps...)
	})
	return len(t.ready) > 0, err
}

// operatorKeyTimeout keeps lock waits in bulk operations short. They lock many ordering keys. While
// they wait for one key, other transactions cannot use the keys that are already locked.
const operatorKeyTimeout = 100 * time.Millisecond

// changeWithKeys runs the steps of build, which lock ordering keys and change their messages. It
// then chooses each key's head and finishes the transaction. After a lock timeout, it retries once
// without the keys that other transactions have locked.
func (s *Store) changeWithKeys(ctx context.Context, op string, build func(t *transaction, skipLocked bool) []step) (*transaction, error) {
	t, err := s.change(ctx, op, func(t *transaction) []step {
		return slices.Concat(setLockTimeout(operatorKeyTimeout), build(t, false), []step{t.promote(), t.finish()})
	})
	if !hasCode(err, codeLockNotAvailable) {
		return t, err
	}
	return s.change(ctx, op, func(t *transaction) []step { return append(build(t, true), t.promote(), t.finish()) })
}
