package stress

import (
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// clockSlack is how far a finish time of the database is trusted against the clock of the
// caller; both are the same machine's.
const clockSlack = 5 * time.Millisecond

// healed is how long a message that was redriven in front of a claimed one may have to
// wait after the lease of that one has run out (O9).
const repairDeadline = 5 * time.Second

// Judge judges the whole history and returns the violations, and how many more there were.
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

// earliestEnd is the first moment at which the claim of a delivery can have ended.
func (m *message) earliestEnd(d Delivery) time.Time {
	end := d.Sent.Add(d.Lease)
	for _, s := range m.settles {
		if s.Token == d.Token && s.Sent.Before(end) {
			end = s.Sent
		}
	}
	for _, c := range m.calls {
		if (c.what == "revoke" || c.what == "close") && c.received.After(d.Sent) && c.sent.Before(end) {
			end = c.sent
		}
	}
	return end
}

// judgeDeliveries: no message is held twice at a time (C1), every delivery has its own token
// (C4), and the attempts rise (S1, S3).
func (h *History) checkDeliveries(m *message) {
	tokens := map[string]bool{}
	for i, d := range m.deliveries {
		if tokens[d.Token] {
			h.fail("C4", "%v: one token twice", m.ref)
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

// refunded: the attempt of a delivery can have been given back.
func (m *message) refunded(d Delivery) bool {
	return slices.ContainsFunc(m.settles, func(s Settle) bool { return s.Token == d.Token && s.Action == "release" }) ||
		slices.ContainsFunc(m.calls, func(c call) bool { return c.what == "revoke" && c.received.After(d.Sent) })
}

// judgeSettles: one settlement a token wins (S7), and everybody is told the same (S5, S6).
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
			h.fail("S6", "%v: one token is told %s and %s", m.ref, f.outcome, s.Outcome)
			h.addTimeline(m)
		}
		if s.Status == Settled {
			continue
		}
		if facts, ok := f.facts[s.Action]; ok && facts != s.Facts {
			h.fail("S5", "%v: %s repeated: %s, then %s", m.ref, s.Action, facts, s.Facts)
			h.addTimeline(m)
		}
		f.facts[s.Action] = s.Facts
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

// judgeKey: one live lease a key (O1), and no message before one of an earlier place (O5).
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
			// Leases are short, so only holds from shortly before can last until now.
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

// jumped tells whether d, a delivery of m, passed over r, which has the earlier place and
// was live for certain all the while.
func (h *History) overtook(m *message, d Delivery, r *message) bool {
	from, redrive, ok := r.liveSince(d.Sent)
	if !ok || r.mayEnd(from, d.Received, h.blocking[m.ref.QueueID]) {
		return false
	}
	return redrive.received.IsZero() || !m.keepsKey(d, redrive)
}

// liveSince is the last moment before t at which the message was live for certain, and the
// redrive that made it so, where one did.
func (m *message) liveSince(t time.Time) (from time.Time, redrive span, ok bool) {
	// An answer can come after the message was delivered and has ended.
	early := func(s span) bool {
		return slices.ContainsFunc(m.deliveries, func(d Delivery) bool { return d.Received.After(s.sent) && d.Sent.Before(s.received) })
	}
	// What was delivered before the enqueue was answered may have ended by then, also before the
	// call that was answered was sent: a repeat of one whose answer was lost.
	before := slices.ContainsFunc(m.deliveries, func(d Delivery) bool { return d.Sent.Before(m.enqueued.received) })
	if got := m.enqueued.received; !got.IsZero() && got.Before(t) && !before {
		from, ok = got, true
	}
	for _, d := range m.deliveries {
		if d.Received.Before(t) && d.Received.After(from) {
			// It was live when it was claimed; it may have ended since, which mayEnd asks.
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

// mayEnd tells whether the message can have ended between two moments, or have given its key
// free: where the dead block, dying does not (O7).
func (m *message) mayEnd(from, to time.Time, blocking bool) bool {
	within := func(s span) bool { return s.received.After(from) && s.sent.Before(to) }
	for _, s := range m.settles {
		dies := s.Action == "dead_letter" || s.Outcome == "dead"
		if s.Status != Lost && within(span{s.Sent, s.Received}) && (!blocking || !dies) {
			return true
		}
	}
	// A cancel that was asked for while the message was held ends it with its next settlement
	// or with its lease.
	for _, c := range m.calls {
		if c.what != "close" && c.received.After(from) && c.sent.Before(to) || c.what == "cancel" && c.sent.Before(to) {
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

// latestEnd is the last moment at which the claim of a delivery can have held.
func (m *message) latestEnd(d Delivery) time.Time {
	end := d.Received.Add(d.Lease)
	for _, s := range m.settles {
		if s.Token == d.Token && s.Status != Lost && s.Status != Unknown && s.Received.Before(end) {
			end = s.Received
		}
	}
	return end
}

// keeps tells whether m may be delivered though a message of an earlier place was redriven:
// it held its key when that happened, and has not been put back since (O7).
func (m *message) keepsKey(d Delivery, redrive span) bool {
	// An attempt that nobody saw was a claim whose answer was lost: its lease may have held the
	// key, and has run out.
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
