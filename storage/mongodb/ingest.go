package mongodb

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// incoming is a message that an application's transaction has enqueued (E12).
type incoming struct {
	ID bson.ObjectID `bson:"_id"`
	// Queue is the shard key. Here it holds the queue's name, not its id; see newQueueID.
	Queue string `bson:"queue"`
	// At is a timestamp that the shard assigned on insert. It orders the queue's incoming messages.
	At bson.Timestamp `bson:"at"`
	// Reference is the idempotency key. Only incoming messages have this field.
	Reference    string `bson:"reference"`
	OrderingKey  string `bson:"orderingKey"`
	GroupKey     string `bson:"groupKey"`
	PayloadBytes int64  `bson:"payloadBytes"`
	Refusal      string `bson:"refusal"`
	// BatchQueue and BatchKey name a batch. Both fields are absent if there is none.
	BatchQueue string `bson:"batchQueue"`
	BatchKey   string `bson:"batchKey"`
	// The store sets this field when a newer version supersedes a refused message (DB5).
	ReplacedBy storage.Ref `bson:"replacedBy"`

	Payload       []byte    `bson:"payload"`
	ContentType   string    `bson:"contentType"`
	Attributes    string    `bson:"attributes"`
	Metadata      string    `bson:"metadata"`
	Flow          string    `bson:"flow"` // see storage.NewMessage.SetOptions
	Priority      int32     `bson:"priority"`
	MaxAttempts   int32     `bson:"maxAttempts"`
	DelayMS       int64     `bson:"delayMs"`
	AvailableTime time.Time `bson:"availableTime"`
	ExpireTime    time.Time `bson:"expireTime"`
}

// incrementBits is the width of the counter that MongoDB keeps within a timestamp's second.
const incrementBits = 31

func timestampOf(seq int64) bson.Timestamp {
	return bson.Timestamp{T: uint32(seq >> incrementBits), I: uint32(seq & (1<<incrementBits - 1))}
}

func (in *incoming) seq() int64 { return int64(in.At.T)<<incrementBits | int64(in.At.I) }

func (in *incoming) replaced() bool { return in.ReplacedBy != storage.Ref{} }

func (in *incoming) public() storage.Incoming {
	return storage.Incoming{
		Row: in.ID, Seq: in.seq(), Queue: in.Queue, IdempotencyKey: in.Reference,
		OrderingKey: in.OrderingKey, PayloadBytes: in.PayloadBytes, CreateTime: time.Unix(int64(in.At.T), 0).UTC(), Refusal: in.Refusal,
		GroupKey: in.GroupKey, Batch: storage.BatchRef{Queue: in.BatchQueue, Key: in.BatchKey}, Replaced: in.replaced(),
		BatchInherited: storage.DecodeFlow(in.Flow).BatchInherited,
	}
}

func (in *incoming) decode(q *queue, batch storage.BatchRef) (storage.NewMessage, error) {
	n := storage.NewMessage{
		QueueID: q.Queue, Payload: in.Payload, IdempotencyKey: in.Reference,
		OrderingKey: in.OrderingKey, Priority: in.Priority, MaxAttempts: in.MaxAttempts,
		GroupKey: in.GroupKey, Batch: batch, DefaultGroup: q.Settings.HasDefaultGroup() && in.OrderingKey == "" && in.GroupKey == "",
		Delay: time.Duration(in.DelayMS) * time.Millisecond, AvailableTime: in.AvailableTime, ExpireTime: in.ExpireTime,
		// An upper bound on the message's size in a claim response (C13).
		WireBytes: int64(storage.WireOverhead + len(in.Queue) + len(in.Payload) + len(in.ContentType) +
			2*len(in.Attributes) + 2*len(in.Metadata) + len(in.Reference) + len(in.OrderingKey)),
	}
	if len(in.Payload) > maxPayload && !in.replaced() {
		return n, fmt.Errorf("the payload has %d bytes, and MongoDB stores at most %d", len(in.Payload), maxPayload)
	}
	columns := encoded(in.ContentType, in.Attributes, in.Metadata)
	columns.Flow.String = in.Flow
	if columns.DecodeIncoming(&n) != nil {
		return n, errors.New("a text field is not valid UTF-8, or the attributes are not a JSON object of strings")
	}
	return n, nil
}

// dropInvalidText removes what decode can refuse from a version that will never be delivered.
func (in *incoming) dropInvalidText() {
	in.ContentType = ""
	in.Attributes = ""
	in.Metadata = ""
	in.Reference = core.SanitizeText(in.Reference)
	in.GroupKey = core.SanitizeText(in.GroupKey)
}

// incomingOf returns the query for a queue's waiting or refused messages, oldest first. The task is
// a value or a condition.
func incomingOf(queue string, task any, limit int) query {
	return query{
		index: indexIncoming, filter: doc("queue", queue, "task", task, "reference", doc("$exists", true)),
		sort: doc("at", 1), limit: limit,
	}
}

// waitingWithKeys returns the query for the waiting messages of ordering keys, oldest first.
func waitingWithKeys(queue string, keys []string, limit int) query {
	return query{
		index: indexIncomingKey, filter: doc("queue", queue, "task", taskIngest, "orderingKey", doc("$in", keys)),
		sort: doc("at", 1), limit: limit,
	}
}

// waitingRows returns the filter for those of one queue's rows that are still waiting.
func waitingRows(rows []storage.Incoming) bson.D {
	return doc("queue", rows[0].Queue, "_id", doc("$in", core.Map(rows, func(r storage.Incoming) any { return r.Row })), "task", taskIngest)
}

// asListed returns the filter for a row, unless it was refused when listed and no longer is.
func asListed(r storage.Incoming) bson.D {
	filter := doc("queue", r.Queue, "_id", r.Row)
	if r.Refusal != "" {
		filter = append(filter, doc("task", taskRefused)...)
	}
	return filter
}

// refusal returns the update that refuses a message. A retry leaves "wasRefused" set, so that a newer
// version finds the message until it is ingested (DB5).
func refusal(reason string) bson.D {
	return doc("$set", doc("task", taskRefused, "refusal", reason, "wasRefused", true))
}

func retrial() bson.D {
	return doc("$set", doc("task", taskIngest), "$unset", doc("refusal", true))
}

func (d *ingestDriver) ListByQueue(ctx context.Context, after string, limit int) ([]storage.Incoming, error) {
	return d.listIncoming(ctx, true, func(skipped []string) ([]*incoming, error) {
		found, _, err := search[incoming](ctx, d.Store, query{
			index:  indexIncoming,
			filter: doc("queue", doc("$gt", after, "$nin", skipped), "task", taskIngest, "reference", doc("$exists", true)),
			sort:   doc("queue", 1, "task", 1, "at", 1),
			limit:  limit,
		}.where("batchQueue", doc("$nin", skipped)))
		return found, err
	})
}

// listIncoming returns the messages that read finds, with the ids of their queues and home queues.
// Finding a queue can need a shard that is down. If allQueues is set, the messages that need such a
// queue must not fill the page, so read is called again to skip them.
func (s *Store) listIncoming(ctx context.Context, allQueues bool, read func(skipped []string) ([]*incoming, error)) ([]storage.Incoming, error) {
	skipped, ids := []string{}, map[string]int64{}
	for {
		found, err := read(skipped)
		if err != nil {
			return nil, classify("list incoming", err)
		}
		rows := core.Map(found, (*incoming).public)
		before := len(skipped)
		for i := range rows {
			r := &rows[i]
			if slices.Contains(skipped, r.Queue) || (r.Batch.Key != "" && slices.Contains(skipped, r.Batch.Queue)) {
				continue
			}
			err := s.resolveQueues(ctx, r, ids, allQueues)
			if errors.Is(err, errShardDown) && allQueues {
				name, _ := missingQueue(*r)
				skipped = append(skipped, name)
			} else if err != nil {
				return nil, err
			}
		}
		if len(skipped) == before {
			return rows, nil
		}
	}
}

// resolveQueues sets the ids of a row's queue and home queue, and remembers them in ids. If bounded
// is set, it does not wait long for the home queue, whose shard need not be the one that just
// returned the row.
func (s *Store) resolveQueues(ctx context.Context, r *storage.Incoming, ids map[string]int64, bounded bool) (err error) {
	resolve := func(name string, get func(context.Context, string) (storage.Queue, error)) (int64, error) {
		if _, known := ids[name]; !known {
			q, err := get(ctx, name)
			if ignoreDeleted(err) != nil {
				return 0, err
			}
			ids[name] = q.ID
		}
		return ids[name], nil
	}
	r.QueueID, err = resolve(r.Queue, s.GetQueue)
	if err != nil || r.Batch.Key == "" {
		return err
	}
	get := s.GetQueue
	if bounded {
		get = s.searchQueue
	}
	r.Batch.QueueID, err = resolve(r.Batch.Queue, get)
	return err
}

func (s *Store) findIncoming(ctx context.Context, f storage.IncomingFilter, skipped []string) (all []*incoming, err error) {
	limit := max(f.Limit, 1)
	switch {
	case len(f.Keys) > 0:
		keys := map[string][]string{}
		for _, k := range f.Keys {
			keys[k.Queue] = append(keys[k.Queue], k.Name)
		}
		for queue, names := range keys {
			found, err := find[incoming](ctx, s, waitingWithKeys(queue, names, limit-len(all)))
			if all = append(all, found...); err != nil || len(all) == limit {
				return all, err
			}
		}
		return all, nil
	case f.Queue != "":
		task := taskIngest
		if f.Refused {
			task = taskRefused
		}
		q := incomingOf(f.Queue, task, limit).where("at", doc("$gt", timestampOf(f.After)))
		if f.IdempotencyKey != "" {
			q = q.where("$and", bson.A{doc("reference", f.IdempotencyKey)})
		}
		return find[incoming](ctx, s, q)
	}
	all, _, err = search[incoming](ctx, s, tasks(taskIngest, limit, "queue", doc("$nin", skipped), "batchQueue", doc("$nin", skipped)))
	return all, err
}

// Ingest implements storage.ClientTx.
func (s *Store) Ingest(ctx context.Context, p storage.IngestParams) (storage.IngestResult, error) {
	d := &ingestDriver{Store: s, failed: map[int64]bool{}}
	res, err := core.Ingest(ctx, d, &s.ingestTurns, p)
	return res, errors.Join(err, d.err)
}

// ingestDriver implements core.IngestDriver for one call.
type ingestDriver struct {
	*Store

	// MoveIncoming commits each queue separately, so it cannot fail as a whole. It records here the
	// errors of single queues, which it does not try again.
	err    error
	failed map[int64]bool
}

// MoveIncoming uses separate transactions for each queue. Only the home queues of batches can make
// one span shards.
func (d *ingestDriver) MoveIncoming(ctx context.Context, rows []storage.Incoming) (res core.Moved, _ error) {
	for id, indexes := range byQueue(rows, func(r storage.Incoming) storage.Ref { return storage.Ref{QueueID: r.QueueID} }) {
		if d.failed[id] {
			res.Left = true
			continue
		}

		for batch := range slices.Chunk(core.Map(indexes, func(i int) storage.Incoming { return rows[i] }), maintenanceBatch) {
			last, part, err := d.moveRows(ctx, batch, true)
			if errors.Is(err, errShardDown) {
				// Only a callback can need all shards. It must not hold up the other rows.
				d.err = errors.Join(d.err, stepError("ingest", id, err))
				last, part, err = d.moveRows(ctx, batch, false)
			}
			if err != nil {
				res.Left = true
				d.failed[id] = true
				d.err = errors.Join(d.err, stepError("ingest", id, err))
				break
			}

			for _, queue := range last.ready {
				// Promoting a new message says nothing about when it is due.
				if queue != id || len(last.due) > 0 || part.Inserted == 0 {
					part.Ready = core.AddReady(part.Ready, part.Now, queue)
				}
			}
			core.AddIngested(&res.IngestResult, part)
			res.Left = res.Left || part.Left
		}
	}

	return res, nil
}

// moveRows ingests rows of one queue in one transaction. Unless callbacks is set, it leaves those.
func (s *Store) moveRows(ctx context.Context, rows []storage.Incoming, callbacks bool) (last *tx, res storage.IngestResult, err error) {
	last, err = s.transactIn(ctx, "ingest", scope{queues: queuesOfRows(rows)}, withQueue(rows[0].QueueID, func(t *tx, q *queue) (err error) {
		res, err = t.ingest(q, rows, callbacks)
		return err
	}))
	return last, res, err
}

// queuesOfRows returns the queue of the rows, followed by the home queues of their batches.
func queuesOfRows(rows []storage.Incoming) []int64 {
	ids := []int64{rows[0].QueueID}
	for _, r := range rows {
		if r.Batch.Key != "" {
			ids = core.Union(ids, r.Batch.QueueID)
		}
	}
	return ids
}

func (t *tx) ingest(q *queue, rows []storage.Incoming, callbacks bool) (res storage.IngestResult, err error) {
	// Read the rows again, because another replica may have ingested some of them.
	waiting, err := find[incoming](t.ctx, t.store, query{index: indexID, filter: waitingRows(rows), limit: len(rows), payload: true})
	if err != nil {
		return res, err
	}
	slices.SortFunc(waiting, func(a, b *incoming) int { return a.At.Compare(b.At) })
	next, err := t.inOrder(q, waiting)
	if err != nil {
		return res, err
	}
	if !callbacks {
		next = slices.DeleteFunc(slices.Clone(next), func(in *incoming) bool { return storage.DecodeFlow(in.Flow).AfterBatch != "" })
	}
	g := ingestion{tx: t, q: q, known: map[core.Key]bool{}}
	g.res.Now = t.now
	g.res.Left = len(next) < len(waiting)
	err = g.run(next, rows)
	return g.res, err
}

// ingestion holds the state of one transaction that ingests messages of one queue.
type ingestion struct {
	*tx

	q        *queue
	res      storage.IngestResult
	owners   map[core.Key]core.KeyOwner
	known    map[core.Key]bool // see tx.batchRefusal
	moved    []bson.ObjectID
	added    []*message
	refusals []mongo.WriteModel
}

// run ingests the documents. rows is their listing, which has the ids of the home queues.
func (g *ingestion) run(documents []*incoming, rows []storage.Incoming) (err error) {
	batches := map[any]storage.BatchRef{}
	for _, r := range rows {
		batches[r.Row] = r.Batch
	}

	var (
		valid    []*incoming
		messages []storage.NewMessage
	)
	for _, in := range documents {
		n, err := in.decode(g.q, batches[in.ID])
		if err != nil && in.replaced() {
			in.dropInvalidText()
			n, err = in.decode(g.q, batches[in.ID])
		}
		if err != nil {
			g.refuse(in, err.Error())
			continue
		}
		valid = append(valid, in)
		messages = append(messages, n)
	}

	if g.owners, err = g.keyOwners(messages); err != nil {
		return err
	}
	if err := g.loadBatches(namedBatches(messages)); err != nil {
		return err
	}

	for i, in := range valid {
		if err := g.move(in, &messages[i]); err != nil {
			return err
		}
	}

	return g.finish()
}

func (g *ingestion) refuse(in *incoming, reason string) {
	g.res.Refused++
	g.refusals = append(g.refusals, mongo.NewUpdateOneModel().SetFilter(doc("queue", g.q.Name, "_id", in.ID)).SetUpdate(refusal(reason)))
}

// move turns a document, whose content is n, into a message, unless it is a duplicate or a batch
// refuses it.
func (g *ingestion) move(in *incoming, n *storage.NewMessage) error {
	k := core.Key{QueueID: g.q.Queue, Name: n.IdempotencyKey}
	plan := core.PlanEnqueue([]storage.NewMessage{*n}, func(int, core.Key) core.KeyOwner { return g.owners[k] })
	if !plan.Reused && len(plan.New) == 0 {
		g.batches.Drop(n.Batch)
		g.moved = append(g.moved, in.ID)
		g.res.Duplicates++
		g.res.DuplicateQueues = append(g.res.DuplicateQueues, g.q.Queue)
		return nil
	}

	status, err := g.batchRefusal(n, g.known)
	if err != nil {
		return err
	}
	if status != 0 && !in.replaced() {
		g.refuse(in, core.RefusalReason(status).Reason)
		return nil
	}

	g.moved = append(g.moved, in.ID)
	m := g.insert(in, n)
	if plan.Reused {
		m.ContentHash = nil
	}
	if plan.Reused && !in.replaced() {
		m.finish(g.q, storage.StateDead, storage.DeadReasonKeyReused, g.now)
		g.res.Reused++
		g.res.ReusedQueues = append(g.res.ReusedQueues, g.q.Queue)
		return nil
	}

	if !plan.Reused {
		g.owners[k] = m.owner(g.q)
	}
	g.added = append(g.added, m)
	return nil
}

// insert is like tx.insert. A version that was superseded while it was refused is cancelled at once.
func (g *ingestion) insert(in *incoming, n *storage.NewMessage) *message {
	if in.replaced() {
		n.Payload = nil
	}
	m := g.tx.insert(n)
	if m.Superseding {
		m.RefusedBefore = in.seq()
	}
	if in.replaced() {
		m.Flow.ReplacedBy = in.ReplacedBy
		m.finish(g.q, storage.StateCancelled, storage.DeadReasonNone, g.now)
	}
	return m
}

// finish updates and deletes the documents, and lets the new versions supersede older ones.
func (g *ingestion) finish() error {
	if len(g.refusals) > 0 {
		// Write these at once, because a new version must find those of its key.
		if _, err := g.store.collection.BulkWrite(g.ctx, g.refusals); err != nil {
			return err
		}
		g.commit = true
	}
	if len(g.moved) > 0 {
		g.writes = append(g.writes, mongo.NewDeleteManyModel().SetFilter(doc("queue", g.q.Name, "_id", doc("$in", g.moved))).SetHint(indexID))
	}
	err := g.replace(g.added)
	for _, m := range g.added {
		g.res.Inserted++
		g.res.Ready = core.AddReady(g.res.Ready, m.ReadyTime, g.q.Queue)
		g.res.InsertedQueues = append(g.res.InsertedQueues, g.q.Queue)
		g.res.ReplacedQueues = core.AddReplaced(g.res.ReplacedQueues, g.q.Queue, m.cancelled)
	}
	return err
}

// inOrder returns the messages of a sorted batch that would not overtake a waiting message with the
// same ordering key (O10). Unlike ListIncoming, the transaction reads one snapshot.
func (t *tx) inOrder(q *queue, batch []*incoming) ([]*incoming, error) {
	// A key maps to true until the scan finds one of its messages that is not in the batch.
	open, blocked := map[string]bool{}, map[bson.ObjectID]bool{}
	for _, in := range batch {
		if in.OrderingKey != "" {
			open[in.OrderingKey] = true
			blocked[in.ID] = true
		}
	}
	if len(open) == 0 {
		return batch, nil
	}
	earlier := waitingWithKeys(q.Name, slices.Collect(maps.Keys(open)), len(batch)+maintenanceBatch).where("at", doc("$lte", batch[len(batch)-1].At))
	err := each(t.ctx, t.store, earlier, func(in *incoming) bool {
		if open[in.OrderingKey] = open[in.OrderingKey] && blocked[in.ID]; open[in.OrderingKey] {
			delete(blocked, in.ID)
		}
		return true
	})
	return slices.DeleteFunc(slices.Clone(batch), func(in *incoming) bool { return blocked[in.ID] }), err
}

func (d *ingestDriver) RefuseIncoming(ctx context.Context, rows []storage.Incoming, reason string) (n int, err error) {
	for batch := range core.Batches(rows, maintenanceBatch, func(r *storage.Incoming) int64 { return r.PayloadBytes }) {
		var marked int64
		lock := batch[0].QueueID
		name, missing := missingQueue(batch[0])
		if missing {
			lock = catalogID // excludes CreateQueue, which retries the refused messages that it finds
		}

		err := d.transact(ctx, "ingest: refuse", []int64{lock}, func(t *tx) error {
			marked = 0
			if missing {
				if q, err := findOne[queue](t.ctx, d.Store, tasks(taskQueue, 1, "at", name)); q != nil || err != nil {
					return err
				}
			}

			filter := waitingRows(batch)
			if !missing && !slices.ContainsFunc(batch, func(r storage.Incoming) bool { return r.Replaced }) {
				// The reason may be the payload, which a row that was replaced since its listing does not need.
				// A reason that applies to a replaced row is another one.
				filter = append(filter, doc("replacedBy", doc("$exists", false))...)
			}
			res, err := d.collection.UpdateMany(t.ctx, filter, refusal(reason), options.UpdateMany().SetHint(indexID))
			if err == nil {
				marked = res.ModifiedCount
				t.commit = true
			}
			return err
		})
		if err != nil {
			return n, err
		}

		n += int(marked)
	}
	return n, nil
}

// missingQueue returns the name of a queue that a row needs and that did not exist.
func missingQueue(r storage.Incoming) (name string, missing bool) {
	if r.QueueID == 0 {
		return r.Queue, true
	}
	return r.Batch.Queue, r.Batch.Key != "" && r.Batch.QueueID == 0
}

// ResolveIncoming writes the rows one by one, in order, so that a concurrent Ingest cannot find a
// retried message before an earlier one.
func (d *ingestDriver) ResolveIncoming(ctx context.Context, rows []storage.Incoming, discard bool) (int, error) {
	var members, others []storage.Incoming
	for _, r := range rows {
		if discard && r.Batch.QueueID != 0 {
			members = append(members, r)
		} else {
			others = append(others, r)
		}
	}
	n, err := d.discardMembers(ctx, members)
	if err != nil || len(others) == 0 {
		return n, err
	}
	res, err := d.collection.BulkWrite(ctx, core.Map(others, func(r storage.Incoming) mongo.WriteModel {
		filter := asListed(r)
		if discard {
			return mongo.NewDeleteOneModel().SetFilter(filter).SetHint(indexID)
		}
		return mongo.NewUpdateOneModel().SetFilter(filter).SetHint(indexID).SetUpdate(retrial())
	}), options.BulkWrite().SetOrdered(true))
	if err != nil {
		return n, classify("resolve incoming", err)
	}
	return n + int(res.DeletedCount+res.ModifiedCount), nil
}

// retryRefused makes the oldest refused messages of a new queue wait again, and then those of its
// batches, as many as fit in the transaction.
func (t *tx) retryRefused(name string) error {
	members := query{
		index: indexIncomingBatch, filter: doc("batchQueue", name, "task", taskRefused, "queue", doc("$ne", name)), limit: core.RetriedOnCreate,
	}
	ids := map[string][]bson.ObjectID{}
	for _, q := range []query{incomingOf(name, taskRefused, core.RetriedOnCreate), members} {
		err := each(t.ctx, t.store, q, func(in *incoming) bool {
			if t.full() {
				return false
			}
			ids[in.Queue] = append(ids[in.Queue], in.ID)
			t.changedBytes += in.PayloadBytes + int64(len(in.Attributes))
			return true
		})
		if err != nil {
			return err
		}
	}
	for queue, own := range ids {
		t.writes = append(t.writes, mongo.NewUpdateManyModel().SetFilter(doc("queue", queue, "_id", doc("$in", own))).SetHint(indexID).SetUpdate(retrial()))
	}
	return nil
}
