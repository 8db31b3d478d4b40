package broker

import (
	"fmt"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Filter selects the messages that match all of its non-empty fields. A list field matches if any
// of its elements does.
type Filter struct {
	States        []storage.State
	OrderingKey   string
	GroupKey      string // cannot be combined with OrderingKey
	DeadReasons   []storage.DeadReason
	ReasonCodes   []string
	ErrorContains string
	WorkerID      string
	MinCreateTime time.Time // inclusive
	MaxCreateTime time.Time // exclusive
	MessageIDs    []string
	// Attributes selects the messages that have all of these key-value pairs. Attributes are not
	// indexed, so ListMessages scans for matches. It may return an empty page even if more follow.
	Attributes map[string]string
	// ErrorGroup selects the dead letters of one group. As with Attributes, a page may be empty.
	ErrorGroup *storage.ErrorGroup
}

func (f *Filter) empty() bool {
	return len(f.States)+len(f.DeadReasons)+len(f.ReasonCodes)+len(f.MessageIDs)+len(f.Attributes) == 0 && f.ErrorGroup == nil &&
		f.OrderingKey == "" && f.GroupKey == "" && f.ErrorContains == "" && f.WorkerID == "" && f.MinCreateTime.IsZero() && f.MaxCreateTime.IsZero()
}

// filter validates f and converts it to list parameters and parsed message ids. Once the queue is
// known, the caller passes both to the restrict function.
func (v *validator) filter(f Filter) (storage.ListMessagesParams, []storage.Ref) {
	defer v.qualify(len(v.violations), "filter.")
	v.count("states", len(f.States))
	for i, s := range f.States {
		if !filterable(s) {
			v.invalid(fmt.Sprintf("states[%d]", i), "is not a valid message state")
		}
	}
	v.keys(f.OrderingKey, f.GroupKey)
	v.count("dead_reasons", len(f.DeadReasons))
	for i, r := range f.DeadReasons {
		if deadReasonName(r) == "" {
			v.invalid(fmt.Sprintf("dead_reasons[%d]", i), "is not a valid dead reason")
		}
	}
	v.count("reason_codes", len(f.ReasonCodes))
	for i, code := range f.ReasonCodes {
		field := fmt.Sprintf("reason_codes[%d]", i)
		if code == "" {
			v.invalid(field, "is empty; give it a value or omit it")
		}
		v.name(field, code)
	}
	v.text("error_contains", f.ErrorContains, maxErrorBytes)
	if f.ErrorGroup != nil && deadReasonName(f.ErrorGroup.Reason) == "" {
		v.invalid("error_group.reason", "is not a valid dead reason")
	}
	v.name("worker_id", f.WorkerID)
	v.stringMap("attributes", f.Attributes, MaxAttributeBytes)
	v.count("message_ids", len(f.MessageIDs))
	refs := make([]storage.Ref, len(f.MessageIDs))
	for i, id := range f.MessageIDs {
		refs[i] = v.messageID(fmt.Sprintf("message_ids[%d]", i), id)
	}
	return storage.ListMessagesParams{
		States: f.States, OrderingKey: f.OrderingKey, GroupKey: f.GroupKey, DeadReasons: f.DeadReasons, ReasonCodes: f.ReasonCodes,
		ErrorContains: f.ErrorContains, WorkerID: f.WorkerID, Attributes: f.Attributes, ErrorGroup: f.ErrorGroup,
		MinCreateTime: v.time("min_create_time", f.MinCreateTime), MaxCreateTime: v.time("max_create_time", f.MaxCreateTime),
	}, refs
}

// restrict narrows p to queue q and, if refs is not empty, to those messages. It returns false if
// nothing can match because all refs belong to other queues.
func restrict(p *storage.ListMessagesParams, q storage.Queue, refs []storage.Ref) bool {
	p.QueueID = q.ID
	for _, ref := range refs {
		if contains(q, ref) {
			p.Refs = append(p.Refs, ref)
		}
	}
	return len(refs) == 0 || len(p.Refs) > 0
}

func filterable(s storage.State) bool { return s != storage.StateSettling && StateName(s) != "" }

// StateName returns the lowercase API name of a state, or "" if the state is invalid.
// [storage.StateSettling] is internal and has no API name, so it is reported as "processing".
func StateName(s storage.State) string {
	return map[storage.State]string{
		storage.StatePending: "pending", storage.StateProcessing: "processing", storage.StateSettling: "processing",
		storage.StateCompleted: "completed", storage.StateDead: "dead", storage.StateCancelled: "cancelled",
	}[s]
}

// deadReasonName returns the API name of a reason, or "" if the reason is invalid.
func deadReasonName(r storage.DeadReason) string {
	return map[storage.DeadReason]string{
		storage.DeadReasonRejected:          "REJECTED",
		storage.DeadReasonAttemptsExhausted: "ATTEMPTS_EXHAUSTED",
		storage.DeadReasonLeaseExpired:      "LEASE_EXPIRED",
		storage.DeadReasonExpired:           "EXPIRED",
		storage.DeadReasonKeyReused:         "IDEMPOTENCY_KEY_REUSED",
	}[r]
}
