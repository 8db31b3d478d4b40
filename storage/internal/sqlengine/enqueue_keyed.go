package sqlengine

import (
	"context"
	"database/sql"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qIdempotencyLock statement = "idempotency_lock"
	qIdempotencyTry  statement = "idempotency_try_lock"
	qIdempotencyAdd  statement = "idempotency_add"
	qIdempotencyTake statement = "idempotency_reassign"
	qMessageStates   statement = "message_states"
)

// plan locks the existing idempotency keys and decides which messages to insert (E1 to E6). A
// missing key cannot be locked. If another transaction inserts it first, this one fails on the
// primary key and is retried.
func (b *batch) decide(ctx context.Context) error {
	held, err := b.holders(ctx)
	if err != nil {
		return err
	}
	b.EnqueuePlan = core.PlanEnqueue(b.messages, func(i int, k core.Key) core.KeyOwner {
		owner, found := held[k]
		if !found {
			b.add = append(b.add, i)
		} else if !owner.Exists {
			b.free = append(b.free, i)
		}
		return owner
	})
	if b.Reused {
		b.now, err = b.c.now(ctx)
	}
	return err
}

// lockOwners locks the batch's existing idempotency keys and returns the messages they refer to.
func (b *batch) holders(ctx context.Context) (map[core.Key]core.KeyOwner, error) {
	var names []core.Key
	for i := range b.messages {
		if m := &b.messages[i]; m.IdempotencyKey != "" {
			names = append(names, core.Key{QueueID: m.QueueID, Name: m.IdempotencyKey})
		}
	}
	if len(names) == 0 {
		return nil, nil
	}
	held := make(map[core.Key]core.KeyOwner)
	var messages [][]any
	lock := qIdempotencyLock
	if b.tries {
		lock = qIdempotencyTry
	}
	err := b.c.each(ctx, lock, args(b.c.names(core.SortKeys(names))), func(rows *sql.Rows) error {
		var k core.Key
		var h core.KeyOwner
		err := rows.Scan(&k.QueueID, &k.Name, &h.Position, &h.Hash)
		held[k] = h
		messages = append(messages, []any{k.QueueID, idOf(h.Position)})
		return err
	})
	if err != nil || len(held) == 0 {
		return held, err
	}
	states := make(map[int64]storage.State, len(messages))
	err = b.c.each(ctx, qMessageStates, args(b.c.list(messages)), func(rows *sql.Rows) error {
		var id int64
		var state storage.State
		err := rows.Scan(&id, &state)
		if _, ok := states[id]; !ok {
			states[id] = state
		}
		return err
	})
	for k, h := range held {
		h.State, h.Exists = states[idOf(h.Position)]
		held[k] = h
	}
	return held, err
}

// storeKeys stores the idempotency keys of the inserted messages.
func (b *batch) putKeys(ctx context.Context) error {
	if len(b.free) > 0 {
		if _, err := b.c.change(ctx, qIdempotencyTake, b.keyList(b.free)); err != nil {
			return err
		}
	}
	if len(b.add) == 0 {
		return nil
	}
	_, err := b.c.change(ctx, qIdempotencyAdd, b.keyList(b.add))
	if err != nil && b.c.s.engine.Errors.Duplicate(err) {
		return errAgain
	}
	return err
}

// keyList returns the idempotency keys of the given messages as a list argument, in lock order.
func (b *batch) keyList(some []int) Arg {
	of := make(map[core.Key]int, len(some))
	names := make([]core.Key, len(some))
	for n, i := range some {
		names[n] = core.Key{QueueID: b.messages[i].QueueID, Name: b.messages[i].IdempotencyKey}
		of[names[n]] = i
	}
	list := make([][]any, len(some))
	for n, name := range core.SortKeys(names) {
		i := of[name]
		list[n] = []any{
			name.QueueID, b.c.s.engine.Values.NameText(name.Name), b.Items[i].Ref.Position,
			b.messages[i].ContentHash[:],
		}
	}
	return b.c.list(list)
}
