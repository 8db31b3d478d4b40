package main

import (
	"context"

	queuebox "github.com/queuebox/queuebox/client/go"
)

// selection holds the conditions of the command "messages". An absent one is nil.
type selection struct {
	IDs         []string
	Statuses    []queuebox.MessageStatus
	OrderingKey *string `json:"ordering_key"`
	GroupKey    *string `json:"group_key"`
	Attributes  map[string]string
	All         bool
}

func (s *selection) convert() queuebox.Selection {
	out := queuebox.Select()
	if s.IDs != nil {
		out = out.IDs(s.IDs...)
	}
	if s.Statuses != nil {
		out = out.Statuses(s.Statuses...)
	}
	if s.OrderingKey != nil {
		out = out.OrderingKey(*s.OrderingKey)
	}
	if s.GroupKey != nil {
		out = out.GroupKey(*s.GroupKey)
	}
	if s.Attributes != nil {
		out = out.Attributes(s.Attributes)
	}
	if s.All {
		out = out.All()
	}
	return out
}

func messages(ctx context.Context, q *queuebox.Queue[any], c *command) (object, error) {
	selected := c.Selection.convert()
	switch c.Action {
	case "redrive":
		count, err := q.Redrive(ctx, selected)
		return object{"count": count}, err
	case "purge":
		count, err := q.Purge(ctx, selected)
		return object{"count": count}, err
	}

	page, err := q.ListMessages(ctx, queuebox.ListOptions{Selection: selected, Limit: c.Limit, PageToken: c.PageToken, IncludeData: c.IncludeData})
	listed := []object{}
	for _, m := range page.Messages {
		data, dataErr := m.Data()
		listed = append(listed, object{
			"id": m.ID, "task": m.Task, "status": m.Status, "attempt": m.Attempt,
			"dead_reason": m.DeadReason, "reason_code": m.ReasonCode, "last_error": m.LastError, "progress": m.Progress,
			"idempotency_key": m.IdempotencyKey, "ordering_key": m.OrderingKey, "group_key": m.GroupKey, "attributes": m.Attributes,
			"create_time_ms": unixMilli(m.CreateTime), "available_time_ms": unixMilli(m.AvailableTime),
			"claim_time_ms": unixMilli(m.ClaimTime), "finish_time_ms": unixMilli(m.FinishTime),
			"data": data, "data_failed": dataErr != nil,
		})
	}
	return object{"messages": listed, "next_page_token": page.NextPageToken}, err
}
