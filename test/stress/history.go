package stress

import (
	"fmt"
	"math"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// never is the end of a span that has not ended.
const never = time.Duration(math.MaxInt64 / 2)

// A Span is the time from a request to its response. Times are measured from the start of the run
// on the test's monotonic clock. If the outcome is unknown, the span never ends, because the request
// may still take effect.
type Span struct{ Start, End time.Duration }

// before reports whether s ended before o started.
func (s Span) before(o Span) bool { return s.End < o.Start }

func (s Span) overlaps(o Span) bool { return !s.before(o) && !o.before(s) }

// A Payload identifies a message independently of its id. Its form is "queue/tags/unique-suffix",
// with any number of tags.
type Payload string

// Queue returns the queue to which the producer sent the message.
func (p Payload) Queue() string {
	queue, _, _ := strings.Cut(string(p), "/")
	return queue
}

// Op is a kind of operation.
type Op string

// The recorded operations.
const (
	Enqueue    Op = "enqueue"
	Deliver    Op = "deliver" // one message in a claim response
	Read       Op = "read"    // one message in a GetMessage or ListMessages response
	Renew      Op = "renew"   // saves a checkpoint, except on a stream
	Complete   Op = "complete"
	Retry      Op = "retry"
	DeadLetter Op = "dead_letter"
	Release    Op = "release"
	Cancel     Op = "cancel"
	Revoke     Op = "revoke"
	Redrive    Op = "redrive"
	Purge      Op = "purge" // covers the whole queue if the event has no payload

	// These two name a batch instead of a message.
	CancelBatch         Op = "cancel_batch"
	AcceptBatchFailures Op = "accept_batch_failures"
)

func (o Op) isSettlement() bool {
	return o == Complete || o == Retry || o == DeadLetter || o == Release
}

// Status is the result of an operation.
type Status string

// The possible results. A settlement is a Complete, Retry, DeadLetter or Release operation.
const (
	Applied  Status = "applied"
	Repeated Status = "repeated" // the same settlement was applied earlier (S5)
	Conflict Status = "conflict" // a different settlement was applied earlier (S6)
	Refused  Status = "refused"  // nothing changed
	Unknown  Status = "unknown"
)

// An Event is one operation on one message or batch, or a purge of a whole queue.
type Event struct {
	Span

	Op       Op
	Status   Status
	Queue    string // the queue that the request named
	Payload  Payload
	ID       string // empty for an enqueue in a client transaction
	Position int64
	Token    string

	// Checkpoint is the checkpoint that a request saves or that a delivery carries.
	Checkpoint string
	// Batch is the batch that a CancelBatch or AcceptBatchFailures request named.
	Batch string

	// These fields describe a delivery.
	Group        string
	BatchOutcome *storage.BatchOutcome

	Key     string
	Attempt int32
	Lease   time.Duration
	// ExpireOnClose means that the lease ends as soon as the Heartbeat stream that renewed it
	// breaks (T3).
	ExpireOnClose bool

	// These fields describe the response to a Complete, Retry, DeadLetter or Release request. Result
	// holds the response fields that must be the same if the client repeats the request (S5).
	Outcome, Result string
}

func (e *Event) String() string {
	text := fmt.Sprintf("%.4f", e.Start.Seconds())
	if e.End != never {
		text += fmt.Sprintf(" to %.4f", e.End.Seconds())
	}
	text += fmt.Sprintf(" %s %s %.7s %s", e.Op, e.Status, e.Token, e.Outcome)
	if e.Op == Deliver {
		text += fmt.Sprintf("attempt %d, lease %v, key %q, position %d", e.Attempt, e.Lease, e.Key, e.Position)
	}
	if e.Checkpoint != "" {
		text += fmt.Sprintf(", checkpoint %.15q", e.Checkpoint)
	}
	if e.BatchOutcome != nil {
		text += fmt.Sprintf(", batch outcome %+v", *e.BatchOutcome)
	}
	return text
}

// State is the value of a message's state column.
type State int

// The stored states.
const (
	Pending State = iota
	Processing
	Completed
	Settling
	Dead
	Cancelled
)

// A Row is a message as read from the database with SQL.
type Row struct {
	Queue   string
	Payload Payload
	State   State
	Token   string
}

// A Snapshot is the content of the database at some moment during its span.
type Snapshot struct {
	Span

	Rows []Row
}

// History records what clients observed. It is safe for concurrent use.
type History struct {
	// SingleWriter means that the database runs one write transaction at a time. [History.Check] is
	// then stricter about the delivery order of redriven messages. Set it before the load starts.
	SingleWriter bool

	start time.Time

	mu        sync.Mutex
	events    []*Event
	snapshots []Snapshot
	// rewinds records each replacement of the database by an older copy, with that copy's rows.
	rewinds    []Snapshot
	clockSteps []Span
	violations []Violation
}

// NewHistory returns an empty history whose clock starts now.
func NewHistory() *History { return &History{start: time.Now()} }

// Now returns the time since the start of the history.
func (h *History) Now() time.Duration { return time.Since(h.start) }

func (h *History) locked(do func()) {
	h.mu.Lock()
	defer h.mu.Unlock()
	do()
}

// Add records a finished operation.
func (h *History) Add(e Event) { h.locked(func() { h.events = append(h.events, &e) }) }

// Do records e with an unknown outcome and then calls send, which performs the operation. If send
// sets the status, Do updates the record. It returns the final event.
func (h *History) Do(e Event, send func(*Event)) Event {
	e.Span, e.Status = Span{h.Now(), never}, Unknown
	record := new(e)
	h.locked(func() { h.events = append(h.events, record) })
	send(&e)
	if e.Status != Unknown {
		e.End = h.Now()
		h.locked(func() { *record = e })
	}
	return e
}

// Find returns the events that match, in the order in which they were recorded.
func (h *History) Find(match func(*Event) bool) (found []Event) {
	h.locked(func() {
		for _, e := range h.events {
			if match(e) {
				found = append(found, *e)
			}
		}
	})
	return found
}

// Observe records a snapshot that was read from the database, from a backup or from a standby.
func (h *History) Observe(s Snapshot) { h.locked(func() { h.snapshots = append(h.snapshots, s) }) }

// Rewind calls replace and records the resulting restore or failover. The replace function must
// replace the database with an older copy and return the copy's rows. Calls to Rewind must not
// overlap.
func (h *History) Rewind(replace func() []Row) {
	h.locked(func() { h.rewinds = append(h.rewinds, Snapshot{Span: Span{h.Now(), never}}) })
	rows := replace()
	h.locked(func() {
		last := &h.rewinds[len(h.rewinds)-1]
		last.End, last.Rows = h.Now(), rows
	})
}

// StepClock calls step, which changes the database clock, and records when the change happened.
// Calls to StepClock must not overlap.
func (h *History) StepClock(step func()) {
	h.locked(func() { h.clockSteps = append(h.clockSteps, Span{h.Now(), never}) })
	step()
	h.locked(func() { h.clockSteps[len(h.clockSteps)-1].End = h.Now() })
}

// RewoundSince reports whether the database may have been replaced after time t.
func (h *History) RewoundSince(t time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.rewinds, func(s Snapshot) bool { return s.End >= t })
}

// SteppedSince reports whether the database clock may have been changed after time t.
func (h *History) SteppedSince(t time.Duration) bool {
	h.mu.Lock()
	defer h.mu.Unlock()
	return slices.ContainsFunc(h.clockSteps, Span{t, never}.overlaps)
}

// Fail records a violation that the caller detected.
func (h *History) Fail(kind Kind, format string, args ...any) {
	h.locked(func() { h.violations = append(h.violations, Violation{kind, fmt.Sprintf(format, args...)}) })
}
