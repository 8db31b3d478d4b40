package postgres

import (
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// messageTimes lists messages and a ready time for each, as statement arguments.
type messageTimes struct {
	queues, positions []int64
	times             []time.Time
}

func (l *messageTimes) add(queueID, position int64, ready time.Time) {
	l.queues, l.positions, l.times = append(l.queues, queueID), append(l.positions, position), append(l.times, ready)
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
	var (
		queues  []int64
		indexes []int32
	)
	seen := map[core.Key]bool{}
	for i := len(messages) - 1; i >= 0; i-- {
		m := &messages[i]
		if key := (core.Key{QueueID: m.QueueID, Name: m.OrderingKey}); m.ReplacePending && !seen[key] {
			queues, indexes, seen[key] = append(queues, m.QueueID), append(indexes, int32(i+1)), true
		}
	}
	if len(queues) == 0 {
		return nil
	}
	found := map[storage.Ref]*replacement{}
	return []step{{
		sql: s.sql["replace_lock"], args: []any{queues, indexes, positions, int64(core.MaxReplaced)},
		scan: scanEach(func() { clear(found) }, func(rows pgx.Rows) error {
			row := rawRow(rows)
			ref := storage.Ref{QueueID: row.int(0), Position: row.int(1), Created: row.time(2).UnixMicro()}
			r := found[ref]
			if r == nil {
				r = &replacement{ready: row.time(3), flow: storage.DecodeFlow(row.text(4)), now: row.time(5)}
				found[ref] = r
			}
			r.positions = append(r.positions, row.int(6))
			r.old = append(r.old, core.Replaced{
				CreateTime: row.time(7), ReadyTime: row.time(8), Flow: storage.DecodeFlow(row.text(9)), Ready: row.bool(10),
			})
			return row.err
		}),
		then: func() []step { return s.replace(found, moved) },
	}}
}

// replace returns the steps that cancel the replaced messages and choose their keys' new heads.
func (s *Store) replace(found map[storage.Ref]*replacement, moved func(storage.Ref, time.Time)) []step {
	if len(found) == 0 {
		return nil
	}
	var (
		updated, cancelled, placed messageTimes
		flows                      []string
	)
	for ref, r := range found {
		next := core.Replace(r.flow, r.ready, r.now, r.old)
		moved(ref, next.ReadyTime)
		if next.KeepsPlace {
			placed.add(ref.QueueID, ref.Position, next.ReadyTime)
			next.ReadyTime = time.UnixMicro(ref.Created) // which "promote" treats as no delay
		}
		updated.add(ref.QueueID, ref.Position, next.ReadyTime)
		flows = append(flows, next.Flow.Encode())
		for i, old := range r.old {
			old.Flow.ReplacedBy = ref
			updated.add(ref.QueueID, r.positions[i], old.ReadyTime)
			cancelled.add(ref.QueueID, r.positions[i], old.ReadyTime)
			flows = append(flows, old.Flow.Encode())
		}
	}
	steps := []step{
		{sql: s.sql["replace_update"], args: []any{updated.queues, updated.positions, flows, updated.times}},
		{sql: s.sql["replace_cancel"], args: []any{cancelled.queues, cancelled.positions}},
		s.promoteStep(nil),
	}
	if len(placed.queues) > 0 {
		steps = append(steps, step{sql: s.sql["replace_place"], args: []any{placed.queues, placed.positions, placed.times}})
	}
	return steps
}
