package storagetest

import (
	"context"
	"crypto/sha256"
	"fmt"
	"maps"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

const (
	// lease is the default lease duration in tests.
	lease = 30 * time.Second
	// maxLease is the longest lease that test queues allow.
	maxLease = 12 * time.Hour
	// hangTimeout limits waits for events that must happen. Only a failing test reaches it.
	hangTimeout = 90 * time.Second
	// pollEvery is the interval for polling a condition.
	pollEvery = 5 * time.Millisecond
)

// fixture is a database and its clock, shared by all of the tests in one section of the suite.
type fixture struct {
	in   *Instance
	caps storage.Capabilities
	// second is another store on the same database.
	second storage.Store
	// tick is the resolution of the database clock.
	tick time.Duration
	// now is the time that the tests last set on the database clock, or zero on the real clock.
	now    time.Time
	queues int
	// claimed holds the storage.GroupRef of each group with a claim that sweepStep has yet to report.
	claimed sync.Map
}

func newFixture(t *testing.T, b Backend, testClock bool) *fixture {
	t.Helper()
	in := b.New(t, testClock)
	f := &fixture{in: in, caps: in.Store.Capabilities(), second: in.OpenReplica(t)}
	require.Positive(t, f.caps.ClockTick, "Capabilities.ClockTick")
	require.NotEmpty(t, f.caps.Name, "Capabilities.Name")
	f.tick = f.caps.ClockTick
	if testClock {
		require.NotNil(t, in.SetClock, "Instance.SetClock is required with testClock")
		// Set the database clock three hours ahead, so that tests fail if a backend uses time.Now
		// instead of the database time (C5). Use whole milliseconds, which every backend stores
		// exactly.
		host := time.Now()
		f.now = host.UTC().Add(3 * time.Hour).Truncate(time.Millisecond)
		in.SetClock(t, f.now)
	}
	return f
}

// env is one test's environment: its own queue in a shared database, and two stores that act as
// separate replicas.
type env struct {
	*fixture

	stage          stage
	store, replica storage.Store
	queue          storage.Queue
}

func (f *fixture) env(t *testing.T, s stage) *env {
	t.Helper()
	e := &env{fixture: f, stage: s, store: s.restrict(t, f.in.Store), replica: s.restrict(t, f.second)}
	if f.settable() {
		e.advance(t, time.Second)
	}
	if s >= stageQueues {
		e.queue = e.newQueue(t, settings())
	}
	return e
}

func (f *fixture) settable() bool { return !f.now.IsZero() }

// settings returns the default queue settings for tests.
func settings() storage.QueueSettings {
	return storage.QueueSettings{
		DefaultLease: lease,
		MinLease:     time.Millisecond,
		MaxLease:     maxLease,
		MaxAttempts:  20,
		Retry: storage.RetryPolicy{
			Min: time.Second, Max: time.Hour, Multiplier: 2, Jitter: 0,
		},
		Ordering:           storage.OrderingSkipDead,
		CompletedRetention: time.Hour,
	}
}

func (e *env) newQueue(t *testing.T, s storage.QueueSettings) storage.Queue {
	t.Helper()
	e.queues++
	q, err := e.store.CreateQueue(t.Context(), fmt.Sprintf("queue-%d", e.queues), s, 0)
	require.NoError(t, err, "create queue")
	return q
}

// withQueue returns a copy of e that uses q.
func (e *env) withQueue(q storage.Queue) *env {
	other := *e
	other.queue = q
	return &other
}

// withStore returns a copy of e that uses s.
func (e *env) withStore(s storage.Store) *env {
	other := *e
	other.store = s
	return &other
}

// advance adds d, which may be negative, to the database clock. It fails the test if the database
// uses the real clock.
func (f *fixture) advance(t *testing.T, d time.Duration) {
	t.Helper()
	require.True(t, f.settable(), "this test needs the settable clock")
	f.now = f.now.Add(d)
	f.in.SetClock(t, f.now)
}

// advanceTo moves the database clock forward to the given time.
func (f *fixture) advanceTo(t *testing.T, to time.Time) {
	t.Helper()
	require.False(t, to.Before(f.now), "the clock must not move backward")
	f.advance(t, to.Sub(f.now))
}

// waitClock returns once the database clock has reached the given time. If the test controls the
// clock, waitClock advances it. Otherwise, waitClock polls.
func (e *env) waitClock(t *testing.T, until time.Time) {
	t.Helper()
	if e.settable() {
		if until.After(e.now) {
			e.advanceTo(t, until)
		}
		return
	}
	eventually(t, "the database clock reaches "+until.String(), func() bool {
		now, err := e.store.Now(t.Context())
		require.NoError(t, err)
		return !now.Before(until)
	})
}

// eventually polls ok until it returns true. Unlike require.Eventually, it calls ok on the test
// goroutine, so ok may use require.
func eventually(t *testing.T, what string, ok func() bool) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	ticker := time.NewTicker(pollEvery)
	defer ticker.Stop()
	for !ok() {
		require.NoError(t, ctx.Err(), "timed out waiting for: %s", what)
		<-ticker.C
	}
}

// message returns a default message for the test queue, with mods applied.
func (e *env) message(mods ...func(*storage.NewMessage)) storage.NewMessage {
	m := storage.NewMessage{QueueID: e.queue.ID, Payload: []byte("payload")}
	for _, mod := range mods {
		mod(&m)
	}
	if m.WireBytes == 0 {
		m.WireBytes = int64(len(m.Payload)) + 50
	}
	return m
}

func priority(p int32) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) { m.Priority = p }
}

func delay(d time.Duration) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) { m.Delay = d }
}

func payload(b []byte) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) { m.Payload = b }
}

func maxAttempts(n int32) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) { m.MaxAttempts = n }
}

// idempotent sets the idempotency key, and sets the content hash to the hash of content.
func idempotent(key, content string) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) {
		m.IdempotencyKey = key
		m.ContentHash = sha256.Sum256([]byte(content))
	}
}

// enqueue inserts messages in one call and asserts that none is a duplicate.
func (e *env) enqueue(t *testing.T, ms ...storage.NewMessage) []storage.Ref {
	t.Helper()
	res, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms})
	require.NoError(t, err, "enqueue")
	require.Len(t, res.Items, len(ms), "one result per message")
	refs := make([]storage.Ref, len(ms))
	for i, item := range res.Items {
		require.Equal(t, storage.EnqueueInserted, item.Status)
		require.Equal(t, ms[i].QueueID, item.Ref.QueueID)
		refs[i] = item.Ref
	}
	return refs
}

func (e *env) enqueueOne(t *testing.T, mods ...func(*storage.NewMessage)) storage.Ref {
	t.Helper()
	return e.enqueue(t, e.message(mods...))[0]
}

// enqueueN inserts n identical messages in one call.
func (e *env) enqueueN(t *testing.T, n int, mods ...func(*storage.NewMessage)) []storage.Ref {
	t.Helper()
	ms := make([]storage.NewMessage, n)
	for i := range ms {
		ms[i] = e.message(mods...)
	}
	return e.enqueue(t, ms...)
}

// call builds a Claim request for up to n messages with lease duration d.
func call(worker string, n int, d time.Duration) storage.ClaimCall {
	return storage.ClaimCall{Max: n, Lease: d, WorkerID: worker}
}

// claimResult calls Claim on the test queue and validates the result.
func (e *env) claimResult(t *testing.T, p storage.ClaimParams) storage.ClaimResult {
	t.Helper()
	p.QueueID = e.queue.ID
	res, err := e.store.Claim(t.Context(), p)
	require.NoError(t, err, "claim")
	e.checkClaim(t, p, res)
	e.noteClaimed(res)
	return res
}

// checkClaim asserts the invariants of every claim result (C4, C5, C7).
func (e *env) checkClaim(t require.TestingT, p storage.ClaimParams, res storage.ClaimResult) {
	if h, ok := t.(interface{ Helper() }); ok {
		h.Helper()
	}
	require.Len(t, res.Calls, len(p.Calls), "one result per call")
	e.checkNow(t, res.Now)
	tokens := map[storage.Token]bool{}
	refs := map[storage.Ref]bool{}
	for i, out := range res.Calls {
		c := p.Calls[i]
		if out.Status != storage.ClaimServed {
			continue
		}
		if limit := e.queue.MaxAttemptDuration; limit > 0 {
			c.Lease = min(c.Lease, limit)
		}
		require.LessOrEqual(t, len(out.Messages), c.Max, "C7: at most Max")
		for _, m := range out.Messages {
			require.Equal(t, p.QueueID, m.Message.Ref.QueueID, "C6: message from another queue")
			require.NotZero(t, m.Token, "C4: a token")
			require.False(t, tokens[m.Token], "C4: duplicate token")
			require.False(t, refs[m.Message.Ref], "C1: duplicate message")
			tokens[m.Token], refs[m.Message.Ref] = true, true
			require.Equal(t, storage.StateProcessing, m.Message.State)
			require.Equal(t, c.WorkerID, m.Message.WorkerID)
			require.Positive(t, m.Message.Attempt)
			require.Nil(t, m.Message.FailedAttempts, "S16: a claim carries no history")
			if e.settable() {
				sameTime(t, e.now.Add(c.Lease), m.Message.LeaseEnd, "C5: lease end = clock + lease")
				sameTime(t, e.now, m.Message.ClaimTime, "S15: claim time")
			} else {
				require.WithinDuration(t, res.Now.Add(c.Lease), m.Message.LeaseEnd, 5*time.Second, "C5")
			}
		}
	}
}

// checkNow asserts that a result's Now field holds the database time.
func (e *env) checkNow(t require.TestingT, now time.Time) {
	if h, ok := t.(interface{ Helper() }); ok {
		h.Helper()
	}
	if e.settable() {
		require.True(t, e.now.Equal(now), "Now is the database clock: want %v, got %v", e.now, now)
		return
	}
	require.False(t, now.IsZero(), "Now is set")
}

// claimN claims up to n messages with the default worker and lease.
func (e *env) claimN(t *testing.T, n int) []storage.Claimed {
	t.Helper()
	return e.claimAs(t, "worker", n, lease)
}

func (e *env) claimAs(t *testing.T, worker string, n int, d time.Duration) []storage.Claimed {
	t.Helper()
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call(worker, n, d)}})
	require.Equal(t, storage.ClaimServed, res.Calls[0].Status)
	return res.Calls[0].Messages
}

// claimOne claims one message and fails the test if none is ready.
func (e *env) claimOne(t *testing.T) storage.Claimed {
	t.Helper()
	return e.claimOneAs(t, "worker", lease)
}

func (e *env) claimOneAs(t *testing.T, worker string, d time.Duration) storage.Claimed {
	t.Helper()
	got := e.claimAs(t, worker, 1, d)
	require.Len(t, got, 1, "one message is claimable")
	return got[0]
}

// requireEmptyClaim asserts that a claim returns no messages and writes nothing.
func (e *env) requireEmptyClaim(t *testing.T) {
	t.Helper()
	e.requireUnchanged(t, func() { require.Empty(t, e.claimN(t, 10), "nothing is claimable") })
}

// requireUnchanged runs the given function and asserts that the database contents did not change.
func (e *env) requireUnchanged(t *testing.T, do func()) {
	t.Helper()
	before := e.in.Dump(t)
	do()
	require.Equal(t, before, e.in.Dump(t), "the database must not change")
}

// liveRow returns an unfinished message's columns, failing the test if there is no such row.
func (e *env) liveRow(t *testing.T, ref storage.Ref) map[string]string {
	t.Helper()
	row := e.in.Row(t, ref)
	require.NotEmpty(t, row, "no live row for %v", ref)
	return maps.Clone(row)
}

func (e *env) get(t *testing.T, ref storage.Ref) storage.Message {
	t.Helper()
	m, err := e.store.GetMessage(t.Context(), ref, true)
	require.NoError(t, err, "get message %v", ref)
	return m
}

func (e *env) settle(t *testing.T, items ...storage.Settlement) []storage.Settled {
	t.Helper()
	res, err := e.store.Settle(t.Context(), storage.SettleParams{Items: items})
	require.NoError(t, err, "settle")
	require.Len(t, res.Items, len(items), "one result per settlement")
	e.checkNow(t, res.Now)
	return res.Items
}

func (e *env) renew(t *testing.T, items ...storage.Renewal) []storage.Renewed {
	t.Helper()
	res, err := e.store.Renew(t.Context(), storage.RenewParams{Items: items})
	require.NoError(t, err, "renew")
	require.Len(t, res.Items, len(items), "one result per renewal")
	e.checkNow(t, res.Now)
	return res.Items
}

func (e *env) unclaim(t *testing.T, p storage.UnclaimParams) int {
	t.Helper()
	p.QueueID = e.queue.ID
	res, err := e.store.Unclaim(t.Context(), p)
	require.NoError(t, err, "unclaim")
	e.checkNow(t, res.Now)
	return res.Unclaimed
}

// settlement builds a request that settles claim c with the given action. It fills in a sample
// result, delay or error to suit the action.
func settlement(c storage.Claimed, a storage.Action) storage.Settlement {
	return settlementOf(c.Message.Ref, c.Token, a)
}

func settlementOf(ref storage.Ref, token storage.Token, a storage.Action) storage.Settlement {
	s := storage.Settlement{Ref: ref, Token: token, Action: a}
	switch a {
	case storage.ActionComplete:
		s.Result = []byte("result")
	case storage.ActionRetry:
		s.HasDelay, s.Delay, s.Error = true, 7*time.Second, "try again"
	case storage.ActionDeadLetter:
		s.Error, s.ReasonCode = "permanent failure", "rejected"
	case storage.ActionRelease:
		s.Delay = 3 * time.Second
	case storage.ActionRevoke: // not a worker action
	}
	return s
}

func (e *env) complete(t *testing.T, c storage.Claimed) {
	t.Helper()
	got := e.settle(t, settlement(c, storage.ActionComplete))[0]
	require.Equal(t, storage.ItemApplied, got.Status, "complete is applied")
}

func renewal(c storage.Claimed, d time.Duration) storage.Renewal {
	return storage.Renewal{Ref: c.Message.Ref, Token: c.Token, Lease: d, MaxLease: maxLease}
}

func heldClaims(cs ...storage.Claimed) []storage.HeldClaim {
	hs := make([]storage.HeldClaim, len(cs))
	for i, c := range cs {
		hs[i] = storage.HeldClaim{Ref: c.Message.Ref, Token: c.Token}
	}
	return hs
}

func refsOf(cs []storage.Claimed) []storage.Ref {
	refs := make([]storage.Ref, len(cs))
	for i, c := range cs {
		refs[i] = c.Message.Ref
	}
	return refs
}

// actions lists the four actions with which a worker can settle a claim, and their usual outcomes.
var actions = []struct {
	name    string
	action  storage.Action
	outcome storage.Outcome
}{
	{"complete", storage.ActionComplete, storage.OutcomeCompleted},
	{"retry", storage.ActionRetry, storage.OutcomeRetried},
	{"dead_letter", storage.ActionDeadLetter, storage.OutcomeDead},
	{"release", storage.ActionRelease, storage.OutcomeReleased},
}

// sameTime asserts that got equals want and is in UTC.
func sameTime(t require.TestingT, want, got time.Time, what string) {
	if h, ok := t.(interface{ Helper() }); ok {
		h.Helper()
	}
	require.True(t, want.Equal(got), "%s: want %v, got %v", what, want.UTC(), got.UTC())
	require.Equal(t, time.UTC, got.Location(), "%s is in UTC", what)
}
