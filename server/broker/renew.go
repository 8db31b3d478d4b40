package broker

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/broker/lease"
	"github.com/queuebox/queuebox/storage"
)

// Renewal asks for a claim's lease to end at the current time plus Lease. A zero Lease reuses the
// claim's previous lease duration, up to the queue's MaxLease.
type Renewal struct {
	Claim ClaimRef
	Lease time.Duration
	// Checkpoint is saved if the lease is renewed.
	Checkpoint storage.Checkpoint
}

// Renewed is the result of one Renewal.
type Renewed struct {
	Claim ClaimRef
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

// Renew renews up to [MaxBatchItems] leases in one queue. Items succeed or fail independently, so
// check each item's Err.
func (w *Worker) Renew(ctx context.Context, c Caller, queue string, rs []Renewal) (res RenewResult, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = w.beginBatch(ctx, &c, actRenew, len(rs)); err != nil {
		return res, err
	}
	var v validator
	v.queue("queue", queue)
	v.count("items", len(rs))
	if err := cmp.Or(c.validate(), v.err()); err != nil {
		return res, err
	}
	if res, err = w.renew(ctx, c, queue, rs, nil); err == nil {
		err = w.clock.fill(ctx, &res.Now)
	}
	return res, err
}

// renew renews leases. If watch is not nil, renew adds the claims to it. The stream that owns the
// watch is then notified if a claim is revoked or its message is cancelled (T6). The result has an
// item for every renewal even if the whole request fails.
func (w *Worker) renew(ctx context.Context, c Caller, queue string, rs []Renewal, watch *lease.Watch) (RenewResult, error) {
	if len(rs) == 0 {
		return RenewResult{}, nil
	}
	out := RenewResult{Items: make([]Renewed, len(rs))}
	for i := range rs {
		out.Items[i].Claim = rs[i].Claim
	}
	q, mayBeStale, err := w.resolver(c).find(ctx, queue)
	if err != nil {
		return out, err
	}
	valid := make([]storage.Renewal, 0, len(rs))
	for i := range rs {
		r, err := parseRenewal(q, rs[i])
		if err != nil && mayBeStale && AsError(err).Reason == ReasonMessageNotFound {
			// The cached queue may have been deleted and re-created with a new id, so look it up
			// again (I2).
			if q, _, err = w.resolver(c).refresh(ctx, queue); err != nil {
				return out, err
			}
			mayBeStale = false
			r, err = parseRenewal(q, rs[i])
		}
		if out.Items[i].Err = err; err == nil {
			valid = append(valid, r)
		}
	}
	if len(valid) == 0 {
		return out, nil
	}

	sent := w.now()
	watch.BeforeRenew(valid)
	res, err := w.renewLeases(ctx, c, valid)
	watch.AfterRenew(valid, res, err)
	if err != nil {
		return out, err
	}
	if q.MaxAttemptDuration > 0 {
		w.markTimedOut(ctx, q.ID, len(valid), func(i int) (storage.Ref, *storage.LostCause) { return valid[i].Ref, &res.Items[i].Cause })
	}
	if i := slices.IndexFunc(res.Items, func(r storage.Renewed) bool { return r.Status == storage.ItemApplied }); i >= 0 {
		w.workers.Renewed(c.workerKey(queue, ""), valid[i].Ref.Position)
	}
	out.Now = res.Now
	anchor, next := w.clock.anchor(ctx, res.Now, sent), 0
	for i := range out.Items {
		item := &out.Items[i]
		if item.Err != nil {
			continue
		}
		r := &res.Items[next]
		next++
		if item.Err = itemError(r.Status, r.Cause, r.Outcome); item.Err != nil {
			w.metrics.renewalsLost.Inc()
			continue
		}
		w.metrics.renewalsOK.Inc()
		item.LeaseEnd, item.deadline, item.CancelRequested = r.LeaseEnd, anchor.Add(r.LeaseEnd.Sub(res.Now)), r.CancelRequested
		item.Capped = r.Capped
	}
	return out, nil
}

func parseRenewal(q storage.Queue, r Renewal) (storage.Renewal, error) {
	var v validator
	ref, token := v.claim(r.Claim)
	v.lease("lease_ms", r.Lease)
	v.checkpoint(&r.Checkpoint)
	if err := v.err(); err != nil {
		return storage.Renewal{}, err
	}
	if !contains(q, ref) {
		return storage.Renewal{}, messageNotFound()
	}
	renewal := storage.Renewal{
		Ref: ref, Token: token, Lease: r.Lease, MaxLease: q.MaxLease, MaxAttemptDuration: q.MaxAttemptDuration, Checkpoint: r.Checkpoint,
	}
	return renewal, checkLease(q, "lease_ms", r.Lease)
}

// renewLeases renews leases in storage and updates this replica's record of them.
func (w *Worker) renewLeases(ctx context.Context, c Caller, items []storage.Renewal) (storage.RenewResult, error) {
	res, err := w.batcher.Renew(ctx, c.FairnessKey, items)
	if err != nil {
		return res, err
	}
	for i, r := range res.Items {
		switch ref := items[i].Ref; r.Status {
		case storage.ItemApplied:
			w.dispatch.Renewed(ref, r, res.Now)
		case storage.ItemSettled, storage.ItemNotFound:
			w.forgetLeases(ref)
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
func (w *Worker) markTimedOut(ctx context.Context, queueID int64, n int, item func(int) (storage.Ref, *storage.LostCause)) {
	for i, lookups := 0, 0; i < n && lookups < maxTimeoutLookups; i++ {
		ref, cause := item(i)
		if ref.QueueID != queueID || *cause != storage.LostLeaseExpired {
			continue
		}
		lookups++
		call, cancel := w.statement(ctx)
		m, err := w.store.GetMessage(call, ref, false)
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
func (e *env) forgetLeases(refs ...storage.Ref) {
	e.finishes.changed(refs)
	start := 0
	for i, ref := range refs {
		if i+1 == len(refs) || refs[i+1].QueueID != ref.QueueID {
			e.dispatch.Settled(refs[start : i+1]...)
			start = i + 1
		}
	}
}
