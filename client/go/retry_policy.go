package queuebox

import (
	"cmp"
	"context"
	"time"

	"github.com/queuebox/queuebox/client/go/internal/decision"
)

// ReasonCodeAttemptsExhausted is the reason code of a message that a worker dead-lettered because it
// failed on the last attempt of its handler's [RetryPolicy].
const ReasonCodeAttemptsExhausted = "attempts_exhausted"

const (
	defaultMaxBackoff = time.Hour
	longestBackoff    = maxDelayMs * time.Millisecond
	backoffJitter     = 0.2
)

// RetryPolicy gives one handler its own attempt limit and backoff. A zero field leaves the decision
// to the queue. Pass the policy to [WithRetryPolicy].
//
// The worker applies it when the handler returns an error, panics, times out or rolls back its
// completion. It does not apply to [Snooze], [Reject], an undecodable payload or a crash, nor once a
// cancellation or a shutdown has interrupted the handler, nor to a settlement that the handler makes
// itself.
type RetryPolicy struct {
	// MaxAttempts is the attempt from which a failure dead-letters the message, with
	// [ReasonCodeAttemptsExhausted]. Crashed attempts count, and so do those before a redrive. It
	// cannot raise the message's own limit.
	MaxAttempts int32
	// MinBackoff is the delay after the first attempt. The delay doubles with each attempt, and is
	// randomly shortened by up to 20%. [RetryAfter] overrides it.
	MinBackoff time.Duration
	// MaxBackoff limits the delay, and requires MinBackoff. It defaults to the longer of MinBackoff
	// and an hour. Neither may exceed 10 years.
	MaxBackoff time.Duration
}

// WithRetryPolicy sets this handler's retry policy. It does not affect the queue's other handlers.
func WithRetryPolicy(p RetryPolicy) HandlerOption {
	return func(o *handlerOptions) { o.retry = p }
}

func (p RetryPolicy) check() *violation {
	switch {
	case p.MaxAttempts < 0:
		return checkNotNegative("max_attempts", p.MaxAttempts)
	case p.MinBackoff < 0 || p.MinBackoff > longestBackoff:
		return invalid("min_backoff_ms", "is %v; it must be between 0 and 10 years", p.MinBackoff)
	case p.MaxBackoff == 0:
		return nil
	case p.MinBackoff == 0:
		return invalid("max_backoff_ms", "requires min_backoff_ms")
	case p.MaxBackoff < p.MinBackoff || p.MaxBackoff > longestBackoff:
		return invalid("max_backoff_ms", "is %v; it must be between min_backoff_ms (%v) and 10 years", p.MaxBackoff, p.MinBackoff)
	}
	return nil
}

// backoff returns the delay after the given attempt, or 0 to select the queue's.
func (p RetryPolicy) backoff(attempt int32) time.Duration {
	limit := cmp.Or(p.MaxBackoff, max(p.MinBackoff, defaultMaxBackoff))
	delay := p.MinBackoff
	for n := int32(1); n < attempt && delay > 0 && delay < limit; n++ {
		delay *= 2
	}
	return jittered(min(delay, limit), backoffJitter)
}

// showLimit shows the handler the smaller of its policy's limit and the message's. The worker's own
// copy of the message keeps the server's limit, on which crash isolation depends (K21).
func (r *run) showLimit(ctx context.Context, h *Handle, route *route) {
	own, stored := route.retry.MaxAttempts, h.message.MaxAttempts
	switch {
	case own == 0:
	case stored == 0 || own <= stored:
		h.messageCopy.MaxAttempts = own
	case !route.warnedOfLimit.Swap(true):
		r.logger.WarnContext(ctx, "the retry policy cannot raise the message's attempt limit; raise max_attempts of the queue or the message",
			h.logArgs("policy_max_attempts", own, "max_attempts", stored)...)
	}
}

// settleFailure retries a failed attempt, or dead-letters the message if the policy allows no other
// attempt. In that case it sets d.Code (K21).
func (r *run) settleFailure(ctx context.Context, h *Handle, policy RetryPolicy, d *decision.Decision) (Settled, error) {
	interrupted := r.handlerCtx.Err() != nil || h.cancelRequested()
	if interrupted || d.Code == ReasonCodeDecodeError {
		return h.retry(ctx, d.Code, d.Text, d.Delay)
	}

	if policy.MaxAttempts > 0 && h.message.Attempt >= policy.MaxAttempts {
		d.Code = ReasonCodeAttemptsExhausted
		return h.deadLetter(ctx, d.Code, d.Text)
	}
	return h.retry(ctx, d.Code, d.Text, cmp.Or(d.Delay, policy.backoff(h.message.Attempt)))
}
