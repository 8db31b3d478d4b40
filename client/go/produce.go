package queuebox

import (
	"context"
	"fmt"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/peer"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/proto"
)

// retryRule reports whether a request may be repeated after the transient error e.
type retryRule func(e *Error) bool

func retryAlways(*Error) bool { return true }

// retryIfSafe returns a rule that allows a retry only if the request cannot take effect twice.
func retryIfSafe(idempotent bool) retryRule {
	if idempotent {
		return retryAlways
	}
	return (*Error).changedNothing
}

// produce sends a producer RPC, such as Enqueue or Cancel. If the RPC fails and a retry is safe,
// produce retries until the client's request timeout expires.
func produce[Req proto.Message, Resp any](ctx context.Context, c *Client, op string, mayRetry retryRule,
	rpc func(context.Context, Req, ...grpc.CallOption) (*Resp, error), req Req,
) (*Resp, error) {
	deadline := now().Add(c.requestTimeout)
	limited, cancel := context.WithDeadline(ctx, deadline)
	defer cancel()

	pause := retryBackoff{base: 25 * time.Millisecond, limit: time.Second}
	var sent, maybeApplied bool
	for {
		var server peer.Peer // gRPC fills this in only if the request was assigned to a connection
		resp, err := rpc(limited, req, grpc.Peer(&server))
		if err == nil {
			return resp, nil
		}

		e := fromRPC(op, err).orTooLarge(req)
		if server.Addr != nil {
			sent = true
			maybeApplied = maybeApplied || !e.changedNothing()
		}
		e.MaybeApplied = maybeApplied

		timedOut := e.Code() == codes.DeadlineExceeded
		retry := e.Reason == ReasonPrincipalLimit || (e.transient() && mayRetry(e)) || (timedOut && !sent)
		if delay := pause.next(e.RetryDelay); retry && now().Add(delay).Before(deadline) && c.sleep(limited, delay) == nil {
			c.logger.DebugContext(ctx, "request failed; retrying", "call", op, "error", e)
			continue
		}

		// Find out whether the call was ended by ctx rather than by the request timeout. ctx.Err is
		// not enough, because the server can report that the deadline of ctx has passed just before
		// ctx itself is done.
		effective, _ := limited.Deadline()
		callerEnded := ctx.Err() != nil || (timedOut && effective.Before(deadline))
		if e.transient() && !callerEnded {
			c.describeUnavailable(e, sent)
		}
		return nil, c.orClosed(e)
	}
}

// changedNothing reports whether the server's response proves that the request had no effect.
func (e *Error) changedNothing() bool {
	return e.rejected() || (e.Code() == codes.Unavailable && e.Reason != "" && e.Metadata["outcome"] == "")
}

// describeUnavailable gives e the code UNAVAILABLE and a text that names the server and says what
// happened to the request.
func (c *Client) describeUnavailable(e *Error, sent bool) {
	effect := "was not sent"
	if e.MaybeApplied {
		effect = "may have been applied"
	} else if sent {
		effect = "was not applied"
	}
	st := e.GRPCStatus().Proto()
	st.Code = int32(codes.Unavailable)
	st.Message = fmt.Sprintf("server %s is unavailable (request timeout %v); the request %s: %s",
		c.address, c.requestTimeout, effect, st.GetMessage())
	e.status = status.FromProto(st)
}
