package mongodb

import (
	"context"
	"regexp"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	// listScanRows is [core.Lister.ScanRows].
	listScanRows = 10_000
	// maxPreviewed is the size of the largest payload that is read whole for its preview.
	maxPreviewed = 1024
)

// ListMessages implements storage.Inspector.
func (s *Store) ListMessages(ctx context.Context, p storage.ListMessagesParams) (storage.ListMessagesResult, error) {
	v, err := s.view(ctx, p.QueueID)
	if err != nil {
		return storage.ListMessagesResult{}, classify("list messages", ignoreDeleted(err))
	}
	l := listing{store: s, view: v}
	page, err := core.Lister{ScanRows: listScanRows, Find: l.find, Fetch: l.fetch}.List(ctx, p)
	return page, classify("list messages", err)
}

// listing reads the messages of one queue for one call of ListMessages.
type listing struct {
	store *Store
	view  view
}

// candidate is what a listing first reads of a message.
type candidate struct {
	ID    id[int64] `bson:"_id"`
	Bytes int64     `bson:"bytes"`
}

// find implements [core.Lister.Find].
func (l listing) find(ctx context.Context, f *core.Prefilter, w *core.Window) ([]core.Candidate, error) {
	if len(w.Positions) == 0 {
		end := l.window(f, w)
		end.skip = w.Rows - 1
		end.fields = doc("_id.key", 1)
		last, err := findOne[candidate](ctx, l.store, end)
		if err != nil {
			return nil, err
		}
		if last != nil {
			w.EndAt(last.ID.Key)
		}
	}
	// A settlement mark replaces several fields (E12), so every marked message is a candidate.
	q := l.window(f, w).where("$or", []bson.D{doc("state", storage.StateSettling), doc("$and", prefilter(f, l.view.now))})
	q.sort = nil
	q.fields = doc("bytes", doc("$add", bson.A{"$payloadBytes", binarySize("$result"), binarySize("$checkpoint")}))
	var found []core.Candidate
	err := each(ctx, l.store, q, func(c *candidate) bool {
		found = append(found, core.Candidate{Position: c.ID.Key, Bytes: c.Bytes})
		return true
	})
	return found, err
}

func binarySize(field string) bson.D { return doc("$binarySize", doc("$ifNull", bson.A{field, ""})) }

// window returns a query for the messages in w, in order. It may omit those that cannot have any of
// the statuses of f.
func (l listing) window(f *core.Prefilter, w *core.Window) query {
	queue := l.view.Queue
	at := func(position int64) id[int64] { return id[int64]{queue, kindMessage, position} }
	if len(w.Positions) > 0 {
		return query{index: indexID, filter: byIDs(queue, core.Map(w.Positions, at)...)}
	}

	direction := -1
	if w.OldestFirst {
		direction = 1
	}

	var (
		stages   []stage
		selected int64
	)
	for _, status := range storage.Statuses() {
		if f.Statuses.Has(status) {
			stages = core.Union(stages, stagesOf(status.State())...)
		}
	}
	for _, st := range stages {
		selected += l.view.Spans.count(st)
	}

	// If the stages hold a small part of the queue, read only those and sort the result. That is
	// cheaper than scanning the whole queue in position order.
	if selected <= maxSorted && selected*4 < l.messages() {
		filter := doc("queue", queue, "stage", doc("$in", stages), "_id.key", doc("$gt", w.After, "$lt", w.Before))
		return query{index: indexWork, filter: filter, sort: doc("_id.key", direction)}
	}

	filter := doc("queue", queue, "_id", doc("$gt", at(w.After), "$lt", at(w.Before)))
	return query{index: indexID, filter: filter, sort: doc("_id", direction)}
}

// stagesOf returns the stages to search for messages that callers see in the given state. The
// result always includes stageLeased, because a message that an application's transaction has
// settled stays there until the store applies the settlement.
func stagesOf(state storage.State) []stage {
	if state == storage.StatePending || state == storage.StateProcessing {
		return []stage{stageParked, stageWaiting, stageDeferred, stageDelayed, stageLeased, stageReady}
	}
	return []stage{finalStage(state), stageLeased}
}

// maxSorted is the largest number of messages that a listing sorts in the database's memory.
const maxSorted = 20_000

// messages returns the number of messages that the queue stores.
func (l listing) messages() int64 {
	var total int64
	for _, st := range append(stagesOf(storage.StatePending), stageCompleted, stageDead, stageCancelled) {
		total += l.view.Spans.count(st)
	}
	return total
}

// prefilter returns the conditions of f for a message without a settlement mark. MongoDB cannot
// search binary data, so conditions that involve the payload are left to Go.
func prefilter(f *core.Prefilter, now time.Time) []bson.D {
	var statuses []bson.D
	for _, status := range storage.Statuses() {
		if f.Statuses.Has(status) {
			statuses = append(statuses, mayHaveStatus(status, now))
		}
	}

	all := []bson.D{doc("$or", statuses)}
	add := func(applies bool, field string, condition any) {
		if applies {
			all = append(all, doc(field, condition))
		}
	}

	add(f.OrderingKey != "", "orderingKey", f.OrderingKey)
	add(f.GroupKey != "", "groupKey", f.GroupKey)
	inName := bson.Regex{Pattern: regexp.QuoteMeta(f.InFlow)}
	add(f.InFlow != "", "$or", []bson.D{doc("flow.batch.key", inName), doc("flow.afterbatch", inName)})
	add(f.WorkerID != "", "workerId", f.WorkerID)
	add(len(f.DeadReasons) > 0 && !slices.Contains(f.DeadReasons, storage.DeadReasonNone), "deadReason", doc("$in", f.DeadReasons))
	add(len(f.ReasonCodes) > 0, "reasonCode", doc("$in", f.ReasonCodes))
	add(f.ErrorContains != "", "lastError", bson.Regex{Pattern: regexp.QuoteMeta(f.ErrorContains)})
	add(!f.MinCreateTime.IsZero(), "createTime", doc("$gte", f.MinCreateTime))
	add(!f.MaxCreateTime.IsZero(), "createTime", doc("$lt", f.MaxCreateTime))
	add(!f.MinFinishTime.IsZero(), "finishTime", doc("$gte", f.MinFinishTime))
	add(!f.MaxFinishTime.IsZero(), "finishTime", doc("$lt", f.MaxFinishTime))

	// A JSON text with a backslash may spell an attribute in another way.
	const orEscape = `|\\`
	for _, text := range f.AttributeTexts() {
		all = append(all, doc("attributes", bson.Regex{Pattern: regexp.QuoteMeta(text) + orEscape}))
	}
	for _, word := range f.Words {
		pattern := bson.Regex{Pattern: regexp.QuoteMeta(word), Options: "i"}
		add(!f.SearchPayload, "$or", []bson.D{
			doc("idempotencyKey", pattern),
			doc("orderingKey", pattern),
			doc("groupKey", pattern),
			doc("lastError", pattern),
			doc("attributes", bson.Regex{Pattern: pattern.Pattern + orEscape, Options: "i"}),
		})
	}

	return all
}

// mayHaveStatus returns a condition that holds for every unmarked message that has the status at
// the time now.
func mayHaveStatus(status storage.Status, now time.Time) bson.D {
	state := doc("state", status.State())
	blocked := []stage{stageParked, stageWaiting}
	switch status {
	case storage.StatusReady:
		due := []bson.D{
			doc("stage", stageReady),
			doc("readyTime", doc("$lte", now)),
			doc("$expr", doc("$eq", bson.A{"$readyTime", "$createTime"})),
		}
		return append(state, doc("stage", doc("$nin", blocked), "$or", due)...)
	case storage.StatusScheduled:
		return append(state, doc("readyTime", doc("$gt", now), "attempt", 0)...)
	case storage.StatusRetrying:
		return append(state, doc("readyTime", doc("$gt", now), "attempt", doc("$gt", 0))...)
	case storage.StatusBlocked:
		return append(state, doc("stage", doc("$in", blocked))...)
	case storage.StatusRunning:
		return append(state, doc("leaseEnd", doc("$gt", now))...)
	case storage.StatusLeaseExpired:
		return append(state, doc("leaseEnd", doc("$lte", now))...)
	default:
		return state
	}
}

// fetch implements [core.Lister.Fetch].
func (l listing) fetch(ctx context.Context, queueID int64, positions []int64, content core.Content) ([]storage.Message, time.Time, error) {
	ids := core.Map(positions, func(position int64) id[int64] { return id[int64]{queueID, kindMessage, position} })
	found, err := l.read(ctx, query{index: indexID, filter: byIDs(queueID, ids...), limit: len(ids)}, content)
	if err != nil {
		return nil, time.Time{}, err
	}
	v := l.view
	v.now, err = l.store.Now(ctx)
	messages := make([]storage.Message, 0, len(found))
	for _, m := range found {
		if m.retained(v.queue, v.now) {
			out := m.public(v, content != core.NoContent)
			// A dead message with a settlement mark is a head that is about to block its key (E12).
			out.BlocksKey = out.State == storage.StateDead && m.ordered() && (m.Mark != nil || m.Slot == slotBlocker+m.OrderingKey)
			messages = append(messages, out)
		}
	}
	return messages, v.now, err
}

// read returns the messages that q selects, with the content.
func (l listing) read(ctx context.Context, q query, content core.Content) ([]*message, error) {
	if content != core.PreviewContent {
		q.payload = content == core.WholeContent
		return find[message](ctx, l.store, q)
	}
	large, err := find[message](ctx, l.store, q.where("payloadBytes", doc("$gt", maxPreviewed)))
	if err != nil {
		return nil, err
	}
	for _, m := range large {
		m.Payload = m.Preview
	}
	q.fields = doc("result", 0)
	small, err := find[message](ctx, l.store, q.where("payloadBytes", doc("$lte", maxPreviewed)))
	return append(large, small...), err
}

// storedPreview returns [message.Preview] for a payload.
func storedPreview(payload []byte) []byte {
	if len(payload) <= maxPreviewed {
		return nil
	}
	return payload[:storage.PreviewBytes]
}
