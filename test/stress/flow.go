package stress

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
)

const (
	// flowQueue holds the callbacks and the debounced messages, and is the home of every batch.
	flowQueue = "flow"
	// groupLimit is the max_in_flight_per_group of flowQueue.
	groupLimit = 2
	// rateQueue limits each of its groups to groupRate claims per second.
	rateQueue = "rate"
	groupRate = 5
)

// The tags of a payload say how the message was enqueued, even if the response was lost.
const (
	// debouncePrefix starts the ordering keys whose messages all have replace_pending.
	debouncePrefix = "latest-"
	// batchPrefix starts the names of the batches that have a callback.
	batchPrefix = "batch-"
	// callbackPrefix precedes the name of the batch that a callback waits for.
	callbackPrefix = "after-"
	// strictSuffix ends the name of a batch whose callback has require_success.
	strictSuffix = "-strict"
)

func (p Payload) tag(prefix string) string {
	for part := range strings.SplitSeq(string(p), "/") {
		if strings.HasPrefix(part, prefix) {
			return part
		}
	}
	return ""
}

// debounceKey returns the ordering key of a debounced message, or "".
func (p Payload) debounceKey() string { return p.tag(debouncePrefix) }

// batch returns the batch of a member, or "".
func (p Payload) batch() string { return p.tag(batchPrefix) }

// awaited returns the batch that a callback waits for, or "".
func (p Payload) awaited() string { return strings.TrimPrefix(p.tag(callbackPrefix), callbackPrefix) }

// batchMayHave reports whether op may have taken effect on a batch during a span.
func (c *checker) batchMayHave(op Op, batch string, during Span) bool {
	return slices.ContainsFunc(c.batchEvents[batch], func(e *Event) bool {
		return e.Op == op && e.Status != Refused && e.overlaps(during)
	})
}

// checkGroup checks that the claims of one group never exceeded its limit (G1). The number of leases
// is highest when one begins, so only those moments are examined.
func (ep *epoch) checkGroup(claims []claim) {
	for _, c := range claims {
		var held []Payload
		for _, o := range claims {
			if o.End <= c.End && c.End < o.heldUntil {
				held = append(held, o.Payload)
			}
		}
		if len(held) > groupLimit {
			ep.fail(GroupExceeded, fmt.Sprintf("group %s had %d live leases (G1)", c.Group, len(held)), held...)
			return
		}
	}
}

// checkRate checks that no period held more claims of one group than its rate and its burst allow
// (G6). The worst periods start with the request of one claim and end with the response of another.
func (ep *epoch) checkRate(claims []claim) {
	claims = slices.DeleteFunc(slices.Clone(claims), func(c claim) bool { return !ep.contains(c.Span) })
	slices.SortFunc(claims, func(a, b claim) int { return cmp.Compare(a.End, b.End) })
	for _, first := range claims {
		var within []Payload
		for _, last := range claims {
			if last.Start < first.Start {
				continue
			}
			period := Span{first.Start, last.End}
			if slices.ContainsFunc(ep.clockSteps, period.overlaps) {
				break
			}
			within = append(within, last.Payload)
			length := period.End - period.Start
			if float64(len(within)) > groupRate*(length+clockSlack).Seconds()+groupRate {
				ep.fail(RateExceeded, fmt.Sprintf("group %s had %d claims in %v (G6)", first.Group, len(within), length), within...)
				return
			}
		}
	}
}

// checkCallback checks that callback p was released once, and only when its batch allowed it.
func (ep *epoch) checkCallback(p Payload, claims []claim) {
	if p.awaited() == "" {
		return
	}
	for _, c := range claims {
		if c.BatchOutcome == nil {
			ep.fail(EarlyCallback, "a callback was delivered without an outcome (F2)", p)
			return
		}
		if *c.BatchOutcome != *claims[0].BatchOutcome && !ep.mayHave(Redrive, p, Span{0, never}) {
			ep.fail(RepeatedRelease, "a callback was delivered with two outcomes (F4)", p)
		}
		if !ep.contains(c.Span) {
			continue
		}
		if reason := ep.whyForbidden(c); reason != "" {
			ep.fail(ForbiddenCallback, "a callback was delivered although "+reason, p)
		}
		for _, member := range ep.awaitedMembers(p) {
			if !ep.mayHaveFinished(member, c.Span) {
				ep.fail(EarlyCallback, "a callback was delivered before a member had finished (F1)", p, member)
			} else if c.BatchOutcome.Dead+c.BatchOutcome.Cancelled == 0 && !ep.mayHaveCompleted(member, c.Span) {
				ep.fail(FalseSuccess, "a callback was told of no failure although a member had not completed (F2)", p, member)
			}
		}
	}
}

// whyForbidden returns why a callback must not have had the claim c, or "".
func (ep *epoch) whyForbidden(c claim) string {
	batch := c.Payload.awaited()
	cancelled := slices.ContainsFunc(ep.batchEvents[batch], func(e *Event) bool {
		return e.Op == CancelBatch && e.Status == Applied && ep.contains(e.Span) && e.before(c.Span)
	})
	failed := c.BatchOutcome.Dead+c.BatchOutcome.Cancelled > 0
	switch {
	case cancelled:
		return "its batch had been cancelled (F7)"
	case failed && strings.HasSuffix(batch, strictSuffix) && !ep.batchMayHave(AcceptBatchFailures, batch, Span{0, c.End}):
		return "it requires success and a member had failed (F3)"
	default:
		return ""
	}
}

// awaitedMembers returns the members that had certainly joined the batch when it released callback
// p. Only the follow-ups of a redriven member can join later.
func (ep *epoch) awaitedMembers(p Payload) (awaited []Payload) {
	members := ep.members[p.awaited()]
	redriven := slices.ContainsFunc(members, func(m Payload) bool { return ep.mayHave(Redrive, m, Span{0, never}) })
	callback := ep.enqueued(p)
	for _, member := range members {
		joined, exists := ep.enqueues[member]
		// The messages of one request have the same start time, which is 0 if it is unknown.
		precedes := joined.before(callback) || joined.Start == callback.Start && joined.Start > 0
		if exists && (precedes || !redriven) {
			awaited = append(awaited, member)
		}
	}
	return awaited
}

// mayHaveFinished reports whether member p may have been finished at some time before the end of s.
// Members have so many attempts that only a request finishes them. A completion does not count if a
// rewind undid it. A dead letter does, because a restored member may have been redriven since.
func (ep *epoch) mayHaveFinished(p Payload, s Span) bool {
	ever := Span{0, s.End}
	return ep.mayHaveCompleted(p, s) || ep.mayHave(DeadLetter, p, ever) || ep.mayHave(Cancel, p, ever)
}

func (ep *epoch) mayHaveCompleted(p Payload, s Span) bool {
	state := ep.initial[p].State
	return state == Completed || state == Settling || ep.mayHave(Complete, p, Span{ep.rewind.Start, s.End})
}

// checkReplaced checks that s holds a surviving successor of p, which was cancelled without a
// request (DB1). Both writes are one transaction, so no rewind can separate them.
func (ep *epoch) checkReplaced(p Payload, s Snapshot) {
	if !slices.ContainsFunc(s.Rows, func(next Row) bool {
		return next.Payload.debounceKey() == p.debounceKey() && !ep.enqueued(next.Payload).before(ep.enqueued(p)) &&
			(next.State != Cancelled || ep.mayHave(Cancel, next.Payload, Span{0, s.End}))
	}) {
		ep.fail(LostUpdate, "a message was replaced, but no later one survived (DB1)", p)
	}
}

// sameReplacedOutcome reports whether two responses agree on the end of a replaced version. The
// response of DeadLetter has no outcome, so it cannot say that the message was cancelled instead.
func sameReplacedOutcome(a, b *Event) bool {
	outcomes := []string{a.Outcome, b.Outcome}
	return a.Payload.debounceKey() != "" && slices.Contains(outcomes, "DEAD") && slices.Contains(outcomes, "CANCELLED")
}

// checkCheckpoints checks that only held claims of message p were renewed, and that each delivery
// carried the latest checkpoint (CP1). A save from before a rewind may or may not have survived.
func (ep *epoch) checkCheckpoints(p Payload, claims []claim) {
	var acknowledged, possible []*Event
	for _, s := range ep.events[p] {
		if s.Op != Renew {
			continue
		}
		accepted := s.Status == Applied && ep.contains(s.Span)
		// Even a refused renewal may have been stored: the server repeats one whose commit failed.
		valid := true
		if s.Start >= ep.span.Start {
			reason := ep.whyStaleRenewal(s, claims)
			if valid = reason == ""; accepted && !valid {
				ep.fail(StaleCheckpoint, fmt.Sprintf("token %.7s was renewed although %s", s.Token, reason), p)
			}
		}
		if s.Checkpoint == "" {
			continue
		}
		if accepted {
			acknowledged = append(acknowledged, s)
		}
		if valid || accepted {
			possible = append(possible, s)
		}
	}
	for _, c := range claims {
		if !ep.contains(c.Span) {
			continue
		}
		sources := slices.DeleteFunc(slices.Clone(possible), func(s *Event) bool { return s.Checkpoint != c.Checkpoint || c.before(s.Span) })
		if c.Checkpoint != "" && len(sources) == 0 {
			ep.fail(StaleCheckpoint, "a delivery carried a checkpoint that no held claim saved (CP1)", p)
		} else if slices.ContainsFunc(acknowledged, func(a *Event) bool {
			return a.before(c.Span) && !slices.ContainsFunc(sources, func(s *Event) bool { return !s.before(a.Span) })
		}) {
			ep.fail(LostWrite, "a delivery lacked an acknowledged checkpoint (CP1)", p)
		}
	}
}

// whyStaleRenewal is like whyStale for a renewal.
func (ep *epoch) whyStaleRenewal(s *Event, claims []claim) (reason string) {
	for _, e := range ep.events[s.Payload] {
		switch {
		case e.Token != s.Token:
		case e.Op == Deliver:
			reason = ep.whyStale(e, s, claims)
		case e.Op.isSettlement() && e.Status == Applied && ep.contains(e.Span) && e.before(s.Span):
			return "its claim had been settled (R3)"
		}
	}
	return reason
}
