package storage

import (
	"math"
	"time"
)

// Limit identifies the queue limit that restricted a claim.
type Limit int

// Limit values.
const (
	LimitNone Limit = iota
	// LimitInFlight means that the queue has MaxInFlight live leases.
	LimitInFlight
	// LimitRate means that the queue has reached MaxClaimsPerSecond.
	LimitRate
)

// Bucket is the token bucket that backends use to enforce [QueueSettings.MaxClaimsPerSecond]. Each
// claimed message costs one token. The capacity is max(1, rate), so any window of length T admits
// at most rate*T + max(1, rate) claims. Rounding always favors fewer claims. Calling [Bucket.At] on
// the zero Bucket yields a full one.
type Bucket struct {
	// Rate is the refill rate in tokens per second.
	Rate float64
	// Full is the database time, in Unix nanoseconds, at which the bucket will be full.
	Full int64
}

// span returns the nanoseconds needed to refill an empty bucket.
func (b Bucket) span() int64 { return int64(math.Ceil(float64(time.Second) * max(1, 1/b.Rate))) }

// debt returns the nanoseconds until the bucket is full.
func (b Bucket) debt(now time.Time) int64 { return max(0, b.Full-now.UnixNano()) }

// At returns b converted to the given refill rate, preserving the number of spent tokens.
//
// If the time until b.Full exceeds the refill time of an empty bucket by more than a second, the
// database clock must have been set back. At then returns a full bucket, so that claims do not
// stall.
func (b Bucket) At(rate float64, now time.Time) Bucket {
	out := Bucket{Rate: rate}
	if b.Rate <= 0 || b.debt(now) > b.span()+int64(time.Second) {
		return out
	}
	out.Full = b.Full
	if rate != b.Rate {
		missing := min(math.Ceil(float64(b.debt(now))*b.Rate/rate), float64(out.span()))
		out.Full = now.UnixNano() + int64(missing)
	}
	return out
}

// Tokens returns the number of whole tokens available at now.
func (b Bucket) Tokens(now time.Time) int {
	n := float64(max(0, b.span()-b.debt(now))) * b.Rate / float64(time.Second)
	return int(min(n, math.MaxInt32))
}

// Take returns b with n tokens removed at the time now.
func (b Bucket) Take(now time.Time, n int) Bucket {
	b.Full = max(b.Full, now.UnixNano()) + int64(math.Ceil(float64(n)*float64(time.Second)/b.Rate))
	return b
}

// Next returns the time at which one whole token is available.
func (b Bucket) Next() time.Time {
	each := int64(math.Ceil(float64(time.Second) / b.Rate))
	return time.Unix(0, b.Full-b.span()+each).UTC()
}
