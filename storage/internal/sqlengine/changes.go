package sqlengine

import (
	"context"
	"database/sql"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const qGroupWait statement = "group_wait"

// Values of the waits_for column, which says why a message is parked. The head of an ordering key
// has a value below waitsForKey.
const (
	waitsForNothing = 0
	waitsForSlot    = 1
	waitsForTime    = 2 // a deferred member of a group
	waitsForKey     = 3
	waitsForBatch   = 4
)

// ties holds what connects a live message to other messages: the columns of the SQL fragment ties.
type ties struct {
	key         sql.NullInt64
	group, flow sql.NullString
	waitsFor    int8
	// replaced reports that a newer version arrived during the claim, which then ends in
	// cancellation unless it completes (DB4).
	replaced bool
}

// after returns the targets for scanning a row whose last columns are those of t.
func (t *ties) after(first ...any) []any {
	return append(first, &t.key, &t.group, &t.flow, &t.waitsFor, &t.replaced)
}

// keyed reports whether the message is keyed (see core.Keyed).
func (t *ties) keyed() bool { return t.key.Valid || t.group.Valid || t.flow.Valid }

// isHead reports whether the message is first in line for an ordering key.
func (t *ties) isHead() bool { return t.key.Valid && t.waitsFor < waitsForKey }

// changes collects what a transaction does to messages, for [session.conclude].
type changes struct {
	groups  core.GroupChanges
	batches core.BatchChanges
	// arrivals holds the new messages, which their batches may refuse.
	arrivals *batch
	// removals delete rows of the incoming table, once their batches are locked.
	removals []step
	// ready lists the queues in which a message has left the parked stage.
	ready []int64
	// due lists the batches whose callbacks can be released after the commit.
	due []core.Key
	// retriedIncoming reports that a refused row of the incoming table waits again.
	retriedIncoming bool
	// wake is the earliest wake time that an ordering key was given. moreReplaced reports that a key
	// has more messages to replace than one transaction takes.
	wake         time.Time
	moreReplaced bool
}

// noteMember records that a message has left its place. It does nothing unless it is in a group.
func (c *changes) noteMember(queueID int64, t ties) {
	if t.group.Valid {
		c.groups.Note(queueID, t.group.String, t.waitsFor == waitsForNothing)
	}
}

// noteEnd records that a live message has reached a final state.
func (c *changes) noteEnd(queueID int64, t ties, state storage.State) {
	c.noteMember(queueID, t)
	c.batches.End(queueID, storage.DecodeFlow(t.flow.String), state)
}

// requeued is a locked message that this transaction has made ready or delayed. Its ties are those
// from before that change.
type requeued struct {
	ties

	queueID, id int64
}

// awaitSlots makes the members of groups among messages wait for a slot. Every path that makes a
// message pending calls it, because only a group admits its members (G3).
func (c *session) awaitSlots(ctx context.Context, messages ...requeued) error {
	var ids []int64
	for _, m := range messages {
		if m.group.Valid {
			c.noteMember(m.queueID, m.ties)
			ids = append(ids, m.id)
		}
	}

	if len(ids) == 0 {
		return nil
	}
	return c.execExpect(ctx, qGroupWait, len(ids), c.ids(ids))
}

// conclude ends a transaction that has changed messages. It locks and advances their groups, and
// then their batches. It returns rollback if a batch refuses one of c.arrivals.
func (c *session) conclude(ctx context.Context) (txAction, error) {
	if _, err := c.advanceGroups(ctx, nil); err != nil {
		return rollback, err
	}
	return c.updateBatches(ctx)
}

// change is like write, for a transaction that changes messages. It concludes the transaction, and
// afterwards releases the callbacks that are due. It returns the queues in which a message has left
// the parked stage.
func (s *Store) change(ctx context.Context, op string, kind TxKind, fn func(c *session) (txAction, error)) ([]int64, error) {
	var done changes
	err := s.runner.Write(ctx, op, kind, s.txFunc(func(c *session) (txAction, error) {
		done = changes{}
		action, err := fn(c)
		if err == nil && action == commit {
			action, err = c.conclude(ctx)
		}

		if action == commit {
			done = c.changes
		}
		return action, err
	}))
	if err != nil {
		return nil, err
	}

	if done.retriedIncoming {
		s.incomingCursor.rescan()
	}

	for _, key := range done.due {
		examined, err := s.examineBatch(ctx, key)
		if err != nil {
			s.log.DebugContext(ctx, "cannot release callbacks; the key sweep will retry", "error", err)
			break
		}
		done.ready = core.Union(done.ready, examined.ready...)
	}
	return done.ready, nil
}
