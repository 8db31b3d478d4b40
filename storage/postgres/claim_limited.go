package postgres

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

type limitStateArgs struct{ QueueID, Wanted int64 }

// limitState holds a queue's in-flight and rate limits and their usage, read while the queue's row
// in the claim_limit table is locked.
type limitState struct {
	Now                time.Time
	Paused             bool
	MaxInFlight        int32
	MaxClaimsPerSecond float64
	// The token bucket as it is stored.
	Rate      float64
	FullNS    int64
	Leased    int       // number of leases, or an upper bound that leaves room for the claim
	FirstEnd  time.Time // earliest end of a live lease, if the leases were counted
	NextReady time.Time // earliest ready time of a delayed message
	leaseList
}

// leaseList is the list to which a claim adds its leases.
type leaseList struct {
	FirstSeq      *int64  // nil to start a new list
	Listed        int64   // the length of the list without the new leases
	KeptPositions []int64 // the positions with which a new list starts
}

// usageArgs holds the arguments of the fragment record_limits.
type usageArgs struct {
	BucketFullNS int64 // when the token bucket will be full, in Unix nanoseconds
	MaxPerSecond float64
	ListLeases   bool
	leaseList
	UsageQueueID int64
}

type claimLimitedArgs struct {
	claimArgs
	usageArgs
}

func (l *limitState) limited() bool { return l.MaxInFlight > 0 || l.MaxClaimsPerSecond > 0 }

// bucket returns the token bucket under the current rate limit.
func (l *limitState) bucket() storage.Bucket {
	if l.MaxClaimsPerSecond <= 0 {
		return storage.Bucket{Full: l.FullNS} // the rate limit has been removed, so ignore the stored rate
	}
	return storage.Bucket{Rate: l.Rate, Full: l.FullNS}.At(l.MaxClaimsPerSecond, l.Now)
}

func (l *limitState) usage(queueID int64) usageArgs {
	return usageArgs{
		BucketFullNS: l.bucket().Full,
		MaxPerSecond: l.MaxClaimsPerSecond,
		ListLeases:   l.MaxInFlight > 0,
		leaseList:    l.leaseList,
		UsageQueueID: queueID,
	}
}

// claimLimited claims from a queue with an in-flight or rate limit (L1, L2) in one transaction. The
// first round trip locks the claim_limit row and reads how many messages the limits allow, and the
// second claims up to that many. If the queue has no limit, it claims nothing and leaves
// out.limited false.
func (s *Store) claimLimited(ctx context.Context, p storage.ClaimParams, todo []int, mayRequeue bool) (out claimRows, known []int, err error) {
	for try := 0; ; try++ {
		locked, err := s.tryLimited(ctx, p, todo, mayRequeue, !s.skipFastPath.has(p.QueueID), &out, &known)
		if err != nil {
			return claimRows{}, known, err
		}
		rowMissing := out.limited && !locked
		if !rowMissing || try > 0 {
			return out, known, nil
		}

		// Create the claim_limit row, which is missing if the limit was set directly in SQL.
		q, err := s.GetQueueByID(ctx, p.QueueID)
		if err != nil {
			return claimRows{}, known, err
		}
		if err := s.write(ctx, "claim: limit", s.sql.LimitSet.exec(nameArgs{Name: q.Name})); err != nil {
			return claimRows{}, known, err
		}
	}
}

// tryLimited runs claimLimited's transaction once. If the claim_limit row is missing, it claims
// nothing and returns false. If tryFast is set and the limits allow the whole claim, it tries the
// fast statement, and runs the transaction again if that does not apply.
func (s *Store) tryLimited(
	ctx context.Context, p storage.ClaimParams, todo []int, mayRequeue, tryFast bool, out *claimRows, known *[]int,
) (locked bool, err error) {
	var (
		l       limitState
		exists  bool
		filled  int64
		allowed int
		reason  storage.Limit
		fast    *readyClaim   // set if the fast statement ran
		b       *claimRequest // set if a claim statement was built
	)

	queue := queueArgs{QueueID: p.QueueID}
	first := append(make([]step, 0, 4),
		s.sql.LimitLock.optional(queue, &none{}, &locked),
		s.sql.LimitFill.one(queue, &filled),
		s.sql.LimitState.optional(limitStateArgs{QueueID: p.QueueID, Wanted: int64(requestedMessages(p, todo))}, &l, &exists),
	)
	first = append(first, s.findCalls(p, newClaimRequest(p, todo), known)...)

	err = s.transact(ctx, "claim", first, func() ([]step, bool) {
		*out = claimRows{now: l.Now, next: l.NextReady, limited: l.limited()}
		fast = nil
		fresh := without(todo, *known)
		limitsApply := locked && out.limited
		if !limitsApply || l.Paused || len(fresh) == 0 {
			return nil, false
		}

		allowed, reason = core.Allow(requestedMessages(p, fresh), l.MaxInFlight, l.Leased, l.bucket(), l.Now)
		b = newClaimRequest(p, fresh)
		b.truncate(allowed)
		if allowed == 0 {
			return nil, filled > 0 // commit any rows that limit_fill inserted
		}

		usage := l.usage(p.QueueID)
		if tryFast && reason == storage.LimitNone {
			fast = &readyClaim{params: p, request: b}
			return []step{s.readyStep([]*readyClaim{fast}, &usage)}, true
		}
		args := claimLimitedArgs{claimArgs: b.args(p, mayRequeue), usageArgs: usage}
		return []step{s.sql.ClaimLimited.each(args, out.reset, out.reader(b, p))}, true
	})
	switch {
	case err != nil:
		return locked, b.failed(err)
	case fast != nil && !fast.served:
		s.skipFastPath.set(p.QueueID, true)
		return s.tryLimited(ctx, p, todo, mayRequeue, false, out, known)
	case fast != nil:
		*out = fast.rows
	case out.suitsFastPath():
		s.skipFastPath.set(p.QueueID, false)
	}

	out.limited = l.limited()
	out.sort()
	if reason != storage.LimitNone && len(out.rows) == allowed {
		out.limit = reason
		out.limitEnd = l.nextAllowed(reason, out.rows)
	}
	return locked, nil
}

// nextAllowed returns when the limit will allow another claim, taking into account the messages
// just claimed.
func (l *limitState) nextAllowed(reason storage.Limit, rows []storage.Claimed) time.Time {
	if reason == storage.LimitRate {
		b := l.bucket()
		if len(rows) > 0 {
			b = b.Take(l.Now, len(rows))
		}
		return b.Next()
	}

	first := l.FirstEnd
	for _, row := range rows {
		first = core.Earlier(first, row.Message.LeaseEnd)
	}
	return first
}

func without(all, exclude []int) []int {
	return slices.DeleteFunc(slices.Clone(all), func(i int) bool { return slices.Contains(exclude, i) })
}
