package queuebox

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	// WaitForever is a value for ClaimOptions.Wait. It makes Claim block until a message arrives or
	// the caller's context is done.
	WaitForever time.Duration = -1

	// maxPollWait is the longest time that one RPC asks the server to wait for a message. It equals
	// the default of the server's --max-wait limit (W2).
	maxPollWait = 20 * time.Second
	// claimSlack is added to a Claim RPC's long-poll duration (wait_ms) to get the RPC's timeout.
	claimSlack = 20 * time.Second
	// minPollDuration keeps Claim from busy-looping if the server responds without waiting for a
	// message. Claim backs off before it polls again if an empty response arrives within
	// minPollDuration or half the requested wait, whichever is shorter.
	minPollDuration = 250 * time.Millisecond
	// maxClaim is the maximum number of messages per Claim RPC.
	maxClaim = 1000
)

// ClaimOptions configures [Queue.Claim] and [Client.Claim].
type ClaimOptions struct {
	// Queue is the name of the queue. Client.Claim requires it, and Queue.Claim fills it in.
	Queue string
	// Max is the maximum number of messages to return, up to 1000. Zero means 1.
	Max int
	// Lease is how long a claim lasts without renewal, rounded up to milliseconds. Zero uses the
	// queue's default. Renewal is automatic, so Lease does not limit processing time. Lease
	// determines how soon a message is redelivered if this process dies or cannot reach the server.
	Lease time.Duration
	// Wait is how long to wait for the first message. Zero returns immediately, and WaitForever
	// waits until the context is done. Waits longer than 20 s use several RPCs.
	Wait time.Duration
	// WorkerID identifies the worker, in at most 255 bytes. It defaults to the client's worker ID.
	WorkerID string
	// MaxBytes limits the total payload size of the returned messages. The first message is
	// returned even if it is larger. Zero uses the server's limit.
	MaxBytes int64
}

// Claim leases up to o.Max messages and returns their handles in the order that they were claimed.
// It returns as soon as one message is available. If none arrives within o.Wait, it returns nil,
// nil. If the queue does not exist, the client logs one warning.
//
// The caller must settle every handle by reporting an outcome, for example with [Handle.Complete]
// or [Handle.Retry]. The client renews each lease until the handle is settled, the claim is lost or
// the client is closed. Each handle's context inherits the values of ctx but not its cancellation.
//
// If the server is unavailable, Claim retries until ctx is done, regardless of o.Wait, and then
// returns the context's error. Retries use the same request ID (claim_id), so that the server can
// resend a lost response. If ctx ends after the server has claimed messages but before it has sent
// them, the server puts them back in the queue.
func (c *Client) Claim(ctx context.Context, o ClaimOptions) ([]*Handle, error) {
	if v := cmp.Or(checkQueue(o.Queue), checkName("worker_id", o.WorkerID), checkNotNegative("max_messages", o.Max),
		checkNotNegative("lease_ms", o.Lease), checkNotNegative("max_bytes", o.MaxBytes)); v != nil {
		return nil, v.err("claim")
	}
	return c.claim(ctx, o, nil)
}

// claim implements Claim. The worker argument is nil unless the call comes from a Worker.
func (c *Client) claim(ctx context.Context, o ClaimOptions, worker *run) ([]*Handle, error) {
	req := &queueboxv1.ClaimRequest{
		Queue:       o.Queue,
		LeaseMs:     milliseconds(o.Lease),
		MaxMessages: int32(min(o.Max, 1<<30)),
		WorkerId:    o.WorkerID,
		MaxBytes:    o.MaxBytes,
	}
	if req.GetWorkerId() == "" {
		req.WorkerId = c.workerID
	}

	renewer := c.renewer(o.Queue)
	if worker != nil {
		renewer = worker.renewer
	}

	begin := now()
	pause := retryBackoff{base: 25 * time.Millisecond, limit: time.Second}
	for {
		poll := o
		if o.Wait < 0 && !renewer.polled.Swap(true) {
			poll.Wait = 0 // a misspelled queue name must not stay unreported for a whole long poll
		}
		wait := poll.remaining(begin)

		sent := now()
		resp, asked, err := c.claimOnce(ctx, req, poll, begin, worker)
		interrupted := err != nil && ctx.Err() != nil
		if interrupted && worker != nil {
			asked = now()
			resp, err = worker.recoverClaim(ctx, req)
		}
		if err != nil {
			return nil, err
		}

		received := now()
		if len(resp.GetMessages()) > 0 {
			handles, err := renewer.newHandles(ctx, o.Lease, resp.GetMessages(), asked, received)
			if worker == nil { // a worker confirms each claim just before its handler starts
				handles = confirmed(ctx, handles)
			}
			if err != nil {
				return handles, err
			}
			if len(handles) > 0 {
				return handles, nil
			}
			if err := c.checkActive(ctx); err != nil {
				return nil, err
			}
		}

		if resp.GetEmptyReason() == queueboxv1.EmptyReason_EMPTY_REASON_QUEUE_UNKNOWN {
			renewer.unknownQueue.Do(func() {
				logger := c.logger.With("queue", o.Queue)
				if worker != nil {
					logger = worker.logger
				}
				logger.WarnContext(ctx, "queue does not exist; waiting until it is created; check the queue name")
			})
		}

		if o.remaining(begin) <= 0 {
			return nil, nil
		}
		// A server that is shutting down or overloaded returns an empty response without waiting.
		// Back off to avoid a busy loop.
		if received.Sub(sent) < min(wait/2, minPollDuration) && req.GetWaitMs() > 0 {
			if err := c.sleep(ctx, pause.next(0)); err != nil {
				return nil, err
			}
		} else {
			pause.failures = 0
		}
	}
}

// remaining returns how long the next Claim RPC should wait: the part of o.Wait that has not
// elapsed since begin, up to maxPollWait.
func (o *ClaimOptions) remaining(begin time.Time) time.Duration {
	if o.Wait < 0 {
		return maxPollWait
	}
	return max(min(o.Wait-now().Sub(begin), maxPollWait), 0)
}

// claimOnce sends a Claim RPC and retries it while the error is transient or the server is busy.
// All retries use the same claim_id. If a response was lost, the server recognizes the ID and
// returns the same messages instead of claiming more. claimOnce also returns the time at which it
// sent the last request.
func (c *Client) claimOnce(ctx context.Context, req *queueboxv1.ClaimRequest, o ClaimOptions, begin time.Time, worker *run) (*queueboxv1.ClaimResponse, time.Time, error) {
	req.ClaimId = newUUID()
	pause := retryBackoff{base: 50 * time.Millisecond, limit: 2 * time.Second}
	for {
		sent := now()
		if err := c.checkActive(ctx); err != nil {
			return nil, sent, err
		}

		wait := o.remaining(begin)
		if worker != nil && !worker.connected() {
			wait = 0 // the worker's status must not wait for a long poll to end
		}
		req.WaitMs = milliseconds(wait)

		attempt, cancel := context.WithTimeout(ctx, wait+claimSlack)
		resp, err := c.worker.Claim(attempt, req)
		cancel()
		if worker != nil {
			worker.setConnection(err)
		}
		if err == nil {
			return resp, sent, nil
		}

		e := fromRPC("claim", err)
		if err := c.checkActive(ctx); err != nil {
			return nil, sent, err
		}
		if !e.transient() && !e.busy() {
			return nil, sent, e
		}

		c.warnRetrying(ctx, "claim failed; retrying", o.Queue, e)
		if err := c.sleep(ctx, pause.next(e.RetryDelay)); err != nil {
			return nil, sent, err
		}
	}
}

// confirmed returns the handles on which work may start, and abandons the others.
func confirmed(ctx context.Context, handles []*Handle) []*Handle {
	return slices.DeleteFunc(handles, func(h *Handle) bool {
		if h.confirm(ctx) {
			return false
		}
		h.abandon(errAbandoned)
		return true
	})
}

// newHandles creates a handle for each claimed message and starts renewing the leases.
func (r *renewer) newHandles(ctx context.Context, lease time.Duration, claimed []*queueboxv1.ClaimedMessage, asked, received time.Time) ([]*Handle, error) {
	handles := make([]*Handle, len(claimed))
	detached := context.WithoutCancel(ctx)
	for i, m := range claimed {
		handles[i] = newHandle(detached, r, m, lease, asked, received)
	}

	if !r.add(handles...) {
		return nil, ErrClosed
	}
	return handles, nil
}

// checkActive returns an error if the client is closed or ctx is done.
func (c *Client) checkActive(ctx context.Context) error {
	if c.lifetime.Err() != nil {
		return ErrClosed
	}
	if err := contextError(ctx); err != nil {
		return fmt.Errorf("queuebox: %w", err)
	}
	return nil
}

// contextError returns nil until ctx is done, and then an error that matches both its Err and its
// cause, such as ErrClaimLost.
func contextError(ctx context.Context) error {
	err := ctx.Err()
	if cause := context.Cause(ctx); err != nil && !errors.Is(err, cause) {
		return fmt.Errorf("%w: %w", err, cause)
	}
	return err
}

// sleep waits for d. It returns an error early if the client is closed or ctx is done.
func (c *Client) sleep(ctx context.Context, d time.Duration) error {
	t := time.NewTimer(d)
	defer t.Stop()
	select {
	case <-ctx.Done():
	case <-c.lifetime.Done():
	case <-t.C:
	}
	return c.checkActive(ctx)
}

// orClosed chooses the error to report for a failed RPC. It returns ErrClosed if the client has
// been closed, because closing the client aborts its RPCs. Otherwise it returns e.
func (c *Client) orClosed(e *Error) error {
	if c.lifetime.Err() != nil {
		return ErrClosed
	}
	return e
}
