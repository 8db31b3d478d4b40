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

// maxGatherTime limits how long a claim is delayed so that more slots can become free.
const maxGatherTime = 5 * time.Millisecond

// poll repeatedly claims as many messages as there is room for, and starts their jobs. It
// returns when ctx is done or a permanent error occurs.
func (r *run) poll(ctx context.Context) error {
	pause := retryBackoff{base: 100 * time.Millisecond, limit: 5 * time.Second}
	var rejected rejections
	var claimTime time.Duration // how long the latest claim took, or 0 if it left slots unfilled
	expected := 0               // how many slots will be free once the handlers of that claim return
	for {
		free, prefetching := r.awaitRoom(ctx, expected, r.gatherTime(claimTime))
		if ctx.Err() != nil { // awaitRoom can report room even though ctx is done
			return nil //nolint:nilerr // cancellation is a normal shutdown
		}

		wait := maxPollWait
		if prefetching {
			wait = allowanceWindow
		}
		sent := now()
		handles, err := r.client.claim(ctx, ClaimOptions{
			Queue:    r.config.Queue,
			Max:      free,
			Lease:    r.config.Lease,
			Wait:     wait,
			WorkerID: r.config.WorkerID,
			MaxBytes: r.config.MaxBytes,
		}, r)

		claimTime = 0
		if len(handles) == free {
			claimTime = now().Sub(sent)
			expected, _ = r.room()
		}
		r.startJobs(ctx, handles)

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

// awaitRoom is like room, but waits until there is some or ctx is done. Unless the worker is
// prefetching, it then waits up to gather while there is room for fewer messages than expected.
func (r *run) awaitRoom(ctx context.Context, expected int, gather time.Duration) (count int, prefetching bool) {
	var gathered <-chan time.Time
	for {
		count, prefetching = r.room()
		doneGathering := prefetching || count >= expected || gather == 0
		if count > 0 && doneGathering {
			return count, prefetching
		}
		if count > 0 && gathered == nil {
			gathered = time.After(gather)
		}

		select {
		case <-r.freed:
		case <-gathered:
			gather = 0
		case <-ctx.Done():
			return 0, false
		}
	}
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
