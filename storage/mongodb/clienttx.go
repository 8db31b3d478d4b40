package mongodb

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// incoming is a message that an application's transaction has enqueued (E12).
type incoming struct {
	ID    id[bson.ObjectID] `bson:"_id"`
	Queue int64             `bson:"queue"`
	// At is a timestamp that the shard assigned on insert. It orders the queue's incoming messages.
	At           bson.Timestamp `bson:"at"`
	PayloadBytes int64          `bson:"payloadBytes"`

	Payload        []byte    `bson:"payload"`
	ContentType    string    `bson:"contentType"`
	Attributes     string    `bson:"attributes"`
	IdempotencyKey string    `bson:"idempotencyKey"`
	OrderingKey    string    `bson:"orderingKey"`
	Priority       int32     `bson:"priority"`
	MaxAttempts    int32     `bson:"maxAttempts"`
	DelayMS        int64     `bson:"delayMs"`
	AvailableTime  time.Time `bson:"availableTime"`
	ExpireTime     time.Time `bson:"expireTime"`
}

// wireOverhead is an upper bound, in bytes, on what a claim response adds to a message's content
// (C13). An incoming document does not name its queue, so the bound allows for the longest name.
const wireOverhead = storage.WireOverhead + 255

func (in *incoming) decode() (storage.NewMessage, error) {
	n := storage.NewMessage{
		QueueID: in.Queue, Payload: in.Payload, IdempotencyKey: in.IdempotencyKey,
		OrderingKey: in.OrderingKey, Priority: in.Priority, MaxAttempts: in.MaxAttempts,
		Delay: time.Duration(in.DelayMS) * time.Millisecond, AvailableTime: in.AvailableTime, ExpireTime: in.ExpireTime,
		WireBytes: int64(wireOverhead + len(in.Payload) + len(in.ContentType) + 2*len(in.Attributes) +
			len(in.IdempotencyKey) + len(in.OrderingKey)),
	}
	if len(in.Payload) > maxPayload {
		return n, fmt.Errorf("the payload has %d bytes, and the limit is %d", len(in.Payload), maxPayload)
	}
	err := encoded(in.ContentType, in.Attributes, "").DecodeIncoming(&n)
	return n, err
}

// TransactionSQL implements storage.ClientTx. It always returns storage.ErrNotSupported. On
// MongoDB, applications use package mongotx instead of SQL.
func (s *Store) TransactionSQL(string) (storage.TransactionSQL, error) {
	return storage.TransactionSQL{}, fmt.Errorf("%w: MongoDB has no SQL; use the Go package mongotx", storage.ErrNotSupported)
}

// Ingest implements storage.ClientTx. If an incoming message's queue has been deleted, Ingest marks
// the message as refused instead of deleting it. The application's transaction may have committed
// just after DeleteQueue found the queue empty, and the message must not be lost.
func (s *Store) Ingest(ctx context.Context, p storage.IngestParams) (res storage.IngestResult, err error) {
	if res.Now, err = s.Now(ctx); err != nil {
		return res, err
	}
	limit := max(p.Rows.Limit, 1)
	found, more, err := s.findIncoming(ctx, limit)
	errs := []error{classify("ingest", err)}
	for id, indexes := range byQueue(found, func(in *incoming) storage.Ref { return storage.Ref{QueueID: in.Queue} }) {
		own := core.Map(indexes, func(i int) *incoming { return found[i] })
		for batch := range core.Batches(own, maintenanceBatch, func(in **incoming) int64 { return (*in).PayloadBytes }) {
			var part storage.IngestResult
			err := s.transact(ctx, "ingest", []int64{id}, func(t *tx) (err error) {
				part, err = t.ingest(id, batch)
				return err
			})
			if err != nil {
				errs = append(errs, stepError("ingest", id, err))
				break // do not ingest the queue's later batches ahead of the failed one
			}
			core.AddIngested(&res, part)
		}
	}
	err = errors.Join(errs...)
	res.More = more && err == nil
	return res, err
}

// findIncoming returns the oldest incoming messages, and reports whether others may remain.
//
// A search outside a transaction has no single snapshot. If an application commits during the
// search, the search can miss that application's first message and still find a later one. To keep
// the messages in order, findIncoming searches twice. It returns the results of the second search
// up to, but not including, the first message that the first search missed.
func (s *Store) findIncoming(ctx context.Context, limit int) (found []*incoming, more bool, err error) {
	first, _, err := search[incoming](ctx, s, tasks(taskIngest, limit))
	if err != nil || len(first) == 0 {
		return nil, false, err
	}
	seen := map[id[bson.ObjectID]]bool{}
	for _, in := range first {
		seen[in.ID] = true
	}
	found, _, err = search[incoming](ctx, s, tasks(taskIngest, limit, "at", doc("$lte", first[len(first)-1].At)))
	if i := slices.IndexFunc(found, func(in *incoming) bool { return !seen[in.ID] }); i >= 0 {
		return found[:i], true, err
	}
	return found, len(first) == limit, err
}

func (t *tx) ingest(queue int64, batch []*incoming) (res storage.IngestResult, err error) {
	// Read the batch again, because another replica may have ingested some of its messages.
	batch, err = find[incoming](t.ctx, t.store, query{
		index: indexID, payload: true,
		filter: append(byIDs(queue, core.Map(batch, func(in *incoming) id[bson.ObjectID] { return in.ID })...), doc("task", taskIngest)...),
	})
	if err != nil {
		return res, err
	}
	slices.SortFunc(batch, func(a, b *incoming) int { return a.At.Compare(b.At) })
	q := t.queues[queue]
	var messages []storage.NewMessage
	var ids []id[bson.ObjectID]
	for _, in := range batch {
		n, err := in.decode()
		if !q.exists() {
			err = errors.New("the queue does not exist")
		}
		if err != nil {
			res.Refused++
			t.writes = append(t.writes, updateAll(queue, []id[bson.ObjectID]{in.ID}, doc("$set", doc("task", taskRefused, "refused", err.Error()))))
			continue
		}
		messages, ids = append(messages, n), append(ids, in.ID)
	}
	owners, err := t.keyOwners(messages)
	if err != nil || len(ids) == 0 {
		return res, err
	}
	t.writes = append(t.writes, deleteAll(queue, ids))
	for i := range messages {
		k := core.Key{QueueID: queue, Name: messages[i].IdempotencyKey}
		switch plan := core.PlanEnqueue(messages[i:i+1], func(int, core.Key) core.KeyOwner { return owners[k] }); {
		case plan.Reused:
			m := t.insert(&messages[i])
			m.ContentHash = nil
			m.finish(q, storage.StateDead, storage.DeadReasonKeyReused, t.now)
			res.Reused, res.ReusedQueues = res.Reused+1, append(res.ReusedQueues, queue)
		case len(plan.New) == 0:
			res.Duplicates++
		default:
			m := t.insert(&messages[i])
			owners[k] = m.owner(q)
			res.Inserted, res.Ready = res.Inserted+1, core.AddReady(res.Ready, m.ReadyTime, queue)
		}
	}
	return res, nil
}

// Finish implements storage.ClientTx.
func (s *Store) Finish(ctx context.Context, p storage.FinishParams) (res storage.FinishResult, err error) {
	if res.Now, err = s.Now(ctx); err != nil {
		return res, err
	}
	limit := min(max(p.Limit, 1), maintenanceBatch)
	found, _, err := search[message](ctx, s, tasks(taskFinish, limit))
	errs := []error{classify("finish", err)}
	discarded := false
	for _, refs := range batches(found) {
		var finished []storage.FinishedMark
		id := refs[0].QueueID
		err := s.write(ctx, "finish", id, func(t *tx, q *queue) error {
			finished = nil
			err := t.load(id, refs, false)
			for _, ref := range refs {
				if m := t.unlocked(ref); m != nil && m.Mark != nil {
					rec := t.finishMark(q, m)
					finished = append(finished, storage.FinishedMark{Ref: ref, Outcome: rec.Outcome, DeadReason: rec.DeadReason})
				}
			}
			return err
		})
		if errors.Is(err, storage.ErrQueueNotFound) {
			finished, err = nil, s.discard(ctx, id, refs, &discarded)
		}
		if errs = append(errs, stepError("finish", id, err)); err == nil && len(finished) > 0 {
			res.Finished, res.Ready = append(res.Finished, finished...), core.AddReady(res.Ready, res.Now, id)
		}
	}
	res.More = len(found) == limit && (len(res.Finished) > 0 || discarded)
	return res, errors.Join(errs...)
}

func (t *tx) finishMark(q *queue, m *message) core.Record {
	token := storage.Token(m.Token)
	rec := m.applyMark(q, t.now)
	t.record(q, m, token, rec)
	return rec
}

// Notify implements storage.Notifier. It does nothing, and replicas poll for new messages instead.
// MongoDB's change streams are unsuitable because they lag by many seconds whenever a shard is
// idle.
func (s *Store) Notify(context.Context, storage.Notice) error { return nil }

// Listen implements storage.Notifier.
func (s *Store) Listen(context.Context, func(storage.Notice), func(bool)) error {
	return storage.ErrNotSupported
}
