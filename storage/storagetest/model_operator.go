package storagetest

import (
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/queuebox/queuebox/storage"
)

// revokeOne calls Revoke on a random message (S8).
func (m *model) revokeOne() {
	if len(m.messages) == 0 {
		return
	}
	mm := rapid.SampledFrom(m.messages).Draw(m.rt, "message")
	refund := rapid.Bool().Draw(m.rt, "refund")
	res, err := revokeCurrent(m.t.Context(), m.store(), mm.ref, refund)
	require.NoError(m.rt, err)
	m.e.checkNow(m.rt, res.Now)
	require.Equal(m.rt, m.live(mm), res.Revoked, "only a live lease can be revoked")
	if res.Revoked {
		require.Equal(m.rt, mm.worker, res.WorkerID)
		m.revoked(mm, refund)
	}
	res.Message.Payload = mm.payload
	m.compare(mm, res.Message)
	if m.order.becameReady(m) || res.Revoked && mm.state == storage.StatePending {
		require.True(m.rt, res.Ready, "a message became claimable")
	}
}

// revoked applies a revocation to the model.
func (m *model) revoked(mm *modelMessage, refund bool) {
	out := mm.maxAttempts > 0 && mm.attempt >= mm.maxAttempts && !refund
	mm.failed = mm.withFailure(storage.AttemptRevoked, m.now(), "")
	mm.claim.revoked = true
	mm.claim = nil
	if refund {
		mm.attempt--
	}
	switch {
	case mm.cancel:
		m.cancelled(mm)
	case out:
		mm.state, mm.finished, mm.deadReason = storage.StateDead, m.now(), storage.DeadReasonAttemptsExhausted
		m.order.end(mm)
	default:
		mm.state, mm.ready = storage.StatePending, m.now()
	}
	mm.leaseEnd = time.Time{}
	m.order.promote(m, mm.key)
}

// checkClaims calls CheckClaims on random current and past claims (T6).
func (m *model) checkClaims() {
	if len(m.claims) == 0 {
		return
	}
	var cs []*modelClaim
	var claims []storage.HeldClaim
	for range rapid.IntRange(1, 5).Draw(m.rt, "claims") {
		c, _ := m.drawClaim()
		cs = append(cs, c)
		claims = append(claims, storage.HeldClaim{Ref: c.m.ref, Token: c.token})
	}
	res, err := m.store().CheckClaims(m.t.Context(), claims)
	require.NoError(m.rt, err)
	m.e.checkNow(m.rt, res.Now)
	require.Len(m.rt, res.Items, len(cs))
	for i, c := range cs {
		got := res.Items[i]
		status, causes := m.expectedStatus(c.m, c)
		if c.m.claim == c && m.expired(c.m) {
			status = storage.ItemApplied // CheckClaims reports an expired claim as held until a later write ends it
		}
		require.Equal(m.rt, status, got.Status, "claim of %v", c.m.ref)
		switch status { //nolint:exhaustive // other statuses carry no details
		case storage.ItemApplied:
			require.Equal(m.rt, c.m.cancel, got.CancelRequested)
		case storage.ItemSettled:
			require.Equal(m.rt, c.settled.Outcome, got.Outcome)
		case storage.ItemLost:
			require.Contains(m.rt, causes, got.Cause)
		}
	}
}

// explainOne checks Explain for a random message.
func (m *model) explainOne() {
	if len(m.messages) == 0 {
		return
	}
	mm := rapid.SampledFrom(m.messages).Draw(m.rt, "message")
	x, err := m.store().Explain(m.t.Context(), mm.ref)
	require.NoError(m.rt, err)
	m.e.checkNow(m.rt, x.Now)
	x.Message.Payload = mm.payload
	m.compare(mm, x.Message)
	live := mm.state == storage.StatePending || mm.state == storage.StateProcessing
	require.Equal(m.rt, m.paused, x.Paused)
	require.Equal(m.rt, live && mm.cancel, x.CancelRequested)
	require.Equal(m.rt, live && mm.maxAttempts > 0 && mm.attempt >= mm.maxAttempts, x.LastAttempt)
	require.False(m.rt, x.Settling || x.InFlightLimit || x.RateLimit)
	parked := live && !m.order.head(mm)
	require.Equal(m.rt, parked, x.Parked)
	head, blocker := m.order.heads[mm.key], m.order.blocker(mm.key)
	switch {
	case parked && head != nil:
		require.Equal(m.rt, head.ref, x.Head)
		require.Equal(m.rt, head.state, x.HeadState)
	case parked && blocker != nil && blocker.ref.Position < mm.ref.Position:
		require.Equal(m.rt, blocker.ref, x.Head)
		require.Equal(m.rt, storage.StateDead, x.HeadState)
	default:
		require.Zero(m.rt, x.Head, "the message is not parked, or its key has not advanced yet")
	}
	m.checkAhead(mm, x.Ahead)
}

// checkAhead compares Explanation.Ahead with the model. It does nothing if any lease has expired,
// because the claim order is then ambiguous (C9).
func (m *model) checkAhead(mm *modelMessage, got int64) {
	paused := m.paused
	m.paused = false
	defer func() { m.paused = paused }()
	var want int64
	for _, other := range m.messages {
		if m.expired(other) {
			return
		}
		if other != mm && m.claimable(other) && claimsBefore(other, mm) {
			want++
		}
	}
	if mm.state != storage.StatePending || mm.ready.After(m.now()) || !m.order.head(mm) {
		want = 0
	}
	require.Equal(m.rt, want, got, "messages ahead of %v", mm.ref)
}

// rescheduleOne calls Reschedule on a random message.
func (m *model) rescheduleOne() {
	if len(m.messages) == 0 {
		return
	}
	mm := rapid.SampledFrom(m.messages).Draw(m.rt, "message")
	ready := m.now()
	if seconds := rapid.IntRange(-3, 5).Draw(m.rt, "delay"); seconds > 0 {
		ready = ready.Add(time.Duration(seconds) * time.Second).Truncate(time.Millisecond)
	}
	if !ready.After(m.now()) && !mm.ready.After(m.now()) {
		return // the server does not reschedule a message that is already due
	}
	p := storage.RescheduleParams{QueueID: mm.ref.QueueID, Messages: m.e.seen(m.rt, filterRefs(mm.ref)), ReadyTime: ready}
	res, err := m.store().Reschedule(m.t.Context(), p)
	require.NoError(m.rt, err)
	changes := mm.state == storage.StatePending
	require.Equal(m.rt, changes, len(res.Changed) == 1, "rescheduled")
	if changes {
		mm.ready = ready
	}
}

// cancelSome calls CancelMessages on a few random messages (S14).
func (m *model) cancelSome() {
	if len(m.messages) == 0 {
		return
	}
	chosen := rapid.SliceOfNDistinct(rapid.SampledFrom(m.messages), 1, 3, rapid.ID).Draw(m.rt, "messages")
	var refs, cancelled, running []storage.Ref
	for _, mm := range chosen {
		refs = append(refs, mm.ref)
	}
	p := storage.CancelParams{QueueID: m.e.queue.ID, Messages: m.e.seen(m.rt, filterRefs(refs...))}
	res, err := m.store().CancelMessages(m.t.Context(), p)
	require.NoError(m.rt, err)
	m.e.checkNow(m.rt, res.Now)
	var keys []string
	for _, mm := range chosen {
		switch {
		case m.live(mm):
			mm.cancel = true
			running = append(running, mm.ref)
		case mm.state == storage.StatePending || mm.state == storage.StateProcessing:
			m.cancelled(mm)
			cancelled = append(cancelled, mm.ref)
			keys = append(keys, mm.key)
		}
	}
	for _, key := range keys {
		m.order.promote(m, key)
	}
	require.ElementsMatch(m.rt, cancelled, res.Changed)
	require.ElementsMatch(m.rt, running, res.StopRequested)
	if m.order.becameReady(m) {
		require.True(m.rt, res.Ready, "the next message became claimable")
	}
}
