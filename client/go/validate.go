package queuebox

import (
	"cmp"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// No server configuration can raise these limits, so the client can check them without asking the
// server. See docs/reference/errors.md.
const (
	maxNameBytes    = 255
	maxPayloadBytes = 32 << 20
	maxDelayMs      = 10 * 365 * 24 * 60 * 60 * 1000
	// requestAllowance is the number of bytes by which a request may exceed the server's payload
	// limit. gRPC rejects a larger request before QueueBox sees it.
	requestAllowance = 16 << 20
)

// violation is an invalid field that the client found without asking the server. Functions such as
// checkName return nil for a valid value, so callers can combine several checks with cmp.Or to get
// the first violation.
type violation struct {
	reason             Reason
	field, description string
}

func invalid(field, format string, args ...any) *violation {
	return &violation{ReasonInvalidArgument, field, fmt.Sprintf(format, args...)}
}

func tooLarge(field string, size int) *violation {
	return &violation{ReasonPayloadTooLarge, field, fmt.Sprintf(
		"has about %d bytes, which exceeds the server's limit; store the data elsewhere and send a reference", size)}
}

// in prefixes v.field with a list name and index, so that "payload" becomes "requests[3].payload",
// for example.
func (v *violation) in(list string, index int) *violation {
	v.field = fmt.Sprintf("%s[%d].%s", list, index, v.field)
	return v
}

// err converts v to an InvalidArgument error in the format of the server's validation errors.
func (v *violation) err(op string) *Error {
	metadata := map[string]string{"field": v.field}
	return &Error{
		Op: op, Reason: v.reason, Metadata: metadata, Violations: []FieldViolation{{v.field, v.description}},
	}
}

func validText(s string) bool { return utf8.ValidString(s) && strings.IndexByte(s, 0) < 0 }

func checkName(field, s string) *violation {
	if len(s) > maxNameBytes {
		return invalid(field, "has %d bytes; the limit is %d", len(s), maxNameBytes)
	}
	if !validText(s) {
		return invalid(field, "must be valid UTF-8 without NUL")
	}
	return nil
}

func checkQueue(name string) *violation {
	if name == "" {
		return invalid("queue", "is required")
	}
	return checkName("queue", name)
}

// checkToken rejects a bearer token that cannot be sent in a header. The token is a secret, so the
// error text does not include it.
func checkToken(token string) *violation {
	if strings.ContainsFunc(token, func(r rune) bool { return r < ' ' || r > '~' }) {
		return invalid("token", "must be one line of printable ASCII characters")
	}
	return nil
}

func checkMap(field string, m map[string]string) *violation {
	for key, value := range m {
		if !validText(key) || !validText(value) {
			return invalid(field, "entry %.64q must be valid UTF-8 without NUL", key)
		}
	}
	return nil
}

func checkNotNegative[N int | int32 | int64 | time.Duration](field string, n N) *violation {
	if n < 0 {
		return invalid(field, "is %v; it must not be negative", n)
	}
	return nil
}

func checkSize(field string, data []byte) *violation {
	if len(data) > maxPayloadBytes {
		return tooLarge(field, len(data))
	}
	return nil
}

func checkEnqueue(r *queueboxv1.EnqueueRequest) *violation {
	return cmp.Or(
		checkQueue(r.GetQueue()),
		checkSize("payload", r.GetPayload()),
		checkName("content_type", r.GetContentType()),
		checkMap("attributes", r.GetAttributes()),
		checkMap("metadata", r.GetMetadata()),
		checkName("idempotency_key", r.GetIdempotencyKey()),
		checkName("ordering_key", r.GetOrderingKey()),
		checkNotNegative("delay_ms", r.GetDelayMs()),
		checkNotNegative("max_attempts", r.GetMaxAttempts()),
		checkName("group_key", r.GetGroupKey()),
		checkName("batch_key", r.GetBatchKey()),
		checkName("batch_queue", r.GetBatchQueue()),
		checkName("after_batch", r.GetAfterBatch()),
		checkNotNegative("max_delay_ms", r.GetMaxDelayMs()),
		checkFlow(r),
	)
}

// checkFlow refuses the combinations of batch and debounce fields that the server refuses.
func checkFlow(r *queueboxv1.EnqueueRequest) *violation {
	ordered := r.GetOrderingKey() != ""
	callback := r.GetAfterBatch() != ""
	home := cmp.Or(r.GetBatchQueue(), r.GetQueue())
	switch maxDelay := r.GetMaxDelayMs(); {
	case strings.HasPrefix(r.GetOrderingKey(), "\x1d"):
		return invalid("ordering_key", "must not start with U+001D")
	case r.GetBatchQueue() != "" && r.GetBatchKey() == "":
		return invalid("batch_queue", "requires batch_key")
	case callback && (ordered || r.GetExpireTime() != nil):
		return invalid("after_batch", "cannot be combined with ordering_key or expire_time")
	case callback && r.GetAfterBatch() == r.GetBatchKey() && home == r.GetQueue():
		return invalid("after_batch", "cannot be the batch of which the message is a member")
	case r.GetRequireSuccess() && !callback:
		return invalid("require_success", "requires after_batch")
	case r.GetLeaveGroup() && r.GetGroupKey() != "":
		return invalid("leave_group", "cannot be combined with group_key")
	case r.GetLeaveBatch() && r.GetBatchKey() != "":
		return invalid("leave_batch", "cannot be combined with batch_key")
	case r.GetReplacePending() && !ordered:
		return invalid("replace_pending", "requires ordering_key")
	case r.GetReplacePending() && r.GetBatchKey() != "":
		return invalid("batch_key", "cannot be combined with replace_pending")
	case maxDelay > 0 && !r.GetReplacePending():
		return invalid("max_delay_ms", "requires replace_pending")
	case maxDelay > 0 && (maxDelay < r.GetDelayMs() || maxDelay > maxDelayMs):
		return invalid("max_delay_ms", "is %d; it must be between delay_ms and 10 years", maxDelay)
	}
	return nil
}

func checkEnqueues(field string, requests []*queueboxv1.EnqueueRequest) *violation {
	for i, r := range requests {
		if v := checkEnqueue(r); v != nil {
			return v.in(field, i)
		}
	}
	return nil
}

func checkTarget(queue string, t Target) *violation {
	if (t.MessageID == "") == (t.IdempotencyKey == "") {
		return invalid("message_id", "or idempotency_key must be set, but not both")
	}
	return cmp.Or(checkQueue(queue), checkName("message_id", t.MessageID), checkName("idempotency_key", t.IdempotencyKey))
}

// orTooLarge converts gRPC's rejection of an oversized request, which has an empty Reason, to
// PAYLOAD_TOO_LARGE. The application then sees the same error whether gRPC or QueueBox rejected the
// payload. orTooLarge returns other errors unchanged.
func (e *Error) orTooLarge(req proto.Message) *Error {
	if e.Code() != codes.ResourceExhausted || e.Reason != "" || proto.Size(req) <= requestAllowance {
		return e
	}

	field := "payload"
	switch req := req.(type) {
	case *queueboxv1.BatchEnqueueRequest:
		field = "requests"
	case *queueboxv1.SettleItem:
		field = "follow_ups"
		if len(req.GetComplete().GetResult()) > proto.Size(req)/2 {
			field = "result"
		}
	}
	return tooLarge(field, proto.Size(req)).err(e.Op)
}
