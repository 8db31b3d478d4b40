package stress

import (
	"fmt"
	"slices"
	"strings"
)

const (
	// flowQueue is the only test queue with groups, callbacks and replacing messages.
	flowQueue = "flow"
	// groupLimit is the max_in_flight_per_group of flowQueue.
	groupLimit = 2
	// debouncePrefix starts the ordering keys whose messages all have replace_pending.
	debouncePrefix = "latest-"
)

// debounceKey returns the ordering key of a replacing message, or "". The key is part of the payload
// ("queue/key/unique-suffix"), so that it is known even if the enqueue's response was lost.
func (p Payload) debounceKey() string {
	if parts := strings.Split(string(p), "/"); len(parts) == 3 && strings.HasPrefix(parts[1], debouncePrefix) {
		return parts[1]
	}
	return ""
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

// checkCallback checks that callback p was released once, and not before the members that it awaited
// had finished.
func (ep *epoch) checkCallback(p Payload, claims []claim) {
	for _, c := range claims {
		if c.AfterGroup == "" {
			return
		}
		if c.GroupOutcome == "" {
			ep.fail(EarlyCallback, "a callback was delivered without an outcome (F2)", p)
		} else if c.GroupOutcome != claims[0].GroupOutcome {
			ep.fail(RepeatedRelease, "a callback was delivered with two outcomes (F4)", p)
		}
		for _, member := range ep.members[c.AfterGroup] {
			// Messages of one batch have the same start time, which is 0 if it is unknown.
			m, callback := ep.enqueued(member), ep.enqueued(p)
			awaited := m.before(callback) || m.Start == callback.Start && m.Start > 0
			if awaited && ep.contains(c.Span) && !ep.mayHaveFinished(member, c.Span) {
				ep.fail(EarlyCallback, "a callback was delivered before a member had finished (F1)", p, member)
			}
		}
	}
}

// mayHaveFinished reports whether member p may have been finished at some time before the end of s.
// Members have so many attempts that only a request finishes them. A completion does not count if a
// rewind undid it. A dead letter does, because a restored member may have been redriven since.
func (ep *epoch) mayHaveFinished(p Payload, s Span) bool {
	ever, state := Span{0, s.End}, ep.initial[p].State
	return state == Completed || state == Settling || ep.mayHave(Complete, p, Span{ep.rewind.Start, s.End}) ||
		ep.mayHave(DeadLetter, p, ever) || ep.mayHave(Cancel, p, ever)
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

// checkCheckpoints checks that only held claims saved checkpoints in message p, and that each
// delivery carried the latest one (CP1). A save from before a rewind may or may not have survived.
func (ep *epoch) checkCheckpoints(p Payload, claims []claim) {
	var acknowledged, possible []*Event
	for _, s := range ep.events[p] {
		if s.Op == Deliver || s.Checkpoint == "" {
			continue
		}
		accepted := s.Status == Applied && ep.contains(s.Span)
		// Even a refused renewal may have been stored: the server repeats one whose commit failed.
		valid := s.Op == Renew || s.Status != Refused && s.Status != Conflict
		if s.Op == Renew && s.Start >= ep.span.Start {
			reason := ep.whyStaleRenewal(s, claims)
			if valid = reason == ""; accepted && !valid {
				ep.fail(StaleCheckpoint, fmt.Sprintf("token %.7s saved a checkpoint although %s", s.Token, reason), p)
			}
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
