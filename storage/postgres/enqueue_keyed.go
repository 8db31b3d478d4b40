package postgres

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// keyTries is the maximum number of times that a transaction runs if its idempotency keys keep
// being deleted concurrently.
const keyTries = 3

// briefLockTimeout limits the wait for an idempotency key while ordering keys are locked, so that
// other users of those ordering keys are not delayed (E6). The caller then retries after releasing
// its locks.
const briefLockTimeout = 10 * time.Millisecond

// enqueueKeyed inserts a batch that has idempotency keys (E1 to E6). The first round trip locks
// ordering keys, allocates positions in message order and locks the idempotency keys. The second
// inserts the messages that are not duplicates.
func (s *Store) enqueueKeyed(ctx context.Context, p storage.EnqueueParams) (out storage.EnqueueResult, err error) {
	err = retryKeyed(ctx, "enqueue", len(orderingKeys(p.Messages)) > 0, p.LockWait, func(wait storage.LockWait) (again bool, err error) {
		out, again, err = s.enqueueKeyedOnce(ctx, p.Messages, wait)
		return again, err
	})
	return out, err
}

// retryKeyed runs tx, a transaction that locks idempotency keys. It runs tx again if tx reports
// that retention deleted one of those keys between two statements.
//
// Set ordered if tx also locks ordering keys. retryKeyed then retries after lock timeouts too, so
// that tx need not keep the ordering keys locked during a long wait for an idempotency key (E6).
func retryKeyed(ctx context.Context, op string, ordered bool, wait storage.LockWait, tx func(storage.LockWait) (again bool, err error)) error {
	try := func(wait storage.LockWait) error {
		for range keyTries {
			if again, err := tx(wait); err != nil || !again {
				return err
			}
		}
		return fmt.Errorf("postgres: %s: %w: an idempotency key was deleted concurrently on every attempt", op, storage.ErrUnavailable)
	}
	if ordered {
		return core.RetryLocked(ctx, cmp.Or(wait, core.LockTimeout), try)
	}
	return try(wait)
}

func (s *Store) enqueueKeyedOnce(ctx context.Context, messages []storage.NewMessage, wait storage.LockWait) (out storage.EnqueueResult, again bool, err error) {
	var (
		now  time.Time
		rows []inserted
		plan keyedPlan
	)
	// Lock ordering keys first, so that positions are allocated under their locks (D12).
	ordering := orderingKeys(messages)
	var first []step
	if len(ordering) > 0 {
		first = s.lockOrCreateKeys(ordering, wait)
	} else {
		first = setLockTimeout(wait)
	}
	reserved := s.reserve(messages, wait, len(ordering) > 0)
	first = append(first, reserved.steps...)
	first = append(first, step{sql: s.sql.now, scan: scanOne(func(r pgx.Rows) error { return r.Scan(&now) })})
	err = s.transact(ctx, "enqueue", first, func() ([]step, bool) {
		plan = planKeyed(messages, reserved, now)
		again = plan.again
		if plan.again || plan.Reused {
			return nil, false
		}
		if len(plan.New) == 0 {
			// All messages are duplicates. Release the locks, then wait until the standby has the
			// originals. AND CHAIN starts the next transaction on the same server, even behind a pooler.
			return []step{{sql: "ROLLBACK AND CHAIN"}, {sql: s.sql.awaitStandby}}, true
		}
		return s.insertKeyed(messages, &plan, reserved, ordering, &rows), true
	})
	if err != nil {
		return storage.EnqueueResult{}, false, mapMissingQueue("enqueue", err)
	}
	if again {
		return storage.EnqueueResult{}, true, nil
	}
	out = storage.EnqueueResult{Items: plan.Items, Now: now.UTC()}
	if plan.Reused {
		return out, false, nil
	}
	ready := make(map[int64]time.Time, len(rows))
	for _, row := range rows {
		ready[row.position] = row.ready.UTC()
	}
	for _, i := range plan.New {
		at, ok := ready[reserved.positions[i]]
		if !ok {
			return out, false, fmt.Errorf("postgres: enqueue: the database returned no row for the message at position %d", reserved.positions[i])
		}
		out.Items[i].ReadyTime = at
	}
	return out, false, nil
}

// reservation holds the positions allocated for a batch and the idempotency keys locked for it.
type reservation struct {
	steps     []step
	keys      []string
	positions []int64
	records   map[core.Key]core.KeyOwner
}

// reserve builds the steps that allocate positions for messages and lock their idempotency keys.
// Running the steps fills in the returned reservation. Set ordering if the transaction has locked
// ordering keys. If wait is nonzero, the steps then wait at most briefLockTimeout for each
// idempotency key.
func (s *Store) reserve(messages []storage.NewMessage, wait storage.LockWait, ordering bool) *reservation {
	var (
		n       = len(messages)
		t       = &reservation{keys: make([]string, n), positions: make([]int64, n)}
		ids     = make([]int64, n)
		hashes  = make([][]byte, n)
		ordered = make([]bool, n)
		hasKeys bool
	)
	for i := range messages {
		ids[i], t.keys[i], hashes[i] = messages[i].QueueID, messages[i].IdempotencyKey, messages[i].ContentHash[:]
		ordered[i] = messages[i].OrderingKey != ""
		hasKeys = hasKeys || t.keys[i] != ""
	}
	t.steps = []step{{sql: s.sql.enqueueKeys, args: []any{ids, t.keys, hashes, ordered}, scan: scanEach(nil, func(r pgx.Rows) error {
		var ord, position, reserved int64
		if err := r.Scan(&ord, &position, &reserved); err != nil {
			return err
		}
		t.positions[ord-1] = position
		return nil
	})}}
	if !hasKeys {
		return t
	}
	t.steps = append(
		t.steps,
		step{sql: s.sql.enqueueKeysLock, args: []any{ids, t.keys}},
		step{sql: s.sql.enqueueKeysRead, args: []any{ids, t.keys}, scan: scanEach(
			func() { t.records = make(map[core.Key]core.KeyOwner) },
			func(r pgx.Rows) error {
				row := rawRow(r)
				t.records[core.Key{QueueID: row.int(0), Name: row.text(1)}] = core.KeyOwner{
					Position: row.int(2), Hash: row.bytes(3), State: storage.State(row.int(4)), Exists: !row.null(4),
					Created: row.time(5).UnixMicro(),
				}
				return row.err
			},
		)},
	)
	if ordering {
		t.steps = append(append(setLockTimeout(min(wait, briefLockTimeout)), t.steps...), setLockTimeout(wait)...)
	}
	return t
}

// insertKeyed returns the steps that reassign expired idempotency keys and insert the plan's new
// messages. The ordering argument lists the locked ordering keys.
func (s *Store) insertKeyed(messages []storage.NewMessage, plan *keyedPlan, reserved *reservation, ordering namedKeys, rows *[]inserted) []step {
	if len(plan.New) == 0 {
		return nil
	}
	steps := s.reassignKeys(plan)
	insert := make([]storage.NewMessage, 0, len(plan.New))
	at := make([]int64, 0, len(plan.New))
	named := make([]string, 0, len(plan.New))
	for _, i := range plan.New {
		insert = append(insert, messages[i])
		at = append(at, reserved.positions[i])
		named = append(named, reserved.keys[i])
	}
	c := columnsOf(insert)
	put := step{sql: s.sql.enqueueKeyed, args: append(c.args(), at, named, plan.now), scan: scanInserted(rows)}
	if len(ordering) > 0 {
		which, behind := ordering.indexes(insert)
		put.sql, put.args = s.sql.enqueueOrdered, append(c.sparseArgs(), which, omitZeros(behind), at, named, plan.now)
	}
	return append(steps, s.blockQueueDeletion(c.queueID), put)
}

// keyedPlan classifies each message of a batch as new, a duplicate, or a reuse of an idempotency
// key with different content.
type keyedPlan struct {
	core.EnqueuePlan
	now      time.Time // the create time of the new messages
	again    bool
	reassign struct {
		ids       []int64
		keys      []string
		positions []int64
		hashes    [][]byte
	}
}

func planKeyed(messages []storage.NewMessage, reserved *reservation, now time.Time) (p keyedPlan) {
	p.now = now
	p.EnqueuePlan = core.PlanEnqueue(messages, func(i int, k core.Key) core.KeyOwner {
		owner, found := reserved.records[k]
		switch {
		case !found:
			p.again = true // retention deleted the idempotency key before it was locked
		case owner.Position == reserved.positions[i]:
			owner.Exists = false // this transaction inserted the idempotency key
		case !owner.Exists:
			p.reassign.ids, p.reassign.keys = append(p.reassign.ids, k.QueueID), append(p.reassign.keys, k.Name)
			p.reassign.positions, p.reassign.hashes = append(p.reassign.positions, reserved.positions[i]), append(p.reassign.hashes, messages[i].ContentHash[:])
		}
		return owner
	})
	if !p.Reused {
		for _, i := range p.New {
			p.Inserted(i, storage.Ref{QueueID: messages[i].QueueID, Position: reserved.positions[i], Created: now.UnixMicro()}, time.Time{})
		}
	}
	return p
}

// reassignKeys returns the step, if one is needed, that assigns existing idempotency keys to new
// messages because the original messages are no longer retained (E5).
func (s *Store) reassignKeys(p *keyedPlan) []step {
	if len(p.reassign.ids) == 0 {
		return nil
	}
	return []step{{sql: s.sql.enqueueKeysReassign, args: []any{p.reassign.ids, p.reassign.keys, p.reassign.positions, p.reassign.hashes}}}
}
