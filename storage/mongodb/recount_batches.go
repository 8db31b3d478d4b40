package mongodb

import (
	"context"
	"fmt"
	"maps"
	"slices"

	"go.mongodb.org/mongo-driver/v2/bson"
	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// miscountedBatch is a batch's record, or zero, and the count of its messages at the same moment.
type miscountedBatch struct {
	key     core.Key
	stored  core.Batch
	counted *core.Batch
}

// miscountedHome is a queue and those of its batches whose records are wrong.
type miscountedHome struct {
	queue   *queue
	batches []miscountedBatch
}

func (h miscountedHome) String() string { return "the counts of batches in queue " + h.queue.Name }

// batchCounts holds the records that follow from the messages that were added to it.
type batchCounts map[core.Key]*core.Batch

func (c batchCounts) of(k core.Key) *core.Batch {
	if c[k] == nil {
		c[k] = &core.Batch{Batch: storage.Batch{Queues: map[int64]int64{}}}
	}
	return c[k]
}

// hold adds a message that is unfinished or dead to the batch k, and returns that.
func (c batchCounts) hold(k core.Key, m *message) *core.Batch {
	b := c.of(k)
	b.Holds++
	lowerPosition(b.Queues, m.Queue, m.ID.Key)
	return b
}

func lowerPosition(queues map[int64]int64, queue, position int64) {
	if first, known := queues[queue]; !known || position < first {
		queues[queue] = position
	}
}

// add counts a message that is unfinished or dead.
func (c batchCounts) add(m *message) {
	f := storage.Flow(m.Flow)
	if f.Batch.Key != "" {
		b := c.hold(keyOfBatch(f.Batch), m)
		if m.finished() {
			b.Outcome.Dead++
		} else {
			b.Unfinished++
		}
	}
	if f.AfterBatch == "" {
		return
	}
	b := c.hold(core.Key{QueueID: m.Queue, Name: f.AfterBatch}, m)
	b.Released = b.Released || !f.Waits()
	if f.Waits() && !m.finished() {
		b.Callbacks++
		if f.RequireSuccess {
			b.Strict++
		}
	}
}

// eachInBatch calls visit for the members and callbacks of all queues whose stage meets a condition.
func (s *Store) eachInBatch(ctx context.Context, stages bson.D, visit func(*message)) error {
	named := []bson.D{doc("flow.batch.key", doc("$gt", "")), doc("flow.afterbatch", doc("$gt", ""))}
	q := query{index: indexWork, filter: doc("queue", doc("$gt", 0), "stage", stages, "$or", named), fields: doc("queue", 1, "stage", 1, "flow", 1)}
	return each(ctx, s, q, func(m *message) bool {
		visit(m)
		return true
	})
}

// findMiscountedBatches compares the records of all batches with their messages. It reads one
// snapshot of all queues, and takes no lock.
func (s *Store) findMiscountedBatches(ctx context.Context) (homes []miscountedHome, _ error) {
	session, err := s.client.StartSession(options.Session().SetSnapshot(true))
	if err != nil {
		return nil, err
	}
	defer session.EndSession(ctx)
	ctx = mongo.NewSessionContext(ctx, session)

	queues, err := find[queue](ctx, s, tasks(taskQueue, 0))
	if err != nil {
		return nil, err
	}

	counts := batchCounts{}
	live := []stage{stageDead, stageParked, stageWaiting, stageDeferred, stageDelayed, stageLeased, stageReady}
	if err := s.eachInBatch(ctx, doc("$in", live), counts.add); err != nil {
		return nil, err
	}

	for _, q := range queues {
		wrong, err := s.compareBatches(ctx, q, counts)
		if err != nil {
			return nil, err
		}
		if len(wrong) > 0 {
			homes = append(homes, miscountedHome{queue: q, batches: wrong})
		}
	}

	if len(homes) == 0 {
		return nil, nil
	}
	return homes, s.countOutcomes(ctx, homes)
}

// compareBatches returns the batches of q whose records are wrong or missing. It removes those that
// have a record from counts.
func (s *Store) compareBatches(ctx context.Context, q *queue, counts batchCounts) (wrong []miscountedBatch, _ error) {
	var asleep []miscountedBatch
	err := each(ctx, s, ofKind(batchID(core.Key{QueueID: q.Queue}), 0), func(r *batchRecord) bool {
		k := core.Key{QueueID: q.Queue, Name: r.ID.Key}
		b := r.State
		c := counts.of(k)
		delete(counts, k)

		m := miscountedBatch{key: k, stored: b, counted: c}
		switch {
		case c.Unfinished != b.Unfinished, c.Callbacks != b.Callbacks, c.Strict != b.Strict, c.Holds != b.Holds:
			wrong = append(wrong, m)
		case b.Due() && b.WakeTime.IsZero():
			asleep = append(asleep, m)
		}
		return true
	})
	if err != nil {
		return nil, err
	}

	// Only the removal of an incoming member wakes these.
	for _, m := range asleep {
		n, err := s.count(ctx, membersOf(q.Name, m.key.Name, &m.stored, 1))
		if err != nil {
			return nil, err
		}
		if n == 0 {
			wrong = append(wrong, m)
		}
	}

	for k, c := range counts {
		if k.QueueID == q.Queue {
			wrong = append(wrong, miscountedBatch{key: k, counted: c})
		}
	}
	return wrong, nil
}

// countOutcomes adds the completed and cancelled members that remain to the counts of the batches.
func (s *Store) countOutcomes(ctx context.Context, homes []miscountedHome) error {
	wrong := map[core.Key]miscountedBatch{}
	for _, h := range homes {
		for _, m := range h.batches {
			wrong[m.key] = m
		}
	}
	return s.eachInBatch(ctx, doc("$in", []stage{stageCompleted, stageCancelled}), func(m *message) {
		switch b, found := wrong[keyOfBatch(m.Flow.Batch)]; {
		case !found:
		case m.ID.Key < b.stored.Queues[m.Queue]: // of an earlier batch with the same key
		case m.Stage == stageCompleted:
			b.counted.Outcome.Completed++
		default:
			b.counted.Outcome.Cancelled++
		}
	})
}

// correct adds to b the difference between the count and the stored record. It thus preserves the
// changes made to b since the snapshot.
func (m miscountedBatch) correct(b *core.Batch) {
	c := m.counted
	old := m.stored
	b.Unfinished += c.Unfinished - old.Unfinished
	b.Callbacks += c.Callbacks - old.Callbacks
	b.Strict += c.Strict - old.Strict
	b.Holds += c.Holds - old.Holds
	b.Released = b.Released || c.Released
	// Retention deletes finished members, so the count can only raise their numbers. An unfinished
	// member that is nowhere to be found counts as cancelled.
	completed := max(c.Outcome.Completed-old.Outcome.Completed, 0)
	dead := max(c.Outcome.Dead-old.Outcome.Dead, 0)
	gone := old.Unfinished - c.Unfinished - completed - dead
	b.Outcome.Completed += completed
	b.Outcome.Dead += dead
	b.Outcome.Cancelled += max(c.Outcome.Cancelled-old.Outcome.Cancelled, gone, 0)
	queues := maps.Clone(c.Queues)
	for queue, position := range b.Queues {
		lowerPosition(queues, queue, position)
	}
	b.Queues = queues
}

// recountBatches corrects the records of batches, and reports each home queue that had a wrong one to
// onRestore, which may be nil.
func (s *Store) recountBatches(ctx context.Context, onRestore func(string)) error {
	reported := map[int64]bool{}
	for range maxRecounts {
		homes, err := s.findMiscountedBatches(ctx)
		if err != nil || len(homes) == 0 {
			return err
		}
		for _, h := range homes {
			if err := s.correctBatches(ctx, h); err != nil {
				return err
			}
			if onRestore != nil && !reported[h.queue.Queue] {
				onRestore(h.String())
			}
			reported[h.queue.Queue] = true
		}
	}
	return fmt.Errorf("the counts of batches are still wrong after %d corrections; if a restore is in progress, wait for it", maxRecounts)
}

// correctBatches stops when the queue's version shows that another migration may have done the work.
func (s *Store) correctBatches(ctx context.Context, h miscountedHome) error {
	version := h.queue.Version
	for page := range slices.Chunk(h.batches, maintenanceBatch) {
		var current bool
		err := s.write(ctx, "recount batches", h.queue.Queue, func(t *tx, q *queue) error {
			current = q.Version == version
			if !current {
				return nil
			}
			if err := t.loadBatches(core.Map(page, func(m miscountedBatch) core.Key { return m.key })); err != nil {
				return err
			}
			for _, m := range page {
				m.correct(t.records[m.key])
				t.records[m.key].Apply(&core.BatchChange{}, q.Now) // sets the wake time
				t.saveBatch(m.key)
			}
			q.Version++
			return nil
		})
		if err != nil || !current {
			return ignoreDeleted(err)
		}
		version++
	}
	return nil
}
