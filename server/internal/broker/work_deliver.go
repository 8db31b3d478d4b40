package broker

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
	"github.com/queuebox/queuebox/server/internal/broker/lease"
	"github.com/queuebox/queuebox/storage"
)

const (
	// minClaimBackoff and maxClaimBackoff bound the delay before a Work stream claims again after a
	// claim request failed or immediately returned no messages.
	minClaimBackoff, maxClaimBackoff = 50 * time.Millisecond, 2 * time.Second
	// claimRetryTimeout is how long a Work stream retries failing claim requests. The stream then
	// ends, so that the worker can try another replica.
	claimRetryTimeout = 30 * time.Second
	// releasePageSize limits how many leases one storage call ends when a Work stream closes (see
	// WorkStart.ReleaseOnClose).
	releasePageSize = 500
)

// deliverLoop claims and sends messages until ctx ends.
//
//nolint:contextcheck // Unclaim runs in the background and must outlive ctx
func (w *workSession) deliverLoop(ctx context.Context) (err error) {
	defer w.metrics.Catch(&err)
	start := w.start.Load()
	defer w.beginStream(start)()
	req := dispatch.Request{Name: start.Queue, WorkerID: start.WorkerID, Wait: w.cfg.MaxWait, LeaseFor: leaseFor("start.lease_ms", start.Lease)}
	var (
		nextSize     int64 // expected payload size of the next message
		failingSince time.Time
		backoff      time.Duration
	)
	for w.awaitDemand(ctx, &req, nextSize) {
		began := w.now()
		var got dispatch.Result
		err := w.resolve(ctx, w.caller, &req)
		if err == nil {
			got, err = w.dispatch.Claim(ctx, req)
		}
		if err == nil {
			failingSince = time.Time{}
		}
		switch {
		case w.access.Interrupted(ctx, &w.caller) != nil, got.Empty == dispatch.Draining, got.Empty == dispatch.DeadlineTooShort:
			w.dispatch.Unclaim(got)
			return nil
		case err != nil:
			// An invalid request fails immediately. Storage errors are retried.
			failingSince = cmp.Or(failingSince, w.now())
			if _, final := errors.AsType[*api.Error](err); final || w.now().Sub(failingSince) >= w.claimRetryTimeout {
				return api.AsError(err)
			}
		case len(got.Messages) > 0:
			backoff, nextSize = 0, 0
			for i := range got.Messages {
				nextSize = max(nextSize, int64(len(got.Messages[i].Message.Payload)))
			}
			if len(got.Messages) == 1 && !w.fits(nextSize) {
				// Storage returns the first message even if it exceeds the byte limit. Undo the
				// claim and wait until the stream has room for the payload.
				w.dispatch.Unclaim(got)
			} else if !w.deliver(ctx, got) {
				w.dispatch.Unclaim(got) // the worker never received the messages (C15)
				return nil
			}
			w.access.ThrottleDelivery(ctx, w.caller.Principal)
			continue
		case w.now().Sub(began) >= minClaimBackoff:
			backoff = 0
			continue
		}
		backoff = min(max(2*backoff, minClaimBackoff), maxClaimBackoff)
		_ = retry.Sleep(ctx, backoff)
	}
	return nil
}

// awaitDemand waits until the worker has requested more messages and the stream has room for a
// payload of nextSize bytes. It then sets req's message and byte limits to what the stream can
// accept. It returns false when ctx ends.
func (w *workSession) awaitDemand(ctx context.Context, req *dispatch.Request, nextSize int64) bool {
	for ctx.Err() == nil {
		if w.credit.Load() > 0 {
			if w.account.wait(ctx) != nil {
				return false
			}
			if room, ok := w.watch.Room(w.start.Load().MaxOutstandingBytes, nextSize); ok {
				req.Max = int(min(w.credit.Load(), api.MaxClaimMessages))
				req.MaxPayloadBytes = room
				return true
			}
		}
		select {
		case <-w.wake:
		case <-ctx.Done():
		}
	}
	return false
}

func (w *workSession) fits(size int64) bool {
	limit := w.start.Load().MaxOutstandingBytes
	if limit == 0 {
		return true
	}
	_, ok := w.watch.Room(limit, size)
	return ok
}

// deliver sends claimed messages and reports whether the transport accepted them.
func (w *workSession) deliver(ctx context.Context, got dispatch.Result) bool {
	res := w.accept(ctx, w.start.Load().Queue, got)
	ms := got.Messages
	w.credit.Add(-int64(len(ms)))
	size := deliveryBytes(ms)
	w.account.acquire(size)
	defer w.account.release(size)
	// A revocation tells the worker that it has lost a claim. Start watching the claims before
	// sending the messages, so that no revocation is missed. The watch withholds revocations until
	// AfterSend, so a revocation never arrives before its message.
	w.watch.BeforeSend(ms)
	err := w.sendAndWait(ctx, &StreamResponse{Deliveries: res, Now: res.Now})
	w.watch.AfterSend(ms, got.Now, got.Sent, err)
	if err != nil {
		return false
	}
	w.recorder.Delivered(res.Queue, len(ms))
	w.metrics.WorkDelivered.Add(float64(len(ms)))
	w.tracer.Delivered(ctx, res.Queue, res.Messages, res.sent)
	return true
}

// endLeases ends the leases that the stream still holds, as ReleaseOnClose requires (T3). If that
// fails, the leases expire at their normal time.
func (w *workSession) endLeases(ctx context.Context) {
	// Group the leases by queue id, because endLeasePage handles one queue at a time. The ids differ
	// only if the queue was deleted and re-created while the stream was open.
	byQueue := map[int64][]lease.Held{}
	for _, h := range w.watch.Held() {
		byQueue[h.Claim.Ref.QueueID] = append(byQueue[h.Claim.Ref.QueueID], h)
	}
	var pages [][]lease.Held
	for _, held := range byQueue {
		pages = slices.AppendSeq(pages, slices.Chunk(held, releasePageSize))
	}
	for _, page := range pages {
		if err := w.endLeasePage(ctx, page); err != nil {
			w.log.WarnContext(ctx, "cannot end the leases of a closed Work stream; they will expire", "error", err)
			return
		}
	}
}

// endLeasePage ends the given leases by shortening them to a millisecond. It skips a lease whose
// end time in the database differs from the one that the stream last saw. Such a difference means
// that the worker renewed the lease outside this stream and is still using it. A lease renewed
// between that check and the update is ended anyway.
func (w *workSession) endLeasePage(ctx context.Context, held []lease.Held) error {
	call, cancel := w.db.Statement(ctx)
	defer cancel()
	queueID := held[0].Claim.Ref.QueueID
	p := storage.ListMessagesParams{QueueID: queueID, States: []storage.State{storage.StateProcessing}, Limit: len(held)}
	for _, h := range held {
		p.Refs = append(p.Refs, h.Claim.Ref)
	}
	stored, err := w.db.ListMessages(call, p)
	if err != nil {
		return err
	}
	leaseEnds := make(map[storage.Ref]time.Time, len(held))
	for i := range stored.Messages {
		leaseEnds[stored.Messages[i].Ref] = stored.Messages[i].LeaseEnd
	}
	var items []storage.Renewal
	for _, h := range held {
		if leaseEnds[h.Claim.Ref].Equal(h.LeaseEnd) {
			// Request the shortest lease, because zero would reuse the previous lease duration.
			items = append(items, storage.Renewal{Ref: h.Claim.Ref, Token: h.Claim.Token, Lease: api.LeaseFloor, MaxLease: api.LeaseFloor})
		}
	}
	if len(items) == 0 {
		return nil
	}
	res, err := w.batcher.Renew(call, w.caller.FairnessKey, items)
	if err != nil {
		return err
	}
	w.dispatch.LeasesShortened(items, res)
	for _, r := range res.Items {
		if r.Status == storage.ItemApplied {
			w.metrics.WorkLeasesEnded.Inc()
		}
	}
	return nil
}

// beginStream is the equivalent of beginClaim for a Work stream.
//
//go:noinline
func (w *workSession) beginStream(start *WorkStart) (end func()) {
	return w.Workers.BeginStream(workerKey(&w.caller, start.Queue, start.WorkerID), &w.credit)
}
