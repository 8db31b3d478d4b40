package stress

import (
	"fmt"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// History records when clients sent each request and received its response. An operation takes
// effect at an unknown moment in between, so Check reports a violation only if no choice of that
// moment would make the history legal.
type History struct {
	mu       sync.Mutex
	messages map[storage.Ref]*message
	blocking map[int64]bool
	problems []string
	// hasTimeline is the set of messages whose events addTimeline has already added to the report.
	hasTimeline map[storage.Ref]bool
	dropped     int
}

// message holds the recorded events of one message.
type message struct {
	ref        storage.Ref
	key        string
	enqueued   span // zero if the response was lost
	deliveries []Delivery
	settles    []Settle
	calls      []call // Cancel and RevokeClaim requests, and closures of release_on_close streams
	redrives   []span
	// deaths holds the times at which the message was dead-lettered or cancelled, according to the
	// database.
	deaths []time.Time
}

type span struct{ sent, received time.Time }

type call struct {
	span

	kind string
}

// Delivery is one message in a claim response.
type Delivery struct {
	Ref            storage.Ref
	Key            string
	Token          string
	Attempt        int32
	Sent, Received time.Time
	Lease          time.Duration
}

// Settle is a settlement request and its result.
type Settle struct {
	Ref    storage.Ref
	Token  string
	Action string
	// Status is Applied, Already, Settled, Lost or Unknown.
	Status         string
	Outcome        string
	ResponseFields string // response fields that a retry must reproduce (S5)
	Sent, Received time.Time
}

// Values of Settle.Status. Already means that the same settlement was applied earlier, and Settled
// that a different one was.
const (
	Applied = "applied"
	Already = "already"
	Settled = "settled"
	Lost    = "lost"
	Unknown = "unknown"
)

// maxProblems limits the stored violations. Further ones are only counted.
const maxProblems = 200

// NewHistory returns an empty history. blocking lists the ids of the BLOCK_ON_DEAD queues (O7).
func NewHistory(blocking ...int64) *History {
	h := &History{messages: map[storage.Ref]*message{}, blocking: map[int64]bool{}, hasTimeline: map[storage.Ref]bool{}}
	for _, id := range blocking {
		h.blocking[id] = true
	}
	return h
}

func (h *History) messageFor(ref storage.Ref, key string) *message {
	m := h.messages[ref]
	if m == nil {
		m = &message{ref: ref}
		h.messages[ref] = m
	}
	if key != "" {
		m.key = key
	}
	return m
}

// Enqueued records an acknowledged enqueue.
func (h *History) Enqueued(ref storage.Ref, key string, sent, got time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.messageFor(ref, key).enqueued = span{sent, got}
}

// Delivered records one claim response and checks that no ordering key appears twice in it (O3).
func (h *History) Delivered(ds []Delivery) {
	h.mu.Lock()
	defer h.mu.Unlock()
	seen := map[string]storage.Ref{}
	for _, d := range ds {
		m := h.messageFor(d.Ref, d.Key)
		m.deliveries = append(m.deliveries, d)
		if d.Key == "" {
			continue
		}
		k := fmt.Sprint(d.Ref.QueueID, "/", d.Key)
		if other, twice := seen[k]; twice {
			h.fail("O3", "key %s appears twice in one response: %v and %v", d.Key, other, d.Ref)
		}
		seen[k] = d.Ref
	}
}

// Settled records a settlement.
func (h *History) Settled(s Settle) {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := h.messageFor(s.Ref, "")
	m.settles = append(m.settles, s)
}

// Called records an operation that may have ended the message's claim, whether or not it succeeded.
// The what argument is "cancel", "revoke" or, for the end of a release_on_close stream, "close".
func (h *History) Called(ref storage.Ref, what string, sent, got time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := h.messageFor(ref, "")
	m.calls = append(m.calls, call{span{sent, got}, what})
}

// Redriven records a redrive of the message.
func (h *History) Redriven(ref storage.Ref, sent, got time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := h.messageFor(ref, "")
	m.redrives = append(m.redrives, span{sent, got})
}

// SeenDead records the finish time of a dead or cancelled message.
func (h *History) SeenDead(ref storage.Ref, finish time.Time) {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := h.messageFor(ref, "")
	if !slices.Contains(m.deaths, finish) {
		m.deaths = append(m.deaths, finish)
	}
}

// Fail records a violation that the caller detected.
func (h *History) Fail(rule, format string, args ...any) {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.fail(rule, format, args...)
}

func (h *History) fail(rule, format string, args ...any) {
	if len(h.problems) >= maxProblems {
		h.dropped++
		return
	}
	h.problems = append(h.problems, rule+": "+fmt.Sprintf(format, args...))
}

// maxTimelines is the maximum number of messages whose events a failure report lists in full.
const maxTimelines = 6

// addTimeline appends m's events to the report in chronological order.
func (h *History) addTimeline(m *message) {
	if h.hasTimeline[m.ref] || len(h.hasTimeline) >= maxTimelines {
		return
	}
	h.hasTimeline[m.ref] = true
	type line struct {
		at   time.Time
		text string
	}
	lines := []line{}
	add := func(s span, format string, args ...any) {
		lines = append(lines, line{s.sent, fmt.Sprintf("%s to %s ", s.sent.Format(clock), s.received.Format(clock)) + fmt.Sprintf(format, args...)})
	}
	add(m.enqueued, "enqueued")
	for _, d := range m.deliveries {
		add(span{d.Sent, d.Received}, "delivered, attempt %d, token %.6s", d.Attempt, d.Token)
	}
	for _, s := range m.settles {
		add(span{s.Sent, s.Received}, "%s %s %s, token %.6s", s.Action, s.Status, s.Outcome, s.Token)
	}
	for _, c := range m.calls {
		add(c.span, "%s", c.kind)
	}
	for _, r := range m.redrives {
		add(r, "redriven")
	}
	for _, t := range m.deaths {
		add(span{t, t}, "dead or cancelled")
	}
	slices.SortFunc(lines, func(a, b line) int { return a.at.Compare(b.at) })
	var text strings.Builder
	fmt.Fprintf(&text, "timeline of %v:", m.ref)
	for _, l := range lines {
		text.WriteString("\n    " + l.text)
	}
	h.problems = append(h.problems, text.String())
}

const clock = "15:04:05.000000"

// Acknowledged returns the messages whose enqueue was acknowledged.
func (h *History) Acknowledged() []storage.Ref {
	h.mu.Lock()
	defer h.mu.Unlock()
	var refs []storage.Ref
	for ref, m := range h.messages {
		if !m.enqueued.received.IsZero() {
			refs = append(refs, ref)
		}
	}
	return refs
}

// Completed reports whether the message has an acknowledged completion.
func (h *History) Completed(ref storage.Ref) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	m := h.messages[ref]
	if m == nil {
		return false
	}
	return slices.ContainsFunc(m.settles, func(s Settle) bool {
		return s.Action == "complete" && (s.Status == Applied || s.Status == Already)
	})
}

// Counts returns a one-line summary of the history.
func (h *History) Counts() string {
	h.mu.Lock()
	defer h.mu.Unlock()
	var deliveries, redrives, calls int
	results := map[string]int{}
	for _, m := range h.messages {
		deliveries += len(m.deliveries)
		redrives += len(m.redrives)
		calls += len(m.calls)
		for _, s := range m.settles {
			results[s.Action+" "+s.Status]++
		}
	}
	var out strings.Builder
	fmt.Fprintf(&out, "%d messages, %d deliveries, %d cancels and revokes, %d redrives; settlements:", len(h.messages), deliveries, calls, redrives)
	names := make([]string, 0, len(results))
	for n := range results {
		names = append(names, n)
	}
	slices.Sort(names)
	for _, n := range names {
		fmt.Fprintf(&out, " %s %d,", n, results[n])
	}
	return strings.TrimSuffix(out.String(), ",")
}
