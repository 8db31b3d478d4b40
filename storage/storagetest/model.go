package storagetest

import (
	"bytes"
	"context"
	"crypto/sha256"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// modelTests compares random operation sequences with an in-memory model of the contract. On
// failure, rapid prints the seed and a minimized sequence.
func modelTests() []testCase {
	return []testCase{
		{name: "C1_C2_C3_C9_C14_C15_C18_R1_R2_R8_S1_S2_S5_S6_S8_S14_S15_S16_S17_T6_E1_E3_O1_O3_O5_O6_O7_O9_random_operations_against_a_model", clocks: settable, run: randomOperations},
		{name: "G1_G6_G7_F1_F2_F3_F4_F5_F6_F7_DB1_DB4_DB5_random_keys_against_a_model", clocks: settable, run: randomKeys, stage: stageClientTx, needs: capEnqueueTx},
	}
}

const (
	// The test runs up to modelRuns sequences of up to modelSteps operations. It starts no new
	// sequence after modelBudget, so a slow database runs fewer.
	modelRuns  = 80
	modelSteps = 60
)

var modelBudget = need.Size(4*time.Second, 30*time.Second)

func randomOperations(t *testing.T, e *env) {
	stores := []storage.Store{e.store, e.replica}
	checkSequences(t, modelBudget, func(rt *rapid.T) {
		m := newModel(t, rt, e, stores)
		for range drawSteps(rt) {
			m.step()
		}
		m.compareAll()
	})
}

func drawSteps(rt *rapid.T) int { return rapid.IntRange(modelSteps/2, modelSteps).Draw(rt, "steps") }

// modelOp is an operation of a model. Its weight is proportional to its frequency.
type modelOp struct {
	name   string
	weight int
	do     func()
}

// runOne runs a random operation.
func runOne(rt *rapid.T, ops []modelOp) {
	var weighted []int
	for i, op := range ops {
		for range op.weight {
			weighted = append(weighted, i)
		}
	}
	op := ops[rapid.SampledFrom(weighted).Draw(rt, "op")]
	rt.Logf("%s", op.name)
	op.do()
}

func checkSequences(t *testing.T, budget time.Duration, sequence func(*rapid.T)) {
	t.Helper()
	runs, failed := 0, false
	ctx, cancel := context.WithTimeout(t.Context(), budget)
	defer cancel()
	rapid.Check(t, func(rt *rapid.T) {
		// Package rapid has only a global setting for the number of runs, so enforce this test's
		// run and time limits here. After a failure, keep running so that rapid can minimize the
		// sequence.
		if (runs >= modelRuns || ctx.Err() != nil) && !failed {
			return
		}
		runs++
		failed = true // cleared if the sequence passes
		sequence(rt)
		failed = false
	})
	t.Logf("%d sequences", runs)
}

// model is the expected state of one queue.
type model struct {
	t      *testing.T
	rt     *rapid.T
	e      *env
	stores []storage.Store
	paused bool
	limit  int32 // the queue's attempt limit
	order  modelOrder

	messages []*modelMessage
	keys     map[string]*modelMessage
	claims   []*modelClaim // all claims made, oldest first
	calls    map[storage.ClaimID]*modelCall
	serial   int
}

type modelMessage struct {
	ref         storage.Ref
	payload     []byte
	priority    int32
	maxAttempts int32
	inherits    bool  // the limit follows the queue
	limitBase   int32 // attempts before the last redrive
	content     string
	key         string // ordering key
	created     time.Time

	cancel     bool // cancellation requested
	state      storage.State
	attempt    int32
	ready      time.Time
	claim      *modelClaim // current claim, if processing
	leaseEnd   time.Time
	leaseLen   time.Duration
	lastError  string
	reasonCode string
	deadReason storage.DeadReason
	worker     string
	finished   time.Time
	result     []byte
	claimed    time.Time
	failed     []storage.FailedAttempt
}

// modelClaim is the expected state of one claim.
type modelClaim struct {
	m     *modelMessage
	token storage.Token
	// settled is the recorded settlement, or nil.
	settled   *storage.Settled
	action    storage.Action
	unclaimed bool
	revoked   bool
}

type modelCall struct {
	worker    string
	claims    []*modelClaim
	replayed  bool
	unclaimed bool
}

func newModel(t *testing.T, rt *rapid.T, e *env, stores []storage.Store) *model {
	t.Helper()
	s := settings()
	s.MaxAttempts = 4
	s.MaxAttemptDuration = rapid.SampledFrom([]time.Duration{0, 7 * time.Second}).Draw(rt, "max attempt duration")
	s.Retry = storage.RetryPolicy{Min: 2 * time.Second, Max: 10 * time.Second, Multiplier: 2}
	order := newModelOrder(rt)
	s.Ordering = order.mode
	e.advance(t, time.Second)
	return &model{
		t: t, rt: rt, e: e.withQueue(e.newQueue(t, s)), stores: stores, limit: s.MaxAttempts,
		keys: map[string]*modelMessage{}, calls: map[storage.ClaimID]*modelCall{}, order: order,
	}
}

func (m *model) now() time.Time { return m.e.now }

// store picks a random replica.
func (m *model) store() storage.Store {
	return m.stores[rapid.IntRange(0, len(m.stores)-1).Draw(m.rt, "store")]
}

func (m *model) step() {
	runOne(m.rt, []modelOp{
		{"enqueue", 5, m.enqueue},
		{"claim", 6, m.claim},
		{"claim with id", 3, m.claimWithID},
		{"replay claim", 2, m.replayClaim},
		{"unclaim", 2, m.unclaim},
		{"renew", 4, m.renew},
		{"settle", 8, m.settle},
		{"advance", 5, m.advance},
		{"pause or resume", 1, m.pause},
		{"get message", 2, m.getOne},
		{"sweep", 2, m.sweep},
		{"cancel", 2, m.cancelOne},
		{"cancel messages", 1, m.cancelSome},
		{"redrive", 2, m.redriveOne},
		{"reschedule", 3, m.rescheduleOne},
		{"sweep keys", 1, m.sweepKeys},
		{"ordering mode", 1, m.setMode},
		{"attempt limit", 2, m.setLimit},
		{"revoke", 2, m.revokeOne},
		{"check claims", 1, m.checkClaims},
		{"explain", 2, m.explainOne},
	})
	if m.order.needsRepair(m) {
		m.sweepKeys()
	}
}

func (m *model) enqueue() {
	n := rapid.IntRange(1, 4).Draw(m.rt, "messages")
	var ms []storage.NewMessage
	var want []*modelMessage
	reused := false
	expect := make([]storage.EnqueueStatus, n)
	inCall := map[string]*modelMessage{}
	for i := range n {
		m.serial++
		mm := &modelMessage{
			payload:  fmt.Appendf(nil, "payload %d", m.serial),
			priority: rapid.Int32Range(-1, 1).Draw(m.rt, "priority"),
			created:  m.now(), ready: m.now(), maxAttempts: m.limit, inherits: true,
		}
		nm := m.e.message(priority(mm.priority), payload(mm.payload))
		switch rapid.IntRange(0, 3).Draw(m.rt, "when") {
		case 0:
			nm.Delay = time.Duration(rapid.IntRange(1, 10).Draw(m.rt, "delay")) * time.Second
			mm.ready = m.now().Add(nm.Delay)
		case 1:
			nm.AvailableTime = m.now().Add(time.Duration(rapid.IntRange(-5, 5).Draw(m.rt, "at")) * time.Second)
			if nm.AvailableTime.After(m.now()) {
				mm.ready = nm.AvailableTime
			}
		}
		if k := rapid.Int32Range(0, 3).Draw(m.rt, "max attempts"); k > 0 {
			nm.MaxAttempts, mm.maxAttempts = k, k
			mm.inherits = false
		}
		mm.key = m.order.draw(m.rt)
		nm.OrderingKey = mm.key
		expect[i] = storage.EnqueueInserted
		want = append(want, mm)
		if key := rapid.SampledFrom([]string{"", "", "a", "b", "c", "d", "e"}).Draw(m.rt, "key"); key != "" {
			mm.content = rapid.SampledFrom([]string{"x", "x", "x", "y"}).Draw(m.rt, "content")
			nm.IdempotencyKey, nm.ContentHash = key, sha256.Sum256([]byte(mm.content))
			first, ok := m.keys[key]
			if !ok {
				first, ok = inCall[key]
			}
			switch {
			case ok && first.content != mm.content:
				expect[i], reused = storage.EnqueueKeyReused, true
			case ok:
				expect[i] = storage.EnqueueDuplicate
				want[i] = first
			default:
				inCall[key] = mm
			}
		}
		ms = append(ms, nm)
	}
	res, err := m.store().Enqueue(m.t.Context(), storage.EnqueueParams{Messages: ms})
	require.NoError(m.rt, err)
	require.Len(m.rt, res.Items, n)
	m.e.checkNow(m.rt, res.Now)
	for i, item := range res.Items {
		if reused {
			// The batch was rejected, so only the conflicting items have a defined status.
			if expect[i] == storage.EnqueueKeyReused {
				require.Equal(m.rt, storage.EnqueueKeyReused, item.Status, "item %d", i)
			}
			continue
		}
		require.Equal(m.rt, expect[i], item.Status, "item %d", i)
		if item.Status == storage.EnqueueDuplicate {
			require.Equal(m.rt, want[i].ref, item.Ref)
			require.Equal(m.rt, want[i].state, item.State)
			continue
		}
		require.True(m.rt, want[i].ready.Equal(item.ReadyTime), "ready time of item %d", i)
		want[i].ref = item.Ref
		if len(m.messages) > 0 {
			require.Greater(m.rt, item.Ref.Position, m.messages[len(m.messages)-1].ref.Position, "positions must increase")
		}
		m.messages = append(m.messages, want[i])
		m.order.add(m, want[i])
		if key := ms[i].IdempotencyKey; key != "" {
			m.keys[key] = want[i]
		}
	}
}

func (m *model) advance() {
	// Prefer to move the clock to a boundary: a message's ready time or lease end, or one clock
	// tick before it.
	var boundaries []time.Time
	for _, mm := range m.messages {
		for _, at := range []time.Time{mm.ready, mm.leaseEnd} {
			if at.After(m.now()) {
				boundaries = append(boundaries, at, at.Add(-m.e.tick))
			}
		}
	}
	if len(boundaries) > 0 && rapid.Bool().Draw(m.rt, "to a boundary") {
		m.e.advanceTo(m.t, rapid.SampledFrom(boundaries).Draw(m.rt, "moment"))
		return
	}
	m.e.advance(m.t, time.Duration(rapid.IntRange(1, 5000).Draw(m.rt, "ms"))*time.Millisecond)
}

// sweep calls Sweep and compares the result with the model. Sweep must dead-letter a message whose
// lease expired on its last attempt (C18). It must cancel a message that has a cancellation request
// and no unexpired lease (S14).
func (m *model) sweep() {
	if len(m.messages) == 0 {
		return
	}
	refs := make([]storage.Ref, len(m.messages))
	var want, cancelled int
	var moved []*modelMessage
	for i, mm := range m.messages {
		refs[i] = mm.ref
		switch {
		case mm.cancel && (m.expired(mm) || mm.state == storage.StatePending):
			cancelled++
			m.cancelled(mm)
		case m.expired(mm) && mm.maxAttempts > 0 && mm.attempt >= mm.maxAttempts:
			want++
			mm.failed = m.history(mm)
			mm.state, mm.deadReason = storage.StateDead, storage.DeadReasonLeaseExpired
			mm.finished, mm.leaseEnd = m.now(), time.Time{}
			m.order.end(mm)
		default:
			continue
		}
		moved = append(moved, mm)
	}
	for _, mm := range moved {
		m.order.promote(m, mm.key)
	}
	res, err := m.store().Sweep(m.t.Context(), storage.SweepParams{Refs: refs, Limit: len(refs)})
	require.NoError(m.rt, err)
	m.e.checkNow(m.rt, res.Now)
	require.Equal(m.rt, [3]int{want, 0, cancelled}, [3]int{res.Dead, res.Expired, res.Cancelled})
	m.order.requireReady(m, res.Ready)
}

func (m *model) pause() {
	m.paused = rapid.Bool().Draw(m.rt, "paused")
	q, err := m.store().SetPaused(m.t.Context(), m.e.queue.Name, m.paused)
	require.NoError(m.rt, err)
	require.Equal(m.rt, m.paused, q.Paused)
}

func (m *model) setLimit() {
	m.limit = rapid.Int32Range(0, 4).Draw(m.rt, "limit")
	m.e.setAttemptLimit(m.t, m.limit)
}

// nextLimit returns the attempt limit for the next claim of mm (S17).
func (m *model) nextLimit(mm *modelMessage) int32 {
	switch {
	case !mm.inherits:
		return mm.maxAttempts
	case m.limit == 0:
		return 0
	default:
		return max(mm.limitBase+m.limit, mm.attempt+1)
	}
}

func (m *model) getOne() {
	if len(m.messages) == 0 {
		return
	}
	mm := rapid.SampledFrom(m.messages).Draw(m.rt, "message")
	got, err := m.store().GetMessage(m.t.Context(), mm.ref, true)
	require.NoError(m.rt, err)
	m.compare(mm, got)
}

func (m *model) compare(mm *modelMessage, got storage.Message) {
	rt := m.rt
	require.Equal(rt, mm.ref, got.Ref)
	require.Equal(rt, mm.state, got.State, "state of %v", mm.ref)
	require.Equal(rt, mm.attempt, got.Attempt, "attempt of %v", mm.ref)
	limit := mm.maxAttempts
	if mm.state == storage.StatePending {
		limit = m.nextLimit(mm)
	}
	require.Equal(rt, limit, got.MaxAttempts, "attempt limit of %v", mm.ref)
	require.Equal(rt, mm.inherits, got.InheritsLimit)
	require.Equal(rt, mm.priority, got.Priority)
	require.Equal(rt, mm.key, got.OrderingKey)
	require.Equal(rt, mm.state == storage.StatePending && !m.order.head(mm), got.Blocked, "blocked flag of %v", mm.ref)
	require.Equal(rt, mm.payload, got.Payload)
	require.True(rt, mm.created.Equal(got.CreateTime), "create time of %v", mm.ref)
	require.Equal(rt, mm.lastError, got.LastError, "last error of %v", mm.ref)
	require.Equal(rt, mm.reasonCode, got.ReasonCode, "reason code of %v", mm.ref)
	require.Equal(rt, mm.deadReason, got.DeadReason, "dead reason of %v", mm.ref)
	require.True(rt, mm.finished.Equal(got.FinishTime), "finish time of %v: want %v, got %v", mm.ref, mm.finished, got.FinishTime)
	require.True(rt, bytes.Equal(mm.result, got.Result), "result of %v", mm.ref)
	sameTime(rt, mm.claimed, got.ClaimTime, "claim time")
	require.Equal(rt, m.history(mm), got.FailedAttempts, "failed attempts of %v", mm.ref)
	if mm.state == storage.StatePending {
		// If a message waits behind another with the same ordering key and has no remaining delay,
		// the backend may report its create time as its ready time (D20).
		reset := !m.order.head(mm) && !mm.ready.After(m.now()) && got.ReadyTime.Equal(mm.created)
		require.True(rt, reset || mm.ready.Equal(got.ReadyTime), "ready time of %v: want %v, got %v", mm.ref, mm.ready, got.ReadyTime)
	}
	if mm.state == storage.StateProcessing {
		require.Equal(rt, mm.worker, got.WorkerID)
		require.True(rt, mm.leaseEnd.Equal(got.LeaseEnd), "lease end of %v", mm.ref)
	}
}

// compareAll compares every message, and the queue statistics, with the model.
func (m *model) compareAll() {
	got := m.e.withStore(m.store()).list(m.rt, storage.ListMessagesParams{Limit: 7, Payload: true})
	require.Len(m.rt, got, len(m.messages), "messages lost or duplicated")
	var want storage.QueueStats
	for i, mm := range m.messages {
		m.compare(mm, got[len(got)-1-i])
		switch {
		case mm.state == storage.StateCompleted:
			want.Completed++
		case mm.state == storage.StateDead:
			want.Dead++
		case mm.state == storage.StateCancelled:
			// Statistics do not include cancelled messages.
		case mm.state == storage.StatePending && !m.order.head(mm):
			want.Blocked++
		case m.live(mm):
			want.Running++
		case m.expired(mm):
			want.LeaseExpired++
		case mm.ready.After(m.now()) && mm.attempt > 0:
			want.Retrying++
		case mm.ready.After(m.now()):
			want.Scheduled++
		default:
			want.Ready++
		}
	}
	stats, err := m.store().QueueStats(m.t.Context(), m.e.queue.ID, storage.CountOptions{Completed: true})
	require.NoError(m.rt, err)
	stats.OldestBehind = time.Time{}
	stats.AsOf, stats.OldestReady, stats.OldestClaim = time.Time{}, time.Time{}, time.Time{}
	stats.OldestMember = time.Time{}
	require.Equal(m.rt, want, stats)
}
