package access

import (
	"cmp"
	"context"
	"errors"
	"maps"
	"math"
	"slices"
	"sync"
	"time"

	"golang.org/x/time/rate"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

// Budget identifies one of a principal's token buckets. The buckets are separate so that a worker
// that has exhausted its call rate can still renew and settle the messages that it holds.
type Budget int

// The budgets of a principal.
const (
	// CallBudget refills at the principal's rate.
	CallBudget Budget = iota
	// These budgets refill at leaseRateFactor times the principal's rate, or at minLeaseRate tokens
	// per second if that is higher.
	RenewBudget
	SettleBudget
	streamRequestBudget
	budgetCount

	leaseRateFactor, minLeaseRate = 10, api.MaxClaimMessages
)

func budgetOf(a Action) Budget {
	switch a {
	case ActRenew:
		return RenewBudget
	case ActSettle:
		return SettleBudget
	default:
		return CallBudget
	}
}

// Slot is a kind of long-running call whose concurrency is limited per principal.
type Slot int

// The kinds of slot: a waiting call, or an open stream.
const (
	WaiterSlot Slot = iota
	StreamSlot
	slotCount
)

// minSweepSize is the smallest number of tracked principals at which principalLimits starts to
// remove idle ones.
const minSweepSize = 1024

// principalLimits enforces auth.Limits. It tracks usage by principal name, so replacing or
// reloading a principal's credentials does not reset its usage.
type principalLimits struct {
	defaults auth.Limits
	now      func() time.Time

	mu     sync.Mutex
	byName map[string]*usage
	// sweepAt is the size of byName that triggers the next removal of idle principals.
	sweepAt int
}

// usage is one principal's consumption of its limits.
type usage struct {
	buckets [budgetCount]*rate.Limiter // nil until first used
	open    [slotCount]int
}

// idle reports whether u is equivalent to a new usage, and can therefore be discarded.
func (u *usage) idle(now time.Time) bool {
	for _, b := range u.buckets {
		if b != nil && b.TokensAt(now) < float64(b.Burst()) {
			return false
		}
	}
	return u.open == [slotCount]int{}
}

// usageOf returns a principal's entry, creating it if necessary. l.mu must be held.
func (l *principalLimits) usageOf(name string) *usage {
	u := l.byName[name]
	if u == nil {
		if len(l.byName) >= l.sweepAt {
			now := l.now()
			maps.DeleteFunc(l.byName, func(_ string, u *usage) bool { return u.idle(now) })
			l.sweepAt = max(minSweepSize, 2*len(l.byName))
		}
		u = &usage{}
		l.byName[name] = u
	}
	return u
}

// bucket returns one of p's token buckets, or nil if p has no rate limit. The burst size equals the
// number of tokens added per second.
func (l *principalLimits) bucket(p *auth.Principal, b Budget) *rate.Limiter {
	limit := rate.Limit(cmp.Or(p.Limits.Rate, l.defaults.Rate))
	if limit <= 0 {
		return nil
	}
	if b >= RenewBudget {
		limit = max(leaseRateFactor*limit, minLeaseRate)
	}
	burst := int(min(math.Ceil(float64(limit)), math.MaxInt32))
	l.mu.Lock()
	defer l.mu.Unlock()
	u := l.usageOf(p.Name)
	if u.buckets[b] == nil {
		u.buckets[b] = rate.NewLimiter(limit, burst)
	} else if u.buckets[b].Limit() != limit {
		u.buckets[b].SetLimitAt(l.now(), limit)
		u.buckets[b].SetBurstAt(l.now(), burst)
	}
	return u.buckets[b]
}

// allow takes a token from one of p's buckets. If the bucket is empty, it returns an error that
// says when the next token is due.
func (l *principalLimits) allow(p *auth.Principal, b Budget) *api.Error {
	bucket := l.bucket(p, b)
	if bucket == nil || bucket.AllowN(l.now(), 1) {
		return nil
	}
	err := api.Errorf(api.ReasonPrincipalLimit, "principal %q exceeded its limit of %v calls per second; nothing changed; "+
		"retry later, use batch requests, or raise the principal's limit or --principal-rate", p.Name, bucket.Limit())
	seconds := (1 - bucket.TokensAt(l.now())) / float64(bucket.Limit())
	err.RetryAfter = max(time.Millisecond, time.Duration(min(seconds, time.Hour.Seconds())*float64(time.Second)))
	return err.With("limit", "rate")
}

// wait takes a token from one of p's buckets. If the bucket is empty, it blocks until a token is
// due or ctx ends. A nil principal has no limit.
func (l *principalLimits) wait(ctx context.Context, p *auth.Principal, b Budget) {
	if p == nil {
		return
	}
	// Limiter.Wait is unsuitable. If the next token is due after ctx's deadline, it fails at once
	// instead of blocking until ctx ends.
	if bucket := l.bucket(p, b); bucket != nil {
		token := bucket.ReserveN(l.now(), 1)
		if delay := token.DelayFrom(l.now()); delay > 0 && retry.Sleep(ctx, delay) != nil {
			token.CancelAt(l.now())
		}
	}
}

// acquire increments p's number of waiting calls or open streams, depending on kind. It returns an
// error instead if p has reached its limit.
func (l *principalLimits) acquire(p *auth.Principal, kind Slot) *api.Error {
	limit := cmp.Or(p.Limits.Waiters, l.defaults.Waiters)
	name := "waiters"
	what := "waiting calls"
	if kind == StreamSlot {
		limit = cmp.Or(p.Limits.Streams, l.defaults.Streams)
		name = "streams"
		what = "open streams"
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	u := l.usageOf(p.Name)
	if limit > 0 && u.open[kind] >= limit {
		return api.Errorf(api.ReasonPrincipalLimit, "principal %q reached its limit of %d %s; retry later, or raise the principal's limit or --principal-%s",
			p.Name, limit, what, name).With("limit", name)
	}
	u.open[kind]++
	return nil
}

// release undoes a successful acquire.
func (l *principalLimits) release(p *auth.Principal, kind Slot) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.byName[p.Name].open[kind]--
}

// WaiterAllowance returns how many waiting calls the operator has allowed the principal of ctx, which
// overrides its share of them.
func (ac *Control) WaiterAllowance(ctx context.Context) int64 {
	p := gate.From(ctx).Principal
	if p == nil {
		return 0
	}
	waiters := cmp.Or(p.Limits.Waiters, ac.limits.defaults.Waiters)
	if waiters == auth.Unlimited {
		return math.MaxInt64
	}
	return int64(waiters)
}

// OverShare records that the operation of ctx was refused because its principal holds its share of
// the named resource.
func (ac *Control) OverShare(ctx context.Context, limit string) {
	if u := gate.From(ctx); u.Principal != nil {
		ac.Refused(ctx, u.Principal, u.Action, limit)
	}
}

// refuseConnection records and returns the error for a storage call that exceeded its principal's
// share. The message omits the name, because principals that share a queue also share its counts
// and claim statements, and so their errors.
func (ac *Control) refuseConnection(ctx context.Context) error {
	const limit = "database_connections"
	ac.OverShare(ctx, limit)
	err := api.Errorf(api.ReasonPrincipalLimit, "waited %v for a database connection because the principal's other calls hold its share; "+
		"nothing changed; retry later, make fewer calls at once or raise --max-conns", ac.gate.Wait).With("limit", limit)
	if gate.From(ctx).HoldsClaims {
		// Workers retry this error even for one item of a batch, and it does not end a stream. The
		// call has lost to the principal's own calls, which says nothing about the database.
		return &storage.CauseError{Err: storage.ErrLostRace, Cause: err.Message}
	}
	return err
}

// Quotas returns p's limits on queues and messages. The defaults apply only to a tenant, which
// is any principal that does not manage all queues.
func (ac *Control) Quotas(p *auth.Principal) (l auth.Limits, tenant bool) {
	if p == nil {
		return l, false
	}
	l = p.Limits
	if slices.ContainsFunc(p.Grants, func(g auth.Grant) bool { return g.Pattern == "*" && g.Role != auth.Producer && AddsMessages(g) }) {
		return l, false
	}
	l.Queues = cmp.Or(l.Queues, ac.cfg.PrincipalLimits.Queues)
	l.Messages = cmp.Or(l.Messages, ac.cfg.PrincipalLimits.Messages)
	return l, true
}

// AddsMessages reports whether a grant lets its holder add messages to a queue.
func AddsMessages(g auth.Grant) bool { return g.Role != auth.Worker && g.Role != auth.Observer }

// OverQuota returns err. If err is a refusal at a principal's quota, it first records it.
func (ac *Control) OverQuota(ctx context.Context, c *Caller, queue string, err error) error {
	if refusal, ok := errors.AsType[*api.Error](err); ok && refusal.Metadata["limit"] != "" {
		ac.auditLog.countRefusal(c.Payer(), refusal.Metadata["limit"])
		ac.auditLog.rejected(ctx, c.Payer(), rules[c.action].name, queue, api.ReasonPrincipalLimit, refusal.Message)
	}
	return err
}

// AllowCall counts one call toward p's rate limit, and returns an error if it exceeds the limit.
func (ac *Control) AllowCall(p *auth.Principal) *api.Error { return ac.limits.allow(p, CallBudget) }

// ThrottleStreamRequest blocks until p's rate limit allows another request on a stream, or ctx ends.
func (ac *Control) ThrottleStreamRequest(ctx context.Context, p *auth.Principal) {
	ac.limits.wait(ctx, p, streamRequestBudget)
}
