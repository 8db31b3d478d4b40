package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/queuebox/queuebox/server/internal/broker/batch"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// NewMessage is a message to enqueue. Only Queue is required.
//
// To avoid copying batches, the broker updates a []NewMessage in place: it normalizes the times and
// overwrites QueueID, DefaultGroup, ContentHash and WireBytes. Concurrent calls must not share a
// slice.
type NewMessage = storage.NewMessage

// EnqueueResult has one item per message, in request order. [wireid.Message] converts an item's Ref
// to a message id.
type EnqueueResult = storage.EnqueueResult

// Producer enqueues messages and waits for their outcomes.
type Producer struct {
	*env
	batcher *batch.Batcher
}

// Enqueue inserts up to [MaxBatchItems] messages atomically. If a message has the same idempotency
// key and content as an existing message, Enqueue reports a duplicate. If the content differs, the
// request fails with [ReasonIdempotencyKeyReused]. Missing queues are created if
// Config.CreateQueues is set.
func (p *Producer) Enqueue(ctx context.Context, c Caller, ms []NewMessage) (EnqueueResult, error) {
	return p.enqueue(ctx, c, "requests", ms)
}

// EnqueueOne is like Enqueue for a single message. Field paths in its errors have no list index.
func (p *Producer) EnqueueOne(ctx context.Context, c Caller, m NewMessage) (EnqueueResult, error) {
	return p.enqueue(ctx, c, "", []NewMessage{m})
}

func (p *Producer) enqueue(ctx context.Context, c Caller, list string, ms []NewMessage) (res EnqueueResult, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = p.beginBatch(ctx, &c, actEnqueue, len(ms)); err != nil {
		return res, err
	}
	v := validator{keepsRejected: c.KeepsRejected}
	v.messages(list, ms, p.cfg.MaxPayloadBytes)
	if err := cmp.Or(c.validate(), v.err()); err != nil {
		return res, err
	}
	if i, err := p.authorizeTargets(ctx, c, ms); err != nil {
		return res, AsError(err).at(itemPrefix(list, i) + "queue")
	}
	if len(ms) == 0 {
		err = p.clock.fill(ctx, &res.Now)
		return res, err
	}
	ms, spans := p.tracer.startEnqueue(ctx, ms)
	defer func() { endEnqueue(ctx, spans, res.Items, err) }()
	for try := 1; ; try++ {
		res, err = p.insert(ctx, c, list, ms)
		if !errors.Is(err, storage.ErrQueueNotFound) || try == enqueueAttempts {
			return res, err
		}
		p.catalog.forgetTargets(ms)
	}
}

// enqueueAttempts is the maximum number of attempts for one enqueue. If storage rejects a cached
// queue id, the producer looks up the queue again and retries (I2).
const enqueueAttempts = 3

// insert looks up or creates the queues of ms and inserts the messages.
func (p *Producer) insert(ctx context.Context, c Caller, list string, ms []NewMessage) (res EnqueueResult, err error) {
	queues := make(map[string]storage.Queue, 1)
	missing, err := p.resolver(c).findTargets(ctx, ms, queues)
	if err != nil {
		return res, err
	}
	if c.onlyQueueID != 0 && ms[0].QueueID != c.onlyQueueID {
		return res, queueNotFound(ms[0].Queue)
	}
	// Reserve capacity first, so that no queue is created for a request that fails because an
	// existing queue is full.
	var held reservation
	defer p.release(&held, ms, func(i int) bool { return i < len(res.Items) && res.Items[i].Status == storage.EnqueueInserted })
	if err := p.reserveQuota(ctx, &c, &held, int64(len(ms)), ""); err != nil {
		return res, p.overQuota(ctx, &c, ms[0].Queue, err)
	}
	if err := p.reserve(ctx, &held, queues, ms, ""); err != nil {
		return res, err
	}
	if len(missing) > 0 {
		if err := p.createQueues(ctx, c, list, ms, missing, queues); err != nil {
			return res, err
		}
		if err := p.reserve(ctx, &held, queues, ms, ""); err != nil {
			return res, err
		}
	}

	if res, err = p.batcher.Enqueue(ctx, c.FairnessKey, ms); err != nil {
		return EnqueueResult{}, err
	}
	for i := range res.Items {
		if res.Items[i].Status == storage.EnqueueKeyReused {
			return EnqueueResult{}, batchKeyReused(i, len(ms))
		}
	}
	for i := range ms {
		p.metrics.enqueued(ms[i].Queue, res.Items[i].Status == storage.EnqueueDuplicate)
	}
	return res, nil
}

// createQueues creates the missing destination queues of ms. It returns an error and creates none
// if the batch has conflicting idempotency keys or would overfill a new queue.
func (p *Producer) createQueues(ctx context.Context, c Caller, list string, ms []NewMessage, missing []int, queues map[string]storage.Queue) error {
	if i := conflictingKey(ms); i >= 0 {
		return batchKeyReused(i, len(ms))
	}
	i, err := p.resolver(c).createTargets(ctx, ms, missing, queues, new(MaxNewQueues))
	if e, ok := errors.AsType[*Error](err); ok && e.Field != "" {
		return e.at(itemPrefix(list, i) + e.Field)
	}
	return err
}

// conflictingKey returns the index of the first message that reuses an earlier message's
// idempotency key for different content (E3), or -1.
func conflictingKey(ms []NewMessage) int {
	seen := map[[2]string][32]byte{}
	for i := range ms {
		key := [2]string{ms[i].Queue, ms[i].IdempotencyKey}
		if hash, ok := seen[key]; ok && hash != ms[i].ContentHash { // both hashes are zero if there is no idempotency key
			return i
		}
		seen[key] = ms[i].ContentHash
	}
	return -1
}

func batchKeyReused(index, size int) error {
	e := keyReused()
	if size > 1 {
		e.Message = fmt.Sprintf("requests[%d]: %s", index, e.Message)
		return e.with("index", strconv.Itoa(index))
	}
	return e
}

// announceEnqueued arranges to wake the claim requests that wait for the inserted messages. It
// schedules one wake-up per queue, at the earliest ready time of the queue's new messages.
func (e *env) announceEnqueued(ms []NewMessage, res EnqueueResult) {
	e.clock.observe(res.Now, e.now())
	earliest, run := map[int64]time.Time{}, int64(0)
	for i, item := range res.Items {
		if item.Status != storage.EnqueueInserted {
			continue
		}
		id := ms[i].QueueID
		if run++; i+1 == len(ms) || ms[i+1].QueueID != id || res.Items[i+1].Status != item.Status {
			e.history.Add(id, history.Point{Enqueued: run})
			run = 0
		}
		if ms[i].Key() != "" {
			e.keyed.Add(id)
		}
		if t, ok := earliest[id]; !ok || item.ReadyTime.Before(t) {
			earliest[id] = item.ReadyTime
		}
	}
	for id, ready := range earliest {
		e.dispatch.ReadyAt(id, ready, res.Now)
	}
}
