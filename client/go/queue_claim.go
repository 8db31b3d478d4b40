package queuebox

import (
	"context"

	"github.com/queuebox/queuebox/client/go/internal/decision"
	"github.com/queuebox/queuebox/client/go/internal/errtext"
)

// maxSkipped is how many unusable messages Queue.Claim settles before it honors an expired wait.
const maxSkipped = 100

// Claim leases up to o.Max messages and returns them decoded. The caller must settle the Handle of
// each job. To store a result, call [ResultQueue.SetResult] before [Handle.Complete]. See [Client.Claim]
// for waiting, renewal and errors.
//
// Claim returns the messages that a handler of q would receive, and treats the others as a [Worker]
// does: it retries a payload that cannot be decoded, and returns the message of another task
// to the queue. To consume several tasks of one queue, use a Worker. After 100 such messages,
// Claim returns nothing if o.Wait has passed.
func (q *Queue[T]) Claim(ctx context.Context, o ClaimOptions) ([]*Job[T], error) {
	if o.Queue != "" && o.Queue != q.name {
		return nil, invalid("queue", "is %q, but the call is on queue %q; leave it empty", o.Queue, q.name).err("claim")
	}
	o.Queue = q.name
	if err := q.client.declareForClaim(ctx, q.name, q.settings); err != nil {
		return nil, err
	}

	deadline := now().Add(o.Wait)
	skipped := 0
	for {
		handles, err := q.client.Claim(ctx, o)
		if err != nil {
			return nil, err
		}
		if len(handles) == 0 {
			return nil, nil
		}

		var jobs []*Job[T]
		for _, h := range handles {
			if job := q.accept(ctx, h); job != nil {
				jobs = append(jobs, job)
			}
		}
		if len(jobs) > 0 {
			return jobs, nil
		}

		if o.Wait > 0 {
			o.Wait = max(deadline.Sub(now()), 0)
		}
		skipped += len(handles)
		if o.Wait == 0 && skipped >= maxSkipped {
			return nil, nil
		}
	}
}

// accept returns the job of h. If q cannot handle the message, accept settles it and returns nil.
func (q *Queue[T]) accept(ctx context.Context, h *Handle) *Job[T] {
	task := h.message.Task()
	matches := task == q.task || (task != "" && q.task == AnyTask)
	if !matches {
		unhandled := &decision.UnhandledError{Task: task}
		q.client.warnUnhandled(ctx, q.client.logger.With("queue", q.name), q.name, unhandled)
		_, err := h.releaseUnhandled(ctx, unhandled.Error())
		h.abandonAfter(ctx, err)
		return nil
	}

	// If a decoder's panic escaped, nobody could settle this call's claims, and they would renew.
	defer func() {
		if v := recover(); v != nil {
			cause := &panicError{panicText(v)}
			q.client.logger.ErrorContext(ctx, "decoder panicked", h.logArgs("queue", q.name, "error", cause)...)
			_, err := h.retry(ctx, "", cause.Error()+errtext.PanicFrames(), 0)
			h.abandonAfter(ctx, err)
		}
	}()

	job, err := q.decode(h)
	if err != nil {
		// A decoder's error may quote the payload, so it is not logged.
		q.client.logger.WarnContext(ctx, "cannot decode the payload; retrying the message", h.logArgs("queue", q.name)...)
		_, err = h.retry(ctx, ReasonCodeDecodeError, errtext.Describe(err), 0)
		h.abandonAfter(ctx, err)
		return nil
	}
	return job
}

// abandonAfter lets the lease expire if a settlement has failed with err.
func (h *Handle) abandonAfter(ctx context.Context, err error) {
	if err != nil {
		h.renewer.client.logger.ErrorContext(ctx, "settlement failed", h.logArgs("queue", h.message.Queue, "error", err)...)
		h.abandon(errAbandoned)
	}
}
