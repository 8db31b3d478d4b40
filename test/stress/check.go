package stress

import (
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// clockSlack is the tolerance for comparing database timestamps with client timestamps from the
// same host.
const clockSlack = 5 * time.Millisecond

// repairDeadline is the time that the server has to restore the order of an ordering key after a
// redrive. If a later message was claimed during the redrive, the redriven message must be first
// again within this time after that lease expires (O9).
const repairDeadline = 5 * time.Second

// Check returns up to maxProblems contract violations found in the history, and the number of
// further violations.
func (h *History) Check() (problems []string, more int) {
	h.mu.Lock()
	defer h.mu.Unlock()
	keys := map[string][]*message{}
	for _, m := range h.messages {
		slices.SortFunc(m.deliveries, func(a, b Delivery) int { return a.Received.Compare(b.Received) })
		h.checkDeliveries(m)
		h.checkSettles(m)
		if m.key != "" {
			k := fmt.Sprint(m.ref.QueueID, "/", m.key)
			keys[k] = append(keys[k], m)
		}
	}
	for k, ms := range keys {
		slices.SortFunc(ms, func(a, b *message) int { return int(a.ref.Position - b.ref.Position) })
		h.checkKey(k, ms)
	}
	return h.problems, h.dropped
}

// earliestEnd returns a lower bound for the time at which d's claim ended.
func (m *message) earliestEnd(d Delivery) time.Time {
	end := d.Sent.Add(d.Lease)
	for _, s := range m.settles {
		if s.Token == d.Token && s.Sent.Before(end) {
			end = s.Sent
		}
	}
	for _, c := range m.calls {
		if (c.kind == "revoke" || c.kind == "close") && c.received.After(d.Sent) && c.sent.Before(end) {
			end = c.sent
		}
	}
	return end
}

// checkDeliveries checks that m's claims do not overlap (C1), have distinct tokens (C4) and have
// increasing attempt numbers (S1, S3).
func (h *History) checkDeliveries(m *message) {
	tokens := map[string]bool{}
	for i, d := range m.deliveries {
		if tokens[d.Token] {
			h.fail("C4", "%v: token delivered twice", m.ref)
		}
		tokens[d.Token] = true
		if i == 0 {
			continue
		}
		before := m.deliveries[i-1]
		if d.Sent.After(before.Received) && d.Received.Before(m.earliestEnd(before)) {
			h.fail("C1", "%v: delivered %v before its lease ended", m.ref, m.earliestEnd(before).Sub(d.Received))
			h.addTimeline(m)
		}
		if d.Sent.After(before.Received) && (d.Attempt < before.Attempt || d.Attempt == before.Attempt && !m.refunded(before)) {
			h.fail("S3", "%v: attempt %d after %d", m.ref, d.Attempt, before.Attempt)
			h.addTimeline(m)
		}
	}
}

// refunded reports whether delivery d may have been released or revoked, in which case it need not
// count toward the message's attempt number.
func (m *message) refunded(d Delivery) bool {
	return slices.ContainsFunc(m.settles, func(s Settle) bool { return s.Token == d.Token && s.Action == "release" }) ||
		slices.ContainsFunc(m.calls, func(c call) bool { return c.kind == "revoke" && c.received.After(d.Sent) })
}

// checkSettles checks that at most one settlement per token was applied (S7) and that all responses
// agree on it (S5, S6).
func (h *History) checkSettles(m *message) {
	type tokenState struct {
		applied int
		outcome string
		facts   map[string]string
	}
	byToken := map[string]*tokenState{}
	for _, s := range m.settles {
		if s.Status == Lost || s.Status == Unknown {
			continue
		}
		f := byToken[s.Token]
		if f == nil {
			f = &tokenState{outcome: s.Outcome, facts: map[string]string{}}
			byToken[s.Token] = f
		}
		if s.Status == Applied {
			f.applied++
		}
		if f.outcome != s.Outcome {
			h.fail("S6", "%v: one token has the outcomes %s and %s", m.ref, f.outcome, s.Outcome)
			h.addTimeline(m)
		}
		if s.Status == Settled {
			continue
		}
		if facts, ok := f.facts[s.Action]; ok && facts != s.ResponseFields {
			h.fail("S5", "%v: %s repeated: %s, then %s", m.ref, s.Action, facts, s.ResponseFields)
			h.addTimeline(m)
		}
		f.facts[s.Action] = s.ResponseFields
		if len(f.facts) > 1 {
			h.fail("S7", "%v: two settlements of one token were accepted", m.ref)
			h.addTimeline(m)
		}
	}
	for _, f := range byToken {
		if f.applied > 1 {
			h.fail("S7", "%v: one token settled %d times", m.ref, f.applied)
			h.addTimeline(m)
		}
	}
}

// checkKey checks that the messages of one ordering key were leased one at a time (O1) and in
// enqueue order (O5).
func (h *History) checkKey(key string, ms []*message) {
	type held struct {
		ref        storage.Ref
		got, until time.Time
	}
	var holds []held
	for _, m := range ms {
		for _, d := range m.deliveries {
			holds = append(holds, held{m.ref, d.Received, m.earliestEnd(d)})
		}
	}
	slices.SortFunc(holds, func(a, b held) int { return a.got.Compare(b.got) })
	for i, m := range ms {
		for _, d := range m.deliveries {
			// Leases are short, so only recent claims can overlap d.
			from, _ := slices.BinarySearchFunc(holds, d.Received.Add(-2*d.Lease-time.Second), func(x held, t time.Time) int { return x.got.Compare(t) })
			for _, o := range holds[from:] {
				if o.got.After(d.Sent) {
					break
				}
				if o.ref != m.ref && d.Received.Before(o.until) {
					h.fail("O1", "key %s: %v delivered while %v was held for %v more", key, m.ref, o.ref, o.until.Sub(d.Received))
					h.addTimeline(h.messages[o.ref])
					h.addTimeline(m)
				}
			}
			for _, r := range ms[:i] {
				if h.overtook(m, d, r) {
					h.fail("O5", "key %s: %v delivered at %v before %v", key, m.ref, d.Received.Format(clock), r.ref)
					h.addTimeline(r)
					h.addTimeline(m)
				}
			}
		}
	}
}

// overtook reports whether delivery d of message m was out of order. That is the case if r, an
// earlier message with the same ordering key, was certainly unfinished at the time.
func (h *History) overtook(m *message, d Delivery, r *message) bool {
	from, redrive, ok := r.liveSince(d.Sent)
	if !ok || r.mayHaveReleasedKey(from, d.Received, h.blocking[m.ref.QueueID]) {
		return false
	}
	return redrive.received.IsZero() || !m.mayRemainHead(d, redrive)
}

// liveSince returns the latest time before t at which m is known to have been unfinished. If a
// redrive is the evidence, it also returns the times of that redrive's request and response.
func (m *message) liveSince(t time.Time) (from time.Time, redrive span, ok bool) {
	// early reports whether a delivery overlapped redrive s. If so, the message may have finished
	// again before the redrive's response arrived.
	early := func(s span) bool {
		return slices.ContainsFunc(m.deliveries, func(d Delivery) bool { return d.Received.After(s.sent) && d.Sent.Before(s.received) })
	}
	// The message was certainly unfinished when the enqueue response arrived, unless a worker could
	// have claimed it by then. The request's send time is not a safe substitute, because a producer
	// can retry an enqueue after the message has finished.
	before := slices.ContainsFunc(m.deliveries, func(d Delivery) bool { return d.Sent.Before(m.enqueued.received) })
	if got := m.enqueued.received; !got.IsZero() && got.Before(t) && !before {
		from, ok = got, true
	}
	for _, d := range m.deliveries {
		if d.Received.Before(t) && d.Received.After(from) {
			// The message was unfinished when it was claimed. mayHaveReleasedKey checks whether it
			// finished afterward.
			from, redrive, ok = d.Sent, span{}, true
		}
	}
	for _, x := range m.redrives {
		if x.received.Before(t) && x.received.After(from) && !early(x) {
			from, redrive, ok = x.received, x, true
		}
	}
	return from, redrive, ok
}

// mayHaveReleasedKey reports whether m may have stopped blocking its ordering key during [from,
// to]. blocking is true for a BLOCK_ON_DEAD queue, in which a dead letter keeps blocking the key
// (O7).
func (m *message) mayHaveReleasedKey(from, to time.Time, blocking bool) bool {
	within := func(s span) bool { return s.received.After(from) && s.sent.Before(to) }
	for _, s := range m.settles {
		dies := s.Action == "dead_letter" || s.Outcome == "dead"
		if s.Status != Lost && within(span{s.Sent, s.Received}) && (!blocking || !dies) {
			return true
		}
	}
	// Canceling a claimed message takes effect later, at settlement or lease expiry.
	for _, c := range m.calls {
		if c.kind != "close" && c.received.After(from) && c.sent.Before(to) || c.kind == "cancel" && c.sent.Before(to) {
			return true
		}
	}
	if blocking {
		return false
	}
	for _, t := range m.deaths {
		if t.After(from.Add(-clockSlack)) && t.Before(to.Add(clockSlack)) {
			return true
		}
	}
	return false
}

// latestEnd returns an upper bound for the time at which d's claim ended.
func (m *message) latestEnd(d Delivery) time.Time {
	end := d.Received.Add(d.Lease)
	for _, s := range m.settles {
		if s.Token == d.Token && s.Status != Lost && s.Status != Unknown && s.Received.Before(end) {
			end = s.Received
		}
	}
	return end
}

// mayRemainHead reports whether m may be delivered ahead of an earlier, redriven message. That is
// allowed if m was leased during the redrive and has not been settled since (O7).
func (m *message) mayRemainHead(d Delivery, redrive span) bool {
	// A gap in the attempt numbers means that a claim response was lost. That unrecorded claim may
	// have been held during the redrive.
	unseen := d.Attempt > 1 && !slices.ContainsFunc(m.deliveries, func(o Delivery) bool { return o.Attempt == d.Attempt-1 })
	if unseen && d.Sent.Before(redrive.received.Add(d.Lease+repairDeadline)) {
		return true
	}
	held := false
	last := time.Time{}
	for _, o := range m.deliveries {
		if o.Sent.Before(redrive.received) && m.latestEnd(o).After(redrive.sent) {
			held = true
		}
		if o.Received.Before(d.Received) || o.Token == d.Token {
			if end := o.Received.Add(o.Lease); o.Token != d.Token && end.After(last) {
				last = end
			}
		}
	}
	if !held {
		return false
	}
	for _, s := range m.settles {
		if s.Status != Lost && s.Status != Unknown && s.Sent.After(redrive.received) && s.Received.Before(d.Sent) {
			return false
		}
	}
	return last.IsZero() || d.Sent.Before(last.Add(repairDeadline))
}
