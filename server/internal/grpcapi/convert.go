package grpcapi

import (
	"math"
	"time"

	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/storage"
)

// Functions named from* convert protobuf to broker types, and to* the reverse. A from* function
// returns no error, because validation is left to the broker. For example, fromTime converts an
// invalid timestamp to a time that is out of range.

func convertAll[A, B any](in []A, convert func(A) B) []B {
	if len(in) == 0 {
		return nil
	}
	out := make([]B, len(in))
	for i := range in {
		out[i] = convert(in[i])
	}
	return out
}

// allocate returns pointers to n zero values that share one allocation.
func allocate[T any](n int) []*T {
	values := make([]T, n)
	out := make([]*T, n)
	for i := range out {
		out[i] = &values[i]
	}
	return out
}

func invalidField(field, format string, args ...any) error {
	return api.InvalidField(api.ReasonInvalidArgument, field, format, args...)
}

// fromMillis converts milliseconds to a Duration, clamping values that would overflow.
func fromMillis(ms int64) time.Duration {
	const limit = math.MaxInt64 / int64(time.Millisecond)
	return time.Duration(min(max(ms, -limit), limit)) * time.Millisecond
}

// fromEnum converts a protobuf enum to a 16-bit storage enum. It clamps the number, so that an
// invalid value cannot wrap around to a valid one.
func fromEnum[To ~int16, From ~int32](n From) To { return To(min(max(n, -1), math.MaxInt16)) }

func fromTime(ts *timestamppb.Timestamp) time.Time {
	switch {
	case ts == nil:
		return time.Time{}
	case !ts.IsValid():
		return time.Date(10000, time.January, 1, 0, 0, 0, 0, time.UTC)
	case ts.AsTime().IsZero():
		return time.Unix(0, 0) // the zero Time would mean "not set"
	}
	return ts.AsTime()
}

func toTime(t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	return timestamppb.New(t)
}

// toTimeIn is like toTime, but writes to dst instead of allocating.
func toTimeIn(dst *timestamppb.Timestamp, t time.Time) *timestamppb.Timestamp {
	if t.IsZero() {
		return nil
	}
	dst.Seconds = t.Unix()
	dst.Nanos = int32(t.Nanosecond())
	return dst
}

// timeCache reuses one Timestamp for consecutive equal times, which are common within a batch.
type timeCache struct {
	last time.Time
	ts   *timestamppb.Timestamp
}

func (c *timeCache) convert(t time.Time) *timestamppb.Timestamp {
	if !t.Equal(c.last) {
		c.last = t
		c.ts = toTime(t)
	}
	return c.ts
}

func fromState(s queueboxv1.MessageState) storage.State {
	for state := storage.StatePending; state <= storage.StateCancelled; state++ {
		if toState(state) == s {
			return state
		}
	}
	return -1
}

func fromEnqueue(r *queueboxv1.EnqueueRequest) storage.NewMessage {
	return storage.NewMessage{
		Queue:          r.GetQueue(),
		Payload:        r.GetPayload(),
		ContentType:    r.GetContentType(),
		Attributes:     r.GetAttributes(),
		Metadata:       r.GetMetadata(),
		IdempotencyKey: r.GetIdempotencyKey(),
		OrderingKey:    r.GetOrderingKey(),
		GroupKey:       r.GetGroupKey(),
		Batch:          storage.BatchRef{Queue: r.GetBatchQueue(), Key: r.GetBatchKey()},
		LeaveGroup:     r.GetLeaveGroup(),
		LeaveBatch:     r.GetLeaveBatch(),
		AfterBatch:     r.GetAfterBatch(),
		RequireSuccess: r.GetRequireSuccess(),
		ReplacePending: r.GetReplacePending(),
		MaxDelay:       fromMillis(r.GetMaxDelayMs()),
		Priority:       r.GetPriority(),
		Delay:          fromMillis(r.GetDelayMs()),
		AvailableTime:  fromTime(r.GetAvailableTime()),
		MaxAttempts:    r.GetMaxAttempts(),
		ExpireTime:     fromTime(r.GetExpireTime()),
	}
}

// toState converts a storage state to its API value. Storage never returns StateSettling, so the
// API has no separate value for that state.
func toState(s storage.State) queueboxv1.MessageState {
	switch s {
	case storage.StatePending:
		return queueboxv1.MessageState_MESSAGE_STATE_PENDING
	case storage.StateProcessing, storage.StateSettling:
		return queueboxv1.MessageState_MESSAGE_STATE_PROCESSING
	case storage.StateCompleted:
		return queueboxv1.MessageState_MESSAGE_STATE_COMPLETED
	case storage.StateDead:
		return queueboxv1.MessageState_MESSAGE_STATE_DEAD
	case storage.StateCancelled:
		return queueboxv1.MessageState_MESSAGE_STATE_CANCELLED
	}
	return queueboxv1.MessageState_MESSAGE_STATE_UNSPECIFIED
}

// messageParts holds a queueboxv1.Message together with its ClaimedMessage wrapper and most of its
// timestamps. A batch then needs one allocation for these values instead of several per message.
type messageParts struct {
	claimed                                    queueboxv1.ClaimedMessage
	message                                    queueboxv1.Message
	create, available, expire, leaseEnd, claim timestamppb.Timestamp
}

func (p *messageParts) fill(queue, id string, m *storage.Message) *queueboxv1.Message {
	w := &p.message
	w.MessageId = id
	w.Queue = queue
	w.IdempotencyKey = m.IdempotencyKey
	w.Payload = m.Payload
	w.ContentType = m.ContentType
	w.Attributes = m.Attributes
	w.Task = m.Task()
	w.Metadata = m.Metadata
	w.OrderingKey = m.OrderingKey
	w.Priority = m.Priority
	w.State = toState(m.State)
	w.Attempt = m.Attempt
	w.MaxAttempts = m.MaxAttempts
	w.CreateTime = toTimeIn(&p.create, m.CreateTime)
	w.AvailableTime = toTimeIn(&p.available, m.ReadyTime)
	w.ExpireTime = toTimeIn(&p.expire, m.ExpireTime)
	w.LastError = m.LastError
	w.DeadReason = queueboxv1.DeadReason(m.DeadReason)
	w.Blocked = m.Blocked
	w.WorkerId = m.WorkerID
	w.LeaseExpireTime = toTimeIn(&p.leaseEnd, m.LeaseEnd)
	w.PayloadBytes = m.PayloadBytes
	w.Result = m.Result
	w.ReasonCode = m.ReasonCode
	w.ClaimTime = toTimeIn(&p.claim, m.ClaimTime)
	w.FinishTime = toTime(m.FinishTime)
	w.GroupKey = m.GroupKey
	w.BatchKey = m.Flow.Batch.Key
	w.BatchQueue = m.Flow.Batch.Queue
	w.AfterBatch = m.Flow.AfterBatch
	w.RequireSuccess = m.Flow.RequireSuccess
	if o := m.Flow.Outcome; o != nil {
		w.BatchOutcome = &queueboxv1.BatchOutcome{CompletedCount: o.Completed, DeadCount: o.Dead, CancelledCount: o.Cancelled}
	}
	w.ReplacedBy = toOptionalID(m.Flow.ReplacedBy)
	w.Checkpoint = m.Checkpoint
	w.Progress = m.Progress
	return w
}

// toOptionalID returns the message id of ref, or "" if ref is zero.
func toOptionalID(ref storage.Ref) string {
	if ref == (storage.Ref{}) {
		return ""
	}
	return wireid.Message(ref)
}

// toMessage converts a message for AdminService, which shows more fields than a delivery.
func toMessage(queue string, m *storage.Message) *queueboxv1.Message {
	w := new(messageParts).fill(queue, wireid.Message(m.Ref), m)
	w.Status = queueboxv1.MessageStatus(m.Status)
	w.ErrorGroup = m.ErrorGroupID()
	w.PayloadPreview = m.Preview
	w.MaxAttemptsInherited = m.InheritsLimit
	w.BlocksOrderingKey = m.BlocksKey
	w.ReplacePending = m.Flow.ReplacePending
	return w
}

// toWholeMessage is like toMessage, but includes the failed attempts.
func toWholeMessage(queue string, m *storage.Message) *queueboxv1.Message {
	w := toMessage(queue, m)
	w.FailedAttempts = convertAll(m.FailedAttempts, toFailedAttempt)
	return w
}

func toFailedAttempt(a storage.FailedAttempt) *queueboxv1.FailedAttempt {
	return &queueboxv1.FailedAttempt{
		Attempt: a.Attempt, WorkerId: a.WorkerID, ClaimTime: toTime(a.ClaimTime), EndTime: toTime(a.EndTime),
		Outcome: queueboxv1.AttemptOutcome(a.Outcome), Error: a.Error,
	}
}

// toClaims converts claimed messages. Their ids and tokens share one string allocation.
func toClaims(res *broker.ClaimResult) []*queueboxv1.ClaimedMessage {
	ms := res.Messages
	clock := res.LeaseClock()
	out := make([]*queueboxv1.ClaimedMessage, len(ms))
	parts := make([]messageParts, len(ms))

	text := make([]byte, 0, len(ms)*(wireid.MessageLen+wireid.TokenLen))
	for i := range ms {
		text = wireid.AppendToken(wireid.AppendMessage(text, ms[i].Message.Ref), ms[i].Token)
	}
	names := string(text)

	for i := range ms {
		m := &ms[i].Message
		p := &parts[i]
		id := names[:wireid.MessageLen]
		rest := names[wireid.MessageLen:]
		c := &p.claimed
		c.Message = p.fill(res.Queue, id, m)
		c.ClaimToken = rest[:wireid.TokenLen]
		names = rest[wireid.TokenLen:]
		c.LeaseExpireTime = c.GetMessage().GetLeaseExpireTime()
		c.LeaseRemainingMs = max(0, m.LeaseEnd.Sub(clock).Milliseconds())
		out[i] = c
	}
	return out
}

// toMessageIDs encodes refs as message ids. The ids are substrings of one string, to save
// allocations.
func toMessageIDs(refs []storage.Ref) []string {
	if len(refs) == 0 {
		return nil
	}

	text := make([]byte, 0, len(refs)*wireid.MessageLen)
	for _, ref := range refs {
		text = wireid.AppendMessage(text, ref)
	}
	names := string(text)
	ids := make([]string, len(refs))
	for i := range ids {
		ids[i] = names[:wireid.MessageLen]
		names = names[wireid.MessageLen:]
	}
	return ids
}
