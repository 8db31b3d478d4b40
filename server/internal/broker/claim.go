package broker

import (
	"cmp"
	"context"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/storage"
)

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
	// Uncounted exempts the request from Config.MaxWaiters. The caller must limit its calls itself.
	Uncounted bool
}

// EmptyReason explains why a claim returned no messages.
type EmptyReason int32

// The values match the EmptyReason enum of the API.
const (
	NotEmpty EmptyReason = iota
	EmptyNoneReady
	EmptyPaused
	EmptyInFlightLimit
	EmptyRateLimit
	_ // the API has no value 5
	EmptyDraining
	EmptyQueueUnknown
	EmptyDeadlineTooShort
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
func (b *Broker) Claim(ctx context.Context, c access.Caller, r ClaimRequest) (res ClaimResult, err error) {
	defer api.WrapError(ctx, &err)
	// The steps before and after the wait are separate functions that take pointers. This keeps the
	// goroutine stack of a waiting request within 8 KiB; see TestWaiters_MemoryOfWaitersAndStreams_NoRace.
	var req dispatch.Request
	if ctx, err = b.access.Begin(ctx, &c, access.ActClaim); err != nil {
		return res, err
	}

	if err := b.parseClaim(&c, &r, &req); err != nil {
		return res, err
	}
	if err := b.resolve(ctx, c, &req); err != nil {
		return res, err
	}

	if r.Wait > 0 {
		var release func(*error)
		if ctx, release, err = b.access.Hold(ctx, &c, access.WaiterSlot); err != nil {
			return res, err
		}
		defer release(&err)
	}

	worker := b.beginClaim(&c, &req)
	got, err := b.dispatch.Claim(ctx, req)
	worker.EndClaim(req.Max, ctx.Err() != nil)
	if err != nil {
		return res, err
	}
	err = b.finishClaim(ctx, &c, r.Queue, &got, &res)
	return res, err
}

// parseClaim validates r and converts it to a dispatch.Request, which it stores in req.
func (b *Broker) parseClaim(c *access.Caller, r *ClaimRequest, req *dispatch.Request) error {
	var v api.Validator
	v.Queue("queue", r.Queue)
	v.Lease("lease_ms", r.Lease)
	if r.MaxMessages < 0 || r.MaxMessages > api.MaxClaimMessages {
		v.Invalid("max_messages", "is %d; it must be between 0 (which means 1) and %d", r.MaxMessages, api.MaxClaimMessages)
	}
	v.NonNegative("wait_ms", int64(r.Wait))
	v.Name("worker_id", r.WorkerID)
	claimID := access.ScopeClaimID(c.Principal, v.ClaimID(r.ClaimID))
	if r.ClaimID != "" && r.WorkerID == "" {
		v.Invalid("worker_id", "is required when claim_id is set")
	}
	v.NonNegative("max_bytes", r.MaxBytes)
	if err := v.Err(); err != nil {
		return err
	}

	*req = dispatch.Request{
		Name: r.Queue, LeaseFor: leaseFor("lease_ms", r.Lease), Max: max(1, r.MaxMessages),
		WorkerID: r.WorkerID, ClaimID: claimID, MaxPayloadBytes: r.MaxBytes, Wait: min(r.Wait, b.cfg.MaxWait),
		Uncounted: r.Uncounted,
	}
	return nil
}

// finishClaim stores the result of a claim in out. If ctx has ended or the credential has become
// invalid, finishClaim instead returns an error and puts any newly claimed messages back in the
// queue.
func (b *Broker) finishClaim(ctx context.Context, c *access.Caller, queue string, got *dispatch.Result, out *ClaimResult) error {
	res := b.accept(ctx, queue, *got)
	if len(res.Messages) == 0 {
		res.Now = time.Time{} // the dispatcher's database time may be stale, so estimate the current one
		if err := b.db.Clock.Fill(ctx, &res.Now); err != nil {
			return err
		}
		res.Empty = b.emptyReason(ctx, *c, queue, *got)
	}

	if err := b.access.Interrupted(ctx, c); err != nil {
		b.dispatch.Unclaim(*got) //nolint:contextcheck // the messages must return to the queue even if ctx has ended
		return err
	}

	b.recorder.Delivered(queue, len(res.Messages))
	b.tracer.Delivered(ctx, res.Queue, res.Messages, res.sent)
	*out = res
	return nil
}

// leaseFor returns a function that validates lease duration d for a queue and replaces zero with
// the queue's default. The check is deferred to that function because the queue may not exist yet:
// it can be created while the claim request waits.
func leaseFor(field string, d time.Duration) func(storage.Queue) (time.Duration, error) {
	return func(q storage.Queue) (time.Duration, error) {
		return cmp.Or(d, q.DefaultLease), api.CheckLease(q, field, d)
	}
}

// resolve looks up the queue, stores it in r.Queue and checks the requested lease against the
// queue's limits. r.Queue is zero if the queue does not exist.
func (b *Broker) resolve(ctx context.Context, c access.Caller, r *dispatch.Request) error {
	found, err := b.catalog.For(c).FindInto(ctx, r.Name, &r.Queue)
	if found {
		_, err = r.LeaseFor(r.Queue)
	}

	if r.MaxPayloadBytes >= api.MaxResponseBytes(b.cfg.MaxPayloadBytes) {
		r.MaxPayloadBytes = 0 // drop a byte limit that the response size limit already enforces, so that the request can be batched
	}
	return err
}

// accept converts the dispatcher's result to a ClaimResult. It also updates the database clock
// estimate, reports the claimed members of groups to the key sweep, and omits deleted batches.
func (b *Broker) accept(ctx context.Context, queue string, got dispatch.Result) ClaimResult {
	if len(got.Messages) > 0 {
		got.Sent = b.db.Clock.Anchor(ctx, got.Now, got.Sent)
	}
	b.db.Clock.Observe(got.Now, got.Sent)

	b.Jobs.Claimed(got.Messages, got.GroupRate)
	b.omitDeletedBatches(ctx, got.Messages)
	return ClaimResult{Queue: queue, Messages: got.Messages, Replayed: got.Replayed, Now: got.Now, sent: got.Sent}
}

// emptyReason determines why a claim request received no messages. A storage error makes the reason
// less specific but does not fail the request.
func (b *Broker) emptyReason(ctx context.Context, c access.Caller, queue string, got dispatch.Result) EmptyReason {
	switch got.Empty {
	case dispatch.Draining:
		return EmptyDraining
	case dispatch.DeadlineTooShort:
		return EmptyDeadlineTooShort
	case dispatch.QueueUnknown:
		return EmptyQueueUnknown
	default:
	}

	q, _, _ := b.catalog.For(c).Find(ctx, queue)
	switch {
	case q.Paused:
		return EmptyPaused
	case got.Empty == dispatch.InFlightLimit:
		return EmptyInFlightLimit
	case got.Empty == dispatch.RateLimit:
		return EmptyRateLimit
	}
	return EmptyNoneReady
}

func workerKey(c *access.Caller, queue, workerID string) presence.Key {
	k := presence.Key{Queue: queue, WorkerID: workerID}
	if c.Principal != nil {
		k.Principal = c.Principal.Name
	}
	if c.Peer != nil {
		k.Address = c.Peer.Address
		k.UserAgent = c.Peer.UserAgent
	}
	return k
}

// beginClaim records, for ListWorkers, that a worker has a claim request in progress. Inlining is
// disabled to keep the large presence.Key out of Claim's stack frame, which stays in memory for the
// whole long poll.
//
//go:noinline
func (b *Broker) beginClaim(c *access.Caller, r *dispatch.Request) *presence.Entry {
	return b.Workers.BeginClaim(workerKey(c, r.Name, r.WorkerID), r.Max)
}
