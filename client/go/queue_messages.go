package queuebox

import (
	"cmp"
	"context"
	"fmt"
	"strings"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	defaultListLimit = 100
	maxPageSize      = 1000
)

// ListOptions configures [Queue.ListMessages]. The zero value lists the newest 100 messages.
type ListOptions struct {
	// Selection holds the conditions that the messages must meet.
	Selection Selection
	// Limit is the number of messages in a page. Zero means 100.
	Limit int
	// PageToken is the NextPageToken of the previous page, or empty for the first.
	PageToken string
	// IncludeData fetches the payloads for [ListedMessage.Data]. It needs the admin role.
	IncludeData bool
}

// MessagePage is the result of [Queue.ListMessages].
type MessagePage[T any] struct {
	// Messages holds ListOptions.Limit messages, newest first. Only the last page can have fewer, or none.
	Messages []ListedMessage[T]
	// NextPageToken is empty on the last page.
	NextPageToken string
}

// ListedMessage is a message as it was when it was listed.
type ListedMessage[T any] struct {
	ID string
	// Task is empty for a message without a task.
	Task   string
	Status MessageStatus
	// Attempt, DeadReason, ReasonCode, LastError and Progress are as in [MessageSnapshot].
	Attempt                                     int32
	DeadReason, ReasonCode, LastError, Progress string
	// The keys and Attributes are as in [Message].
	IdempotencyKey, OrderingKey, GroupKey string
	Attributes                            map[string]string
	// The times are when the message was enqueued, became or becomes claimable, was most recently
	// claimed and finished. The last two are zero until then.
	CreateTime, AvailableTime, ClaimTime, FinishTime time.Time

	payload []byte
	codec   Codec // nil unless the payload was fetched
}

// Data decodes the payload. It fails if the payload is invalid, or ListOptions.IncludeData was false.
func (m ListedMessage[T]) Data() (data T, _ error) {
	if m.codec == nil {
		return data, invalid("include_data", "is required to read a listed message's data").err("list messages")
	}
	if err := m.codec.Unmarshal(m.payload, &data); err != nil {
		return data, fmt.Errorf("queuebox: decode the payload of message %s: %w", m.ID, err)
	}
	return data, nil
}

// ListMessages returns a page of the messages of a task, or of a queue and all its tasks. It needs the
// observer role. A page can take several requests, each with its own timeout.
//
// The error matches ErrQueueNotFound if the queue does not exist yet, and ErrInvalidArgument if the
// selection has an empty value or q is the task [AnyTask].
func (q *Queue[T]) ListMessages(ctx context.Context, o ListOptions) (MessagePage[T], error) {
	filter, v := q.filter(o.Selection)
	if v = cmp.Or(v, checkNotNegative("limit", o.Limit)); v != nil {
		return MessagePage[T]{}, v.err("list messages")
	}
	if o.Selection.matchesNothing() {
		return MessagePage[T]{}, nil
	}

	// The server's pages can be short or empty before the last.
	limit := cmp.Or(o.Limit, defaultListLimit)
	page := MessagePage[T]{NextPageToken: o.PageToken}
	for {
		resp, err := produce(ctx, q.client, "list messages", retryAlways, q.client.admin.ListMessages, &queueboxv1.ListMessagesRequest{
			Queue:          q.name,
			Filter:         filter,
			IncludePayload: o.IncludeData,
			PageSize:       int32(min(limit-len(page.Messages), maxPageSize)),
			PageToken:      page.NextPageToken,
		})
		if err != nil {
			return MessagePage[T]{}, err
		}

		for _, m := range resp.GetMessages() {
			page.Messages = append(page.Messages, q.listed(m, o.IncludeData))
		}
		page.NextPageToken = resp.GetNextPageToken()
		if page.NextPageToken == "" || len(page.Messages) >= limit {
			return page, nil
		}
	}
}

func (q *Queue[T]) listed(m *queueboxv1.Message, hasPayload bool) ListedMessage[T] {
	listed := ListedMessage[T]{
		ID:             m.GetMessageId(),
		Task:           m.GetTask(),
		Status:         MessageStatus(strings.TrimPrefix(m.GetStatus().String(), statusPrefix)),
		Attempt:        m.GetAttempt(),
		ReasonCode:     m.GetReasonCode(),
		LastError:      m.GetLastError(),
		Progress:       m.GetProgress(),
		IdempotencyKey: m.GetIdempotencyKey(),
		OrderingKey:    m.GetOrderingKey(),
		GroupKey:       m.GetGroupKey(),
		Attributes:     m.GetAttributes(),
		CreateTime:     timeOf(m.GetCreateTime()),
		AvailableTime:  timeOf(m.GetAvailableTime()),
		ClaimTime:      timeOf(m.GetClaimTime()),
		FinishTime:     timeOf(m.GetFinishTime()),
		payload:        m.GetPayload(),
	}
	if listed.Status == StatusDead {
		listed.DeadReason = deadReasonOf(m.GetDeadReason())
	}
	if hasPayload {
		listed.codec = q.codec
	}
	return listed
}

// Redrive makes the selected dead letters pending again, and returns their number. It ignores the ID
// of a message that is missing or not dead. It needs the operator role, and either [Selection.All] or
// a condition other than statuses. Its scope and errors are those of [Queue.ListMessages].
//
// A large redrive takes several requests, each with its own timeout. After an error, such as
// ErrQueueFull, at least the returned number of messages have changed; repeat the call for the rest.
func (q *Queue[T]) Redrive(ctx context.Context, s Selection) (int64, error) {
	filter, v := q.filter(s)
	if v = cmp.Or(v, s.checkAll()); v != nil {
		return 0, v.err("redrive")
	}

	return repair(s, func(token string, mayRetry retryRule) (repairResponse, error) {
		req := &queueboxv1.RedriveMessagesRequest{Queue: q.name, Filter: filter, All: s.all && !q.isTask, ResumeToken: token}
		return produce(ctx, q.client, "redrive", mayRetry, q.client.admin.RedriveMessages, req)
	})
}

// Purge permanently deletes the selected messages, except claimed ones, and returns their number. It
// needs the admin role. The selection must have IDs or statuses, so that waiting messages are not
// deleted by accident. In other respects it is like [Queue.Redrive].
func (q *Queue[T]) Purge(ctx context.Context, s Selection) (int64, error) {
	filter, v := q.filter(s)
	if v == nil && s.ids == nil && s.statuses == nil {
		v = invalid("statuses", "or ids must be set, or the purge would also delete waiting messages")
	}
	if v = cmp.Or(v, s.checkAll()); v != nil {
		return 0, v.err("purge")
	}

	return repair(s, func(token string, mayRetry retryRule) (repairResponse, error) {
		req := &queueboxv1.PurgeMessagesRequest{Queue: q.name, Filter: filter, All: s.all && !q.isTask, ResumeToken: token}
		return produce(ctx, q.client, "purge", mayRetry, q.client.admin.PurgeMessages, req)
	})
}

// repairResponse is the response to one request of a redrive or a purge.
type repairResponse interface {
	GetMessageCount() int64
	GetMore() bool
	GetResumeToken() string
}

// repair sends requests until the run has ended. Repeating the first request would start a second run
// and lose the count of the first, so it is retried only if it had no effect (K22).
func repair(s Selection, send func(token string, mayRetry retryRule) (repairResponse, error)) (count int64, _ error) {
	if s.matchesNothing() {
		return 0, nil
	}

	for token := ""; ; {
		resp, err := send(token, retryIfSafe(token != ""))
		if err != nil {
			return count, err
		}

		count += resp.GetMessageCount()
		if !resp.GetMore() {
			return count, nil
		}
		token = resp.GetResumeToken()
	}
}
