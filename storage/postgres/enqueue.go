package postgres

import (
	"context"
	"database/sql"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// maxInlinePayload is the size in bytes of the largest payload that stays in its message's row. See
// queries/payload.sql.
const maxInlinePayload = 512

// enqueueArgs holds a batch of messages as one array per column, for use with unnest. To save
// encoding and decoding, it lists each queue once, and a column that has only default values is an
// empty array.
type enqueueArgs struct {
	QueueIDs       []int64
	Payloads       [][]byte
	QueueIndexes   []int32 // each message's 1-based index into QueueIDs
	ContentTypes   []string
	Attributes     []*string
	Priorities     []int32
	DelaysUS       []*int64
	AvailableTimes []*time.Time
	MaxAttempts    []int32
	ExpireTimes    []*time.Time
	WireBytes      []int32
	Metadata       []*string
	Flows          []*string
}

// reservedArgs holds what an earlier statement has assigned to messages with idempotency keys. See
// enqueue_idempotent.
type reservedArgs struct {
	Positions       []int64
	IdempotencyKeys []string
	CreateTime      *time.Time
}

type enqueueIdempotentArgs struct {
	enqueueArgs
	reservedArgs
}

type enqueueKeyedArgs struct {
	enqueueArgs
	KeyIndexes []int32 // each message's 1-based index into the locked keys, or 0 for no key
	Behind     []bool
	Offsets    []int16
	memberArgs
	reservedArgs
}

// memberArgs holds the group_key and after_batch columns of new messages.
type memberArgs struct{ Groups, AfterBatches []*string }

func newMemberArgs(messages []storage.NewMessage) memberArgs {
	a := memberArgs{Groups: []*string{}, AfterBatches: []*string{}}
	for i := range messages {
		m := &messages[i]
		a.Groups = setText(a.Groups, i, len(messages), groupColumn(m))
		a.AfterBatches = setText(a.AfterBatches, i, len(messages), textOrNull(m.AfterBatch))
	}
	return a
}

func textOrNull(s string) sql.NullString { return sql.NullString{String: s, Valid: s != ""} }

func newEnqueueArgs(messages []storage.NewMessage) enqueueArgs {
	n := len(messages)
	a := enqueueArgs{
		Payloads:       make([][]byte, n),
		ContentTypes:   make([]string, n),
		Attributes:     []*string{},
		Priorities:     make([]int32, n),
		DelaysUS:       make([]*int64, n),
		AvailableTimes: make([]*time.Time, n),
		MaxAttempts:    make([]int32, n),
		ExpireTimes:    make([]*time.Time, n),
		WireBytes:      make([]int32, n),
		Metadata:       []*string{},
		Flows:          []*string{},
	}

	a.QueueIDs, a.QueueIndexes = distinctQueues(messages)
	for i := range messages {
		m := &messages[i]
		encoded := column.Encode(m)
		a.Payloads[i] = nonNil(m.Payload)
		a.ContentTypes[i] = m.ContentType
		a.Attributes = setText(a.Attributes, i, n, encoded.Attributes)
		a.Priorities[i] = m.Priority
		if m.Delay > 0 {
			a.DelaysUS[i] = new(m.Delay.Microseconds())
		}
		a.AvailableTimes[i] = nullTime(m.AvailableTime)
		a.MaxAttempts[i] = m.MaxAttempts
		a.ExpireTimes[i] = nullTime(m.ExpireTime)
		a.WireBytes[i] = int32(min(max(m.WireBytes, int64(len(m.Payload))), math.MaxInt32))
		a.Metadata = setText(a.Metadata, i, n, encoded.Metadata)
		a.Flows = setText(a.Flows, i, n, encoded.Flow)
	}

	a.ContentTypes = omitZeros(a.ContentTypes)
	a.Priorities = omitZeros(a.Priorities)
	a.DelaysUS = omitZeros(a.DelaysUS)
	a.AvailableTimes = omitZeros(a.AvailableTimes)
	a.MaxAttempts = omitZeros(a.MaxAttempts)
	a.ExpireTimes = omitZeros(a.ExpireTimes)
	return a
}

// setText sets element i of an array of n nullable strings. It allocates the array only when the
// first non-NULL value is set. An empty array is enough until then, because unnest pads short
// arrays with NULL.
func setText(array []*string, i, n int, value sql.NullString) []*string {
	if !value.Valid {
		return array
	}
	if len(array) == 0 {
		array = make([]*string, n)
	}
	text := value.String
	array[i] = &text
	return array
}

// distinctQueues returns the queues of messages, and each message's 1-based index into them. If
// there is only one queue, the indexes are empty.
func distinctQueues(messages []storage.NewMessage) (queues []int64, indexes []int32) {
	for i := range messages {
		id := messages[i].QueueID
		at := slices.Index(queues, id)
		if at < 0 {
			at = len(queues)
			queues = append(queues, id)
		}

		if at > 0 && indexes == nil {
			indexes = slices.Repeat([]int32{1}, len(messages)) // all earlier messages belong to the first queue
		}
		if indexes != nil {
			indexes[i] = int32(at + 1)
		}
	}
	return queues, nonNil(indexes)
}

// omitZeros returns an empty slice if every element is zero. Otherwise it returns its argument.
func omitZeros[T comparable](values []T) []T {
	var zero T
	for _, v := range values {
		if v != zero {
			return values
		}
	}
	return []T{}
}

// nonNil replaces a nil slice, which would encode as NULL, with an empty one.
func nonNil[T any](values []T) []T {
	if values == nil {
		return []T{}
	}
	return values
}

// insertedRow is the row that an enqueue statement returns for each new message.
type insertedRow struct {
	Position              int64
	ReadyTime, CreateTime time.Time
}

// insert returns the steps that insert messages and apply their ReplacePending. The transaction has
// locked their ordering keys, and inserted or locked their idempotency keys. rows receives one row
// for each message, in order, or none if enqueue_new_keys has failed.
func (t *transaction) insert(messages []storage.NewMessage, ordering namedKeys, reserved reservedArgs, rows *[]insertedRow) []step {
	args := enqueueIdempotentArgs{enqueueArgs: newEnqueueArgs(messages), reservedArgs: reserved}
	insert := t.insertStep(messages, args, ordering, rows).onScanned(func() {
		sortInserted(*rows)
		for i, row := range *rows {
			t.noteNew(&messages[i], row.Position, row.ReadyTime)
		}
	})
	if len(t.cancelled) > 0 {
		insert = insert.andThen(func() []step { return t.cancelInherited(messages, *rows) })
	}

	return append([]step{t.blockQueueDeletion(args.QueueIDs), insert}, t.replaceOlder(messages, reserved.Positions, nil)...)
}

// insertStep returns a step that runs enqueue_idempotent or, if a message needs it, enqueue_keyed.
func (s *Store) insertStep(messages []storage.NewMessage, args enqueueIdempotentArgs, ordering namedKeys, rows *[]insertedRow) step {
	if len(ordering) == 0 && !changesCounts(messages) {
		return s.sql.EnqueueIdempotent.all(args, rows)
	}

	indexes, behind := ordering.indexes(messages)
	offsets := make([]int16, len(messages))
	for i := range messages {
		offsets[i] = positionOffset(&messages[i])
	}
	return s.sql.EnqueueKeyed.all(enqueueKeyedArgs{
		enqueueArgs:  args.enqueueArgs,
		KeyIndexes:   omitZeros(indexes),
		Behind:       omitZeros(behind),
		Offsets:      offsets,
		memberArgs:   newMemberArgs(messages),
		reservedArgs: args.reservedArgs,
	}, rows)
}

// cancelInherited returns the steps that cancel the new messages that inherit a cancelled batch.
func (t *transaction) cancelInherited(messages []storage.NewMessage, rows []insertedRow) []step {
	var refs refsArgs
	for i, row := range rows {
		if t.inheritsCancellation(&messages[i]) {
			refs.add(messages[i].QueueID, row.Position)
		}
	}
	return []step{t.sql.ReplaceCancel.exec(refs), t.promote()}
}

// report completes the results for messages with what the transaction has found after their insert.
func (t *transaction) report(messages []storage.NewMessage, items []storage.Enqueued) {
	if len(t.refused)+len(t.replacers)+len(t.cancelled) == 0 {
		return
	}

	for i := range items {
		item := &items[i]
		if len(t.refused) > 0 {
			*item = storage.Enqueued{Status: t.refused[item.Ref.Position]}
			continue
		}

		if item.Status != storage.EnqueueInserted {
			continue
		}
		if r, ok := t.replacers[item.Ref.Position]; ok {
			item.ReadyTime = r.readyTime
			item.Replaced = r.replaced
		}
		if t.inheritsCancellation(&messages[i]) {
			item.State = storage.StateCancelled
		}
	}
}

// Enqueue implements storage.Messages. It normally takes one round trip. If any message has a
// key of any kind, the whole batch goes through the additional statements that keys
// require. Messages without keys are not sent separately, because the batch must be atomic.
func (s *Store) Enqueue(ctx context.Context, p storage.EnqueueParams) (storage.EnqueueResult, error) {
	if len(p.Messages) == 0 {
		now, err := s.Now(ctx)
		return storage.EnqueueResult{Now: now}, err
	}

	if p.FindLocked && p.LockWait > 0 {
		if out, found := s.findLocked(ctx, p.Messages); found {
			return out, nil
		}
	}

	for i := range p.Messages {
		// A replacement needs its position before the insert has returned, as an idempotency key does.
		if m := &p.Messages[i]; m.IdempotencyKey != "" || m.Replaces() {
			return s.enqueueIdempotent(ctx, p)
		}
	}

	rows := make([]insertedRow, 0, len(p.Messages))
	keys := orderingKeys(p.Messages)
	counted := changesCounts(p.Messages)
	t, err := s.change(ctx, "enqueue", func(t *transaction) []step {
		unreserved := reservedArgs{Positions: []int64{}, IdempotencyKeys: []string{}}
		switch {
		case counted || len(keys) > 0:
			return slices.Concat(s.beginWithKeys(keys, p.LockWait), t.insert(p.Messages, keys, unreserved, &rows), t.finishInsert(p.Messages))
		case hasLargePayload(p.Messages):
			return t.insert(p.Messages, nil, unreserved, &rows)
		}
		args := newEnqueueArgs(p.Messages)
		return []step{s.blockQueueDeletion(args.QueueIDs), s.sql.Enqueue.all(args, &rows)}
	})
	if err != nil {
		return storage.EnqueueResult{}, mapMissingQueue("enqueue", err)
	}

	return t.insertedResult(p.Messages, rows)
}

func hasLargePayload(messages []storage.NewMessage) bool {
	for i := range messages {
		if len(messages[i].Payload) > maxInlinePayload {
			return true
		}
	}
	return false
}

// sortInserted puts rows in the order of their messages. RETURNING has no guaranteed order, but
// positions increase in message order.
func sortInserted(rows []insertedRow) {
	slices.SortFunc(rows, func(a, b insertedRow) int { return int(a.Position - b.Position) })
}

// insertedResult returns the result of a batch in which every message was inserted.
func (t *transaction) insertedResult(messages []storage.NewMessage, rows []insertedRow) (storage.EnqueueResult, error) {
	out := storage.EnqueueResult{Items: make([]storage.Enqueued, len(messages))}
	if len(rows) != len(messages) {
		return out, fmt.Errorf("postgres: enqueue: the database returned %d rows, expected %d", len(rows), len(messages))
	}

	sortInserted(rows)
	for i, row := range rows {
		out.Items[i] = storage.Enqueued{
			Status:    storage.EnqueueInserted,
			Ref:       storage.Ref{QueueID: messages[i].QueueID, Position: row.Position, Created: row.CreateTime.UnixMicro()},
			State:     storage.StatePending,
			ReadyTime: row.ReadyTime,
		}
		out.Now = row.CreateTime
	}

	t.report(messages, out.Items)
	return out, nil
}

// orderingKeys returns the distinct ordering keys of messages, in lock order.
func orderingKeys(messages []storage.NewMessage) namedKeys { return core.OrderingKeys(messages) }

// mapMissingQueue converts a NOT NULL violation on max_attempts to ErrQueueNotFound. The insert
// statements produce that null if the queue does not exist.
func mapMissingQueue(op string, err error) error {
	if nullColumn(err) == "max_attempts" {
		return fmt.Errorf("postgres: %s: %w", op, storage.ErrQueueNotFound)
	}
	return err
}
