package postgres

import (
	"context"
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// A message's position is a value of the sequence message_position plus one of these offsets.
const (
	offsetUnkeyed int16 = 0
	offsetKeyed   int16 = 1
	// offsetCounted marks a message that a group or a batch counts. It may have an ordering key too.
	offsetCounted int16 = 3
)

func positionOffset(m *storage.NewMessage) int16 {
	switch {
	case m.InGroup() || m.Batch.Key != "" || m.AfterBatch != "":
		return offsetCounted
	case m.OrderingKey != "":
		return offsetKeyed
	default:
		return offsetUnkeyed
	}
}

// isCounted reports whether the message has a group or a batch, or is a callback.
func isCounted(ref storage.Ref) bool { return int16(ref.Position&3) == offsetCounted }

// changesCounts reports whether inserting the messages can change a group or a batch.
func changesCounts(messages []storage.NewMessage) bool {
	for i := range messages {
		if m := &messages[i]; m.Replaces() || positionOffset(m) == offsetCounted {
			return true
		}
	}
	return false
}

// transaction is one run of a transaction that may change groups and batches. Its methods return
// steps. Those steps and their statements record each change to a message, and finish applies the
// changes once all are known.
type transaction struct {
	*Store

	groups  core.GroupChanges
	batches core.BatchChanges
	// since holds, by group, the earliest ready time of the members that became waiting or deferred.
	since map[core.Key]time.Time
	// joining holds, by position, the new messages that their batches may refuse.
	joining map[int64]*storage.NewMessage
	// cancelled holds the batches that an earlier run found cancelled. rerun is set if this run has
	// found another, and the transaction must therefore run again.
	cancelled map[core.Key]bool
	rerun     bool
	// due lists the batches whose callbacks must be released after the commit.
	due []core.Key
	// stillDue counts the examined batches that have callbacks left to release.
	stillDue int
	err      error

	// ready lists the queues in which a message became claimable.
	ready []int64
	// headLocked reports that a locked message kept an ordering key from getting its correct head.
	headLocked bool
	// more reports that a key or batch has more work than one transaction can do.
	more bool
	// nextWake is the earliest wake time that the transaction has stored for a group or a batch.
	nextWake time.Time
	// refused holds the refusals of new messages, by position. If there is one, nothing was committed.
	refused map[int64]storage.EnqueueStatus
	// replacers holds, by position, the new messages that have replaced pending ones.
	replacers map[int64]replacer
}

// change runs the steps that build returns in one transaction, and then releases the callbacks that
// have become due. It calls build for every run. The result is never nil.
func (s *Store) change(ctx context.Context, op string, build func(*transaction) []step) (*transaction, error) {
	t, err := s.commit(ctx, op, build)
	if err != nil {
		return t, err
	}
	if len(t.due) == 0 {
		return t, nil
	}

	// The transaction is committed, so a failure from here on does not fail the call.
	released, err := s.examineBatches(ctx, t.due)
	if err != nil {
		s.log.DebugContext(ctx, "cannot release callbacks; the key sweep will retry", "error", err)
	}
	t.ready = core.Union(t.ready, released.Ready...)
	return t, nil
}

// commit is like change, but releases no callbacks. It runs the transaction again whenever a run
// sets rerun.
func (s *Store) commit(ctx context.Context, op string, build func(*transaction) []step) (*transaction, error) {
	t := &transaction{Store: s}
	for {
		err := s.withConn(ctx, op, true, func(conn *pgxpool.Conn, rerun bool) error {
			t = &transaction{Store: s, cancelled: t.cancelled}
			return s.sendTransaction(ctx, conn, rerun, build(t))
		})
		switch {
		case err != nil:
			return &transaction{Store: s}, err
		case t.err != nil:
			return &transaction{Store: s}, fmt.Errorf("postgres: %s: %w", op, t.err)
		case !t.rerun:
			return t, nil
		}
	}
}

// fail returns the steps that roll the transaction back with an error.
func (t *transaction) fail(err error) []step {
	t.err = err
	return rollback()
}

// finishIf returns finish, or no steps if the transaction cannot have changed a group or a batch.
func (t *transaction) finishIf(needed bool) []step {
	if !needed {
		return nil
	}
	return []step{t.finish()}
}

// finish returns the step that locks and updates the groups and then the batches whose messages
// have changed. It must follow all changes to messages, and the promotion of heads. The locks
// take one more round trip, and the updates share that of the commit.
func (t *transaction) finish() step {
	var reported string
	return t.sql.Changes.one(none{}, &reported).andThen(func() []step {
		if err := t.noteReported(reported); err != nil {
			return t.fail(err)
		}
		return t.applyChanges()
	})
}

// finishInsert is finish for a transaction that only inserts messages. Their groups and batches are
// usually known in advance, and can then be locked in the same round trip.
func (t *transaction) finishInsert(messages []storage.NewMessage) []step {
	if !changesCounts(messages) {
		return nil
	}

	// A replacement changes other messages, and a delay makes it necessary to read deferred members.
	replacesOrWaits := func(m storage.NewMessage) bool {
		return m.Replaces() || m.Delay > 0 || !m.AvailableTime.IsZero()
	}
	if len(t.cancelled) > 0 || slices.ContainsFunc(messages, replacesOrWaits) {
		return []step{t.finish()}
	}

	for i := range messages {
		m := &messages[i]
		if m.InGroup() {
			t.groups.Note(m.QueueID, m.GroupKey, false)
		}
		// Drop names a batch without changing it. The insert records the changes.
		t.batches.Drop(m.Batch)
		t.batches.Drop(storage.BatchRef{QueueID: m.QueueID, Key: m.AfterBatch})
	}
	return t.applyChanges()
}

// applyChanges returns the steps that lock, read and update the recorded groups and batches.
func (t *transaction) applyChanges() []step {
	var (
		groups  []*group
		batches []*batch
	)
	apply := after(func() []step {
		store, accepted := t.applyBatches(batches)
		if !accepted {
			return rollback()
		}
		return append(store, t.admit(groups)...)
	})
	return slices.Concat(t.lockGroups(), t.lockBatches(t.batches.Keys(), 0, &batches), t.readChangedGroups(&groups), []step{apply})
}

// reportedChange is what the fragment "report" writes for Count messages that changed alike.
type reportedChange struct {
	QueueID int64   `json:"queue_id"`
	Group   *string `json:"group_key"`
	Flow    string  `json:"flow"`
	Freed   bool    `json:"freed"`
	// WasDead reports that dead messages were deleted. Otherwise State is the messages' new state.
	WasDead bool          `json:"was_dead"`
	State   storage.State `json:"state"`
	Count   int           `json:"count"`
	SinceUS *int64        `json:"since_us"`
}

func (t *transaction) noteReported(text string) error {
	for decoder := json.NewDecoder(strings.NewReader(text)); decoder.More(); {
		var c reportedChange
		if err := decoder.Decode(&c); err != nil {
			return fmt.Errorf("decode the changes to groups and batches: %w", err)
		}

		flow := storage.DecodeFlow(c.Flow)
		for range c.Count {
			switch {
			case c.WasDead:
				t.batches.Forget(c.QueueID, flow)
			case c.State != storage.StatePending:
				t.batches.End(c.QueueID, flow, c.State)
			}
			if c.Group != nil {
				t.groups.Note(c.QueueID, *c.Group, c.Freed)
			}
		}
		if c.Group != nil && c.SinceUS != nil {
			t.notePending(c.QueueID, *c.Group, time.UnixMicro(*c.SinceUS))
		}
	}
	return nil
}

// notePending records that a member may have become waiting or deferred, with the ready time since
// or a later one.
func (t *transaction) notePending(queueID int64, group string, since time.Time) {
	t.groups.Note(queueID, group, false)
	key := groupKey(queueID, group)
	put(&t.since, key, core.Earlier(t.since[key], since))
}

// noteNew records the insertion of a message with the ready time since or a later one.
func (t *transaction) noteNew(m *storage.NewMessage, position int64, since time.Time) {
	if m.InGroup() {
		t.notePending(m.QueueID, m.GroupKey, since)
	}
	if m.Batch.Key != "" || m.AfterBatch != "" {
		t.batches.Insert(storage.Ref{QueueID: m.QueueID, Position: position}, m.Flow())
		put(&t.joining, position, m)
	}
}

// put sets an entry of a map, which it creates if necessary.
func put[K comparable, V any](m *map[K]V, key K, value V) {
	if *m == nil {
		*m = map[K]V{}
	}
	(*m)[key] = value
}
