package broker

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/dispatch"
	"github.com/queuebox/queuebox/storage"
)

// reasonRefused is the reason code of a [WaitResult] for a refused row.
const reasonRefused = "refused"

// WaitResult is the outcome of a message. It omits the message's payload, because a caller with
// only the producer role may not read payloads.
type WaitResult struct {
	// Ref is zero if Refused is set.
	Ref storage.Ref
	// State may be up to Config.PollInterval old if the message is unfinished.
	State storage.State
	// Refused reports that the server refused the row that a client transaction committed (E15).
	// State is then dead, because only an operator can make either kind of message run.
	Refused bool
	// Result is set only for a completed message.
	Result []byte
	// DeadReason is set only for a dead message that was not refused.
	DeadReason storage.DeadReason
	// ReasonCode and LastError describe the most recent failure, in any state.
	ReasonCode, LastError string
	Attempt               int32
	// A time is zero until its event has happened.
	CreateTime, ClaimTime, FinishTime time.Time
	// ReplacedBy is set for a message that an enqueue with ReplacePending cancelled.
	ReplacedBy storage.Ref
	// Progress is the latest text that a worker reported.
	Progress string
	Now      time.Time
}

// Finished reports whether the message is completed, dead or cancelled.
func (r WaitResult) Finished() bool {
	return r.State == storage.StateCompleted || r.State == storage.StateDead || r.State == storage.StateCancelled
}

// WaitMessage waits until a message is finished. The wait is capped at Config.MaxWait and ends
// shortly before ctx's deadline. If the message is still unfinished when the wait ends, WaitMessage
// returns its state and a nil error.
//
// WaitMessage fails with [api.ReasonMessageNotFound] if the message does not exist or is deleted, and
// with [api.ReasonDraining] if the broker starts to shut down during the wait. It fails with
// [api.ReasonOverloaded] or [api.ReasonPrincipalLimit] if too many calls are already waiting.
func (b *Broker) WaitMessage(ctx context.Context, c access.Caller, t api.Target, wait time.Duration) (res WaitResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = b.access.Begin(ctx, &c, access.ActWaitMessage); err != nil {
		return res, err
	}

	var v api.Validator
	v.Queue("queue", t.Queue)
	v.NonNegative("wait_ms", int64(wait))
	if err := v.Err(); err != nil {
		return res, err
	}
	if err := b.access.Authorize(ctx, &c, t.Queue); err != nil {
		return res, err
	}

	wait = min(wait, b.cfg.MaxWait)
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, deadline.Sub(b.now())-dispatch.MinDeadline)
	}

	if wait > 0 {
		var release func(*error)
		if ctx, release, err = b.access.Hold(ctx, &c, access.WaiterSlot); err != nil {
			return res, err
		}
		defer release(&err)
		if !b.dispatch.Reserve(ctx) {
			return res, api.Errorf(api.ReasonOverloaded, "too many calls are waiting on this server; retry later, raise --max-waiters or add a replica")
		}
		defer b.dispatch.Unreserve(ctx)
	}

	if res, err = b.awaitFinish(ctx, c, t, wait); err != nil {
		return WaitResult{}, err
	}
	if err := b.access.Interrupted(ctx, &c); err != nil {
		return WaitResult{}, err
	}

	err = b.db.Clock.Fill(ctx, &res.Now)
	// Reading a result is routine for a producer, so only an admin's request is audited.
	if !res.Refused && c.Principal != nil && c.Principal.Allows(auth.Admin, t.Queue) {
		b.access.AuditRead(ctx, c, t.Queue, len(res.Result) > 0, err, "message_id", wireid.Message(res.Ref))
	}
	return res, err
}

// awaitFinish blocks until the message is finished or the wait has elapsed. It reads the message
// at the start, after each wake-up from the waitTable, and at the end unless the message was
// pending both at the last read and at the last poll.
func (b *Broker) awaitFinish(ctx context.Context, c access.Caller, t api.Target, wait time.Duration) (WaitResult, error) {
	timeout := time.NewTimer(wait)
	defer timeout.Stop()

	ref, refused, err := b.locate(ctx, c, t)
	if err != nil {
		return WaitResult{}, err
	}
	if refused != nil {
		return WaitResult{
			State:      storage.StateDead,
			Refused:    true,
			ReasonCode: reasonRefused,
			LastError:  refused.Refusal,
			CreateTime: refused.CreateTime,
		}, nil
	}

	// Register for wake-ups before first reading the message, so that a settlement after that read
	// is not missed.
	w := b.finishes.add(ref)
	defer b.finishes.remove(ref, w)

	for {
		res, err := b.readOutcome(ctx, c, t.Queue, ref)
		if err != nil {
			return res, err
		}
		if res.Finished() || wait <= 0 {
			return res, nil
		}

		w.state.Store(int32(res.State))
		select {
		case err := <-w.wake:
			if err != nil {
				return res, err
			}
		case <-timeout.C:
			if res.State != storage.StateProcessing && res.State == storage.State(w.state.Load()) {
				return res, nil
			}
			wait = 0 // read the worker's latest progress, or the error with which its attempt ended
		case <-b.draining:
			return res, api.Errorf(api.ReasonDraining, "the server is shutting down; reconnect and wait again")
		case <-ctx.Done():
			return res, ctx.Err()
		}
	}
}

func (b *Broker) readOutcome(ctx context.Context, c access.Caller, queue string, ref storage.Ref) (WaitResult, error) {
	// Check that the queue still exists. The messages of a deleted queue stay in the database for a
	// while, so GetMessage alone could still find this message.
	q, err := b.catalog.For(c).Owner(ctx, queue, ref)
	if err != nil {
		return WaitResult{}, err
	}
	if !api.InQueue(q, ref) {
		return WaitResult{}, api.MessageNotFound()
	}

	call, cancel := b.db.Statement(ctx)
	defer cancel()
	m, err := b.db.GetMessage(call, ref, false)
	res := WaitResult{
		Ref:        ref,
		State:      m.State,
		ReasonCode: m.ReasonCode,
		LastError:  m.LastError,
		Attempt:    m.Attempt,
		CreateTime: m.CreateTime,
		ClaimTime:  m.ClaimTime,
		FinishTime: m.FinishTime,
		ReplacedBy: m.Flow.ReplacedBy,
		Progress:   m.Progress,
	}

	switch m.State {
	case storage.StateCompleted:
		res.Result = m.Result
	case storage.StateDead:
		res.DeadReason = m.DeadReason
	default:
	}
	return res, err
}
