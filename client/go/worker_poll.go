package queuebox

import (
	"context"
	"errors"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// minHealthyAge is how long a failed claim must have waited to count as accepted by the server.
const minHealthyAge = 5 * time.Second

// maxGatherTime limits how long a free slot waits for others; see gatherTime.
const maxGatherTime = 5 * time.Millisecond

// poll repeatedly claims one message for each free concurrency slot and starts the handlers. It
// returns when ctx is done or a permanent error occurs.
func (r *run) poll(ctx context.Context) error {
	pause := retryBackoff{base: 100 * time.Millisecond, limit: 5 * time.Second}
	var rejected rejections
	var claimTime time.Duration // of the latest claim, if it filled its slots
	expected := 0               // the free slots once the handlers of that claim have returned
	for {
		free := r.acquireSlots(ctx, expected, r.gatherTime(claimTime))
		if ctx.Err() != nil { // also if it ended while the slots were gathered
			return nil //nolint:nilerr // cancellation is a normal shutdown
		}
		sent := now()
		handles, err := r.client.claim(ctx, ClaimOptions{
			Queue:    r.config.Queue,
			Max:      free,
			Lease:    r.config.Lease,
			Wait:     maxPollWait,
			WorkerID: r.config.WorkerID,
			MaxBytes: r.config.MaxBytes,
		}, r)
		claimTime = 0
		if len(handles) == free {
			claimTime = now().Sub(sent)
			expected = cap(r.slots) - len(r.slots) + free
		}
		for range free - len(handles) {
			<-r.slots
		}
		r.startJobs(ctx, handles, free)
		// Reset the failure counts if the call succeeded or lasted at least minHealthyAge. The
		// server rejects a bad credential at once, so a long call presumably began with a valid
		// credential. If that credential expired during the call, the rejection starts a new
		// series of failures.
		if err == nil || now().Sub(sent) >= minHealthyAge {
			rejected = rejections{}
			pause.failures = 0
		}
		switch {
		case err == nil:
			continue
		case ctx.Err() != nil:
			return nil //nolint:nilerr // cancellation is a normal shutdown
		case credentialRejected(err) && rejected.retry():
			r.logger.WarnContext(ctx, "credential rejected; retrying", "error", err)
		case isPermanent(err):
			return err
		default:
			if r.client.warnings.Allow("claim from " + r.config.Queue) {
				r.logger.ErrorContext(ctx, "claim failed", "error", err)
			}
		}
		if r.client.sleep(ctx, pause.next(0)) != nil && ctx.Err() != nil {
			return nil //nolint:nilerr // cancellation is a normal shutdown
		}
	}
}

// recoverClaim repeats a Claim RPC that the worker's shutdown interrupted. If the server had
// already sent messages in response, it sends the same messages again (C14). The worker can then
// release them instead of letting their leases expire. If the server returns no messages,
// recoverClaim returns the error of ctx.
func (r *run) recoverClaim(ctx context.Context, req *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
	limited, cancel := context.WithTimeout(context.WithoutCancel(ctx), min(r.config.StopTimeout/20, leaseCallTimeout))
	defer cancel()
	req.WaitMs = 0
	if resp, _ := r.client.worker.Claim(limited, req, grpc.WaitForReady(false)); len(resp.GetMessages()) > 0 {
		return resp, nil
	}
	return nil, ctx.Err()
}

// gatherTime returns how long the next claim waits for more free slots. If handlers are quicker than
// a claim, the pool would otherwise split into parts that each wait for the claims of the others.
func (r *run) gatherTime(claimTime time.Duration) time.Duration {
	handlerTime := time.Duration(r.handlerTime.Load())
	if handlerTime >= min(claimTime, maxGatherTime) {
		return 0
	}
	return min(claimTime, maxGatherTime)
}

// acquireSlots waits until a concurrency slot is free, then takes all free slots, up to maxClaim.
// It waits up to gather while it has fewer than expected. It returns the number taken, or 0 if ctx is
// done first.
func (r *run) acquireSlots(ctx context.Context, expected int, gather time.Duration) int {
	select {
	case <-ctx.Done():
		return 0
	case r.slots <- struct{}{}:
	}
	if ctx.Err() != nil {
		<-r.slots
		return 0
	}
	timer := time.NewTimer(gather)
	defer timer.Stop()
	for n := 1; n < maxClaim; n++ {
		if len(r.slots) < cap(r.slots) { // only this goroutine takes slots
			r.slots <- struct{}{}
			continue
		}
		if n >= expected {
			return n
		}
		select {
		case r.slots <- struct{}{}:
		case <-timer.C:
			return n
		}
	}
	return maxClaim
}

// isPermanent reports whether an error from a Claim RPC is permanent, meaning that the worker
// should stop instead of retrying.
func isPermanent(err error) bool {
	var e *Error
	if !errors.As(err, &e) {
		return errors.Is(err, ErrClosed)
	}
	switch e.Code() {
	case codes.InvalidArgument:
		return true
	case codes.ResourceExhausted:
		return false
	default:
		// An error with an empty Reason comes from a proxy or the TokenSource rather than QueueBox,
		// and may be temporary.
		return e.rejected() && e.Reason != ""
	}
}

// extraSlot enforces the concurrency limit if the server returns more messages than requested. It
// acquires a concurrency slot for one such message, or returns false if ctx is done first.
func (r *run) extraSlot(ctx context.Context) bool {
	select {
	case r.slots <- struct{}{}:
		return true
	case <-ctx.Done():
		return false
	}
}
