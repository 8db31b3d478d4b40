package storagetest

import (
	"bytes"
	"slices"
	"sort"
	"time"

	"github.com/stretchr/testify/require"
	"pgregory.net/rapid"

	"github.com/queuebox/queuebox/storage"
)

func (m *model) live(mm *modelMessage) bool {
	return mm.state == storage.StateProcessing && mm.leaseEnd.After(m.now())
}

func (m *model) expired(mm *modelMessage) bool {
	return mm.state == storage.StateProcessing && !mm.leaseEnd.After(m.now())
}

// leaseEnd returns the end of a lease of duration d that starts now. The lease is shortened if mm's
// attempt would otherwise exceed the queue's MaxAttemptDuration (R8).
func (m *model) leaseEnd(mm *modelMessage, d time.Duration) time.Time {
	if limit := m.e.queue.MaxAttemptDuration; limit > 0 {
		d = min(d, limit-m.now().Sub(mm.claimed))
	}
	return m.now().Add(d)
}

// capped reports whether mm's lease ends exactly MaxAttemptDuration after mm was claimed.
func (m *model) capped(mm *modelMessage) bool {
	return mm.leaseEnd.Sub(mm.claimed) == m.e.queue.MaxAttemptDuration
}

// history returns mm's failed attempts, including the current one if its lease has expired.
func (m *model) history(mm *modelMessage) []storage.FailedAttempt {
	switch {
	case !m.expired(mm):
		return mm.failed
	case m.capped(mm):
		return mm.withFailure(storage.AttemptTimedOut, mm.leaseEnd, "")
	default:
		return mm.withFailure(storage.AttemptLeaseExpired, mm.leaseEnd, "")
	}
}

// withFailure returns up to nine of mm's most recent failed attempts, followed by an entry for the
// current attempt.
func (mm *modelMessage) withFailure(outcome storage.AttemptOutcome, end time.Time, text string) []storage.FailedAttempt {
	return append(slices.Clone(mm.failed[max(0, len(mm.failed)-9):]), storage.FailedAttempt{
		Attempt: mm.attempt, Outcome: outcome, WorkerID: mm.worker, ClaimTime: mm.claimed, EndTime: end, Error: text,
	})
}

func (m *model) claimable(mm *modelMessage) bool {
	if m.paused || mm.cancel || !m.order.head(mm) {
		return false
	}
	if mm.state == storage.StatePending {
		return !mm.ready.After(m.now())
	}
	return m.expired(mm) && (mm.maxAttempts == 0 || mm.attempt < mm.maxAttempts)
}

// claimsBefore reports whether a precedes b in claim order (C9).
func claimsBefore(a, b *modelMessage) bool {
	if a.priority != b.priority {
		return a.priority > b.priority
	}
	if !a.ready.Equal(b.ready) {
		return a.ready.Before(b.ready)
	}
	return a.ref.Position < b.ref.Position
}

// take checks a claim result against the model and then applies it to the model.
func (m *model) take(calls []storage.ClaimCall, outs []storage.ClaimOutcome) [][]*modelClaim {
	var ready []*modelMessage
	byRef := map[storage.Ref]*modelMessage{}
	for _, mm := range m.messages {
		byRef[mm.ref] = mm
		if m.claimable(mm) {
			ready = append(ready, mm)
		}
	}
	sort.Slice(ready, func(i, j int) bool { return claimsBefore(ready[i], ready[j]) })
	total := 0
	for _, c := range calls {
		total += c.Max
	}
	total = min(total, len(ready))

	var got []*modelMessage
	claims := make([][]*modelClaim, len(calls))
	for i, out := range outs {
		require.Equal(m.rt, storage.ClaimServed, out.Status)
		require.Len(m.rt, out.Messages, min(calls[i].Max, total-len(got)), "call %d of %d ready messages", i, len(ready))
		for _, c := range out.Messages {
			mm := byRef[c.Message.Ref]
			require.NotNil(m.rt, mm, "unknown message")
			require.True(m.rt, m.claimable(mm), "%v is claimable", mm.ref)
			got = append(got, mm)
			require.Equal(m.rt, mm.payload, c.Message.Payload)
			require.Equal(m.rt, mm.attempt+1, c.Message.Attempt)
			for _, old := range m.claims {
				require.NotEqual(m.rt, old.token, c.Token, "C4: token was reused")
			}
		}
	}
	m.checkOrder(ready, got)
	// Update the model last, because the checks above need the state before the claim.
	n := 0
	for i, out := range outs {
		for _, c := range out.Messages {
			mm := got[n]
			n++
			require.Equal(m.rt, m.expired(mm), c.Reclaimed)
			if m.expired(mm) {
				require.Equal(m.rt, mm.worker, c.PreviousWorkerID)
				mm.failed = m.history(mm)
			}
			if m.requeues(mm) {
				require.WithinRange(m.rt, c.Message.ReadyTime, mm.leaseEnd, m.now(), "C9: an expired lease is requeued")
				mm.ready = c.Message.ReadyTime
			}
			claim := &modelClaim{m: mm, token: c.Token}
			m.claims = append(m.claims, claim)
			claims[i] = append(claims[i], claim)
			mm.state, mm.claim, mm.worker = storage.StateProcessing, claim, calls[i].WorkerID
			mm.maxAttempts = m.nextLimit(mm)
			mm.attempt++
			mm.claimed = m.now()
			mm.leaseEnd = m.leaseEnd(mm, calls[i].Lease)
			mm.leaseLen = mm.leaseEnd.Sub(m.now())
			require.True(m.rt, mm.leaseEnd.Equal(c.Message.LeaseEnd), "lease end")
		}
	}
	return claims
}

// requeues reports whether a claim moves mm behind the waiting messages (C9).
func (m *model) requeues(mm *modelMessage) bool { return m.expired(mm) && mm.attempt > 1 }

// checkOrder verifies the order of the claimed messages (C9). Of a requeued message, only the
// priority is checked. Its order within that priority depends on which Claim call requeued it, and
// the model does not track that.
func (m *model) checkOrder(ready, got []*modelMessage) {
	taken := map[*modelMessage]bool{}
	last := map[bool]*modelMessage{}
	for i, mm := range got {
		require.False(m.rt, taken[mm], "claimed twice")
		taken[mm] = true
		if i > 0 {
			require.GreaterOrEqual(m.rt, got[i-1].priority, mm.priority, "priority first")
		}
		if m.requeues(mm) {
			continue
		}
		if prev := last[true]; prev != nil {
			require.True(m.rt, claimsBefore(prev, mm), "%v before %v", prev.ref, mm.ref)
		}
		last[true] = mm
	}
	for _, left := range ready {
		if taken[left] {
			continue
		}
		for _, mm := range got {
			require.GreaterOrEqual(m.rt, mm.priority, left.priority, "a higher priority was skipped")
			if !m.requeues(left) && !m.requeues(mm) {
				require.True(m.rt, claimsBefore(mm, left), "%v was skipped in favor of %v", left.ref, mm.ref)
			}
		}
	}
}

func (m *model) drawCall() storage.ClaimCall {
	return storage.ClaimCall{
		Max:      rapid.IntRange(1, 4).Draw(m.rt, "max"),
		Lease:    time.Duration(rapid.IntRange(1, 12).Draw(m.rt, "lease")) * time.Second,
		WorkerID: rapid.SampledFrom([]string{"A", "B"}).Draw(m.rt, "worker"),
	}
}

func (m *model) claimCalls(calls ...storage.ClaimCall) storage.ClaimResult {
	p := storage.ClaimParams{QueueID: m.e.queue.ID, Calls: calls}
	res, err := m.store().Claim(m.t.Context(), p)
	require.NoError(m.rt, err)
	m.e.checkClaim(m.rt, p, res)
	return res
}

func (m *model) claim() {
	var calls []storage.ClaimCall
	for range rapid.IntRange(1, 3).Draw(m.rt, "calls") {
		calls = append(calls, m.drawCall())
	}
	m.take(calls, m.claimCalls(calls...).Calls)
}

func (m *model) claimWithID() {
	c := m.drawCall()
	m.serial++
	c.ClaimID = claimID(m.serial)
	claims := m.take([]storage.ClaimCall{c}, m.claimCalls(c).Calls)[0]
	if len(claims) > 0 {
		m.calls[c.ClaimID] = &modelCall{worker: c.WorkerID, claims: claims}
	}
}

// drawCallID picks the claim id of a random earlier Claim call that Unclaim has not undone.
func (m *model) drawCallID() (storage.ClaimID, *modelCall, bool) {
	var ids []storage.ClaimID
	for id, call := range m.calls {
		if !call.unclaimed {
			ids = append(ids, id)
		}
	}
	if len(ids) == 0 {
		return storage.ClaimID{}, nil, false
	}
	sort.Slice(ids, func(i, j int) bool { return bytes.Compare(ids[i][:], ids[j][:]) < 0 })
	id := rapid.SampledFrom(ids).Draw(m.rt, "claim id")
	return id, m.calls[id], true
}

// held reports whether c is its message's current claim and has a live lease.
func (m *model) held(c *modelClaim) bool { return c.m.claim == c && m.live(c.m) }

// current is like model.held, but the lease may have expired.
func (c *modelClaim) current() bool { return c.m.claim == c && c.m.state == storage.StateProcessing }

func (m *model) replayClaim() {
	id, call, ok := m.drawCallID()
	if !ok {
		return
	}
	c := m.drawCall()
	c.ClaimID = id
	out := m.claimCalls(c).Calls[0]
	if c.WorkerID != call.worker {
		require.Equal(m.rt, storage.ClaimIDReused, out.Status)
		require.Empty(m.rt, out.Messages)
		return
	}
	require.Equal(m.rt, storage.ClaimReplayed, out.Status)
	var want []storage.Token
	for _, claim := range call.claims {
		if m.held(claim) {
			want = append(want, claim.token)
		}
	}
	call.replayed = call.replayed || len(want) > 0
	var got []storage.Token
	for _, claimed := range out.Messages {
		got = append(got, claimed.Token)
		mm := m.byToken(claimed.Token).m
		require.Equal(m.rt, mm.ref, claimed.Message.Ref)
		require.Equal(m.rt, mm.attempt, claimed.Message.Attempt)
		require.True(m.rt, mm.leaseEnd.Equal(claimed.Message.LeaseEnd))
		sameTime(m.rt, mm.claimed, claimed.Message.ClaimTime, "claim time")
		require.False(m.rt, claimed.Reclaimed)
	}
	require.Equal(m.rt, want, got, "replayed tokens")
}

func (m *model) byToken(token storage.Token) *modelClaim {
	for _, c := range m.claims {
		if c.token == token {
			return c
		}
	}
	require.FailNow(m.rt, "unknown token")
	return nil
}

func (m *model) unclaim() {
	var p storage.UnclaimParams
	var claims []*modelClaim
	if id, call, ok := m.drawCallID(); ok && rapid.Bool().Draw(m.rt, "with id") {
		p.ClaimID, claims = id, call.claims
		if call.replayed {
			claims = nil
		}
		for _, c := range call.claims {
			p.Claims = append(p.Claims, storage.HeldClaim{Ref: c.m.ref, Token: c.token})
		}
	} else if c, ok := m.drawClaim(); ok && !m.hasCall(c) {
		claims = []*modelClaim{c}
		p.Claims = []storage.HeldClaim{{Ref: c.m.ref, Token: c.token}}
	} else {
		return
	}
	if slices.ContainsFunc(claims, func(c *modelClaim) bool { return !c.current() && c.settled == nil && !c.unclaimed && !c.revoked }) {
		return // unclaimTests covers the refund of a claim whose expiry is already recorded
	}
	p.QueueID = m.e.queue.ID
	res, err := m.store().Unclaim(m.t.Context(), p)
	require.NoError(m.rt, err)
	m.e.checkNow(m.rt, res.Now)
	n := 0
	var moved []*modelMessage
	for _, c := range claims {
		if !c.current() {
			continue
		}
		n++
		c.unclaimed = true
		mm := c.m
		mm.state, mm.claim, mm.leaseEnd = storage.StatePending, nil, time.Time{}
		mm.claimed = time.Time{}
		mm.attempt--
		// After Unclaim, the backend may keep the message's old ready time or reset it to now.
		stored, err := m.store().GetMessage(m.t.Context(), mm.ref, false)
		require.NoError(m.rt, err)
		// Unclaim may leave this message waiting behind a redriven message with the same ordering
		// key. The backend may then report the create time as the ready time (D20).
		parked := mm.key != "" && m.order.due(m, mm.key) != nil && stored.ReadyTime.Equal(mm.created)
		require.True(m.rt, parked || stored.ReadyTime.Equal(m.now()) || stored.ReadyTime.Equal(mm.ready),
			"ready time %v is neither %v nor %v", stored.ReadyTime, m.now(), mm.ready)
		require.False(m.rt, stored.ReadyTime.After(m.now()))
		mm.ready = stored.ReadyTime
		moved = append(moved, mm)
	}
	for _, mm := range moved {
		m.order.promote(m, mm.key)
	}
	require.Equal(m.rt, n, res.Unclaimed)
	if call := m.calls[p.ClaimID]; call != nil && n > 0 {
		call.unclaimed = true
	}
	m.order.promoted = nil // UnclaimResult has no Ready field to check
}

func (m *model) hasCall(c *modelClaim) bool {
	for _, call := range m.calls {
		if slices.Contains(call.claims, c) {
			return true
		}
	}
	return false
}
