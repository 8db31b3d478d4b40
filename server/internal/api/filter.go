package api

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

// Empty reports whether f has no condition.
func (f *Filter) Empty() bool {
	return len(f.States)+len(f.DeadReasons)+len(f.ReasonCodes)+len(f.MessageIDs)+len(f.Attributes) == 0 && f.ErrorGroup == nil &&
		f.OrderingKey == "" && f.GroupKey == "" && f.ErrorContains == "" && f.WorkerID == "" && f.MinCreateTime.IsZero() && f.MaxCreateTime.IsZero()
}

// Filter validates f and converts it to list parameters and parsed message ids. Once the queue is
// known, the caller passes both to the restrict function.
func (v *Validator) Filter(f Filter) (storage.ListMessagesParams, []storage.Ref) {
	defer v.Qualify(len(v.Violations), "filter.")
	v.Count("states", len(f.States))
	for i, s := range f.States {
		if !Filterable(s) {
			v.Invalid(fmt.Sprintf("states[%d]", i), "is not a valid message state")
		}
	}
	v.keys(f.OrderingKey, f.GroupKey)
	v.Count("dead_reasons", len(f.DeadReasons))
	for i, r := range f.DeadReasons {
		if DeadReasonName(r) == "" {
			v.Invalid(fmt.Sprintf("dead_reasons[%d]", i), "is not a valid dead reason")
		}
	}
	v.Count("reason_codes", len(f.ReasonCodes))
	for i, code := range f.ReasonCodes {
		field := fmt.Sprintf("reason_codes[%d]", i)
		if code == "" {
			v.Invalid(field, "is empty; give it a value or omit it")
		}
		v.Name(field, code)
	}
	v.Text("error_contains", f.ErrorContains, maxErrorBytes)
	if f.ErrorGroup != nil && DeadReasonName(f.ErrorGroup.Reason) == "" {
		v.Invalid("error_group.reason", "is not a valid dead reason")
	}
	v.Name("worker_id", f.WorkerID)
	v.stringMap("attributes", f.Attributes, MaxAttributeBytes)
	v.Count("message_ids", len(f.MessageIDs))
	refs := make([]storage.Ref, len(f.MessageIDs))
	for i, id := range f.MessageIDs {
		refs[i] = v.MessageID(fmt.Sprintf("message_ids[%d]", i), id)
	}
	return storage.ListMessagesParams{
		States: f.States, OrderingKey: f.OrderingKey, GroupKey: f.GroupKey, DeadReasons: f.DeadReasons, ReasonCodes: f.ReasonCodes,
		ErrorContains: f.ErrorContains, WorkerID: f.WorkerID, Attributes: f.Attributes, ErrorGroup: f.ErrorGroup,
		MinCreateTime: v.Time("min_create_time", f.MinCreateTime), MaxCreateTime: v.Time("max_create_time", f.MaxCreateTime),
	}, refs
}

// Restrict narrows p to queue q and, if refs is not empty, to those messages. It returns false if
// nothing can match because all refs belong to other queues.
func Restrict(p *storage.ListMessagesParams, q storage.Queue, refs []storage.Ref) bool {
	p.QueueID = q.ID
	for _, ref := range refs {
		if InQueue(q, ref) {
			p.Refs = append(p.Refs, ref)
		}
	}
	return len(refs) == 0 || len(p.Refs) > 0
}

// Filterable reports whether a filter may select messages by the state s.
func Filterable(s storage.State) bool { return s != storage.StateSettling && StateName(s) != "" }

// StateName returns the lowercase API name of a state, or "" if the state is invalid.
// [storage.StateSettling] is internal and has no API name, so it is reported as "processing".
func StateName(s storage.State) string {
	switch s {
	case storage.StatePending:
		return "pending"
	case storage.StateProcessing, storage.StateSettling:
		return "processing"
	case storage.StateCompleted:
		return "completed"
	case storage.StateDead:
		return "dead"
	case storage.StateCancelled:
		return "cancelled"
	default:
		return ""
	}
}

// DeadReasonName returns the API name of a reason, or "" if the reason is invalid.
func DeadReasonName(r storage.DeadReason) string {
	switch r {
	case storage.DeadReasonRejected:
		return "REJECTED"
	case storage.DeadReasonAttemptsExhausted:
		return "ATTEMPTS_EXHAUSTED"
	case storage.DeadReasonLeaseExpired:
		return "LEASE_EXPIRED"
	case storage.DeadReasonExpired:
		return "EXPIRED"
	case storage.DeadReasonKeyReused:
		return "IDEMPOTENCY_KEY_REUSED"
	default:
		return ""
	}
}

// OutcomeLabel returns the lowercase name of an outcome.
func OutcomeLabel(o storage.Outcome) string {
	switch o {
	case storage.OutcomeCompleted:
		return "completed"
	case storage.OutcomeRetried:
		return "retried"
	case storage.OutcomeDead:
		return "dead"
	case storage.OutcomeReleased:
		return "released"
	case storage.OutcomeCancelled:
		return "cancelled"
	default:
		return "unspecified"
	}
}
