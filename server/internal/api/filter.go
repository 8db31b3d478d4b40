package api

import (
	"cmp"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// maxSearchBytes limits Filter.PayloadContains and Filter.Search.
const maxSearchBytes = 1000

var errorGroupID = regexp.MustCompile(`^[0-9a-f]{16}$`)

// Filter selects the messages that match all of its non-empty fields. A list field matches if any
// of its elements does. See [storage.ListMessagesParams] for the meaning of each condition.
type Filter struct {
	States          []storage.State
	Statuses        []storage.Status
	OrderingKey     string
	GroupKey        string
	BatchKey        string
	BatchQueue      string // the home queue of BatchKey; by default, any
	AfterBatch      string
	Task            string
	DeadReasons     []storage.DeadReason
	ReasonCodes     []string
	ErrorContains   string
	ErrorGroup      string // a [storage.ErrorGroup.ID]
	WorkerID        string
	MinCreateTime   time.Time // inclusive
	MaxCreateTime   time.Time // exclusive
	MinFinishTime   time.Time // inclusive
	MaxFinishTime   time.Time // exclusive
	MessageIDs      []string
	Attributes      map[string]string
	PayloadContains string
	Search          string // words, separated by whitespace
	SearchPayload   bool   // Search also covers the payload
}

// Narrow reports whether f has a condition other than states and statuses.
func (f *Filter) Narrow() bool {
	texts := cmp.Or(f.OrderingKey, f.GroupKey, f.BatchKey, f.AfterBatch,
		f.Task, f.ErrorContains, f.ErrorGroup, f.WorkerID, f.PayloadContains, f.Search)
	times := []time.Time{f.MinCreateTime, f.MaxCreateTime, f.MinFinishTime, f.MaxFinishTime}
	return texts != "" ||
		slices.ContainsFunc(times, func(t time.Time) bool { return !t.IsZero() }) ||
		len(f.DeadReasons)+len(f.ReasonCodes)+len(f.MessageIDs)+len(f.Attributes) > 0
}

// ReadsPayloads reports whether f has a condition that reveals the content of payloads.
func (f *Filter) ReadsPayloads() bool { return f.PayloadContains != "" || f.SearchPayload }

// Filter validates f and converts it to list parameters and parsed message ids. Once the queue is
// known, the caller passes both to [Restrict].
//
// eligible lists the states that the operation applies to, or is empty for all. The result's States
// is never empty: it holds the eligible states in which a message can meet every condition.
func (v *Validator) Filter(f Filter, eligible ...storage.State) (storage.ListMessagesParams, []storage.Ref) {
	start := len(v.Violations)
	defer v.Qualify(start, "filter.")

	v.filterLists(&f)
	v.keys(f.OrderingKey, f.GroupKey)
	v.batch(f.BatchKey, f.BatchQueue)
	v.Name("after_batch", f.AfterBatch)
	v.Text("error_contains", f.ErrorContains, maxErrorBytes)
	if f.ErrorGroup != "" && !errorGroupID.MatchString(f.ErrorGroup) {
		v.Invalid("error_group", "is malformed; use the ID of a group that ListErrorGroups returned")
	}
	v.Name("worker_id", f.WorkerID)
	v.Text("payload_contains", f.PayloadContains, maxSearchBytes)

	p := storage.ListMessagesParams{
		Statuses:        f.Statuses,
		OrderingKey:     f.OrderingKey,
		GroupKey:        f.GroupKey,
		Batch:           storage.BatchRef{Queue: f.BatchQueue, Key: f.BatchKey},
		AfterBatch:      f.AfterBatch,
		DeadReasons:     f.DeadReasons,
		ReasonCodes:     f.ReasonCodes,
		ErrorContains:   f.ErrorContains,
		ErrorGroup:      f.ErrorGroup,
		WorkerID:        f.WorkerID,
		Attributes:      v.filterAttributes(&f),
		PayloadContains: f.PayloadContains,
		Search:          v.search(&f),
	}
	p.MinCreateTime, p.MaxCreateTime = v.timeRange("create_time", f.MinCreateTime, f.MaxCreateTime)
	p.MinFinishTime, p.MaxFinishTime = v.timeRange("finish_time", f.MinFinishTime, f.MaxFinishTime)

	refs := make([]storage.Ref, len(f.MessageIDs))
	for i, id := range f.MessageIDs {
		refs[i] = v.MessageID(fmt.Sprintf("message_ids[%d]", i), id)
	}

	if len(v.Violations) == start {
		p.States = v.possibleStates(&f, eligible)
	}
	return p, refs
}

func (v *Validator) filterLists(f *Filter) {
	v.Count("states", len(f.States))
	for i, s := range f.States {
		if !Filterable(s) {
			v.Invalid(fmt.Sprintf("states[%d]", i), "is not a valid message state")
		}
	}
	v.Count("statuses", len(f.Statuses))
	for i, s := range f.Statuses {
		if s.String() == "" {
			v.Invalid(fmt.Sprintf("statuses[%d]", i), "is not a valid message status")
		}
	}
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
	v.Count("message_ids", len(f.MessageIDs))
}

// filterAttributes returns the attributes that f requires, including the one that names the task.
func (v *Validator) filterAttributes(f *Filter) map[string]string {
	v.stringMap("attributes", f.Attributes, MaxAttributeBytes)
	v.Text("task", f.Task, MaxAttributeBytes)
	if f.Task == "" {
		return f.Attributes
	}
	attributes := map[string]string{storage.TaskAttribute: f.Task}
	maps.Copy(attributes, f.Attributes)
	if attributes[storage.TaskAttribute] != f.Task {
		v.Invalid("task", "contradicts the attribute %q; set only one", storage.TaskAttribute)
	}
	return attributes
}

func (v *Validator) search(f *Filter) storage.Search {
	v.Text("search", f.Search, maxSearchBytes)
	words := strings.Fields(f.Search)
	if len(words) == 0 && (f.Search != "" || f.SearchPayload) {
		v.Invalid("search", "is empty; give it a word, or omit it and search_payload")
	}
	return storage.Search{Words: words, Payload: f.SearchPayload}
}

// timeRange validates the fields min_NAME and max_NAME.
func (v *Validator) timeRange(name string, from, until time.Time) (time.Time, time.Time) {
	if !from.IsZero() && !until.IsZero() && !from.Before(until) {
		v.Invalid("min_"+name, "is not before max_%s, so nothing can match", name)
	}
	return v.Time("min_"+name, from), v.Time("max_"+name, until)
}

// possibleStates returns the eligible states in which a message can meet every condition of f. It
// refuses a state or status that is not eligible, and the first condition that leaves no state.
func (v *Validator) possibleStates(f *Filter, eligible []storage.State) []storage.State {
	finished := []storage.State{storage.StateCompleted, storage.StateDead, storage.StateCancelled}
	dead := []storage.State{storage.StateDead}
	if len(eligible) == 0 {
		eligible = append([]storage.State{storage.StatePending, storage.StateProcessing}, finished...)
	}

	start := len(v.Violations)
	possible := slices.Clone(eligible)
	restrict := func(field string, set bool, to []storage.State) {
		if !set || len(v.Violations) > start {
			return
		}
		before := stateNames(possible)
		possible = slices.DeleteFunc(possible, func(s storage.State) bool { return !slices.Contains(to, s) })
		if len(possible) == 0 {
			v.Invalid(field, "matches only %s messages, but the request is limited to %s ones", stateNames(to), before)
		}
	}

	for i, s := range f.States {
		if !slices.Contains(eligible, s) {
			v.Invalid(fmt.Sprintf("states[%d]", i), "is %s, but the operation applies only to %s messages", StateName(s), stateNames(eligible))
		}
	}
	restrict("states", len(f.States) > 0, f.States)

	ofStatuses := make([]storage.State, len(f.Statuses))
	for i, s := range f.Statuses {
		if !slices.Contains(possible, s.State()) && len(v.Violations) == start {
			v.Invalid(fmt.Sprintf("statuses[%d]", i), "is %s, but the request is limited to %s messages", s, stateNames(possible))
		}
		ofStatuses[i] = s.State()
	}
	restrict("statuses", len(f.Statuses) > 0, ofStatuses)

	restrict("dead_reasons", len(f.DeadReasons) > 0, dead)
	restrict("error_group", f.ErrorGroup != "", dead)
	restrict("min_finish_time", !f.MinFinishTime.IsZero(), finished)
	restrict("max_finish_time", !f.MaxFinishTime.IsZero(), finished)
	return possible
}

func stateNames(states []storage.State) string {
	names := make([]string, len(states))
	for i, s := range states {
		names[i] = StateName(s)
	}
	return strings.Join(names, " or ")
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
