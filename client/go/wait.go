package queuebox

import (
	"context"
	"errors"
	"strings"
	"time"

	"google.golang.org/grpc/connectivity"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Finished describes how a message ended.
type Finished struct {
	// MessageID identifies the message.
	MessageID string
	// State is StateCompleted, StateDead or StateCancelled.
	State State
	// Result is the result that the worker stored when it completed the message.
	Result []byte
	// DeadReason is set only for a dead message. It is the name of a DeadReason enum value without
	// its prefix, such as "ATTEMPTS_EXHAUSTED".
	DeadReason string
	// ReasonCode and LastError describe the latest error, which may be that of an earlier attempt.
	// A completed message has [ReasonCodeResultDropped] if its result could not be stored.
	ReasonCode, LastError string
	// Refused reports that a transaction committed the message and the server refused it, for the
	// reason in LastError. State is then StateDead, and MessageID and DeadReason are empty.
	Refused bool
	// ReplacedBy is the ID of the message whose enqueue cancelled this one with ReplacePending.
	ReplacedBy string
}

// Wait blocks until a message is completed, dead or cancelled. It returns a nil error for all three
// outcomes, so check Finished.State, and Finished.ReasonCode for a dropped result.
//
// If Wait cannot connect within the request timeout, the error matches ErrUnavailable. If the
// server becomes unavailable or overloaded later, Wait retries until ctx is done. If the server
// rejects the credential, Wait retries for 30 seconds, which leaves time to renew the credential.
//
// The error matches ErrMessageNotFound if the message does not exist, was purged or is past the
// queue's retention period. It matches ErrPermissionDenied if the caller lacks the producer role.
func (c *Client) Wait(ctx context.Context, queue string, target Target) (Finished, error) {
	if v := checkTarget(queue, target); v != nil {
		return Finished{}, v.err("wait")
	}

	req := &queueboxv1.WaitMessageRequest{Queue: queue, MessageId: target.MessageID, IdempotencyKey: target.IdempotencyKey}
	if c.conn.GetState() != connectivity.Ready {
		// Fail if the server cannot be reached within the request timeout, so that a wrong address
		// does not make Wait block forever. Ignore any other result, because the loop below repeats
		// the request.
		if _, err := produce(ctx, c, "wait", retryAlways, c.producer.WaitMessage, req); errors.Is(err, ErrUnavailable) {
			return Finished{}, err
		}
	}

	req.WaitMs = maxPollWait.Milliseconds()
	pause := retryBackoff{base: 50 * time.Millisecond, limit: 2 * time.Second}
	var rejected rejections
	for {
		resp, err := c.producer.WaitMessage(ctx, req)
		var requested time.Duration
		switch {
		case resp.GetFinished():
			return finishedOf(resp), nil
		case err == nil:
			// Use the message ID from now on. If the message is deleted, its idempotency key could
			// refer to a new message.
			req.MessageId = resp.GetMessageId()
			req.IdempotencyKey = ""
			pause.failures = 0
			rejected = rejections{}
		case c.checkActive(ctx) == nil:
			e := fromRPC("wait", err)
			temporary := e.transient() || e.busy() || (credentialRejected(e) && rejected.retry())
			requested = e.RetryDelay
			if !temporary {
				return Finished{}, e
			}
			c.warnRetrying(ctx, "wait failed; retrying", queue, e)
		}

		if err := c.sleep(ctx, pause.next(requested)); err != nil {
			return Finished{}, err
		}
	}
}

func finishedOf(resp *queueboxv1.WaitMessageResponse) Finished {
	f := Finished{
		MessageID: resp.GetMessageId(), State: stateOf(resp.GetState()), Result: resp.GetResult(),
		ReasonCode: resp.GetReasonCode(), LastError: resp.GetLastError(), ReplacedBy: resp.GetReplacedBy(),
		Refused: resp.GetRefused(),
	}
	if f.State == StateDead && !f.Refused {
		f.DeadReason = deadReasonOf(resp.GetDeadReason())
	}
	return f
}

func deadReasonOf(r queueboxv1.DeadReason) string {
	return strings.TrimPrefix(r.String(), "DEAD_REASON_")
}
