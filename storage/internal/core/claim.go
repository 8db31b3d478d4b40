package core

import (
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// MaxProbedPriorities is the maximum number of priorities that ProbeReady checks in addition to
	// those for which the caller passes a [storage.ScanCursor].
	MaxProbedPriorities = 64
	// MaxAhead is the point at which Explain stops counting the messages that precede a given
	// message in claim order.
	MaxAhead = 10_000
	// ClaimIDRetention is the minimum time for which a backend remembers a claim id, so that a
	// retried request receives the same claims (C14).
	ClaimIDRetention = time.Hour
	// RequeueWindow is the maximum number of claimable messages that one statement checks for an
	// expired lease. If a message's lease has expired, the statement requeues the message, which
	// puts it after the ready messages of the same priority (C9).
	RequeueWindow = 1000
)

// MayRequeue reports whether a Claim call may requeue another batch of messages whose leases have
// expired. Requeueing moves a message behind the ready messages of the same priority (C9). To keep
// the call short, MayRequeue limits the number of batches and of messages requeued so far. Once
// either limit is reached, the call leases such messages without requeueing them first.
func MayRequeue(rounds int, requeued []int64) bool {
	return rounds < 32 && len(requeued) < 2*RequeueWindow
}

// ServedCalls returns the initial outcomes for n Claim requests. Each has status ClaimServed and no
// messages.
func ServedCalls(n int) []storage.ClaimOutcome {
	return slices.Repeat([]storage.ClaimOutcome{{Status: storage.ClaimServed}}, n)
}

// FailedClaim returns the result of a Claim call whose transaction produced res and then failed
// with err. If the transaction may have committed, the result lists its claims (C20).
func FailedClaim(res storage.ClaimResult, err error) (storage.ClaimResult, error) {
	if errors.Is(err, storage.ErrOutcomeUnknown) {
		return storage.ClaimResult{Calls: res.Calls}, err
	}
	return storage.ClaimResult{}, err
}

// Wanted returns the total number of messages that a batch of Claim requests asks for. It counts
// only the requests whose outcome has the status ClaimServed.
func Wanted(calls []storage.ClaimCall, outcomes []storage.ClaimOutcome) (n int) {
	for i := range calls {
		if outcomes[i].Status == storage.ClaimServed {
			n += calls[i].Max
		}
	}
	return n
}

// Allow returns how many messages, up to want, a claim may take under the queue's in-flight and
// rate limits (L1, L2). If that is less than want, it also returns the limit responsible. A zero
// maxInFlight or bucket.Rate means no limit.
func Allow(want int, maxInFlight int32, leased int, bucket storage.Bucket, now time.Time) (int, storage.Limit) {
	allowed := want
	limit := storage.LimitNone
	if bucket.Rate > 0 && bucket.Tokens(now) < want {
		allowed = bucket.Tokens(now)
		limit = storage.LimitRate
	}

	free := max(0, int(maxInFlight)-leased)
	slotsAreTightest := free <= allowed && free < want
	if maxInFlight > 0 && slotsAreTightest {
		return free, storage.LimitInFlight
	}
	return allowed, limit
}

// WithoutLapse returns a copy of history without the expired lease of the claim that began at
// claimTime, and reports whether history had it.
func WithoutLapse(history []storage.FailedAttempt, claimTime time.Time) ([]storage.FailedAttempt, bool) {
	kept := slices.DeleteFunc(slices.Clone(history), func(a storage.FailedAttempt) bool {
		lapsed := a.Outcome == storage.AttemptLeaseExpired || a.Outcome == storage.AttemptTimedOut
		return a.ClaimTime.Equal(claimTime) && lapsed
	})
	return kept, len(kept) < len(history)
}

// ResponseSize tracks the size of a claim response, so that the backend leases no more messages
// than the response can carry (C13).
type ResponseSize struct{ messages, wire, payload int64 }

// Add adds a message's sizes to the totals and reports whether the response is still within
// p.MaxWireBytes. If p holds a single request, Add also checks that request's MaxPayloadBytes. The
// first message always fits.
func (s *ResponseSize) Add(p *storage.ClaimParams, wireBytes, payloadBytes int64) bool {
	s.messages++
	s.wire += wireBytes
	s.payload += payloadBytes
	if s.messages == 1 {
		return true
	}

	within := func(n, limit int64) bool { return limit <= 0 || n <= limit }
	wireFits := within(s.wire, p.MaxWireBytes)
	payloadFits := len(p.Calls) != 1 || within(s.payload, p.Calls[0].MaxPayloadBytes)
	return wireFits && payloadFits
}

// FirstLease returns the lease duration to grant to a new claim. If maxAttempt, the queue's maximum
// attempt duration, is positive, the lease is no longer than that (R8).
func FirstLease(requested, maxAttempt time.Duration) time.Duration {
	if maxAttempt > 0 {
		return min(requested, maxAttempt)
	}
	return requested
}

// Renewed returns the result for the successful renewal r. claimTime is when the message was
// claimed, and leaseEnd is when the renewed lease ends.
func Renewed(r *storage.Renewal, claimTime, leaseEnd time.Time, cancelRequested bool) storage.Renewed {
	return storage.Renewed{
		Status: storage.ItemApplied, LeaseEnd: leaseEnd, CancelRequested: cancelRequested,
		Capped: r.MaxAttemptDuration > 0 && leaseEnd.Sub(claimTime) >= r.MaxAttemptDuration,
	}
}
