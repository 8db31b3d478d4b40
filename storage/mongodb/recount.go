package mongodb

import (
	"context"
	"fmt"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// maxRecounts limits the corrections of one queue. One is enough unless messages leave a span
// meanwhile whose count was too low, because a count stops at zero.
const maxRecounts = 10

// tally summarizes the documents of a queue that have the same stage and rank.
type tally struct {
	ID struct {
		Stage stage
		Rank  int64
	} `bson:"_id"`
	Count, Processing, Attempted int64
	From                         time.Time
	Last                         any // the highest ID.Key
}

// miscount is a queue's document and the tallies that contradicted it at the same moment.
type miscount struct {
	stored  *queue
	tallies []tally
}

// findMiscount compares a queue's counters with its documents, and returns nil if they agree or the
// queue was deleted. It reads a snapshot and takes no lock.
func (s *Store) findMiscount(ctx context.Context, id int64) (*miscount, error) {
	session, err := s.client.StartSession(options.Session().SetSnapshot(true))
	if err != nil {
		return nil, err
	}
	defer session.EndSession(ctx)
	ctx = mongo.NewSessionContext(ctx, session)

	q, err := s.readQueue(ctx, id)
	if err != nil {
		return nil, ignoreDeleted(err)
	}

	m := &miscount{stored: q}
	undeliverable := doc("$and", bson.A{"$at", doc("$lte", bson.A{"$at", q.Latest})})
	processing := doc("$toInt", doc("$eq", bson.A{"$state", storage.StateProcessing}))
	attempted := doc("$toInt", doc("$gt", bson.A{"$attempt", 0}))
	for _, part := range []struct{ stages, from, processing, attempted any }{
		{doc("$gte", stageCompleted, "$lt", stageParked), "$due", 0, 0}, // reads only the index
		{doc("$gte", stageParked), doc("$cond", bson.A{undeliverable, nil, "$due"}), processing, attempted},
	} {
		found, err := aggregate[tally](ctx, s, indexWork, doc("$match", doc("queue", id, "stage", part.stages)),
			doc("$group", doc("_id", doc("stage", "$stage", "rank", "$rank"), "count", doc("$sum", 1),
				"processing", doc("$sum", part.processing), "attempted", doc("$sum", part.attempted),
				"from", doc("$min", part.from), "last", doc("$max", "$_id.key"))))
		if err != nil {
			return nil, err
		}
		m.tallies = append(m.tallies, found...)
	}

	c := *q
	c.Spans = slices.Clone(q.Spans)
	m.correct(&c)
	sameCounters := c.Enqueued == q.Enqueued && c.Requeued == q.Requeued && c.Displaced == q.Displaced && c.Retries == q.Retries
	if sameCounters && slices.Equal(c.Spans, q.Spans) {
		m = nil
	}
	return m, nil
}

// correct adds to q's counters the difference between the tallies and the stored counters. It thus
// preserves the changes made to q since the snapshot.
func (m *miscount) correct(q *queue) {
	q.Requeued -= m.stored.Requeued
	q.Displaced -= m.stored.Displaced
	q.Retries -= m.stored.Retries
	for _, g := range m.tallies {
		q.Spans.add(place{g.ID.Stage, g.ID.Rank, g.From}, g.Count)
		q.countExpired(&message{State: storage.StateProcessing, Stage: g.ID.Stage}, g.Processing)
		q.countRetries(&message{Attempt: 1, Stage: g.ID.Stage}, g.Attempted)
		if position, ok := g.Last.(int64); ok {
			q.Enqueued = max(q.Enqueued, core.IDOf(position))
		}
	}
	for _, e := range m.stored.Spans {
		if i := q.Spans.find(place{stage: e.Stage, rank: e.First}); i >= 0 {
			q.Spans[i].Count -= e.Count
		}
	}
	q.Spans = slices.DeleteFunc(q.Spans, func(e span) bool { return e.Count <= 0 })
}

// recount corrects a queue's counters, and reports whether they were wrong. It locks the queue only
// to write a correction.
func (s *Store) recount(ctx context.Context, id int64) (wrong bool, err error) {
	for round := range maxRecounts {
		m, err := s.findMiscount(ctx, id)
		if m == nil {
			return round > 0, err
		}
		if err := ignoreDeleted(s.write(ctx, "recount queue", id, func(t *tx, q *queue) error {
			if q.Version == m.stored.Version { // otherwise, another migration may have corrected q
				m.correct(q)
				q.Version++
				t.commit = true
			}
			return nil
		})); err != nil {
			return true, err
		}
	}
	return true, fmt.Errorf("the counts are still wrong after %d corrections; if a restore is in progress, wait for it", maxRecounts)
}
