package storagetest

import (
	"fmt"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/queuebox/queuebox/storage"
)

// keysRetention is the retention period of a keysModel's queues. Only keysModel.retain lets it pass.
const keysRetention = time.Hour

func randomKeys(t *testing.T, e *env) {
	checkSequences(t, modelBudget/2, func(rt *rapid.T) {
		m := newKeysModel(t, rt, e)
		for range drawSteps(rt) {
			m.step()
		}
		for _, q := range m.queues {
			q.removeQueue(t)
		}
	})
}

// keysModel mixes ordering keys, groups, batches and debounce in two queues. Unlike model, it does
// not predict the order of deliveries. It keeps a ledger of every message, which outlasts the
// message, and checks the rules against that ledger after every step.
type keysModel struct {
	t      *testing.T
	rt     *rapid.T
	queues []*env
	// entries is the ledger, oldest first.
	entries []*keysEntry
	batches []*keysBatch
	// deliveries holds the times of each group's deliveries.
	deliveries map[storage.GroupRef][]time.Time
	serial     int
	// idle is set if the current operation has found nothing to work on.
	idle bool
}

// keysEntry is a message or a row of the incoming table, as it was last seen.
type keysEntry struct {
	queue *env
	sent  storage.NewMessage
	// age orders the entries as O10 does.
	age int
	// row is set while the entry is in the incoming table, and stored once it has been a message.
	row    *storage.Incoming
	stored *storage.Message
	// deleted is set once the entry is gone. The state in stored is then the one that counts.
	deleted bool
	// late is set for a row that was committed after its batch had been released. It is never a
	// member (F5), whether it stays or is discarded.
	late bool
	// retried is set once the row has been refused and retried.
	retried bool
	// stillborn is set for a follow-up that inherited a cancelled batch.
	stillborn bool
	claim     *storage.Claimed
}

// keysBatch holds the decisions about a batch.
type keysBatch struct {
	ref                           storage.BatchRef
	released, cancelled, accepted bool
}

func newKeysModel(t *testing.T, rt *rapid.T, e *env) *keysModel {
	t.Helper()
	m := &keysModel{t: t, rt: rt, deliveries: map[storage.GroupRef][]time.Time{}}
	for range 2 {
		s := settings()
		s.MaxAttempts = 3
		s.Ordering = drawMode(rt)
		s.CompletedRetention = keysRetention
		s.DeadRetention = keysRetention
		s.PerGroup.MaxInFlight = rapid.SampledFrom([]int32{1, 2, 0}).Draw(rt, "in flight")
		s.PerGroup.MaxClaimsPerSecond = rapid.SampledFrom([]float64{0, 0, 0.3, 2}).Draw(rt, "rate")
		m.queues = append(m.queues, e.withQueue(e.newQueue(t, s)))
	}
	m.addBatch()
	return m
}

// step runs one operation that has something to work on, and then checks the rules.
func (m *keysModel) step() {
	ops := []modelOp{
		{"settle", 24, m.settle},
		{"claim", 9, m.claim},
		{"enqueue", 5, m.enqueue},
		{"redrive", 4, m.redrive},
		{"retry or discard a row", 3, m.resolve},
		{"commit rows", 2, m.commitRows},
		{"ingest", 6, m.ingest},
		{"advance", 3, m.advance},
		{"sweep", 6, m.sweep},
		{"take a claim away", 2, m.takeClaim},
		{"cancel", 2, m.cancel},
		{"purge", 2, m.purge},
		{"reschedule", 1, m.reschedule},
		{"pause or resume a group", 1, m.pause},
		{"mark a batch", 1, m.mark},
		{"retain", 1, m.retain},
	}
	for range 10 {
		m.idle = false
		runOne(m.rt, ops)
		if !m.idle {
			break
		}
	}
	m.check()
}

func (m *keysModel) now() time.Time { return m.queues[0].now }

// oneIn is true about once in n draws.
func (m *keysModel) oneIn(n int, label string) bool {
	return rapid.IntRange(1, n).Draw(m.rt, label) == n
}

// on returns the environment of a queue on a random replica.
func (m *keysModel) on(q *env) *env {
	if m.oneIn(2, "replica") {
		return q.withStore(q.replica)
	}
	return q
}

// drawQueue prefers the first queue, so that its messages meet.
func (m *keysModel) drawQueue() *env {
	if m.oneIn(4, "other queue") {
		return m.queues[1]
	}
	return m.queues[0]
}

func (m *keysModel) queueOf(id int64) *env {
	return m.queues[slices.IndexFunc(m.queues, func(q *env) bool { return q.queue.ID == id })]
}

func (m *keysModel) addBatch() {
	m.batches = append(m.batches, &keysBatch{ref: m.drawQueue().batch(fmt.Sprint("batch ", len(m.batches)))})
}

// drawBatch picks a recent batch, and makes sure that the latest is open.
func (m *keysModel) drawBatch() *keysBatch {
	if last := m.batches[len(m.batches)-1]; last.released || last.cancelled || m.oneIn(5, "new batch") {
		m.addBatch()
	}
	return m.batches[max(0, len(m.batches)-rapid.SampledFrom([]int{1, 1, 1, 2}).Draw(m.rt, "batch"))]
}

func (m *keysModel) batchOf(queueID int64, key string) *keysBatch {
	for _, b := range m.batches {
		if b.ref.QueueID == queueID && b.ref.Key == key {
			return b
		}
	}
	return nil
}

// drawEntry picks an entry that still exists and matches, or returns nil.
func (m *keysModel) drawEntry(matches func(*keysEntry) bool) *keysEntry {
	found := slices.DeleteFunc(slices.Clone(m.entries), func(x *keysEntry) bool { return x.deleted || !matches(x) })
	if len(found) == 0 {
		m.idle = true
		return nil
	}
	return found[rapid.IntRange(0, len(found)-1).Draw(m.rt, "entry")]
}

func inState(states ...storage.State) func(*keysEntry) bool {
	return func(x *keysEntry) bool { return x.stored != nil && slices.Contains(states, x.stored.State) }
}

func (x *keysEntry) hasStatus(now time.Time, statuses ...storage.Status) bool {
	return x.stored != nil && slices.Contains(statuses, x.stored.StatusAt(now))
}

func (m *keysModel) drawMessage() *keysEntry {
	m.serial++
	x := &keysEntry{queue: m.drawQueue(), age: m.serial}
	var awaited *keysBatch
	if m.oneIn(4, "callback") {
		awaited = m.batches[rapid.IntRange(0, len(m.batches)-1).Draw(m.rt, "awaited batch")]
		x.queue = m.queueOf(awaited.ref.QueueID)
	}
	n := x.queue.row("", "x", idempotent(fmt.Sprint(m.serial), ""))
	if awaited != nil {
		n.AfterBatch = awaited.ref.Key
		n.RequireSuccess = m.oneIn(2, "require success")
	} else {
		n.OrderingKey = rapid.SampledFrom([]string{"", "k", "", "k", "l"}).Draw(m.rt, "ordering key")
		n.ReplacePending = n.OrderingKey != "" && !m.oneIn(4, "no version")
	}
	n.GroupKey = rapid.SampledFrom([]string{"g", "", "g", "h"}).Draw(m.rt, "group")
	n.DefaultGroup = n.GroupKey == "" && n.OrderingKey == "" && x.queue.queue.HasDefaultGroup()
	if b := m.drawBatch(); b != awaited && !n.ReplacePending && !m.oneIn(3, "no batch") {
		n.Batch = b.ref
	}
	n.Delay = rapid.SampledFrom([]time.Duration{0, 0, 0, 2 * time.Second}).Draw(m.rt, "delay")
	x.sent = n
	return x
}

func (m *keysModel) drawMessages() (xs []*keysEntry) {
	for range rapid.IntRange(1, 3).Draw(m.rt, "messages") {
		xs = append(xs, m.drawMessage())
	}
	return xs
}

func (m *keysModel) request(xs []*keysEntry) (ms []storage.NewMessage) {
	for _, x := range xs {
		m.rt.Logf("  %v", x)
		ms = append(ms, x.sent)
	}
	return ms
}

func (x *keysEntry) String() string {
	n := &x.sent
	return fmt.Sprintf("message %d (queue %s, key %q, group %q, %+v)", x.age, n.Queue, n.OrderingKey, n.GroupKey, n.Flow())
}

// ingestKeys ingests the committed rows of the entries' ordering keys, as a server does first (O10).
func (m *keysModel) ingestKeys(xs []*keysEntry) {
	for _, x := range xs {
		// A retry can come just after that ingestion.
		waits := func(o *keysEntry) bool { return o.row != nil && o.row.Refusal == "" && !o.retried && o.sameKey(x) }
		if slices.ContainsFunc(m.entries, waits) {
			m.ingestAll(x.queue, x.queue.keyPage(100, x.sent.OrderingKey))
			m.check()
		}
	}
}

// refused reports whether a batch must refuse a request (F4, F5).
func (m *keysModel) refused(xs []*keysEntry) bool {
	return slices.ContainsFunc(xs, func(x *keysEntry) bool {
		joined := m.batchOf(x.sent.Batch.QueueID, x.sent.Batch.Key)
		if joined != nil && (joined.released || joined.cancelled) && !x.sent.BatchInherited {
			return true
		}
		awaited := m.batchOf(x.sent.QueueID, x.sent.AfterBatch)
		return awaited != nil && (awaited.cancelled || !slices.ContainsFunc(slices.Concat(m.entries, xs), awaited.has))
	})
}

func (b *keysBatch) has(x *keysEntry) bool { return x.sent.Batch == b.ref }

func (m *keysModel) enqueue() {
	xs := m.drawMessages()
	m.ingestKeys(xs)
	items := m.on(m.queues[0]).enqueueResult(m.t, m.request(xs)...)
	refused := slices.ContainsFunc(items, func(item storage.Enqueued) bool {
		return item.Status == storage.EnqueueBatchClosed || item.Status == storage.EnqueueBatchUnknown
	})
	require.Equal(m.rt, m.refused(xs), refused, "F4, F5: refusal")
	if !refused {
		m.entries = append(m.entries, xs...)
	}
}

func (m *keysModel) commitRows() {
	xs := m.drawMessages()
	for _, x := range xs {
		if m.oneIn(3, "too large") {
			x.sent.Payload = []byte("too large")
		}
		b := m.batchOf(x.sent.Batch.QueueID, x.sent.Batch.Key)
		x.late = b != nil && b.released
	}
	m.queues[0].commitRows(m.t, m.request(xs)...)
	m.entries = append(m.entries, xs...)
}

func (m *keysModel) ingestAll(q *env, p storage.IngestParams) {
	if !m.oneIn(3, "raised limit") {
		p.MaxPayloadBytes = smallPage().MaxPayloadBytes
	}
	// A version can make a refused row wait again.
	for calls := 0; ; calls++ {
		require.Less(m.rt, calls, 100, "ingestion makes no progress")
		res := m.on(q).ingestWith(m.t, p)
		if !res.Left && res.Inserted == 0 {
			return
		}
	}
}

func (m *keysModel) ingest() {
	x := m.drawEntry(func(x *keysEntry) bool { return x.row != nil && x.row.Refusal == "" })
	if x == nil {
		return
	}
	p := IngestPage(100)
	p.Rows.Queue = x.sent.Queue
	m.ingestAll(x.queue, p)
}

func (m *keysModel) resolve() {
	x := m.drawEntry(func(x *keysEntry) bool { return x.row != nil && x.row.Refusal != "" })
	if x == nil {
		return
	}
	p := storage.RefusedParams{
		Rows:    storage.IncomingFilter{Queue: x.sent.Queue, Refused: true, IdempotencyKey: x.sent.IdempotencyKey, Limit: 100},
		Discard: m.oneIn(2, "discard"),
	}
	res, err := m.on(x.queue).store.ResolveRefused(m.t.Context(), p)
	require.NoError(m.rt, err)
	require.Equal(m.rt, 1, res.Count)
	x.retried = true
	if p.Discard {
		x.deleted = true
		x.row = nil
	}
}

func (m *keysModel) claim() {
	// Without a target, the claim still runs, and must find nothing.
	target := m.drawEntry(func(x *keysEntry) bool { return x.hasStatus(m.now(), storage.StatusReady, storage.StatusLeaseExpired) })
	q := m.drawQueue()
	if target != nil {
		q = target.queue
	}
	leaseLength := rapid.SampledFrom([]time.Duration{lease, 2 * time.Second}).Draw(m.rt, "lease")
	for _, c := range m.on(q).claimAs(m.t, "worker", rapid.SampledFrom([]int{10, 1, 2}).Draw(m.rt, "max"), leaseLength) {
		x := m.entryOf(c.Message.Ref)
		m.rt.Logf("  %v", x)
		m.checkDelivery(x, &c.Message)
		x.claim = &c
		m.idle = false
	}
}

// drawClaimed picks a message with a live lease, or returns nil.
func (m *keysModel) drawClaimed() *keysEntry {
	return m.drawEntry(func(x *keysEntry) bool { return x.hasStatus(m.now(), storage.StatusRunning) })
}

func (m *keysModel) settle() {
	x := m.drawClaimed()
	if x == nil {
		return
	}
	s := storage.Settlement{Ref: x.stored.Ref, Token: x.claim.Token, HasDelay: true}
	s.Action = rapid.SampledFrom([]storage.Action{
		storage.ActionComplete, storage.ActionDeadLetter, storage.ActionComplete, storage.ActionRetry, storage.ActionRelease,
	}).Draw(m.rt, "action")
	m.rt.Logf("  %v", x)
	var followUps []*keysEntry
	switch {
	case s.Action == storage.ActionRetry || s.Action == storage.ActionRelease:
		s.Delay = rapid.SampledFrom([]time.Duration{0, 2 * time.Second}).Draw(m.rt, "delay")
	case s.Action == storage.ActionComplete && m.oneIn(4, "follow-ups"):
		followUps = m.drawFollowUps(x)
		m.ingestKeys(followUps)
		s.FollowUps = m.request(followUps)
	}
	got := m.on(x.queue).settle(m.t, s)[0]
	if m.refused(followUps) {
		require.Contains(m.rt, []storage.ItemStatus{storage.ItemBatchClosed, storage.ItemBatchUnknown}, got.Status)
		return
	}
	require.Equal(m.rt, storage.ItemApplied, got.Status)
	m.entries = append(m.entries, followUps...)
}

func (m *keysModel) drawFollowUps(parent *keysEntry) []*keysEntry {
	xs := m.drawMessages()
	b := m.batchOf(parent.sent.Batch.QueueID, parent.sent.Batch.Key)
	for _, x := range xs {
		if b != nil && x.sent.AfterBatch == "" && !x.sent.ReplacePending && !m.oneIn(3, "names its batch") {
			x.sent.Batch = b.ref
			x.sent.BatchInherited = true
			x.stillborn = b.cancelled
		}
	}
	return xs
}

func (m *keysModel) takeClaim() {
	x := m.drawClaimed()
	switch {
	case x == nil:
	case m.oneIn(2, "unclaim"):
		m.on(x.queue).unclaim(m.t, storage.UnclaimParams{Claims: heldClaims(*x.claim)})
	default:
		m.on(x.queue).revoke(m.t, x.stored.Ref, m.oneIn(2, "refund"))
	}
}

func (m *keysModel) advance() {
	d := rapid.SampledFrom([]time.Duration{2 * time.Second, 300 * time.Millisecond, lease}).Draw(m.rt, "time")
	m.queues[0].advance(m.t, d)
}

func (m *keysModel) sweep() {
	res, err := m.on(m.queues[0]).store.Sweep(m.t.Context(), storage.SweepParams{Limit: 1000})
	require.NoError(m.rt, err)
	m.idle = len(res.Swept) == 0
}

func (m *keysModel) retain() {
	m.queues[0].advance(m.t, keysRetention+time.Second)
	m.on(m.queues[0]).retainAll(m.t)
}

func (m *keysModel) cancel() {
	x := m.drawEntry(inState(storage.StatePending, storage.StateProcessing))
	switch {
	case x == nil:
	case m.oneIn(2, "in bulk"):
		m.on(x.queue).cancelMessages(m.t, []storage.Message{*x.stored})
	default:
		m.on(x.queue).cancel(m.t, x.stored.Ref)
	}
}

func (m *keysModel) purge() {
	x := m.drawEntry(inState(storage.StatePending, storage.StateCompleted, storage.StateDead, storage.StateCancelled))
	if x == nil {
		return
	}
	require.Len(m.rt, m.on(x.queue).purgeSeen(m.t, []storage.Message{*x.stored}), 1)
	x.deleted = true
	if x.stored.State == storage.StatePending {
		x.stored.State = storage.StateCancelled
	}
}

func (m *keysModel) redrive() {
	x := m.drawEntry(inState(storage.StateDead))
	if x == nil {
		return
	}
	p := storage.RedriveParams{QueueID: x.sent.QueueID, Messages: []storage.Message{*x.stored}}
	p.Delay = rapid.SampledFrom([]time.Duration{0, 2 * time.Second}).Draw(m.rt, "delay")
	res, err := m.on(x.queue).store.Redrive(m.t.Context(), p)
	require.NoError(m.rt, err)
	awaited := m.batchOf(x.sent.QueueID, x.sent.AfterBatch)
	obsolete := m.replacement(x) != nil || awaited != nil && awaited.cancelled
	require.Equal(m.rt, obsolete, len(res.Changed) == 0, "DB4, F7: redrive of %v", x)
	if !obsolete {
		x.stored.Flow.Outcome = nil // so that check examines its next release
	}
}

func (m *keysModel) reschedule() {
	x := m.drawEntry(inState(storage.StatePending))
	if x == nil {
		return
	}
	p := storage.RescheduleParams{Messages: []storage.Message{*x.stored}}
	if !x.stored.Delayed(m.now()) {
		p.ReadyTime = m.now().Add(2 * time.Second)
	}
	require.Equal(m.rt, 1, m.on(x.queue).reschedule(m.t, p).Count)
}

func (m *keysModel) pause() {
	q := m.drawQueue()
	q.overrideGroup(m.t, "g", storage.GroupLimit{Paused: q.queue.GroupOverrides == ""})
}

func (m *keysModel) mark() {
	b := m.drawBatch()
	if !slices.ContainsFunc(m.entries, b.has) {
		m.idle = true
		return
	}
	mark := rapid.SampledFrom([]storage.BatchDecision{storage.BatchAccepted, storage.BatchCancelled}).Draw(m.rt, "mark")
	m.on(m.queueOf(b.ref.QueueID)).decideBatch(m.t, b.ref.Key, mark)
	b.accepted = b.accepted || mark == storage.BatchAccepted
	b.cancelled = b.cancelled || mark == storage.BatchCancelled
}
