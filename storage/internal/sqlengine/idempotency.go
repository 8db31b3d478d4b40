package sqlengine

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qIdempotencyLock     statement = "idempotency_lock"
	qIdempotencyTryLock  statement = "idempotency_try_lock"
	qIdempotencyAdd      statement = "idempotency_add"
	qIdempotencyReassign statement = "idempotency_reassign"
	qMessageStates       statement = "message_states"
)

// plan locks the existing idempotency keys and decides which messages to insert (E1 to E6). A new
// idempotency key has no row to lock. If another transaction inserts that row first, this
// transaction gets a unique violation and is retried. The steps in extra follow the lock statement
// in the same round trip.
func (b *batch) plan(ctx context.Context, extra ...step) error {
	owners, err := b.lockIdempotencyKeys(ctx, extra...)
	if err == nil && len(owners) > 0 {
		err = b.session.describeOwners(ctx, owners)
	}
	if err != nil {
		return err
	}

	b.planWith(owners)
	if b.Reused {
		b.now, err = b.session.now(ctx)
	}
	return err
}

// planWith decides which messages to insert, given the message that each existing idempotency key
// refers to.
func (b *batch) planWith(owners map[core.Key]core.KeyOwner) {
	b.EnqueuePlan = core.PlanEnqueue(b.messages, func(i int, k core.Key) core.KeyOwner {
		owner, found := owners[k]
		if !found {
			b.insertKeys = append(b.insertKeys, i)
		} else if !owner.Exists {
			b.updateKeys = append(b.updateKeys, i)
		}
		return owner
	})
}

// lockIdempotencyKeys locks the batch's existing idempotency keys and then runs the steps in extra.
// For each key, it returns the position and content hash of the message that the key refers to.
func (b *batch) lockIdempotencyKeys(ctx context.Context, extra ...step) (map[core.Key]core.KeyOwner, error) {
	var names []core.Key
	for i := range b.messages {
		if m := &b.messages[i]; m.IdempotencyKey != "" {
			names = append(names, core.Key{QueueID: m.QueueID, Name: m.IdempotencyKey})
		}
	}
	if len(names) == 0 {
		return nil, b.session.pipeline(ctx, extra...)
	}

	owners := make(map[core.Key]core.KeyOwner)
	q := qIdempotencyLock
	if b.noWait {
		q = qIdempotencyTryLock
	}

	lock := queryStep(q, args(b.session.names(core.SortKeys(names))), func(rows Row) error {
		var k core.Key
		var h core.KeyOwner
		err := rows.Scan(&k.QueueID, &k.Name, &h.Position, &h.Hash)
		owners[k] = h
		return err
	})

	err := b.session.pipeline(ctx, append([]step{lock}, extra...)...)
	if err != nil && b.noWait && b.session.store.runner.RowLocked(err) {
		return nil, errKeyLocked
	}
	return owners, err
}

// describeOwners looks up the message that each idempotency key refers to, and sets the Exists,
// State and Created fields of the key's entry in owners.
func (c *session) describeOwners(ctx context.Context, owners map[core.Key]core.KeyOwner) error {
	messages := make([][]any, 0, len(owners))
	for k, h := range owners {
		messages = append(messages, []any{k.QueueID, core.IDOf(h.Position)})
	}

	stored, err := c.summaries(ctx, messages)
	for k, h := range owners {
		m, ok := stored[core.IDOf(h.Position)]
		h.State = m.state
		h.Created = m.created
		h.Exists = ok
		owners[k] = h
	}
	return err
}

// summary holds a message's state and its create time in Unix microseconds.
type summary struct {
	state   storage.State
	created int64
}

// summaries looks up messages, finished or not, given as [queue id, row id] pairs. The result is
// keyed by row id and omits messages that do not exist.
func (c *session) summaries(ctx context.Context, messages [][]any) (map[int64]summary, error) {
	found := make(map[int64]summary, len(messages))
	err := c.each(ctx, qMessageStates, args(c.list(messages)), func(rows Row) error {
		var id int64
		var created time.Time
		var state storage.State
		err := rows.Scan(&id, &created, &state)
		found[id] = summary{state, created.UnixMicro()}
		return err
	})
	return found, err
}

// refAt returns the Ref of the message at the given position, or the zero Ref if there is no such
// message.
func (c *session) refAt(ctx context.Context, queueID, position int64) (storage.Ref, error) {
	found, err := c.summaries(ctx, [][]any{{queueID, core.IDOf(position)}})
	m, ok := found[core.IDOf(position)]
	if !ok {
		return storage.Ref{}, err
	}
	return storage.Ref{QueueID: queueID, Position: position, Created: m.created}, err
}

// storeKeys stores the idempotency keys of the inserted messages.
func (b *batch) storeKeys(ctx context.Context) error {
	if len(b.updateKeys) > 0 {
		if _, err := b.session.exec(ctx, qIdempotencyReassign, b.keyList(b.updateKeys)); err != nil {
			return err
		}
	}

	if len(b.insertKeys) == 0 {
		return nil
	}
	_, err := b.session.exec(ctx, qIdempotencyAdd, b.keyList(b.insertKeys))
	if err != nil && b.session.store.runner.Duplicate(err) {
		return ErrConflict
	}
	return err
}

// keyList returns the idempotency keys of the given messages as a list argument, in lock order.
func (b *batch) keyList(indexes []int) Arg {
	indexByKey := make(map[core.Key]int, len(indexes))
	names := make([]core.Key, len(indexes))
	for n, i := range indexes {
		names[n] = core.Key{QueueID: b.messages[i].QueueID, Name: b.messages[i].IdempotencyKey}
		indexByKey[names[n]] = i
	}

	list := make([][]any, len(indexes))
	for n, name := range core.SortKeys(names) {
		i := indexByKey[name]
		list[n] = []any{
			name.QueueID, b.session.store.engine.Values.NameText(name.Name), b.Items[i].Ref.Position,
			b.session.store.engine.Values.BytesText(b.messages[i].ContentHash[:]),
		}
	}
	return b.session.list(list)
}
