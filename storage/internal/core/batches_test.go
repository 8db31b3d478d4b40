package core

import (
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/queuebox/queuebox/storage"
)

const homeID = 1

func testBatch() storage.BatchRef { return storage.BatchRef{QueueID: homeID, Queue: "home", Key: "b"} }

type batchMessage struct {
	flow  storage.Flow
	state storage.State
	// deleted is set once a dead message has been purged.
	deleted bool
}

// simulatedBatch is a backend with one batch. It remembers every message, and so can recount.
type simulatedBatch struct {
	record   *Batch
	now      time.Time
	messages []*batchMessage
	// incoming is the number of members in the incoming table.
	incoming, discarded int64
}

func (s *simulatedBatch) commit(changes BatchChanges) {
	for _, c := range changes {
		if s.record == nil && c.Creates() {
			s.record = &Batch{}
		}
		if s.record != nil {
			s.record.Apply(c, s.now)
		}
	}
}

// insert reports whether the batch accepts a message.
func (s *simulatedBatch) insert(m storage.NewMessage) bool {
	record := s.record
	if record == nil {
		record = &Batch{}
	}
	if record.Refusal(&m, m.AfterBatch != "", s.record != nil || s.incoming > 0) != 0 {
		return false
	}
	s.messages = append(s.messages, &batchMessage{flow: m.Flow()})
	var changes BatchChanges
	changes.Insert(storage.Ref{QueueID: homeID, Position: int64(len(s.messages))}, m.Flow())
	s.commit(changes)
	return true
}

func (s *simulatedBatch) pick(t *rapid.T, state storage.State) *batchMessage {
	found := slices.DeleteFunc(slices.Clone(s.messages), func(m *batchMessage) bool { return m.state != state || m.deleted })
	if len(found) == 0 {
		t.Skip("no such message")
	}
	return rapid.SampledFrom(found).Draw(t, "message")
}

func (s *simulatedBatch) end(t *rapid.T) {
	m := s.pick(t, storage.StatePending)
	m.state = rapid.SampledFrom([]storage.State{storage.StateCompleted, storage.StateDead, storage.StateCancelled}).Draw(t, "state")
	var changes BatchChanges
	changes.End(homeID, m.flow, m.state)
	s.commit(changes)
}

func (s *simulatedBatch) redriveOrPurge(t *rapid.T) {
	m := s.pick(t, storage.StateDead)
	var changes BatchChanges
	m.deleted = rapid.Bool().Draw(t, "purge")
	if m.deleted {
		changes.Forget(homeID, m.flow)
	} else {
		changes.Revive(homeID, m.flow)
		m.flow = m.flow.Revived()
		m.state = storage.StatePending
	}
	s.commit(changes)
}

func (s *simulatedBatch) removeRow(t *rapid.T) {
	if s.incoming == 0 {
		t.Skip("no row")
	}
	var changes BatchChanges
	switch rapid.SampledFrom([]string{"ingest", "drop", "discard"}).Draw(t, "how") {
	case "ingest":
		if !s.insert(storage.NewMessage{Batch: testBatch()}) {
			return
		}
	case "drop":
		changes.Drop(testBatch())
	default:
		changes.Discard(testBatch(), false)
		if s.record == nil || !s.record.Released {
			s.discarded++
		}
	}
	s.incoming--
	s.commit(changes)
}

// sweep examines the record if it is woken. Some callbacks may be locked.
func (s *simulatedBatch) sweep(t *rapid.T) {
	if s.record == nil || s.record.WakeTime.IsZero() || s.record.WakeTime.After(s.now) {
		t.Skip("not woken")
	}
	var callbacks []*storage.Flow
	for _, m := range s.messages {
		if m.state == storage.StatePending && m.flow.Waits() && rapid.IntRange(0, 3).Draw(t, "locked") < 3 {
			callbacks = append(callbacks, &m.flow)
		}
	}
	want := s.recount()
	if s.record.Examine(callbacks, s.incoming > 0, s.now) {
		require.Zero(t, want.Holds+s.incoming, "the record is still needed")
		*s = simulatedBatch{now: s.now}
		return
	}
	for _, f := range callbacks {
		require.Equal(t, s.releasable(*f, want), f.Outcome != nil)
		if f.Outcome != nil {
			require.Equal(t, want.Outcome, *f.Outcome)
		}
	}
}

func (s *simulatedBatch) releasable(f storage.Flow, counts Batch) bool {
	failed := counts.Outcome.Dead+counts.Outcome.Cancelled > 0 && !s.record.Accepted
	return counts.Unfinished+s.incoming == 0 && !s.record.Cancelled && (!f.RequireSuccess || !failed)
}

func (s *simulatedBatch) recount() (b Batch) {
	b.Outcome.Cancelled = s.discarded
	for _, m := range s.messages {
		if m.state == storage.StatePending || m.state == storage.StateDead && !m.deleted {
			b.Holds++
		}
		switch {
		case m.state == storage.StatePending && m.flow.Waits():
			b.Callbacks++
		case m.flow.AfterBatch != "":
		case m.state == storage.StatePending:
			b.Unfinished++
		case m.state == storage.StateCompleted:
			b.Outcome.Completed++
		case m.state == storage.StateDead:
			b.Outcome.Dead++
		default:
			b.Outcome.Cancelled++
		}
	}
	return b
}

func (s *simulatedBatch) check(t *rapid.T) {
	if s.record == nil {
		return
	}
	want := s.recount()
	got := s.record
	require.Equal(t, want.Outcome, got.Outcome)
	require.Equal(t, []int64{want.Unfinished, want.Callbacks, want.Holds}, []int64{got.Unfinished, got.Callbacks, got.Holds})
	due := slices.ContainsFunc(s.messages, func(m *batchMessage) bool {
		return m.state == storage.StatePending && m.flow.Waits() && s.releasable(m.flow, want)
	})
	switch {
	case due:
		require.NotZero(t, got.WakeTime, "a callback is due")
		require.False(t, got.WakeTime.After(s.now), "a callback is due")
	case want.Holds == 0:
		require.NotZero(t, got.WakeTime, "the record would never be deleted")
	case s.incoming == 0:
		require.Zero(t, got.WakeTime, "the key sweep has nothing to do")
	}
}

// Rules: F1, F2, F8
func TestBatches_BatchKeepsItsCountsAndItsWakeTime(t *testing.T) {
	rapid.Check(t, func(t *rapid.T) {
		s := &simulatedBatch{now: time.Unix(1e9, 0)}
		t.Repeat(map[string]func(*rapid.T){
			"member": func(t *rapid.T) {
				s.insert(storage.NewMessage{Batch: testBatch(), BatchInherited: rapid.Bool().Draw(t, "inherited")})
			},
			"callback": func(t *rapid.T) {
				s.insert(storage.NewMessage{AfterBatch: testBatch().Key, RequireSuccess: rapid.Bool().Draw(t, "strict")})
			},
			"decision": func(t *rapid.T) {
				if s.record == nil || rapid.IntRange(0, 4).Draw(t, "rarely") < 4 {
					t.Skip("no decision")
				}
				s.record.Decide(rapid.SampledFrom([]storage.BatchDecision{storage.BatchAccepted, storage.BatchCancelled}).Draw(t, "decision"), s.now)
			},
			"commit row":       func(*rapid.T) { s.incoming = max(s.incoming, 1) },
			"advance":          func(*rapid.T) { s.now = s.now.Add(storage.BatchRetention / 2) },
			"remove row":       s.removeRow,
			"end":              s.end,
			"end another":      s.end,
			"redrive or purge": s.redriveOrPurge,
			"sweep":            s.sweep,
			"":                 s.check,
		})
	})
}

func TestBatches_MessageWithoutBatchChangesNoRecord(t *testing.T) {
	var changes BatchChanges
	flow := storage.Flow{ReplacePending: true}
	changes.Insert(storage.Ref{QueueID: homeID}, flow)
	changes.End(homeID, flow, storage.StateDead)
	changes.Revive(homeID, flow)
	changes.Forget(homeID, flow)
	changes.Drop(flow.Batch)
	changes.Discard(flow.Batch, false)
	require.Empty(t, changes.Keys())
}
