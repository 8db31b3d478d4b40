package mongodb

import (
	"bytes"
	"database/sql"
	"encoding/binary"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// The methods in this file change a message in memory. The transaction writes the result.

const (
	maxFailedAttempts = 10  // entries kept in a message's attempt history (S16)
	maxAttemptError   = 256 // characters kept of each entry's error (S16)
)

func (m *message) ref() storage.Ref {
	return storage.Ref{QueueID: m.Queue, Position: m.ID.Key, Created: m.CreateTime.UnixMicro()}
}

func (m *message) place() place { return place{m.Stage, m.Rank, m.Due} }

func (m *message) finished() bool { return m.Stage <= stageCancelled }

func (m *message) ordered() bool { return m.OrderingKey != "" }

// blocked reports whether the message waits for its ordering key, a batch or a slot.
func (m *message) blocked() bool { return m.Stage == stageParked || m.Stage == stageWaiting }

// mustStop reports whether the message's worker is asked to stop.
func (m *message) mustStop() bool { return m.CancelRequested && !m.Replaced }

func (m *message) hasToken(token storage.Token) bool { return bytes.Equal(m.Token, token[:]) }

// claimedWith reports whether token belongs to the message's current claim, even if that claim's
// lease has expired.
func (m *message) claimedWith(token storage.Token) bool {
	// Fence: the state and the token. A finished message may keep its token, so both must match.
	return m != nil && m.State == storage.StateProcessing && m.hasToken(token)
}

// leased reports whether a worker holds the message at the given time. It checks the stage as well
// as the time, so that setting the clock back cannot revive an expired lease after the message has
// left stageLeased (O1, D20).
func (m *message) leased(now time.Time) bool {
	// Fence: the state and the lease. A lease that ends exactly now has expired.
	return m.State == storage.StateProcessing && m.Stage == stageLeased && m.LeaseEnd.After(now)
}

// free reports whether the message is unfinished and no worker holds it.
func (m *message) free(now time.Time) bool {
	return m.State == storage.StatePending || (m.State == storage.StateProcessing && !m.leased(now))
}

func (m *message) expired(now time.Time) bool {
	return !m.ExpireTime.IsZero() && !m.ExpireTime.After(now)
}

func (m *message) lastAttempt() bool { return m.MaxAttempts > 0 && m.Attempt >= m.MaxAttempts }

// nextLimit returns the attempt limit for the message's next claim (S17). A limit that was lowered
// still allows that claim.
func (m *message) nextLimit(q *queue) int32 {
	switch {
	case !m.InheritsLimit:
		return m.MaxAttempts
	case q.Settings.MaxAttempts == 0:
		return 0
	default:
		limit := min(int64(m.LimitBase)+int64(q.Settings.MaxAttempts), math.MaxInt32)
		return max(int32(limit), m.Attempt+1)
	}
}

// undeliverable reports whether the message has expired, run out of attempts or been canceled, and
// has no live lease. Store.Sweep later marks such a message dead or canceled (C18, E7, S14). It also
// holds for a member whose lease has expired, which must be admitted again (G3).
func (m *message) undeliverable(now time.Time) bool { return m.Task == taskEnd && !m.At.After(now) }

func (m *message) attempt(now time.Time) core.Attempt {
	return core.Attempt{
		CancelRequested: m.CancelRequested,
		Replaced:        m.Replaced,
		Expired:         m.expired(now),
		Number:          m.Attempt,
		Max:             m.MaxAttempts,
	}
}

// retained reports whether the message is unfinished or within its queue's retention period.
func (m *message) retained(q *queue, now time.Time) bool {
	return !m.finished() || m.FinishTime.After(q.cutoff(m.Stage, now))
}

// index updates the indexed fields that follow from the message's state.
func (m *message) index() {
	m.Role = m.role()
	m.Precedence = m.precedence()
	m.Timed = m.Stage == stageDelayed || (m.Stage == stageLeased && m.Priority > 0)

	m.Rank = 0
	m.Due = m.ReadyTime
	switch {
	case m.finished():
		m.Due = m.FinishTime
	case m.Stage == stageLeased:
		m.Due = m.LeaseEnd
	case m.Stage == stageReady:
		m.Rank = -int64(m.Priority)
	case m.Stage == stageDeferred && m.Attempt > 0:
		m.Rank = rankRetrying
	}

	switch {
	case m.State == storage.StateSettling:
	case m.State == storage.StateProcessing && (m.CancelRequested || m.lastAttempt() || m.InGroup):
		m.Task = taskEnd
		m.At = m.LeaseEnd
	case m.CancelRequested: // a cancel was requested, and then Unclaim undid the claim (C15)
		m.Task = taskEnd
		m.At = m.CreateTime
	case !m.finished() && !m.ExpireTime.IsZero():
		m.Task = taskEnd
		m.At = core.Later(m.ExpireTime, m.LeaseEnd)
	default:
		m.Task = ""
		m.At = time.Time{}
	}
}

// schedule sets the message's ready time to the later of ready and now, and its stage to match. Only
// its group can make a member ready.
func (m *message) schedule(ready, now time.Time) {
	m.ReadyTime = core.Later(now, ready)
	switch later := ready.After(now); {
	case later && m.InGroup:
		m.Stage = stageDeferred
	case later:
		m.Stage = stageDelayed
	case m.InGroup:
		m.Stage = stageWaiting
	default:
		m.Stage = stageReady
	}
}

// reschedule is like schedule, but leaves a parked message parked.
func (m *message) reschedule(ready, now time.Time) {
	parked := m.Stage == stageParked
	m.schedule(ready, now)
	if parked {
		m.park()
	}
}

// lease starts a new claim. The caller must fill in the Message field of the result.
func (m *message) lease(q *queue, call *storage.ClaimCall, token storage.Token, now time.Time) storage.Claimed {
	claimed := storage.Claimed{Token: token}
	if m.State == storage.StateProcessing {
		claimed.Reclaimed = true
		claimed.PreviousWorkerID = m.WorkerID
		m.recordLapse(q)
	}
	m.Lease = ceil(core.FirstLease(call.Lease, q.Settings.MaxAttemptDuration))
	m.State = storage.StateProcessing
	m.Stage = stageLeased
	m.MaxAttempts = m.nextLimit(q)
	m.Attempt++
	m.Token = token[:]
	m.WorkerID = call.WorkerID
	m.ClaimTime = now
	m.LeaseEnd = now.Add(m.Lease)
	m.Sequence = 0
	return claimed
}

// renew restarts the lease from now, without extending it past the attempt's time limit (R1, R8).
func (m *message) renew(r *storage.Renewal, now time.Time) {
	m.Lease = min(m.Lease, r.MaxLease)
	if r.Lease > 0 {
		m.Lease = r.Lease
	}
	m.Lease = ceil(m.Lease)
	end := now.Add(m.Lease)
	if r.MaxAttemptDuration > 0 {
		end = core.Earlier(end, core.Later(m.LeaseEnd, m.ClaimTime.Add(ceil(r.MaxAttemptDuration))))
	}
	m.Stage = stageLeased
	m.LeaseEnd = end
	m.save(r.Checkpoint)
}

// save stores a checkpoint and progress, unless the claim has saved a later checkpoint (CP1, CP2).
func (m *message) save(c storage.Checkpoint) {
	stored := storage.Checkpoint{Data: m.Checkpoint, HasData: true, Sequence: m.Sequence, Progress: m.Progress}.Then(c)
	m.Checkpoint = stored.Data
	m.Sequence = stored.Sequence
	m.Progress = stored.Progress
}

// release ends the claim and makes the message pending.
func (m *message) release(ready, now time.Time) {
	m.State = storage.StatePending
	m.Token = nil
	m.LeaseEnd = time.Time{}
	m.Lease = 0
	m.reschedule(ready, now)
}

// finish gives the message a final state. It keeps the claim token, so that a worker that writes
// late can be told why its claim was lost (S8).
func (m *message) finish(q *queue, state storage.State, reason storage.DeadReason, at time.Time) {
	m.Slot = ""
	if m.ordered() && m.Stage != stageParked && state == storage.StateDead && q.blocksOnDead() {
		m.Slot = slotBlocker + m.OrderingKey
	}
	m.State = state
	m.Stage = finalStage(state)
	m.DeadReason = reason
	m.FinishTime = at
	m.LeaseEnd = time.Time{}
	m.Lease = 0
	m.CancelRequested = false
	m.Replaced = false
	m.Superseding = false
	m.RefusedBefore = 0
}

func finalStage(state storage.State) stage {
	switch state {
	case storage.StateCompleted:
		return stageCompleted
	case storage.StateCancelled:
		return stageCancelled
	default:
		return stageDead
	}
}

// requestCancel asks for the cancellation of an unfinished message.
func (m *message) requestCancel() {
	m.CancelRequested = true
	m.Replaced = false
}

// sweep ends the claim of an undeliverable message, and finishes the message unless it is a member
// that may run again.
func (m *message) sweep(q *queue, now time.Time) storage.SweptMessage {
	if m.State != storage.StateProcessing || m.CancelRequested || m.lastAttempt() || m.expired(now) {
		return m.terminate(q, now)
	}
	m.recordLapse(q)
	token := m.Token
	m.release(now, now)
	m.Token = token // tells a worker that writes late why its claim was lost (S8)
	return storage.SweptMessage{Ref: m.ref(), WorkerID: m.WorkerID, LeaseExpired: true, Requeued: true}
}

// terminate finishes a message that no worker holds.
func (m *message) terminate(q *queue, now time.Time) storage.SweptMessage {
	swept := storage.SweptMessage{Ref: m.ref(), WorkerID: m.WorkerID, LeaseExpired: m.State == storage.StateProcessing}
	if swept.LeaseExpired {
		m.recordLapse(q)
	}
	state := storage.StateDead
	switch {
	case m.CancelRequested:
		state = storage.StateCancelled
	case m.expired(now):
		swept.DeadReason = storage.DeadReasonExpired
	default:
		swept.DeadReason = storage.DeadReasonLeaseExpired
	}
	m.finish(q, state, swept.DeadReason, now)
	return swept
}

// settle ends the message's claim with the action in it.Action. The parameter at is when the claim
// was settled, which can be earlier than now if an application's transaction settled it.
func (m *message) settle(q *queue, it *storage.Settlement, at, now time.Time) core.Record {
	rec := core.Record{Action: it.Action, SettleTime: at}
	rec.Outcome, rec.DeadReason = core.Decide(it.Action, m.attempt(at))

	failed := it.Action == storage.ActionRetry || it.Action == storage.ActionDeadLetter
	if failed {
		m.recordFailure(storage.AttemptOutcome(it.Action), at, it.Error)
	}
	if failed || it.Error != "" {
		m.LastError = it.Error
		m.ReasonCode = it.ReasonCode
	}
	if it.Action == storage.ActionComplete {
		m.Result = it.Result
		m.Checkpoint = nil
	}

	delay := max(it.Delay, 0)
	switch {
	case rec.Outcome == storage.OutcomeReleased:
		m.Attempt--
		if m.ReasonCode == storage.CodeUnhandled {
			m.ReasonCode = it.ReasonCode
		}
	case rec.Outcome != storage.OutcomeRetried:
		m.finish(q, core.StateAfter(rec.Outcome), rec.DeadReason, at)
		return rec
	case !it.HasDelay:
		// Derive the jitter from the claim token, so that the delay is deterministic. An
		// application's transaction only records a retry in m.Mark; the store applies it later.
		// Until then, each read of the message recomputes the delay and must get the same value.
		delay = q.Settings.Retry.Backoff(m.Attempt, float64(binary.BigEndian.Uint32(m.Token))/(1<<32))
	}

	ready := m.ReadyTime
	rec.AvailableTime = at.Add(delay.Truncate(tick))
	if delay < tick {
		m.release(now, now)
	} else {
		m.release(rec.AvailableTime, now)
	}
	if it.KeepsPlace() && !m.InGroup {
		m.ReadyTime = core.Earlier(ready, now) // the clock may have been set back (D20)
		rec.AvailableTime = m.ReadyTime
	}
	return rec
}

// applyMark applies the settlement that an application's transaction wrote (E12).
func (m *message) applyMark(q *queue, now time.Time) core.Record {
	k := m.Mark
	it := storage.Settlement{
		Action: k.Action, Result: m.Result, Error: core.SanitizeText(k.Error), ReasonCode: core.SanitizeText(k.ReasonCode),
	}
	if k.DelayMS != nil {
		it.HasDelay = true
		it.Delay = time.Duration(*k.DelayMS) * time.Millisecond
	}
	m.Mark = nil
	return m.settle(q, &it, k.Time, now)
}

// recordLapse adds the expired lease to the attempt history.
func (m *message) recordLapse(q *queue) {
	outcome := storage.AttemptLeaseExpired
	if limit := q.Settings.MaxAttemptDuration; limit > 0 && m.LeaseEnd.Sub(m.ClaimTime) >= limit {
		outcome = storage.AttemptTimedOut
	}
	m.recordFailure(outcome, m.LeaseEnd, "")
}

func (m *message) recordFailure(outcome storage.AttemptOutcome, end time.Time, text string) {
	if runes := []rune(text); len(runes) > maxAttemptError {
		text = string(runes[:maxAttemptError])
	}
	kept := m.FailedAttempts[max(0, len(m.FailedAttempts)-maxFailedAttempts+1):]
	m.FailedAttempts = append(slices.Clip(kept), storage.FailedAttempt{
		Attempt: m.Attempt, Outcome: outcome, WorkerID: m.WorkerID, ClaimTime: m.ClaimTime, EndTime: end, Error: text,
	})
}

// public returns the message as callers see it. A settlement that an application's transaction wrote
// appears already applied, and an expired lease appears in the attempt history.
func (m *message) public(v view, payload bool) storage.Message {
	visible := *m
	switch {
	case m.Mark != nil:
		visible.applyMark(v.queue, m.Mark.Time)
		m = &visible
	case m.State == storage.StateProcessing && !m.leased(v.now):
		visible.recordLapse(v.queue)
		m = &visible
	}

	out := storage.Message{
		Ref: m.ref(), IdempotencyKey: m.IdempotencyKey, Payload: m.Payload, PayloadBytes: m.PayloadBytes,
		Priority: m.Priority, State: m.State, Progress: m.Progress, InheritsLimit: m.InheritsLimit,
		Blocked: m.blocked() && m.State == storage.StatePending, Attempt: m.Attempt, MaxAttempts: m.MaxAttempts,
		CreateTime: m.CreateTime, ReadyTime: m.ReadyTime, ExpireTime: m.ExpireTime, LastError: m.LastError,
		DeadReason: m.DeadReason, ReasonCode: core.VisibleCode(m.State, m.ReasonCode), WorkerID: m.WorkerID, LeaseEnd: m.LeaseEnd,
		ClaimTime: m.ClaimTime, FinishTime: m.FinishTime, Result: m.Result, FailedAttempts: m.FailedAttempts,
	}
	if m.State == storage.StatePending {
		out.MaxAttempts = m.nextLimit(v.queue)
	}

	// Decoding cannot fail, because the attributes and metadata were validated before being stored.
	_ = encoded(m.ContentType, m.Attributes, m.Metadata).DecodeInto(&out)
	out.OrderingKey = m.OrderingKey
	out.GroupKey = m.GroupKey
	out.DefaultGroup = m.InGroup && m.GroupKey == ""
	out.Flow = storage.Flow(m.Flow)
	if payload && len(m.Checkpoint) > 0 {
		out.Checkpoint = m.Checkpoint
	}

	return core.WithPayload(out, payload)
}

func encoded(contentType, attributes, metadata string) column.Encoded {
	return column.Encoded{
		ContentType: contentType,
		Attributes:  sql.NullString{String: attributes, Valid: attributes != ""},
		Metadata:    sql.NullString{String: metadata, Valid: metadata != ""},
	}
}
