package broker

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/telemetry"
	"github.com/queuebox/queuebox/storage"
)

// Settlement ends a claim. Setting a field that does not apply to its Action is an error.
type Settlement struct {
	Queue string
	Claim api.ClaimRef
	// Action is ActionComplete, ActionRetry, ActionDeadLetter or ActionRelease.
	Action storage.Action
	// Delay postpones the next delivery after a retry or release. If Delay is zero, a retry follows
	// the queue's retry policy. To retry immediately instead, set HasDelay and leave Delay zero.
	Delay    time.Duration
	HasDelay bool
	// Error describes the failure behind a retry or dead-letter. It is truncated to 2000 bytes.
	Error string
	// ReasonCode is an application-defined category for a retry or dead-letter.
	ReasonCode string
	// Result is stored with a completed message.
	Result []byte
	// ResultError says why a completion has no result. It becomes the message's last error.
	ResultError string
	// UnhandledError says why the worker that releases a message cannot handle it. The broker then
	// chooses the delay, and eventually turns the release into a retry.
	UnhandledError string
	// UnhandledSince is set by a worker that limits the wait of an unhandled message itself. The
	// broker then uses Delay, never makes a retry, and lets other replicas claim the message first.
	UnhandledSince time.Time
	// FollowUps are enqueued in the same transaction as a completion. They inherit the message's group
	// and batch.
	FollowUps []storage.NewMessage
	// ExistingQueuesOnly makes the settlement fail instead of creating the queue of a follow-up.
	ExistingQueuesOnly bool
	// UnlimitedFollowUps exempts the follow-ups from max_messages and from the principal's limits.
	UnlimitedFollowUps bool
}

// Settled is the result of one Settlement.
type Settled struct {
	storage.Settled
	Claim api.ClaimRef
	// Err is an *Error if the settlement was rejected. Repeating a settlement that was already
	// applied is not an error: Err is nil and Status is ItemAlreadySettled.
	Err error
}

// SettleResult has one item per settlement, in request order.
type SettleResult struct {
	Items []Settled
	Now   time.Time
}

// Settle applies up to [api.MaxBatchItems] settlements. Items succeed or fail independently, so check
// each item's Err.
func (b *Broker) Settle(ctx context.Context, c access.Caller, ss []Settlement) (res SettleResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = b.access.BeginBatch(ctx, &c, access.ActSettle, len(ss)); err != nil {
		return res, err
	}

	var v api.Validator
	checkSettlementCounts(&v, "items", ss)
	if err := cmp.Or(c.Validate(), v.Err()); err != nil {
		return res, err
	}

	if res, err = b.settle(ctx, c, "items", ss); err == nil {
		err = b.db.Clock.Fill(ctx, &res.Now)
	}
	return res, err
}

// SettleOne applies one settlement and returns its result and the database time. It returns a
// rejection, such as [api.ReasonClaimLost], as its error.
func (b *Broker) SettleOne(ctx context.Context, c access.Caller, s Settlement) (_ storage.Settled, now time.Time, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = b.access.Begin(ctx, &c, access.ActSettle); err != nil {
		return storage.Settled{}, now, err
	}
	if err := c.Validate(); err != nil {
		return storage.Settled{}, now, err
	}

	res, err := b.settle(ctx, c, "", []Settlement{s})
	return res.Items[0].Settled, res.Now, cmp.Or(err, res.Items[0].Err)
}

func checkSettlementCounts(v *api.Validator, list string, ss []Settlement) {
	v.Count(list, len(ss))
	n := 0
	for i := range ss {
		n += len(ss[i].FollowUps)
	}
	if n > api.MaxBatchItems {
		v.Invalid(list, "have %d follow_ups in total; at most %d are allowed in one request", n, api.MaxBatchItems)
	}
}

func parseSettlement(v *api.Validator, s *Settlement, maxPayload int64) storage.Settlement {
	out := storage.Settlement{
		Action: s.Action, Delay: s.Delay, ReasonCode: s.ReasonCode, Result: s.Result, FollowUps: s.FollowUps,
	}
	if actionName(s.Action) == "" {
		v.Invalid("action", "is required; set one of complete, retry, dead_letter or release")
		return out
	}

	v.Queue("queue", s.Queue)
	out.Ref, out.Token = v.Claim(s.Claim)
	v.Payload("result", s.Result, maxPayload)
	v.Messages("follow_ups", s.FollowUps, maxPayload)
	v.Delay("delay_ms", s.Delay)
	v.Name("reason_code", s.ReasonCode)
	out.Error = v.ErrorText("error", s.Error)
	out.HasDelay = s.HasDelay || s.Delay != 0 || s.Action == storage.ActionRelease

	only := func(field string, set bool, actions ...storage.Action) {
		if set && !slices.Contains(actions, s.Action) {
			v.Invalid(field, "does not apply to %s; leave it unset", actionName(s.Action))
		}
	}
	only("result", len(s.Result) > 0, storage.ActionComplete)
	only("follow_ups", len(s.FollowUps) > 0, storage.ActionComplete)
	only("delay_ms", out.HasDelay, storage.ActionRetry, storage.ActionRelease)
	only("error", s.Error != "", storage.ActionRetry, storage.ActionDeadLetter)
	only("reason_code", s.ReasonCode != "", storage.ActionRetry, storage.ActionDeadLetter)
	only("result_error", s.ResultError != "", storage.ActionComplete)
	only("unhandled_error", s.UnhandledError != "", storage.ActionRelease)

	if s.Action == storage.ActionRetry && (s.ReasonCode == api.CodeUnhandled || s.ReasonCode == api.CodeResultDropped) {
		v.Invalid("reason_code", "is %q, which only the server sets; choose another code", s.ReasonCode)
	}

	if s.ResultError != "" {
		// Storage ignores an empty error, which is what remains of a text of NUL bytes.
		out.Error = cmp.Or(v.ErrorText("result_error", s.ResultError), "the result was dropped")
		out.ReasonCode = api.CodeResultDropped
		if len(s.Result) > 0 {
			v.Invalid("result_error", "cannot be combined with result; set only one of them")
		}
	}

	if s.UnhandledError != "" {
		out.Error = cmp.Or(v.ErrorText("unhandled_error", s.UnhandledError), "no handler")
		out.ReasonCode = api.CodeUnhandled
		if !s.UnhandledSince.IsZero() {
			out.Error = api.UnhandledError(out.Error, s.UnhandledSince)
		} else if s.HasDelay || s.Delay != 0 {
			v.Invalid("unhandled_error", "cannot be combined with delay_ms, because the server chooses the delay")
		}
	}
	return out
}

// actionName returns the API name of an action, or "" if a worker may not request it.
func actionName(a storage.Action) string {
	switch a {
	case storage.ActionComplete:
		return "complete"
	case storage.ActionRetry:
		return "retry"
	case storage.ActionDeadLetter:
		return "dead_letter"
	case storage.ActionRelease:
		return "release"
	default:
		return ""
	}
}

// settleBatch is the state of one settle request.
type settleBatch struct {
	*Broker
	caller access.Caller
	list   string // the request's list field, for error paths such as "items[2]"
	in     []Settlement
	out    SettleResult
	// pending holds the settlements for the next storage call. index[k] is the index of pending[k]
	// in the request.
	pending []storage.Settlement
	index   []int
	// postponed holds the indexes of settlements to apply after all others. There are two cases:
	//   - A follow-up message needs a new queue. The broker creates the queue only if the worker
	//     still holds the claim. An earlier item in the request may end that claim, so the earlier
	//     items must be applied first.
	//   - Storage rejected the cached id of a follow-up's queue, so the item must be retried (I2).
	postponed []int
	// queue is the queue that was looked up most recently. limited holds the ids of the queues in
	// this request that have a max_in_flight limit.
	queue   storage.Queue
	limited []int64
	// queueIsCurrent is set if the queue field is known not to be stale. If an item's message id
	// contains a queue id other than queue.ID, add normally rereads the queue from the database. If
	// the ids still differ, add sets this flag so that later mismatches do not repeat the read.
	queueIsCurrent bool
	// timeLimited holds the ids of the request's queues that have a maximum attempt duration.
	timeLimited []int64
	// queueBudget is the number of queues that the request may still create.
	queueBudget int
	// rejectedQueueCount avoids repeating the expensive MaxQueues check. When an item fails that
	// check, this field records how many new queues the item needed. Later items that need at least
	// as many are rejected immediately.
	rejectedQueueCount int
	queueRejection     *api.Error
	// rateRefusal is the result of counting the request's follow-ups toward the call rate.
	rateChecked bool
	rateRefusal *api.Error
	// held maps an index in pending to the room reserved for that settlement's follow-ups.
	held map[int]*catalog.Reservation
}

// settle validates and applies ss. The result has an item for every settlement even if the whole
// request fails.
func (b *Broker) settle(ctx context.Context, c access.Caller, list string, ss []Settlement) (SettleResult, error) {
	sb := settleBatch{
		Broker: b, caller: c, list: list, in: ss, out: SettleResult{Items: make([]Settled, len(ss))},
		pending: make([]storage.Settlement, 0, len(ss)), index: make([]int, 0, len(ss)), queueBudget: api.MaxNewQueues,
	}
	defer sb.releaseHeld(nil, nil)
	for i := range ss {
		sb.out.Items[i].Claim = ss[i].Claim
	}

	for i := range ss {
		if err := sb.add(ctx, i); err != nil {
			return sb.out, err
		}
	}
	if err := sb.flush(ctx); err != nil {
		return sb.out, err
	}

	for _, i := range sb.postponed {
		// Other items have committed, so a failure here must not fail the whole request.
		if err := cmp.Or(sb.add(ctx, i), sb.flush(ctx)); err != nil {
			sb.out.Items[i].Err = api.AsError(err)
		}
	}
	return sb.out, nil
}

// path returns the prefix of the field paths in item i's errors, such as "items[2].retry.".
func (b *settleBatch) path(i int) string {
	if action := actionName(b.in[i].Action); b.list != "" && action != "" {
		return api.ItemPrefix(b.list, i) + action + "."
	}
	return api.ItemPrefix(b.list, i)
}

// add validates item i. It then appends the item to b.pending, postpones it, or records its
// rejection in b.out. It returns an error only if the whole request must fail, as after a storage
// error.
func (b *settleBatch) add(ctx context.Context, i int) (err error) {
	v := api.Validator{Reached: b.db.Clock.Reached(ctx)}
	s := parseSettlement(&v, &b.in[i], b.cfg.MaxPayloadBytes)
	if len(v.Violations) > 0 {
		v.Qualify(0, b.path(i))
		b.out.Items[i].Err = v.Err()
		return nil
	}

	if denied := b.authorizeItem(ctx, i); denied != nil {
		b.out.Items[i].Err = denied
		return nil //nolint:nilerr // a denial fails only this item
	}

	name := b.in[i].Queue
	mayBeStale := !api.InQueue(b.queue, s.Ref) && !b.queueIsCurrent
	if name != b.queue.Name || mayBeStale {
		if b.queue, err = b.catalog.For(b.caller).Owner(ctx, name, s.Ref); err != nil {
			return err
		}
		b.queueIsCurrent = !api.InQueue(b.queue, s.Ref)
		if b.queue.MaxAttemptDuration > 0 && !slices.Contains(b.timeLimited, b.queue.ID) {
			b.timeLimited = append(b.timeLimited, b.queue.ID)
		}
		if b.queue.MaxInFlight > 0 && !slices.Contains(b.limited, b.queue.ID) {
			b.limited = append(b.limited, b.queue.ID)
		}
	}
	if !api.InQueue(b.queue, s.Ref) {
		b.out.Items[i].Err = api.MessageNotFound()
		return nil
	}

	if len(s.FollowUps) > 0 {
		parent, err := b.membership(ctx, s.Ref)
		if err != nil {
			return err
		}
		s.FollowUps = telemetry.InheritTrace(ctx, inherit(s.FollowUps, parent))
		held := new(catalog.Reservation)
		if ok, err := b.resolveFollowUps(ctx, i, &s, held); !ok {
			b.catalog.Release(held, nil, nil)
			return err
		}

		if b.held == nil {
			b.held = map[int]*catalog.Reservation{}
		}
		b.held[len(b.pending)] = held
	}

	b.pending = append(b.pending, s)
	b.index = append(b.index, i)
	return nil
}

// authorizeItem checks that the caller may settle item i and enqueue its follow-ups.
func (b *settleBatch) authorizeItem(ctx context.Context, i int) error {
	if err := b.access.Authorize(ctx, &b.caller, b.in[i].Queue); err != nil {
		return err
	}
	if k, field, err := b.access.AuthorizeTargets(ctx, b.caller.As(access.ActFollowUp), b.in[i].FollowUps); err != nil {
		return b.followUpError(i, k, field, api.AsError(err))
	}
	return nil
}

// flush applies the pending settlements and records their results.
func (b *settleBatch) flush(ctx context.Context) error {
	sent := b.pending
	index := b.index
	if len(sent) == 0 {
		return nil
	}
	b.pending = nil
	b.index = nil

	results, now, err := b.apply(ctx, sent, index)
	if err != nil {
		b.releaseHeld(nil, nil)
		return err
	}
	b.releaseHeld(sent, results)

	for _, id := range b.timeLimited {
		b.markTimedOut(ctx, id, len(sent), func(k int) (storage.Ref, *storage.LostCause) { return sent[k].Ref, &results[k].Cause })
	}

	b.out.Now = now
	for k := range results {
		r := &results[k]
		i := index[k]
		item := &b.out.Items[i]
		item.Settled = *r
		item.Err = b.itemError(ctx, i, &sent[k], r)
		if r.Status == storage.ItemQueueNotFound {
			b.catalog.ForgetTargets(sent[k].FollowUps)
			b.postponed = append(b.postponed, i)
		}
		if r.Status == storage.ItemApplied {
			b.afterFollowUps(ctx, sent[k].FollowUps, r)
		}
	}

	b.record(sent, results, index)
	b.announceSettled(sent, results, index, now)
	return nil
}

// apply sends settlements to storage. index[k] is the index of sent[k] in the request.
func (b *settleBatch) apply(ctx context.Context, sent []storage.Settlement, index []int) ([]storage.Settled, time.Time, error) {
	var planned []int
	for k, i := range index {
		if b.in[i].UnhandledError != "" && b.in[i].UnhandledSince.IsZero() {
			planned = append(planned, k)
		}
	}
	if err := b.unhandled.Plan(ctx, sent, planned); err != nil {
		return nil, time.Time{}, err
	}

	results, now, err := b.batcher.Settle(ctx, b.caller.FairnessKey, sent)
	if err == nil {
		b.replayUnhandled(ctx, sent, planned, results)
	}
	return results, now, err
}

// replayUnhandled corrects the results of repeated requests (S5). The message has changed since the
// first request, so the planner may have chosen a retry instead of a release, or the reverse. The
// claim is settled, so sending the other action only reads the recorded result.
func (b *settleBatch) replayUnhandled(ctx context.Context, sent []storage.Settlement, indexes []int, results []storage.Settled) {
	for _, k := range indexes {
		if results[k].Status != storage.ItemSettled {
			continue
		}

		other := storage.Settlement{Ref: sent[k].Ref, Token: sent[k].Token, Action: storage.ActionRelease}
		if sent[k].Action == storage.ActionRelease {
			other.Action = storage.ActionRetry
		}
		again, _, err := b.batcher.Settle(ctx, b.caller.FairnessKey, []storage.Settlement{other})
		if err != nil {
			results[k] = storage.Settled{Status: storage.ItemUnknown}
			continue
		}
		results[k] = again[0]
	}
}

// record reports the results to the recorder. index[k] is the index of sent[k] in the request. The
// claim times come from b.leases, so record must run before the settled leases are removed from it.
func (b *settleBatch) record(sent []storage.Settlement, results []storage.Settled, index []int) {
	var q telemetry.Queue
	var run int64 // consecutive settlements with one queue and result, which are reported together
	for k := range results {
		s := &sent[k]
		r := &results[k]
		if k == 0 || s.Ref.QueueID != sent[k-1].Ref.QueueID {
			q = b.recorder.Queue(s.Ref.QueueID, b.in[index[k]].Queue)
		}
		if r.Status != storage.ItemApplied {
			q.Refused(r.Status)
			continue
		}

		b.recordAttempt(q, s, r)
		run++
		lastOfRun := k+1 == len(sent) || sent[k+1].Ref.QueueID != s.Ref.QueueID || !sameResult(r, &results[k+1])
		if lastOfRun {
			q.Settled(r.Outcome, r.DeadReason, run)
			run = 0
		}
	}
}

func sameResult(a, b *storage.Settled) bool {
	return a.Status == b.Status && a.Outcome == b.Outcome && a.DeadReason == b.DeadReason
}

func (b *settleBatch) recordAttempt(q telemetry.Queue, s *storage.Settlement, r *storage.Settled) {
	if s.Action == storage.ActionRelease {
		q.Released()
		return
	}
	if r.Outcome == storage.OutcomeRetried || r.Outcome == storage.OutcomeDead {
		q.Failed(cmp.Or(s.Error, s.ReasonCode))
	}
	if claimed, ok := b.leases.ClaimTime(s.Ref, s.Token); ok {
		q.Ran(r.SettleTime.Sub(claimed))
	}
}

// releaseHeld ends the reservations for follow-ups. Its arguments are nil if nothing was applied.
func (b *settleBatch) releaseHeld(sent []storage.Settlement, results []storage.Settled) {
	for k, held := range b.held {
		var ms []storage.NewMessage
		if results != nil && results[k].Status == storage.ItemApplied {
			ms = sent[k].FollowUps
		}
		b.catalog.Release(held, ms, func(i int) bool { return !results[k].Duplicates[i] })
	}
	b.held = nil
}

// announceSettled stops tracking the settled leases. It wakes waiting claim requests if a message
// will be redelivered or a max_in_flight slot was freed.
func (b *settleBatch) announceSettled(sent []storage.Settlement, results []storage.Settled, index []int, now time.Time) {
	ended := make([]storage.Ref, 0, len(sent))
	decided := make([]storage.HeldClaim, 0, len(sent))
	for k := range results {
		s := &sent[k]
		status := results[k].Status
		if !leavesClaim(status) {
			decided = append(decided, storage.HeldClaim{Ref: s.Ref, Token: s.Token})
		}
		if status == storage.ItemApplied || status == storage.ItemSettled || status == storage.ItemNotFound {
			ended = append(ended, s.Ref)
		}
		if status == storage.ItemApplied && redelivers(results[k].Outcome) {
			b.noteRedelivery(s.Ref, results[k].AvailableTime.Sub(now))
		}
	}

	b.forgetLeases(ended...)
	b.leases.Unwatch(decided)

	var freed []int64
	for k := range results {
		r := &results[k]
		id := sent[k].Ref.QueueID
		if r.Status != storage.ItemApplied {
			continue
		}

		if !b.in[index[k]].UnhandledSince.IsZero() {
			b.dispatch.Yield(id, b.in[index[k]].Delay)
		}
		if redelivers(r.Outcome) {
			b.dispatch.ReadyAt(id, r.AvailableTime, now)
		}
		if slices.Contains(b.limited, id) && !slices.Contains(freed, id) {
			freed = append(freed, id)
			b.dispatch.Freed(id)
		}
	}
}

// leavesClaim reports whether the worker may still hold its claim after a settlement with this status.
func leavesClaim(status storage.ItemStatus) bool {
	switch status {
	case storage.ItemUnknown, storage.ItemKeyReused, storage.ItemQueueNotFound, storage.ItemBatchClosed, storage.ItemBatchUnknown:
		return true
	default:
		return false
	}
}

func redelivers(o storage.Outcome) bool {
	return o == storage.OutcomeRetried || o == storage.OutcomeReleased
}
