package broker

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/lease"
	"github.com/queuebox/queuebox/storage"
)

// Renewal asks for a claim's lease to end at the current time plus Lease. A zero Lease reuses the
// claim's previous lease duration, up to the queue's MaxLease.
type Renewal struct {
	Claim api.ClaimRef
	Lease time.Duration
	// Checkpoint is saved if the lease is renewed.
	Checkpoint storage.Checkpoint
}

// Renewed is the result of one Renewal.
type Renewed struct {
	Claim api.ClaimRef
	// Err is an *Error if the lease was not renewed. The fields below are then unset.
	Err error
	// LeaseEnd is in database time.
	LeaseEnd time.Time
	// CancelRequested reports that the worker should stop processing the message.
	CancelRequested bool
	// Capped reports that the queue's maximum attempt duration prevents further extension.
	Capped bool

	deadline time.Time // a local time at or before LeaseEnd
}

// Remaining returns a lower bound on the time that is now left in the lease.
func (r *Renewed) Remaining() time.Duration { return max(0, time.Until(r.deadline)) }

// RenewResult has one item per renewal, in request order.
type RenewResult struct {
	Items []Renewed
	Now   time.Time
}

// Renew renews up to [api.MaxBatchItems] leases in one queue. Items succeed or fail independently, so
// check each item's Err.
func (b *Broker) Renew(ctx context.Context, c access.Caller, queue string, rs []Renewal) (res RenewResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = b.access.BeginBatch(ctx, &c, access.ActRenew, len(rs)); err != nil {
		return res, err
	}

	var v api.Validator
	v.Queue("queue", queue)
	v.Count("items", len(rs))
	if err := cmp.Or(c.Validate(), v.Err()); err != nil {
		return res, err
	}

	if res, err = b.renew(ctx, c, queue, rs, nil); err == nil {
		err = b.db.Clock.Fill(ctx, &res.Now)
	}
	return res, err
}

// renew renews leases. If watch is not nil, renew adds the claims to it. The stream that owns the
// watch is then notified if a claim is revoked or its message is cancelled (T6). The result has an
// item for every renewal even if the whole request fails.
func (b *Broker) renew(ctx context.Context, c access.Caller, queue string, rs []Renewal, watch *lease.Watch) (RenewResult, error) {
	if len(rs) == 0 {
		return RenewResult{}, nil
	}

	out := RenewResult{Items: make([]Renewed, len(rs))}
	for i := range rs {
		out.Items[i].Claim = rs[i].Claim
	}

	q, mayBeStale, err := b.catalog.For(c).Find(ctx, queue)
	if err != nil {
		return out, err
	}

	valid := make([]storage.Renewal, 0, len(rs))
	for i := range rs {
		r, err := parseRenewal(q, rs[i])
		if err != nil && mayBeStale && api.AsError(err).Reason == api.ReasonMessageNotFound {
			// The cached queue may have been deleted and re-created with a new id, so look it up
			// again (I2).
			if q, _, err = b.catalog.For(c).Refresh(ctx, queue); err != nil {
				return out, err
			}
			mayBeStale = false
			r, err = parseRenewal(q, rs[i])
		}
		out.Items[i].Err = err
		if err == nil {
			valid = append(valid, r)
		}
	}
	if len(valid) == 0 {
		return out, nil
	}

	sent := b.now()
	watch.BeforeRenew(valid)
	res, err := b.renewLeases(ctx, c, valid)
	watch.AfterRenew(valid, res, err)
	if err != nil {
		return out, err
	}

	if q.MaxAttemptDuration > 0 {
		b.markTimedOut(ctx, q.ID, len(valid), func(i int) (storage.Ref, *storage.LostCause) { return valid[i].Ref, &res.Items[i].Cause })
	}
	if i := slices.IndexFunc(res.Items, func(r storage.Renewed) bool { return r.Status == storage.ItemApplied }); i >= 0 {
		b.Workers.Renewed(workerKey(&c, queue, ""), valid[i].Ref.Position)
	}

	out.Now = res.Now
	anchor := b.db.Clock.Anchor(ctx, res.Now, sent)
	next := 0 // index in res.Items, which omits the invalid renewals
	for i := range out.Items {
		item := &out.Items[i]
		if item.Err != nil {
			continue
		}
		r := &res.Items[next]
		next++
		if item.Err = api.ItemError(r.Status, r.Cause, r.Outcome); item.Err != nil {
			b.metrics.RenewalsLost.Inc()
			continue
		}

		b.metrics.RenewalsOK.Inc()
		item.LeaseEnd = r.LeaseEnd
		item.deadline = anchor.Add(r.LeaseEnd.Sub(res.Now))
		item.CancelRequested = r.CancelRequested
		item.Capped = r.Capped
	}
	return out, nil
}

func parseRenewal(q storage.Queue, r Renewal) (storage.Renewal, error) {
	var v api.Validator
	ref, token := v.Claim(r.Claim)
	v.Lease("lease_ms", r.Lease)
	v.Checkpoint(&r.Checkpoint)
	if err := v.Err(); err != nil {
		return storage.Renewal{}, err
	}
	if !api.InQueue(q, ref) {
		return storage.Renewal{}, api.MessageNotFound()
	}

	renewal := storage.Renewal{
		Ref: ref, Token: token, Lease: r.Lease, MaxLease: q.MaxLease, MaxAttemptDuration: q.MaxAttemptDuration, Checkpoint: r.Checkpoint,
	}
	return renewal, api.CheckLease(q, "lease_ms", r.Lease)
}

// renewLeases renews leases in storage and updates this replica's record of them.
func (b *Broker) renewLeases(ctx context.Context, c access.Caller, items []storage.Renewal) (storage.RenewResult, error) {
	res, err := b.batcher.Renew(ctx, c.FairnessKey, items)
	if err != nil {
		return res, err
	}

	for i, r := range res.Items {
		ref := items[i].Ref
		switch r.Status {
		case storage.ItemApplied:
			b.dispatch.Renewed(ref, r, res.Now)
		case storage.ItemSettled, storage.ItemNotFound:
			b.forgetLeases(ref)
		default:
		}
	}
	return res, nil
}

// maxTimeoutLookups limits the database reads in one markTimedOut call, so that many expired leases
// do not delay the other results of a batch.
const maxTimeoutLookups = 50

// markTimedOut changes the cause of a lost claim from LostLeaseExpired to LostTimedOut if the
// attempt reached its maximum duration (R8).
//
// The caller supplies n claims: item(i) returns the message of claim i and a pointer to its cause.
// markTimedOut skips claims in queues other than queueID. It reads the database once per expired
// lease, and stops after a failed read or maxTimeoutLookups reads.
func (b *Broker) markTimedOut(ctx context.Context, queueID int64, n int, item func(int) (storage.Ref, *storage.LostCause)) {
	lookups := 0
	for i := 0; i < n && lookups < maxTimeoutLookups; i++ {
		ref, cause := item(i)
		if ref.QueueID != queueID || *cause != storage.LostLeaseExpired {
			continue
		}

		lookups++
		call, cancel := b.db.Statement(ctx)
		m, err := b.db.GetMessage(call, ref, false)
		cancel()
		if err != nil {
			return
		}
		if last := len(m.FailedAttempts) - 1; last >= 0 && m.FailedAttempts[last].Outcome == storage.AttemptTimedOut {
			*cause = storage.LostTimedOut
		}
	}
}

// forgetLeases stops tracking leases that are known to have ended. The messages may have finished,
// so it also wakes their WaitMessage calls.
func (b *Broker) forgetLeases(refs ...storage.Ref) {
	b.finishes.changed(refs)

	start := 0
	for i, ref := range refs {
		if i+1 == len(refs) || refs[i+1].QueueID != ref.QueueID {
			b.dispatch.Settled(refs[start : i+1]...)
			start = i + 1
		}
	}
}
