package postgres

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// keyTries is how many times retryWithKeys runs a transaction if, on each run, retention cleanup
// concurrently deletes one of the transaction's idempotency keys.
const keyTries = 3

// briefLockTimeout limits how long a transaction that has locked ordering keys waits for an
// idempotency key. A longer wait would delay other transactions that need those ordering keys (E6).
// After a timeout, the transaction rolls back, which releases its locks, and is retried.
const briefLockTimeout = 10 * time.Millisecond

// enqueueIdempotent inserts a batch that has idempotency keys (E1 to E6). If all keys are new and
// distinct, it takes one round trip. Otherwise it falls back to deduplicate, which takes two.
func (s *Store) enqueueIdempotent(ctx context.Context, p storage.EnqueueParams) (out storage.EnqueueResult, err error) {
	ordering := orderingKeys(p.Messages)
	err = retryWithKeys(ctx, "enqueue", len(ordering) > 0, p.LockWait, func(wait storage.LockWait) (again bool, err error) {
		t, rows, err := s.insertIfKeysNew(ctx, p.Messages, ordering, wait)
		switch {
		case err != nil:
		case len(rows) > 0:
			out, err = t.insertedResult(p.Messages, rows)
		default:
			out, again, err = s.deduplicate(ctx, p.Messages, ordering, wait)
		}
		return again, err
	})
	return out, mapMissingQueue("enqueue", err)
}

// retryWithKeys runs tx, a transaction that locks idempotency keys. It runs tx again if tx reports
// that retention deleted one of those keys between two statements.
//
// Set ordered if tx also locks ordering keys. retryWithKeys then retries after lock timeouts too, so
// that tx need not keep the ordering keys locked during a long wait for an idempotency key (E6).
func retryWithKeys(ctx context.Context, op string, ordered bool, wait storage.LockWait, tx func(storage.LockWait) (again bool, err error)) error {
	try := func(wait storage.LockWait) error {
		for range keyTries {
			again, err := tx(wait)
			if err != nil {
				return err
			}
			if !again {
				return nil
			}
		}
		return fmt.Errorf("postgres: %s: %w: an idempotency key was deleted concurrently on every attempt", op, storage.ErrLostRace)
	}

	if ordered {
		return core.RetryLocked(ctx, cmp.Or(wait, core.LockTimeout), try)
	}
	return try(wait)
}

// insertIfKeysNew inserts messages and their idempotency keys in one round trip. If any idempotency
// key already exists or occurs twice in the batch, it inserts nothing and returns no rows.
func (s *Store) insertIfKeysNew(ctx context.Context, messages []storage.NewMessage, ordering namedKeys, wait storage.LockWait) (*transaction, []insertedRow, error) {
	distinct := make(map[core.Key]struct{}, len(messages))
	for i := range messages {
		key := core.Key{QueueID: messages[i].QueueID, Name: messages[i].IdempotencyKey}
		if _, twice := distinct[key]; twice {
			return nil, nil, nil
		}
		if key.Name != "" {
			distinct[key] = struct{}{}
		}
	}

	keys := newReserveArgs(messages)
	reserve := []step{
		s.sql.EnqueueNewKeys.exec(newKeysArgs{reserveArgs: keys, KeyCount: int64(len(distinct))}),
		s.sql.EnqueueNewKeysUndo.exec(none{}),
	}
	if len(ordering) > 0 {
		reserve = withBriefLockTimeout(wait, reserve)
	}

	rows := make([]insertedRow, 0, len(messages))
	t, err := s.change(ctx, "enqueue", func(t *transaction) []step {
		insert := t.insert(messages, ordering, reservedArgs{IdempotencyKeys: keys.Keys}, &rows)
		return slices.Concat(s.beginWithKeys(ordering, wait), reserve, insert, t.finishInsert(messages))
	})
	return t, rows, err
}

// beginWithKeys returns the steps that set the lock timeout and lock the ordering keys. These steps
// must come first in the transaction, because message positions must be allocated while the
// ordering keys are locked.
func (s *Store) beginWithKeys(ordering namedKeys, wait storage.LockWait) []step {
	if len(ordering) > 0 {
		return s.lockOrCreateKeys(ordering, wait)
	}
	return setLockTimeout(wait)
}

// withBriefLockTimeout lowers the lock timeout to at most briefLockTimeout for steps, and then
// restores it to wait. If wait is zero, it leaves the lock timeout unchanged.
func withBriefLockTimeout(wait storage.LockWait, steps []step) []step {
	return slices.Concat(setLockTimeout(min(wait, briefLockTimeout)), steps, setLockTimeout(wait))
}

// deduplicate enqueues a batch whose idempotency keys may exist. The first round trip locks
// ordering keys, allocates positions in message order and locks the idempotency keys. The second
// inserts the messages that are not duplicates.
func (s *Store) deduplicate(ctx context.Context, messages []storage.NewMessage, ordering namedKeys, wait storage.LockWait) (out storage.EnqueueResult, again bool, err error) {
	var (
		now  time.Time
		rows []insertedRow
		plan idempotencyPlan
	)
	reserved := s.reserve(messages)
	first := append(s.beginWithKeys(ordering, wait), reserved.steps(wait, len(ordering) > 0)...)
	first = append(first, s.sql.Now.one(none{}, &now))

	t, err := s.change(ctx, "enqueue", func(t *transaction) []step {
		return append(slices.Clip(first), after(func() []step {
			plan = planIdempotent(messages, reserved, now)
			again = plan.again
			if plan.again || plan.Reused {
				return rollback()
			}
			if len(plan.New) == 0 {
				return s.confirmDuplicates()
			}
			return append(t.insertPlanned(messages, &plan, reserved, ordering, &rows), t.finishIf(changesCounts(messages))...)
		}))
	})
	if err != nil {
		return storage.EnqueueResult{}, again, err
	}
	if again {
		return storage.EnqueueResult{}, true, nil
	}

	out = storage.EnqueueResult{Items: plan.Items, Now: now}
	if plan.Reused {
		return out, false, nil
	}

	ready := make(map[int64]time.Time, len(rows))
	for _, row := range rows {
		ready[row.Position] = row.ReadyTime
	}
	for _, i := range plan.New {
		at, ok := ready[reserved.positions[i]]
		if !ok {
			return out, false, fmt.Errorf("postgres: enqueue: the database returned no row for the message at position %d", reserved.positions[i])
		}
		out.Items[i].ReadyTime = at
	}

	t.report(messages, out.Items)
	return out, false, nil
}

// confirmDuplicates returns the last steps of a batch in which all messages are duplicates. They
// release the locks, then wait until any synchronous standby has the original messages, so that a
// failover cannot lose what the call acknowledges. AND CHAIN starts the next transaction on the same
// server, even behind a pooler.
func (s *Store) confirmDuplicates() []step {
	return []step{{sql: "ROLLBACK AND CHAIN"}, s.sql.AwaitStandby.exec(none{})}
}

// idempotencyKeysArgs lists idempotency keys. Empty keys are ignored.
type idempotencyKeysArgs struct {
	QueueIDs []int64
	Keys     []string
}

// reserveArgs holds the idempotency keys of a batch, with one element for each message.
type reserveArgs struct {
	idempotencyKeysArgs
	Hashes  [][]byte
	Offsets []int16 // what each message adds to its value of the position sequence
}

type newKeysArgs struct {
	reserveArgs
	KeyCount int64
}

func newReserveArgs(messages []storage.NewMessage) reserveArgs {
	n := len(messages)
	a := reserveArgs{
		idempotencyKeysArgs: idempotencyKeysArgs{QueueIDs: make([]int64, n), Keys: make([]string, n)},
		Hashes:              make([][]byte, n),
		Offsets:             make([]int16, n),
	}

	for i := range messages {
		m := &messages[i]
		a.QueueIDs[i] = m.QueueID
		a.Keys[i] = m.IdempotencyKey
		a.Hashes[i] = m.ContentHash[:]
		a.Offsets[i] = positionOffset(m)
	}
	a.Offsets = omitZeros(a.Offsets)
	return a
}

// reservedRow is the position that enqueue_keys has allocated for a message.
type reservedRow struct {
	Ord, Position int64
	Inserted      int // idempotency keys, in the whole batch
}

// keyOwnerRow describes the message that owns an idempotency key.
type keyOwnerRow struct {
	QueueID, Position int64
	Key               string
	ContentHash       []byte
	State             storage.State
	CreateTime        time.Time // zero if the message is gone or past retention
}

// reservation holds the positions allocated for a batch and the idempotency keys locked for it.
type reservation struct {
	// insert allocates the positions and inserts the keys that are new. lookup then locks and reads
	// all keys, and may be skipped if allNew is set.
	insert step
	lookup []step

	allNew    bool // insert has inserted a key for every message
	keys      []string
	positions []int64
	records   map[core.Key]core.KeyOwner
}

// reserve builds the steps that allocate positions for messages and lock their idempotency keys.
// Running the steps fills in the returned reservation.
func (s *Store) reserve(messages []storage.NewMessage) *reservation {
	args := newReserveArgs(messages)
	t := &reservation{keys: args.Keys, positions: make([]int64, len(messages))}
	t.insert = s.sql.EnqueueKeys.each(args, nil, func(row *reservedRow) error {
		t.positions[row.Ord-1] = row.Position
		t.allNew = row.Inserted == len(messages)
		return nil
	})
	if !slices.ContainsFunc(args.Keys, func(key string) bool { return key != "" }) {
		return t
	}

	reset := func() { t.records = make(map[core.Key]core.KeyOwner) }
	read := s.sql.EnqueueKeysRead.each(args.idempotencyKeysArgs, reset, func(row *keyOwnerRow) error {
		t.records[core.Key{QueueID: row.QueueID, Name: row.Key}] = core.KeyOwner{
			Position: row.Position,
			Hash:     row.ContentHash,
			State:    row.State,
			Exists:   !row.CreateTime.IsZero(),
			Created:  row.CreateTime.UnixMicro(),
		}
		return nil
	})
	t.lookup = []step{s.sql.EnqueueKeysLock.exec(args.idempotencyKeysArgs), read}
	return t
}

// steps returns all of the reservation's steps. Set ordering if the transaction has locked ordering
// keys. The steps then wait at most briefLockTimeout for each idempotency key, unless wait is zero.
func (r *reservation) steps(wait storage.LockWait, ordering bool) []step {
	steps := append([]step{r.insert}, r.lookup...)
	if ordering && len(r.lookup) > 0 {
		return withBriefLockTimeout(wait, steps)
	}
	return steps
}

// insertPlanned returns the steps that reassign expired idempotency keys and insert the plan's new
// messages. The ordering argument lists the locked ordering keys.
func (t *transaction) insertPlanned(messages []storage.NewMessage, plan *idempotencyPlan, reserved *reservation, ordering namedKeys, rows *[]insertedRow) []step {
	if len(plan.New) == 0 {
		return nil
	}

	steps := t.reassignKeys(plan)
	insert := make([]storage.NewMessage, 0, len(plan.New))
	at := make([]int64, 0, len(plan.New))
	named := make([]string, 0, len(plan.New))
	for _, i := range plan.New {
		insert = append(insert, messages[i])
		at = append(at, reserved.positions[i])
		named = append(named, reserved.keys[i])
	}

	args := reservedArgs{Positions: at, IdempotencyKeys: named, CreateTime: &plan.now}
	return append(steps, t.insert(insert, ordering, args, rows)...)
}

// idempotencyPlan classifies each message of a batch as new, a duplicate, or a reuse of an idempotency
// key with different content.
type idempotencyPlan struct {
	core.EnqueuePlan
	now      time.Time // the create time of the new messages
	again    bool      // an idempotency key was deleted concurrently, so the transaction must run again
	reassign reassignArgs
}

// reassignArgs lists idempotency keys with the messages that now own them.
type reassignArgs struct {
	idempotencyKeysArgs
	Positions []int64
	Hashes    [][]byte
}

func planIdempotent(messages []storage.NewMessage, reserved *reservation, now time.Time) (p idempotencyPlan) {
	p.now = now
	p.EnqueuePlan = core.PlanEnqueue(messages, func(i int, k core.Key) core.KeyOwner {
		if reserved.allNew {
			return core.KeyOwner{}
		}

		owner, found := reserved.records[k]
		switch {
		case !found:
			p.again = true // retention deleted the idempotency key before it was locked
		case owner.Position == reserved.positions[i]:
			owner.Exists = false // this transaction inserted the idempotency key
		case !owner.Exists:
			p.reassign.QueueIDs = append(p.reassign.QueueIDs, k.QueueID)
			p.reassign.Keys = append(p.reassign.Keys, k.Name)
			p.reassign.Positions = append(p.reassign.Positions, reserved.positions[i])
			p.reassign.Hashes = append(p.reassign.Hashes, messages[i].ContentHash[:])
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

// reassignKeys returns a step that assigns existing idempotency keys to new messages, or nil if there
// are no keys to reassign. A key is reassigned if its original message is no longer retained (E5).
func (s *Store) reassignKeys(p *idempotencyPlan) []step {
	if len(p.reassign.Keys) == 0 {
		return nil
	}
	return []step{s.sql.EnqueueKeysReassign.exec(p.reassign)}
}
