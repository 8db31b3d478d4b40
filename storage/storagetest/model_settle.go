package storagetest

import (
	"fmt"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/queuebox/queuebox/storage"
)

// drawClaim picks a random claim, favoring recent ones.
func (m *model) drawClaim() (*modelClaim, bool) {
	if len(m.claims) == 0 {
		return nil, false
	}
	from := 0
	if len(m.claims) > 6 && rapid.IntRange(0, 3).Draw(m.rt, "old") > 0 {
		from = len(m.claims) - 6
	}
	return m.claims[rapid.IntRange(from, len(m.claims)-1).Draw(m.rt, "claim")], true
}

// drawTarget picks a message and a valid or invalid token. The returned claim is nil if the token
// was never issued for that message.
func (m *model) drawTarget() (storage.Ref, storage.Token, *modelMessage, *modelClaim, bool) {
	c, ok := m.drawClaim()
	if !ok {
		return storage.Ref{}, storage.Token{}, nil, nil, false
	}
	switch rapid.IntRange(0, 11).Draw(m.rt, "token") {
	case 0:
		return c.m.ref, unknownToken, c.m, nil, true
	case 1:
		return c.m.ref, storage.Token{}, c.m, nil, true
	case 2:
		mm := rapid.SampledFrom(m.messages).Draw(m.rt, "message")
		if mm == c.m {
			return mm.ref, c.token, mm, c, true
		}
		return mm.ref, c.token, mm, nil, true
	case 3:
		return storage.Ref{QueueID: m.e.queue.ID, Position: 1 << 60}, c.token, nil, nil, true
	}
	return c.m.ref, c.token, c.m, c, true
}

// expectedStatus returns the status that a write with claim c must report and, if the claim is
// lost, the acceptable causes.
func (m *model) expectedStatus(mm *modelMessage, c *modelClaim) (storage.ItemStatus, []storage.LostCause) {
	switch {
	case mm == nil:
		return storage.ItemNotFound, nil
	case c != nil && c.settled != nil:
		return storage.ItemSettled, nil
	case c != nil && c.revoked:
		return storage.ItemLost, []storage.LostCause{storage.LostRevoked}
	case c != nil && m.held(c):
		return storage.ItemApplied, nil
	case mm.state == storage.StateCancelled:
		return storage.ItemLost, []storage.LostCause{storage.LostCancelled}
	case c != nil && mm.claim == c:
		return storage.ItemLost, []storage.LostCause{storage.LostLeaseExpired}
	case mm.state == storage.StateProcessing && c != nil:
		return storage.ItemLost, []storage.LostCause{storage.LostSuperseded}
	case mm.state == storage.StatePending && !m.everClaimed(mm):
		return storage.ItemLost, []storage.LostCause{storage.LostNotClaimed}
	}
	return storage.ItemLost, []storage.LostCause{storage.LostSuperseded, storage.LostNotClaimed}
}

func (m *model) everClaimed(mm *modelMessage) bool {
	for _, c := range m.claims {
		if c.m == mm {
			return true
		}
	}
	return false
}

func (m *model) renew() {
	ref, token, mm, c, ok := m.drawTarget()
	if !ok {
		return
	}
	d := time.Duration(rapid.IntRange(0, 12).Draw(m.rt, "lease")) * time.Second
	res, err := m.store().Renew(m.t.Context(), storage.RenewParams{Items: []storage.Renewal{
		{Ref: ref, Token: token, Lease: d, MaxLease: 8 * time.Second, MaxAttemptDuration: m.e.queue.MaxAttemptDuration},
	}})
	require.NoError(m.rt, err)
	require.Len(m.rt, res.Items, 1)
	m.e.checkNow(m.rt, res.Now)
	got := res.Items[0]
	status, causes := m.expectedStatus(mm, c)
	require.Equal(m.rt, status, got.Status)
	switch status {
	case storage.ItemLost:
		require.Contains(m.rt, causes, got.Cause)
	case storage.ItemSettled:
		require.Equal(m.rt, c.settled.Outcome, got.Outcome)
	case storage.ItemApplied:
		if d == 0 {
			d = min(mm.leaseLen, 8*time.Second)
		}
		mm.leaseLen, mm.leaseEnd = d, m.leaseEnd(mm, d)
		require.Equal(m.rt, m.capped(mm), got.Capped, "R8")
		require.True(m.rt, mm.leaseEnd.Equal(got.LeaseEnd), "lease end")
		require.Equal(m.rt, mm.cancel, got.CancelRequested, "R6")
	case storage.ItemAlreadySettled, storage.ItemNotFound, storage.ItemUnknown, storage.ItemLocked, storage.ItemKeyReused, storage.ItemQueueNotFound,
		storage.ItemBatchClosed, storage.ItemBatchUnknown:
		// These statuses have no details to check.
	}
}

func (m *model) settle() {
	ref, token, mm, c, ok := m.drawTarget()
	if !ok {
		return
	}
	a := rapid.SampledFrom(actions).Draw(m.rt, "action").action
	s := storage.Settlement{Ref: ref, Token: token, Action: a}
	m.serial++
	switch a {
	case storage.ActionComplete:
		s.Result = fmt.Appendf(nil, "result %d", m.serial)
	case storage.ActionRetry:
		s.Error = fmt.Sprintf("error %d", m.serial)
		s.ReasonCode = rapid.SampledFrom([]string{"", "decode_error"}).Draw(m.rt, "reason code")
		if s.HasDelay = rapid.Bool().Draw(m.rt, "has delay"); s.HasDelay {
			s.Delay = time.Duration(rapid.IntRange(0, 9).Draw(m.rt, "delay")) * time.Second
		}
	case storage.ActionDeadLetter:
		s.Error, s.ReasonCode = fmt.Sprintf("error %d", m.serial), fmt.Sprintf("code-%d", m.serial)
	case storage.ActionRelease:
		if rapid.Bool().Draw(m.rt, "has delay") {
			s.Delay = time.Duration(rapid.IntRange(1, 9).Draw(m.rt, "delay")) * time.Second
		}
	case storage.ActionRevoke:
		// Workers cannot settle with ActionRevoke.
	}
	res, err := m.store().Settle(m.t.Context(), storage.SettleParams{Items: []storage.Settlement{s}})
	require.NoError(m.rt, err)
	require.Len(m.rt, res.Items, 1)
	m.e.checkNow(m.rt, res.Now)
	got := res.Items[0]
	status, causes := m.expectedStatus(mm, c)
	if status == storage.ItemSettled && c.action == a {
		status = storage.ItemAlreadySettled
	}
	require.Equal(m.rt, status, got.Status)
	switch status {
	case storage.ItemLost:
		require.Contains(m.rt, causes, got.Cause)
	case storage.ItemSettled:
		require.Equal(m.rt, c.settled.Outcome, got.Outcome)
	case storage.ItemAlreadySettled:
		require.Equal(m.rt, recorded(*c.settled), recorded(got))
	case storage.ItemApplied:
		want := m.apply(mm, s)
		require.Equal(m.rt, recorded(want), recorded(got))
		c.action, c.settled = a, &want
		m.order.requireReady(m, res.Ready)
	case storage.ItemNotFound, storage.ItemUnknown, storage.ItemLocked, storage.ItemKeyReused, storage.ItemQueueNotFound,
		storage.ItemBatchClosed, storage.ItemBatchUnknown:
		// These statuses have no details to check.
	}
}

// apply settles a message in the model.
func (m *model) apply(mm *modelMessage, s storage.Settlement) storage.Settled {
	now := m.now()
	want := storage.Settled{SettleTime: now}
	mm.claim, mm.leaseEnd = nil, time.Time{}
	if s.Action == storage.ActionRetry || s.Action == storage.ActionDeadLetter {
		mm.failed = mm.withFailure(storage.AttemptOutcome(s.Action), now, s.Error)
	}
	finish := func(state storage.State) {
		mm.state, mm.finished = state, now
		m.order.end(mm)
		m.order.promote(m, mm.key)
	}
	if mm.cancel && (s.Action == storage.ActionRetry || s.Action == storage.ActionRelease) {
		if s.Action == storage.ActionRetry {
			mm.lastError, mm.reasonCode = s.Error, s.ReasonCode
		}
		finish(storage.StateCancelled)
		want.Outcome = storage.OutcomeCancelled
		return want
	}
	switch s.Action {
	case storage.ActionComplete:
		finish(storage.StateCompleted)
		mm.result, want.Outcome = s.Result, storage.OutcomeCompleted
	case storage.ActionDeadLetter:
		finish(storage.StateDead)
		mm.lastError, mm.reasonCode, mm.deadReason = s.Error, s.ReasonCode, storage.DeadReasonRejected
		want.Outcome, want.DeadReason = storage.OutcomeDead, mm.deadReason
	case storage.ActionRelease:
		mm.state = storage.StatePending
		if s.Delay > 0 || mm.ready.After(now) {
			mm.ready = now.Add(s.Delay)
		}
		mm.attempt--
		want.Outcome, want.AvailableTime = storage.OutcomeReleased, mm.ready
		m.order.promote(m, mm.key)
	case storage.ActionRetry:
		mm.lastError, mm.reasonCode = s.Error, s.ReasonCode
		if mm.maxAttempts > 0 && mm.attempt >= mm.maxAttempts {
			finish(storage.StateDead)
			mm.deadReason = storage.DeadReasonAttemptsExhausted
			want.Outcome, want.DeadReason = storage.OutcomeDead, mm.deadReason
			break
		}
		d := s.Delay
		if !s.HasDelay {
			d = min(2*time.Second<<(mm.attempt-1), 10*time.Second)
		}
		mm.state, mm.ready = storage.StatePending, now.Add(d)
		want.Outcome, want.AvailableTime = storage.OutcomeRetried, mm.ready
		m.order.promote(m, mm.key)
	case storage.ActionRevoke:
		// Workers cannot settle with ActionRevoke.
	}
	return want
}
