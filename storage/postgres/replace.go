package postgres

import (
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type replaceLockArgs struct {
	QueueIDs  []int64
	Indexes   []int32
	Positions []int64
	Limit     int64
}

// replaceLockRow holds a new message and one of the pending messages that it replaces.
type replaceLockRow struct {
	Now                   time.Time
	QueueID, Position     int64
	CreateTime, ReadyTime time.Time
	Flow                  string

	OldPosition                 int64
	OldCreateTime, OldReadyTime time.Time
	OldFlow                     string
	OldIsReady                  bool
}

// replacement is a new message, and the pending messages that replace_lock has locked for it.
type replacement struct {
	flow       storage.Flow
	ready, now time.Time
	old        []core.Replaced
	positions  []int64 // of old
}

// replaceSteps returns the steps that follow the insert of messages and apply their ReplacePending
// (DB1, DB2), or none if no message has it. positions must be nil if enqueue_new_keys assigned them.
// The steps call moved with the final ready time of each message that replaced others.
func (s *Store) replaceSteps(messages []storage.NewMessage, positions []int64, moved func(storage.Ref, time.Time)) []step {
	args := replaceLockArgs{Positions: positions, Limit: core.MaxReplaced}
	seen := map[core.Key]bool{}
	for i := len(messages) - 1; i >= 0; i-- {
		m := &messages[i]
		key := core.Key{QueueID: m.QueueID, Name: m.OrderingKey}
		if m.ReplacePending && !seen[key] {
			seen[key] = true
			args.QueueIDs = append(args.QueueIDs, m.QueueID)
			args.Indexes = append(args.Indexes, int32(i+1))
		}
	}
	if len(args.QueueIDs) == 0 {
		return nil
	}
	found := map[storage.Ref]*replacement{}
	reset := func() { clear(found) }
	lock := s.sql.ReplaceLock.each(args, reset, func(row *replaceLockRow) error {
		ref := storage.Ref{QueueID: row.QueueID, Position: row.Position, Created: row.CreateTime.UnixMicro()}
		r := found[ref]
		if r == nil {
			r = &replacement{ready: row.ReadyTime, flow: storage.DecodeFlow(row.Flow), now: row.Now}
			found[ref] = r
		}
		r.positions = append(r.positions, row.OldPosition)
		r.old = append(r.old, core.Replaced{
			CreateTime: row.OldCreateTime,
			ReadyTime:  row.OldReadyTime,
			Flow:       storage.DecodeFlow(row.OldFlow),
			Ready:      row.OldIsReady,
		})
		return nil
	})
	lock.then = func() []step { return s.replace(found, moved) }
	return []step{lock}
}

type replaceUpdateArgs struct {
	refsArgs
	Flows      []string
	ReadyTimes []time.Time
}

func (a *replaceUpdateArgs) set(queueID, position int64, flow storage.Flow, ready time.Time) {
	a.add(queueID, position)
	a.Flows = append(a.Flows, flow.Encode())
	a.ReadyTimes = append(a.ReadyTimes, ready)
}

type replacePlaceArgs struct {
	refsArgs
	ReadyTimes []time.Time
}

// replace returns the steps that cancel the replaced messages and choose their keys' new heads.
func (s *Store) replace(found map[storage.Ref]*replacement, moved func(storage.Ref, time.Time)) []step {
	if len(found) == 0 {
		return nil
	}
	var (
		updated   replaceUpdateArgs
		cancelled refsArgs
		placed    replacePlaceArgs
	)
	for ref, r := range found {
		next := core.Replace(r.flow, r.ready, r.now, r.old)
		moved(ref, next.ReadyTime)
		if next.KeepsPlace {
			placed.add(ref.QueueID, ref.Position)
			placed.ReadyTimes = append(placed.ReadyTimes, next.ReadyTime)
			next.ReadyTime = time.UnixMicro(ref.Created) // which "promote" treats as no delay
		}
		updated.set(ref.QueueID, ref.Position, next.Flow, next.ReadyTime)
		for i, old := range r.old {
			old.Flow.ReplacedBy = ref
			updated.set(ref.QueueID, r.positions[i], old.Flow, old.ReadyTime)
			cancelled.add(ref.QueueID, r.positions[i])
		}
	}
	steps := []step{s.sql.ReplaceUpdate.exec(updated), s.sql.ReplaceCancel.exec(cancelled), s.promoteStep(nil)}
	if len(placed.Positions) > 0 {
		steps = append(steps, s.sql.ReplacePlace.exec(placed))
	}
	return steps
}
