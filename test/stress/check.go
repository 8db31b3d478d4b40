package stress

import (
	"cmp"
	"fmt"
	"slices"
	"strings"
	"time"
)

// Kind classifies violations.
type Kind string

// The kinds of violation.
const (
	StaleSettlement   Kind = "stale settlement"
	OverlappingLease  Kind = "overlapping lease"
	WrongMessage      Kind = "wrong message"
	WrongQueue        Kind = "wrong queue"
	LostWrite         Kind = "lost write"
	Duplicate         Kind = "duplicate message"
	OutOfOrder        Kind = "out of order"
	GroupExceeded     Kind = "group exceeded"
	RateExceeded      Kind = "rate exceeded"
	WrongCount        Kind = "wrong count"
	EarlyCallback     Kind = "early callback"
	ForbiddenCallback Kind = "forbidden callback"
	FalseSuccess      Kind = "false success"
	RepeatedRelease   Kind = "repeated release"
	LostUpdate        Kind = "lost update"
	StaleVersion      Kind = "stale version"
	Deadlock          Kind = "deadlock"
	StaleCheckpoint   Kind = "stale checkpoint"
	BadResponse       Kind = "bad response"
	NoProgress        Kind = "no progress"
)

// A Violation is behavior that the contract forbids.
type Violation struct {
	Kind   Kind
	Detail string
}

// blockQueue is the only test queue in BLOCK_ON_DEAD mode, in which a dead letter blocks the later
// messages of its ordering key (O7).
const blockQueue = "block"

// clockSlack allows for rounding and drift when a lease is measured on the test's clock.
const clockSlack = 10 * time.Millisecond

// Check returns the violations recorded so far. It may be called while the load is running.
//
// An operation takes effect at an unknown moment between its request and its response. Check
// reports a violation only if the history breaks a rule for every choice of those moments, so a
// slow machine cannot cause a false report.
//
// A rewind is a restore or failover that replaces the database with an older copy. Check examines
// each period between rewinds separately, starting from the rows of that copy.
func (h *History) Check() []Violation {
	h.mu.Lock()
	defer h.mu.Unlock()
	c := &checker{singleWriter: h.SingleWriter, clockSteps: h.clockSteps, events: map[Payload][]*Event{}, violations: slices.Clone(h.violations)}
	c.members = map[string][]Payload{}
	c.batchEvents = map[string][]*Event{}
	for _, e := range h.events {
		switch {
		case e.Batch != "":
			c.batchEvents[e.Batch] = append(c.batchEvents[e.Batch], e)
		case e.Op == Purge && e.Payload == "":
			c.queuePurges = append(c.queuePurges, e)
		default:
			c.events[e.Payload] = append(c.events[e.Payload], e)
		}
	}
	for p := range c.events {
		c.members[p.batch()] = append(c.members[p.batch()], p)
	}
	c.checkIdentity()
	var enqueues map[Payload]Span
	for i := range len(h.rewinds) + 1 {
		ep := epoch{checker: c, span: Span{0, never}, initial: map[Payload]Row{}}
		if i > 0 {
			ep.rewind = h.rewinds[i-1].Span
			ep.span.Start = ep.rewind.End
			for _, row := range h.rewinds[i-1].Rows {
				ep.initial[row.Payload] = row
			}
		}
		if i < len(h.rewinds) {
			ep.span.End = h.rewinds[i].Start
		}
		enqueues = ep.findEnqueues(enqueues)
		ep.enqueues = enqueues
		ep.check(h.snapshots)
	}
	return c.violations
}

type checker struct {
	singleWriter bool
	events       map[Payload][]*Event
	members      map[string][]Payload // by batch
	batchEvents  map[string][]*Event
	queuePurges  []*Event
	clockSteps   []Span
	violations   []Violation
}

// fail reports a violation and lists the events of the messages involved.
func (c *checker) fail(kind Kind, problem string, messages ...Payload) {
	var detail strings.Builder
	detail.WriteString(problem)
	for _, p := range slices.Compact(messages) {
		fmt.Fprintf(&detail, "\n  message %s:", p)
		for _, e := range c.events[p] {
			fmt.Fprintf(&detail, "\n    %v", e)
		}
	}
	c.violations = append(c.violations, Violation{kind, detail.String()})
}

// mayHave reports whether op may have taken effect on a message during a span.
func (c *checker) mayHave(op Op, p Payload, during Span) bool {
	match := func(e *Event) bool {
		return e.Op == op && e.Status != Refused && e.Queue == p.Queue() && e.overlaps(during)
	}
	if op == Cancel && (c.batchMayHave(CancelBatch, p.batch(), during) || c.batchMayHave(CancelBatch, p.awaited(), during)) {
		return true
	}
	return slices.ContainsFunc(c.events[p], match) || op == Purge && slices.ContainsFunc(c.queuePurges, match)
}

// checkIdentity checks the rules that hold even across a restore or failover: an id names one
// message, a token names one claim, and a message stays in its queue.
func (c *checker) checkIdentity() {
	ids, tokens := map[string]Payload{}, map[string]bool{}
	for p, events := range c.events {
		for _, e := range events {
			if e.Op != Enqueue && e.Op != Deliver && e.Op != Read || e.ID == "" {
				continue
			}
			if other, ok := ids[e.ID]; ok && other != p {
				c.fail(WrongMessage, "id "+e.ID+" names two messages", other, p)
			}
			ids[e.ID] = p
			if e.Queue != p.Queue() {
				c.fail(WrongQueue, "a request for queue "+e.Queue+" returned a message of another queue", p)
			}
			if e.Op == Deliver && tokens[e.Token] {
				c.fail(OverlappingLease, "a token was delivered twice (C4)", p)
			}
			tokens[e.Token] = true
		}
	}
}

// An epoch is the time between two rewinds, which are restores or failovers that replace the
// database with an older copy. Only an operation that lies entirely within the epoch can prove a
// violation. Other operations may have reached another copy of the database.
type epoch struct {
	*checker

	span    Span
	rewind  Span            // the rewind that started the epoch; zero for the first epoch
	initial map[Payload]Row // the rows that the rewind restored
	// enqueues maps a message to a span that contains its enqueue call and the commit.
	enqueues map[Payload]Span
}

func (ep *epoch) contains(s Span) bool {
	return ep.span.Start <= s.Start && s.End <= ep.span.End && s.End != never
}

// A claim is the delivery of a message to a worker. Its lease lasted at least until heldUntil.
type claim struct {
	*Event

	heldUntil time.Duration
}

// conflicts reports whether the two claims were certainly held at the same time.
func (c claim) conflicts(o claim) bool { return c.heldUntil > o.End && o.heldUntil > c.End }

func (ep *epoch) check(snapshots []Snapshot) {
	byKey, byGroup := map[[2]string][]claim{}, map[[2]string][]claim{}
	for p := range ep.events {
		claims := ep.claims(p)
		ep.checkClaims(p, claims)
		ep.checkSettlements(p, claims)
		ep.checkLostID(p)
		ep.checkCallback(p, claims)
		ep.checkCheckpoints(p, claims)
		for _, c := range claims {
			if c.Group != "" {
				group := [2]string{c.Queue, c.Group}
				byGroup[group] = append(byGroup[group], c)
			}
			if key := [2]string{c.Queue, c.Key}; c.Key != "" {
				byKey[key] = append(byKey[key], c)
			}
		}
	}
	for _, claims := range byKey {
		ep.checkKey(claims)
	}
	for group, claims := range byGroup {
		switch group[0] {
		case flowQueue:
			ep.checkGroup(claims)
		case rateQueue:
			ep.checkRate(claims)
		}
	}
	for _, s := range snapshots {
		if ep.contains(s.Span) {
			ep.checkSnapshot(s)
		}
	}
}

// restored reports whether the restored database contains the claim of delivery d.
func (ep *epoch) restored(d *Event) bool {
	row := ep.initial[d.Payload]
	return row.State == Processing && row.Token == d.Token
}

// claims returns those claims on message p that are known to have existed in this epoch.
func (ep *epoch) claims(p Payload) (claims []claim) {
	for _, d := range ep.events[p] {
		if d.Op == Deliver && (ep.contains(d.Span) || ep.restored(d)) {
			claims = append(claims, claim{d, ep.heldUntil(d)})
		}
	}
	return claims
}

// heldUntil returns the earliest time at which the claim of delivery d can have ended.
func (ep *epoch) heldUntil(d *Event) time.Duration {
	if d.ExpireOnClose {
		return d.Start
	}
	end := d.Start + d.Lease - clockSlack
	for _, step := range ep.clockSteps {
		if !step.before(d.Span) {
			end = min(end, step.Start)
		}
	}
	for _, e := range ep.events[d.Payload] {
		if e.Status != Refused && (e.Op.isSettlement() && e.Token == d.Token || e.Op == Revoke && !e.before(d.Span)) {
			end = min(end, e.Start)
		}
	}
	return max(end, d.Start)
}

// completedBefore reports whether a message was certainly completed before span s.
func (ep *epoch) completedBefore(p Payload, s Span) bool {
	return ep.initial[p].State == Completed || slices.ContainsFunc(ep.events[p], func(e *Event) bool {
		return e.Op == Complete && (e.Status == Applied || e.Status == Repeated) && ep.contains(e.Span) && e.before(s)
	})
}

// checkClaims compares the claims of one message with each other.
func (ep *epoch) checkClaims(p Payload, claims []claim) {
	for i, a := range claims {
		if ep.completedBefore(p, a.Span) {
			ep.fail(LostWrite, "a completed message was delivered again (C6)", p)
		}
		if slices.ContainsFunc(claims[:i], a.conflicts) {
			ep.fail(OverlappingLease, "a message had two live leases (C1)", p)
		}
		for _, b := range claims {
			if !a.before(b.Span) || a.Attempt-ep.unreceived(p, a, claims) < b.Attempt {
				continue
			}
			between := Span{a.Start, b.End}
			if refunded := ep.mayHave(Release, p, between) || ep.mayHave(Revoke, p, between); !refunded || b.Attempt < a.Attempt {
				ep.fail(BadResponse, "the attempt number did not increase (S3)", p)
			}
		}
	}
}

// unreceived returns how many of the attempts before claim a may have reached no worker. The server
// can refund those at any later time (C20).
func (ep *epoch) unreceived(p Payload, a claim, claims []claim) (n int32) {
	for attempt := int32(1); attempt < a.Attempt; attempt++ {
		if !slices.ContainsFunc(claims, func(c claim) bool {
			since := Span{c.Start, a.End}
			return c.Attempt == attempt && !a.before(c.Span) && !ep.mayHave(Release, p, since) && !ep.mayHave(Revoke, p, since)
		}) {
			n++
		}
	}
	return n
}

// checkSettlements checks the requests that ended each claim of message p: completions, retries,
// dead-letterings and releases. The server must not accept one for a stale claim, and all responses
// for one claim must agree.
func (ep *epoch) checkSettlements(p Payload, claims []claim) {
	for _, d := range ep.events[p] {
		if d.Op != Deliver {
			continue
		}
		var earlier []*Event
		for _, s := range ep.events[p] {
			if !s.Op.isSettlement() || s.Token != d.Token || s.Status == Refused || !ep.contains(s.Span) {
				continue
			}
			if reason := ep.whyStale(d, s, claims); reason != "" {
				ep.fail(StaleSettlement, fmt.Sprintf("token %.7s was accepted although %s", s.Token, reason), p)
			}
			for _, other := range earlier {
				ep.checkAgreement(other, s)
			}
			earlier = append(earlier, s)
		}
	}
}

// whyStale returns the reason why the server should have rejected settlement or renewal s of
// delivery d, or "" if there is none.
func (ep *epoch) whyStale(d, s *Event, claims []claim) string {
	start := s.Start
	if s.Status != Applied && s.Op != Renew {
		// This response may describe the effect of an earlier request with the same token, so use
		// the start time of the earliest such request.
		for _, e := range ep.events[d.Payload] {
			if e.Op.isSettlement() && e.Token == d.Token && e.Status != Refused {
				start = min(start, e.Start)
			}
		}
	}
	leased := d.End
	for _, e := range ep.events[d.Payload] {
		if e.Op == Renew && e != s && e.Token == d.Token && e.Status != Refused && !s.before(e.Span) {
			leased = max(leased, e.End)
		}
	}
	switch {
	case d.before(ep.rewind) && start >= ep.span.Start && !ep.restored(d):
		return "the restored database did not contain its claim"
	case start > leased+d.Lease+clockSlack && !slices.ContainsFunc(ep.clockSteps, Span{d.Start, s.End}.overlaps):
		return "its lease had expired (S2)"
	case slices.ContainsFunc(claims, func(c claim) bool { return d.before(c.Span) && c.End < start }):
		return "the message had been claimed again (S7)"
	}
	return ""
}

// checkAgreement checks that two responses for one token describe the same settlement.
func (ep *epoch) checkAgreement(a, b *Event) {
	accepted := a.Status != Conflict && b.Status != Conflict
	switch {
	case a.Status == Applied && b.Status == Applied, accepted && a.Op != b.Op:
		ep.fail(StaleSettlement, "one claim was settled twice (S7)", a.Payload)
	case a.Outcome != b.Outcome && !sameReplacedOutcome(a, b):
		ep.fail(BadResponse, "one claim has two outcomes (S6)", a.Payload)
	case a.Result != "" && b.Result != "" && a.Result != b.Result:
		ep.fail(BadResponse, fmt.Sprintf("a settlement returned %s and then %s (S5)", a.Result, b.Result), a.Payload)
	}
}

// checkLostID checks that the id of message p is no longer accepted if a restore or failover lost
// the message.
func (ep *epoch) checkLostID(p Payload) {
	if _, ok := ep.initial[p]; ok {
		return
	}
	for _, e := range ep.events[p] {
		if e.ID != "" && e.Status != Refused && ep.contains(e.Span) &&
			slices.ContainsFunc(ep.events[p], func(old *Event) bool { return old.ID == e.ID && old.before(ep.rewind) }) {
			ep.fail(WrongMessage, string(e.Op)+" succeeded with the id of a lost message", p)
		}
	}
}

// checkKey checks that the messages of one ordering key were leased one at a time and in order.
// Positions must follow commit order (O10), and deliveries must follow positions (O5).
func (ep *epoch) checkKey(claims []claim) {
	for _, a := range claims {
		for _, b := range claims {
			switch {
			case a.Position >= b.Position:
			case a.conflicts(b):
				ep.fail(OverlappingLease, "an ordering key had two live leases (O1)", a.Payload, b.Payload)
			case ep.enqueued(b.Payload).before(ep.enqueued(a.Payload)):
				ep.fail(OutOfOrder, "a message is ahead of one that had committed before its enqueue began (O10)", a.Payload, b.Payload)
			case b.before(a.Span) && a.Payload.debounceKey() != "":
				ep.fail(StaleVersion, "an older version was delivered after a newer one (DB4, DB5)", a.Payload, b.Payload)
			case b.before(a.Span) && !ep.mayOvertake(b, a):
				ep.fail(OutOfOrder, "a message was delivered before its predecessor had finished (O5)", a.Payload, b.Payload)
			}
		}
	}
}

// findEnqueues computes ep.enqueues from those of the previous epoch. A restored message keeps its
// span, because a rewind must not reorder the messages that survive it, even if they had not been
// ingested.
func (ep *epoch) findEnqueues(previous map[Payload]Span) map[Payload]Span {
	spans := map[Payload]Span{}
	for p, events := range ep.events {
		if i := slices.IndexFunc(events, func(e *Event) bool { return e.Op == Enqueue && ep.contains(e.Span) }); i >= 0 {
			spans[p] = events[i].Span
		}
	}
	for p := range ep.initial {
		spans[p] = cmp.Or(previous[p], Span{0, ep.span.Start})
	}
	return spans
}

// enqueued returns a span that contains the moment when message p was enqueued. If that moment is
// unknown, the span covers the whole run.
func (ep *epoch) enqueued(p Payload) Span { return cmp.Or(ep.enqueues[p], Span{0, never}) }

// mayOvertake reports whether a redrive explains why two messages were claimed out of order (O7).
// The names later and earlier refer to the order in which the messages were enqueued.
func (ep *epoch) mayOvertake(later, earlier claim) bool {
	if later.Queue == blockQueue {
		return false
	}
	// A redriven message waits behind a leased one (O7). The order is therefore valid if the earlier
	// message was redriven while the later one was leased. The history can miss leases, so find the
	// last time at which the later message certainly had no lease, and accept any redrive after that.
	unleased := ep.enqueued(later.Payload).Start
	for _, s := range ep.events[later.Payload] {
		if s.Op.isSettlement() && s.Status == Applied && ep.contains(s.Span) && s.before(later.Span) {
			unleased = max(unleased, s.Start)
		}
	}
	// If this claim is the later message's first attempt, a message redriven before the claim began
	// should have been delivered first. This is certain only on a single-writer database. On other
	// databases, the redriven message may also wait because an uncommitted claim has locked the later
	// message (O2).
	if ep.singleWriter && later.Attempt == 1 && !ep.mayHave(Revoke, later.Payload, Span{0, later.End}) {
		unleased = max(unleased, later.Start)
	}
	return ep.mayHave(Redrive, earlier.Payload, Span{unleased, earlier.End})
}

// checkSnapshot checks that s contains every acknowledged enqueue and completion, unless the
// message may have been purged. Each message must be stored once and in its own queue, and must not
// be cancelled or completed without a request.
func (ep *epoch) checkSnapshot(s Snapshot) {
	stored := map[Payload]bool{}
	for _, row := range s.Rows {
		switch p, sofar := row.Payload, (Span{0, s.End}); {
		case stored[p]:
			ep.fail(Duplicate, "a message is stored twice (D3)", p)
		case row.Queue != p.Queue():
			ep.fail(WrongQueue, "a message is stored in queue "+row.Queue, p)
		case row.State == Cancelled && !ep.mayHave(Cancel, p, sofar):
			if p.debounceKey() != "" {
				ep.checkReplaced(p, s)
			} else {
				ep.fail(WrongMessage, "a message was cancelled without a request", p)
			}
		case row.State == Completed && !ep.mayHave(Complete, p, sofar):
			ep.fail(WrongMessage, "a message was completed without an accepted request", p)
		case row.State != Completed && row.State != Settling && ep.completedBefore(p, s.Span):
			ep.fail(LostWrite, "an acknowledged completion was undone (D4)", p)
		}
		stored[row.Payload] = true
	}
	// existed maps each message to the start time of the latest enqueue, delivery or rewind that
	// shows that the message was in the database before the snapshot.
	existed := map[Payload]time.Duration{}
	for p := range ep.initial {
		existed[p] = ep.rewind.Start
	}
	for p, events := range ep.events {
		for _, e := range events {
			if (e.Op == Enqueue || e.Op == Deliver) && ep.contains(e.Span) && e.before(s.Span) {
				existed[p] = max(existed[p], e.Start)
			}
		}
	}
	for p, since := range existed {
		if !stored[p] && !ep.mayHave(Purge, p, Span{since, s.End}) {
			ep.fail(LostWrite, fmt.Sprintf("a message is missing from the snapshot at %.4f (E10)", s.Start.Seconds()), p)
		}
	}
}
