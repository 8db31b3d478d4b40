package queuebox

import (
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Message is a claimed message. The caller may keep or modify Payload and Attributes.
type Message struct {
	// ID is an opaque identifier assigned by the server.
	ID string
	// Queue is the name of the message's queue.
	Queue string
	// Payload is the message body.
	Payload []byte
	// ContentType is the payload's media type.
	ContentType string
	// Attributes are the headers set by the producer.
	Attributes map[string]string
	// Metadata holds NewMessage.Metadata and the trace context, if any.
	Metadata map[string]string
	// IdempotencyKey is the key set by the producer, if any. A message can be delivered twice, so
	// use Queue and this key to deduplicate external side effects.
	IdempotencyKey string
	// OrderingKey is the ordering key set by the producer, if any.
	OrderingKey string
	// Priority determines which claimable message is delivered next. Messages with larger values
	// are delivered first.
	Priority int32
	// Attempt is the delivery number, starting at 1. A delivery that ended with Handle.Release is
	// not counted.
	Attempt int32
	// MaxAttempts limits the number of deliveries. Zero means no limit. In a handler with a
	// [RetryPolicy], it is the smaller of the message's limit and the policy's.
	MaxAttempts int32
	// CreateTime is the database time at which the message was enqueued.
	CreateTime time.Time
	// AvailableTime is the database time at which the message became claimable.
	AvailableTime time.Time
	// ClaimTime is the database time at which this attempt began.
	ClaimTime time.Time
	// ExpireTime is the time after which the message is no longer delivered, or zero if it never
	// expires.
	ExpireTime time.Time
	// LastError is the error text from the most recent Retry or DeadLetter of this message.
	LastError string
	// GroupKey is the group that the message belongs to, if any.
	GroupKey string
	// BatchKey and BatchQueue identify the batch of which the message is a member, if any.
	BatchKey, BatchQueue string
	// AfterBatch is the batch that the message waited for, if any.
	AfterBatch string
	// BatchOutcome tells how the members of AfterBatch ended.
	BatchOutcome BatchOutcome
	// Checkpoint is the checkpoint that an earlier attempt saved, if any. See [Job.LoadCheckpoint].
	Checkpoint []byte
}

// LastAttempt reports whether Attempt has reached MaxAttempts, so that a failure of the handler
// dead-letters the message. [Handle.Retry] ignores a [RetryPolicy], and so may still retry it.
func (m *Message) LastAttempt() bool {
	return m.MaxAttempts > 0 && m.Attempt >= m.MaxAttempts
}

func newMessage(queue string, m *queueboxv1.Message) *Message {
	outcome := m.GetBatchOutcome()
	return &Message{
		ID:             m.GetMessageId(),
		Queue:          queue,
		Payload:        m.GetPayload(),
		ContentType:    m.GetContentType(),
		Attributes:     m.GetAttributes(),
		Metadata:       m.GetMetadata(),
		IdempotencyKey: m.GetIdempotencyKey(),
		OrderingKey:    m.GetOrderingKey(),
		Priority:       m.GetPriority(),
		Attempt:        m.GetAttempt(),
		MaxAttempts:    m.GetMaxAttempts(),
		CreateTime:     timeOf(m.GetCreateTime()),
		AvailableTime:  timeOf(m.GetAvailableTime()),
		ClaimTime:      timeOf(m.GetClaimTime()),
		ExpireTime:     timeOf(m.GetExpireTime()),
		LastError:      m.GetLastError(),
		GroupKey:       m.GetGroupKey(),
		BatchKey:       m.GetBatchKey(),
		BatchQueue:     m.GetBatchQueue(),
		AfterBatch:     m.GetAfterBatch(),
		BatchOutcome:   BatchOutcome{outcome.GetCompletedCount(), outcome.GetDeadCount(), outcome.GetCancelledCount()},
		Checkpoint:     m.GetCheckpoint(),
	}
}

// timeOf is like t.AsTime, but returns the zero time instead of the Unix epoch if t is nil.
func timeOf(t *timestamppb.Timestamp) time.Time {
	if t == nil {
		return time.Time{}
	}
	return t.AsTime()
}

// milliseconds converts d to milliseconds, rounding away from zero. A duration shorter than a
// millisecond therefore keeps its sign, so that validation still rejects a negative one.
func milliseconds(d time.Duration) int64 {
	ms := d.Milliseconds()
	switch rest := d - time.Duration(ms)*time.Millisecond; {
	case rest > 0:
		return ms + 1
	case rest < 0:
		return ms - 1
	default:
		return ms
	}
}
