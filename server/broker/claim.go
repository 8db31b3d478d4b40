package broker

import (
	"cmp"
	"context"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/broker/batch"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
	"github.com/queuebox/queuebox/storage"
)

const (
	// blockedTTL is how long the broker caches whether a queue has messages blocked by an ordering
	// key. Empty claim responses report that fact, and the cache lets requests that time out
	// together share one Store.Blocked query.
	blockedTTL = 200 * time.Millisecond
	// blockedTimeout limits the Store.Blocked query. It is short because the query runs at the end
	// of a long poll, close to the caller's deadline.
	blockedTimeout = 100 * time.Millisecond
)

// Worker claims, renews and settles messages.
type Worker struct {
	*env
	store   claimReader
	batcher *batch.Batcher
	// blocked caches, by queue id, whether any message is waiting for an earlier message with the
	// same ordering key (C17).
	blocked *cache[int64, bool]
}

// claimReader is the part of the store that a Worker calls without batching.
type claimReader interface {
	storage.Inspector
	Now(ctx context.Context) (time.Time, error)
	CheckClaims(ctx context.Context, claims []storage.HeldClaim) (storage.RenewResult, error)
}

// ClaimRef identifies a claim in a renewal or settlement. Token is a secret; do not log it.
type ClaimRef struct {
	MessageID string
	Token     string
}

// RefOf returns the ClaimRef of a claimed message.
func RefOf(m storage.Claimed) ClaimRef {
	return ClaimRef{wireid.Message(m.Message.Ref), wireid.Token(m.Token)}
}

// ClaimRequest asks for messages from one queue. Only Queue is required.
type ClaimRequest struct {
	Queue string
	// Lease must be within the queue's limits. Zero selects the queue's default.
	Lease time.Duration
	// MaxMessages is at most MaxClaimMessages. Zero means 1.
	MaxMessages int
	// MaxBytes, if set, limits the total payload size. The first message is returned even if it
	// exceeds the limit.
	MaxBytes int64
	// Wait is how long to wait for the first message, capped at Config.MaxWait.
	Wait     time.Duration
	WorkerID string
	// ClaimID is a UUID that makes the request safe to retry: a retry returns the messages that the
	// first request claimed, if they are still held. It requires WorkerID.
	ClaimID string
}

// EmptyReason explains why a claim returned no messages.
type EmptyReason int32

// The values match the EmptyReason enum of the API.
const (
	NotEmpty EmptyReason = iota
	EmptyNoneReady
	EmptyPaused
	EmptyConcurrencyLimit
	EmptyRateLimit
	EmptyOrderingBlocked
	EmptyDraining
	EmptyQueueUnknown
	EmptyDeadlineTooShort
	EmptyGroupLimit
)

// ClaimResult holds claimed messages in delivery order.
type ClaimResult struct {
	Queue    string
	Messages []storage.Claimed
	// Replayed reports that the ClaimID matched an earlier request.
	Replayed bool
	Empty    EmptyReason
	Now      time.Time

	sent time.Time // a local time at which the database clock had not yet passed Now
}

// LeaseClock returns an upper bound on the current database time. Subtract it from the LeaseEnd of
// one of r's messages to get a lower bound on the time left in the lease.
func (r *ClaimResult) LeaseClock() time.Time { return r.Now.Add(time.Since(r.sent)) }

// Claim leases ready messages and returns as soon as there is at least one. An empty, paused or
// unknown queue yields an empty result, not an error. If ctx ends after messages are leased but
// before Claim returns, the messages become ready again and the attempt is not counted.
func (w *Worker) Claim(ctx context.Context, c Caller, r ClaimRequest) (res ClaimResult, err error) {
	defer wrapError(ctx, &err)
	// The steps before and after the wait are separate functions that take pointers. This keeps the
	// goroutine stack of a waiting request within 8 KiB; see TestMemoryOfWaitersAndStreams.
	var req dispatch.Request
	if ctx, err = w.begin(ctx, &c, actClaim); err != nil {
		return res, err
	}
	if err := w.parseClaim(&c, &r, &req); err != nil {
		return res, err
	}
	if err := w.resolve(ctx, c, &req); err != nil {
		return res, err
	}
	if r.Wait > 0 {
		var release func(*error)
		if ctx, release, err = w.hold(ctx, &c, waiterSlot); err != nil {
			return res, err
		}
		defer release(&err)
	}
	worker := w.beginClaim(&c, &req)
	got, err := w.dispatch.Claim(ctx, req)
	worker.EndClaim(req.Max, ctx.Err() != nil)
	if err != nil {
		return res, err
	}
	err = w.finishClaim(ctx, &c, r.Queue, &got, &res)
	return res, err
}

// parseClaim validates r and converts it to a dispatch.Request, which it stores in req.
func (w *Worker) parseClaim(c *Caller, r *ClaimRequest, req *dispatch.Request) error {
	var v validator
	v.queue("queue", r.Queue)
	v.lease("lease_ms", r.Lease)
	if r.MaxMessages < 0 || r.MaxMessages > MaxClaimMessages {
		v.invalid("max_messages", "is %d; it must be between 0 (which means 1) and %d", r.MaxMessages, MaxClaimMessages)
	}
	v.nonNegative("wait_ms", int64(r.Wait))
	v.name("worker_id", r.WorkerID)
	claimID := scopeClaimID(c.Principal, v.claimID(r.ClaimID))
	if r.ClaimID != "" && r.WorkerID == "" {
		v.invalid("worker_id", "is required when claim_id is set")
	}
	v.nonNegative("max_bytes", r.MaxBytes)
	if err := v.err(); err != nil {
		return err
	}

	*req = dispatch.Request{
		Name: r.Queue, LeaseFor: leaseFor("lease_ms", r.Lease), Max: max(1, r.MaxMessages),
		WorkerID: r.WorkerID, ClaimID: claimID, MaxPayloadBytes: r.MaxBytes, Wait: min(r.Wait, w.cfg.MaxWait),
		Uncounted: c.UncountedClaims,
	}
	return nil
}

// finishClaim stores the result of a claim in out. If ctx has ended or the credential has become
// invalid, finishClaim instead returns an error and puts any newly claimed messages back in the
// queue.
func (w *Worker) finishClaim(ctx context.Context, c *Caller, queue string, got *dispatch.Result, out *ClaimResult) error {
	res := w.accept(ctx, queue, *got)
	if len(res.Messages) == 0 {
		res.Now = time.Time{} // the dispatcher's database time may be stale, so estimate the current one
		if err := w.clock.fill(ctx, &res.Now); err != nil {
			return err
		}
		res.Empty = w.emptyReason(ctx, *c, queue, *got)
	}
	if err := w.interrupted(ctx, c); err != nil {
		w.dispatch.Unclaim(*got) //nolint:contextcheck // the messages must return to the queue even if ctx has ended
		return err
	}
	w.metrics.claimed(queue, len(res.Messages))
	w.tracer.delivered(ctx, &res)
	*out = res
	return nil
}

// leaseFor returns a function that validates lease duration d for a queue and replaces zero with
// the queue's default. The check is deferred to that function because the queue may not exist yet:
// it can be created while the claim request waits.
func leaseFor(field string, d time.Duration) func(storage.Queue) (time.Duration, error) {
	return func(q storage.Queue) (time.Duration, error) {
		return cmp.Or(d, q.DefaultLease), checkLease(q, field, d)
	}
}

// resolve looks up the queue, stores it in r.Queue and checks the requested lease against the
// queue's limits. r.Queue is zero if the queue does not exist.
func (w *Worker) resolve(ctx context.Context, c Caller, r *dispatch.Request) error {
	found, err := w.resolver(c).findInto(ctx, r.Name, &r.Queue)
	if found {
		_, err = r.LeaseFor(r.Queue)
	}
	if r.MaxPayloadBytes >= w.cfg.maxResponseBytes() {
		r.MaxPayloadBytes = 0 // drop a byte limit that the response size limit already enforces, so that the request can be batched
	}
	return err
}

// accept converts the dispatcher's result to a ClaimResult. It also updates the database clock
// estimate and records whether the queue uses ordering keys or groups.
func (w *Worker) accept(ctx context.Context, queue string, got dispatch.Result) ClaimResult {
	if len(got.Messages) > 0 {
		got.Sent = w.clock.anchor(ctx, got.Now, got.Sent)
	}
	w.clock.observe(got.Now, got.Sent)
	for i := range got.Messages {
		if m := &got.Messages[i].Message; m.OrderingKey != "" || m.GroupKey != "" {
			w.keyed.Add(m.Ref.QueueID)
			break
		}
	}
	return ClaimResult{Queue: queue, Messages: got.Messages, Replayed: got.Replayed, Now: got.Now, sent: got.Sent}
}

// emptyReason determines why a claim request received no messages. A storage error makes the reason
// less specific but does not fail the request.
func (w *Worker) emptyReason(ctx context.Context, c Caller, queue string, got dispatch.Result) EmptyReason {
	switch got.Empty {
	case dispatch.Draining:
		return EmptyDraining
	case dispatch.DeadlineTooShort:
		return EmptyDeadlineTooShort
	case dispatch.QueueUnknown:
		return EmptyQueueUnknown
	default:
	}
	q, found, _ := w.resolver(c).find(ctx, queue)
	switch {
	case q.Paused:
		return EmptyPaused
	case got.Empty == dispatch.InFlightLimit:
		return EmptyConcurrencyLimit
	case got.Empty == dispatch.RateLimit:
		return EmptyRateLimit
	case found && !got.HasDelayed && !got.Replayed && w.mayHaveKeys(&q):
		// Storage does not say which kind of key blocks, and finding out would need a count.
		if blocked, _ := w.blocked.get(ctx, q.ID); blocked && limitsGroups(&q.QueueSettings) {
			return EmptyGroupLimit
		} else if blocked {
			return EmptyOrderingBlocked
		}
	}
	return EmptyNoneReady
}
