package queuebox

import (
	"cmp"
	"maps"
	"slices"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// MessageStatus says what a message is doing, in more detail than its [State]. Its values are the
// names in the protobuf enum MessageStatus, without their prefix.
type MessageStatus string

// Message statuses. [QueueStats] describes those of unfinished messages.
const (
	StatusReady        MessageStatus = "READY"
	StatusScheduled    MessageStatus = "SCHEDULED"
	StatusRetrying     MessageStatus = "RETRYING"
	StatusBlocked      MessageStatus = "BLOCKED"
	StatusRunning      MessageStatus = "RUNNING"
	StatusLeaseExpired MessageStatus = "LEASE_EXPIRED"
	StatusCompleted    MessageStatus = "COMPLETED"
	StatusDead         MessageStatus = "DEAD"
	StatusCancelled    MessageStatus = "CANCELLED"
)

const statusPrefix = "MESSAGE_STATUS_"

// Selection holds the conditions of [Queue.ListMessages], [Queue.Redrive] and [Queue.Purge]. A message
// must meet all of them. Start with [Select]; each method returns a copy with one condition set:
//
//	queuebox.Select().Statuses(queuebox.StatusDead).GroupKey(tenant)
//
// An empty value never widens a selection. An empty list of IDs matches nothing, and any other empty
// list, map or key makes the call fail with ErrInvalidArgument.
type Selection struct {
	// Nil means that a condition is not set.
	ids                   *[]string
	statuses              *[]MessageStatus
	orderingKey, groupKey *string
	attributes            *map[string]string

	all bool
}

// Select returns a selection without conditions.
func Select() Selection { return Selection{} }

// IDs selects the messages with these IDs, at most 1000.
func (s Selection) IDs(ids ...string) Selection {
	ids = slices.Clone(ids)
	s.ids = &ids
	return s
}

// Statuses selects the messages that have any of these statuses.
func (s Selection) Statuses(statuses ...MessageStatus) Selection {
	statuses = slices.Clone(statuses)
	s.statuses = &statuses
	return s
}

// OrderingKey selects the messages with this ordering key.
func (s Selection) OrderingKey(key string) Selection {
	s.orderingKey = &key
	return s
}

// GroupKey selects the members of this group.
func (s Selection) GroupKey(key string) Selection {
	s.groupKey = &key
	return s
}

// Attributes selects the messages that have all of these attributes, with exactly these values.
func (s Selection) Attributes(attributes map[string]string) Selection {
	attributes = maps.Clone(attributes)
	s.attributes = &attributes
	return s
}

// All confirms a redrive or a purge that has no condition other than Statuses. It cannot be combined
// with any other.
func (s Selection) All() Selection {
	s.all = true
	return s
}

// matchesNothing reports an empty list of IDs, which a request could not tell from an absent one.
func (s Selection) matchesNothing() bool { return s.ids != nil && len(*s.ids) == 0 }

// checkAll makes the server's check, which would take a task for a condition and never see an empty
// list of IDs.
func (s Selection) checkAll() *violation {
	narrow := s.ids != nil || s.orderingKey != nil || s.groupKey != nil || s.attributes != nil
	switch {
	case !narrow && !s.all:
		return invalid("all", "is required if there is no condition other than statuses")
	case narrow && s.all:
		return invalid("all", "cannot be combined with conditions other than statuses")
	}
	return nil
}

// filter validates s, and returns a filter that is confined to the task of q, if it has one.
func (q *Queue[T]) filter(s Selection) (*queueboxv1.MessageFilter, *violation) {
	const empty = "is empty; give it a value or omit it"
	switch {
	case q.isTask && (q.task == "" || q.task == AnyTask):
		return nil, invalid("task", "is %q; use a named task, or the queue to cover all tasks", q.task)
	case s.statuses != nil && len(*s.statuses) == 0:
		return nil, invalid("statuses", empty)
	case s.orderingKey != nil && *s.orderingKey == "":
		return nil, invalid("ordering_key", empty)
	case s.groupKey != nil && *s.groupKey == "":
		return nil, invalid("group_key", empty)
	case s.attributes != nil && len(*s.attributes) == 0:
		return nil, invalid("attributes", empty)
	}

	f := &queueboxv1.MessageFilter{
		MessageIds:  valueOf(s.ids),
		OrderingKey: s.orderingKey,
		GroupKey:    s.groupKey,
		Attributes:  valueOf(s.attributes),
	}
	if q.isTask {
		f.Task = &q.task
	}
	for _, status := range valueOf(s.statuses) {
		number := queueboxv1.MessageStatus_value[statusPrefix+string(status)]
		if number == 0 {
			return nil, invalid("statuses", "has the unknown status %q", status)
		}
		f.Statuses = append(f.Statuses, queueboxv1.MessageStatus(number))
	}

	return f, cmp.Or(
		checkQueue(q.name),
		checkName("ordering_key", f.GetOrderingKey()),
		checkName("group_key", f.GetGroupKey()),
		checkMap("attributes", f.GetAttributes()),
	)
}

// valueOf returns *p, or the zero value if p is nil.
func valueOf[T any](p *T) (value T) {
	if p != nil {
		value = *p
	}
	return value
}
