package broker

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/storage"
)

// Enqueue inserts up to [api.MaxBatchItems] messages atomically. If a message has the same idempotency
// key and content as an existing message, Enqueue reports a duplicate. If the content differs, the
// request fails with [api.ReasonIdempotencyKeyReused]. Missing queues, including the home queues of
// batches, are created if the server allows it.
//
// To avoid copying batches, Enqueue updates ms in place: it normalizes the times and overwrites
// QueueID, the home queue of Batch, DefaultGroup, ContentHash and WireBytes. Concurrent calls must
// not share a slice.
func (b *Broker) Enqueue(ctx context.Context, c access.Caller, ms []storage.NewMessage) (storage.EnqueueResult, error) {
	return b.enqueue(ctx, c, "requests", ms, EnqueueOptions{})
}

// EnqueueOne is like Enqueue for a single message. Field paths in its errors have no list index.
func (b *Broker) EnqueueOne(ctx context.Context, c access.Caller, m storage.NewMessage) (storage.EnqueueResult, error) {
	return b.enqueue(ctx, c, "", []storage.NewMessage{m}, EnqueueOptions{})
}

// EnqueueOptions adjusts an enqueue that the server makes itself. Clients cannot set these options.
type EnqueueOptions struct {
	// ExistingQueuesOnly makes the enqueue fail instead of creating a missing queue.
	ExistingQueuesOnly bool
	// OnlyQueueID, if set, makes the enqueue fail instead of reaching a later queue with the same
	// name.
	OnlyQueueID int64
	// AllowReservedKeys accepts the keys of rejected events and of ticks. No client may have chosen them.
	AllowReservedKeys bool
}

// EnqueueWith is like Enqueue, or like EnqueueOne if ms has one element, with options.
func (b *Broker) EnqueueWith(ctx context.Context, c access.Caller, opts EnqueueOptions, ms ...storage.NewMessage) (storage.EnqueueResult, error) {
	if len(ms) == 1 {
		return b.enqueue(ctx, c, "", ms, opts)
	}
	return b.enqueue(ctx, c, "requests", ms, opts)
}

func (b *Broker) enqueue(ctx context.Context, c access.Caller, list string, ms []storage.NewMessage, opts EnqueueOptions) (res storage.EnqueueResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = b.access.BeginBatch(ctx, &c, access.ActEnqueue, len(ms)); err != nil {
		return res, err
	}

	v := api.Validator{AllowReservedKeys: opts.AllowReservedKeys, Reached: b.db.Clock.Reached(ctx)}
	v.Messages(list, ms, b.cfg.MaxPayloadBytes)
	if err := cmp.Or(c.Validate(), v.Err()); err != nil {
		return res, err
	}
	if i, field, err := b.access.AuthorizeTargets(ctx, c, ms); err != nil {
		return res, api.AsError(err).At(api.ItemPrefix(list, i) + field)
	}

	if len(ms) == 0 {
		err = b.db.Clock.Fill(ctx, &res.Now)
		return res, err
	}

	ms, spans := b.tracer.StartEnqueue(ctx, ms)
	defer func() { telemetry.EndEnqueue(ctx, spans, res.Items, err) }()

	for try := 1; ; try++ {
		res, err = b.insert(ctx, c, list, ms, opts)
		if !errors.Is(err, storage.ErrQueueNotFound) || try == enqueueAttempts {
			return res, err
		}
		b.catalog.ForgetTargets(ms)
	}
}

// enqueueAttempts is the maximum number of attempts for one enqueue. If storage rejects a cached
// queue id, the producer looks up the queue again and retries (I2).
const enqueueAttempts = 3

// insert looks up or creates the queues of ms and inserts the messages.
func (b *Broker) insert(ctx context.Context, c access.Caller, list string, ms []storage.NewMessage, opts EnqueueOptions) (res storage.EnqueueResult, err error) {
	queues := make(map[string]storage.Queue, 1)
	missing, err := b.catalog.For(c).FindTargets(ctx, ms, queues)
	if err != nil {
		return res, err
	}
	if opts.OnlyQueueID != 0 && ms[0].QueueID != opts.OnlyQueueID {
		return res, api.QueueNotFound(ms[0].Queue)
	}

	// Reserve capacity first, so that no queue is created for a request that fails because an
	// existing queue is full.
	var held catalog.Reservation
	defer b.catalog.Release(&held, ms, func(i int) bool { return i < len(res.Items) && res.Items[i].Status == storage.EnqueueInserted })
	if err := b.catalog.Admit(ctx, &c, &held, queues, ms, ""); err != nil {
		return res, b.access.OverQuota(ctx, &c, ms[0].Queue, err)
	}

	if len(missing) > 0 {
		if opts.ExistingQueuesOnly {
			return res, api.QueueNotFound(missing[0].Name)
		}
		if err := b.createQueues(ctx, c, list, ms, missing, queues); err != nil {
			return res, err
		}
		if err := b.catalog.Reserve(ctx, &held, queues, ms, ""); err != nil {
			return res, err
		}
	}

	if res, err = b.batcher.Enqueue(ctx, c.FairnessKey, ms); err != nil {
		return storage.EnqueueResult{}, err
	}

	for i := range res.Items {
		switch res.Items[i].Status {
		case storage.EnqueueKeyReused:
			return storage.EnqueueResult{}, batchKeyReused(i, len(ms))
		case storage.EnqueueBatchUnknown:
			return storage.EnqueueResult{}, api.BatchUnknown(ms[i].Queue).At(api.ItemPrefix(list, i) + "after_batch")
		case storage.EnqueueBatchClosed:
			return storage.EnqueueResult{}, api.BatchClosed().At(api.ItemPrefix(list, i) + b.closedField(ctx, &ms[i]))
		default:
		}
	}
	return res, nil
}

// createQueues creates the missing queues of ms. It returns an error and creates none if the request
// has conflicting idempotency keys, waits for an unknown batch or would overfill a new queue.
func (b *Broker) createQueues(
	ctx context.Context, c access.Caller, list string, ms []storage.NewMessage, missing []catalog.Target, queues map[string]storage.Queue,
) error {
	if i := conflictingKey(ms); i >= 0 {
		return batchKeyReused(i, len(ms))
	}

	i, err := b.unknownBatch(ctx, ms)
	if err != nil {
		return err
	}
	if i >= 0 {
		return api.BatchUnknown(ms[i].Queue).At(api.ItemPrefix(list, i) + "after_batch")
	}

	t, err := b.catalog.For(c).CreateTargets(ctx, ms, missing, queues, new(api.MaxNewQueues))
	if e, ok := errors.AsType[*api.Error](err); ok && (e.Field != "" || t.Field == "batch_queue") {
		return e.At(api.ItemPrefix(list, t.Index) + t.Field)
	}
	return err
}

// conflictingKey returns the index of the first message that reuses an earlier message's
// idempotency key for different content (E3), or -1.
func conflictingKey(ms []storage.NewMessage) int {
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
	e := api.KeyReused()
	if size > 1 {
		e.Message = fmt.Sprintf("requests[%d]: %s", index, e.Message)
		return e.With("index", strconv.Itoa(index))
	}
	return e
}

// afterEnqueue records a committed batch, and arranges to wake the claim requests that wait for its
// messages. It schedules one wake-up per queue, at the earliest ready time of the new messages.
func (b *Broker) afterEnqueue(ms []storage.NewMessage, res storage.EnqueueResult) {
	b.db.Clock.Observe(res.Now, b.now())
	b.recorder.Enqueued(ms, func(i int) bool { return res.Items[i].Status == storage.EnqueueDuplicate })

	earliest := map[int64]time.Time{}
	for i, item := range res.Items {
		if item.Status != storage.EnqueueInserted {
			continue
		}
		id := ms[i].QueueID
		b.noteKeys(&ms[i], item.ReadyTime.Sub(res.Now))
		if item.Replaced > 0 {
			b.recorder.Queue(id, ms[i].Queue).Replaced(int64(item.Replaced))
		}

		if t, ok := earliest[id]; !ok || item.ReadyTime.Before(t) {
			earliest[id] = item.ReadyTime
		}
	}

	for id, ready := range earliest {
		b.dispatch.ReadyAt(id, ready, res.Now)
	}
}
