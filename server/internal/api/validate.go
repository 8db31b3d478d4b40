package api

import (
	"cmp"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/queuebox/queuebox/internal/redact"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
)

// Request limits. They are the same on every backend.
const (
	// MaxNameBytes limits the length of queue names, idempotency keys, ordering keys, group keys,
	// batch keys, worker ids, content types and reason codes.
	MaxNameBytes = 255
	// MaxAttributes limits the number of attributes of one message. The same limit applies to its
	// metadata entries.
	MaxAttributes = 64
	// MaxAttributeBytes limits the total size of one message's attribute keys and values.
	MaxAttributeBytes = 64 << 10
	// MaxMetadataBytes limits the total size of one message's metadata keys and values.
	MaxMetadataBytes = 4 << 10
	// MaxBatchItems limits the number of items in each list of a request. It also limits the total
	// number of follow-up messages in a request.
	MaxBatchItems = 1000
	// MaxClaimMessages limits the messages returned by one claim.
	MaxClaimMessages = 1000
	// MaxNewQueues limits how many queues one request may create by enqueueing to new queue names.
	MaxNewQueues = 100
)

// Bounds on fields and pages.
const (
	maxErrorBytes = 2000
	// maxDelay and MaxUnixTime (the start of 2200) keep time arithmetic in range on every backend.
	maxDelay    = 10 * 365 * 24 * time.Hour
	MaxUnixTime = 7_258_118_400
	// maxViolations limits the number of invalid fields listed in one error, so that the error fits
	// in gRPC response headers.
	maxViolations   = 20
	defaultPageSize = 100
	MaxPageSize     = 1000
)

// Validator collects the invalid fields of one request or batch item.
type Validator struct {
	Violations []Violation
	// AllowReservedKeys accepts the keys of rejected events and of future ticks.
	AllowReservedKeys bool
	// Reached reports whether the database clock has reached a time. Without it, every tick is in the
	// future.
	Reached func(time.Time) bool
}

// Invalid records a violation with ReasonInvalidArgument.
func (v *Validator) Invalid(field, format string, args ...any) {
	v.reject(ReasonInvalidArgument, field, format, args...)
}

func (v *Validator) reject(reason Reason, field, format string, args ...any) {
	if len(v.Violations) < maxViolations {
		v.Violations = append(v.Violations, Violation{field, fmt.Sprintf(format, args...), reason})
	}
}

// Qualify prefixes the field paths of the violations from index start onward.
func (v *Validator) Qualify(start int, prefix string) {
	for i := start; i < len(v.Violations); i++ {
		v.Violations[i].Field = prefix + v.Violations[i].Field
	}
}

// Err returns an *Error for the recorded violations, or nil if there are none.
func (v *Validator) Err() error {
	if len(v.Violations) == 0 {
		return nil
	}
	return violationError(v.Violations)
}

// ItemPrefix returns the path prefix for item i of a list. An empty list name denotes a
// single-item request, whose fields have no prefix.
func ItemPrefix(list string, i int) string {
	if list == "" {
		return ""
	}
	return fmt.Sprintf("%s[%d].", list, i)
}

// Name validates optional text of at most MaxNameBytes.
func (v *Validator) Name(field, s string) { v.Text(field, s, MaxNameBytes) }

// Text validates UTF-8 text of at most limit bytes that has no NUL byte.
func (v *Validator) Text(field, s string, limit int) (ok bool) {
	switch {
	case len(s) > limit:
		v.Invalid(field, "has %d bytes; at most %d are allowed", len(s), limit)
	case !utf8.ValidString(s):
		v.Invalid(field, "is not valid UTF-8")
	case strings.IndexByte(s, 0) >= 0:
		v.Invalid(field, "must not contain a NUL byte")
	default:
		return true
	}
	return false
}

// Queue validates a required queue name.
func (v *Validator) Queue(field, name string) {
	if name == "" {
		v.Invalid(field, "is required")
	} else if v.Text(field, name, MaxNameBytes) && strings.TrimSpace(name) != name {
		v.Invalid(field, "is %q, which starts or ends with whitespace; remove the whitespace", name)
	}
}

// NewQueue validates the name of a queue that the request may create. The name would appear in
// metrics and traces, so it must not be a credential that was passed by mistake (A12).
func (v *Validator) NewQueue(field, name string) {
	v.Queue(field, name)
	if len(name) <= MaxNameBytes && redact.HasCredential(name) {
		v.Invalid(field, "contains a token or a URL with a password; check the order of the arguments")
	}
}

// ValidateQueue validates the field "queue" of a request.
func ValidateQueue(name string) error {
	var v Validator
	v.Queue("queue", name)
	return v.Err()
}

// Malformed rejects a value that the server did not issue.
func (v *Validator) Malformed(field string) {
	v.Invalid(field, "is malformed; pass the value exactly as the server returned it")
}

// MessageID parses a required message id.
func (v *Validator) MessageID(field, id string) storage.Ref {
	ref, err := wireid.ParseMessage(id)
	if id == "" {
		v.Invalid(field, "is required")
	} else if err != nil {
		v.Malformed(field)
	}
	return ref
}

// Claim parses a ClaimRef. An empty token passes validation, and storage later reports the claim as
// lost (R3).
func (v *Validator) Claim(c ClaimRef) (storage.Ref, storage.Token) {
	ref := v.MessageID("message_id", c.MessageID)
	token, err := wireid.ParseToken(c.Token)
	if err != nil {
		v.Malformed("claim_token")
	}
	return ref, token
}

// ClaimID parses an optional claim id, which is a UUID.
func (v *Validator) ClaimID(s string) (id storage.ClaimID) {
	if s == "" {
		return id
	}
	raw, err := hex.DecodeString(strings.ReplaceAll(s, "-", ""))
	if err != nil || len(raw) != len(id) || len(s) != 36 || s[8] != '-' || s[13] != '-' || s[18] != '-' || s[23] != '-' {
		v.Invalid("claim_id", "must be a UUID such as 6f1c3c7a-25c6-4a53-9a94-4a54be1c5ab9")
	} else if id = storage.ClaimID(raw); id == (storage.ClaimID{}) {
		v.Invalid("claim_id", "must not be the nil UUID; generate a random one")
	}
	return id
}

// NonNegative rejects a negative number.
func (v *Validator) NonNegative(field string, n int64) {
	if n < 0 {
		v.Invalid(field, "must not be negative")
	}
}

// Delay validates a duration of zero to ten years.
func (v *Validator) Delay(field string, d time.Duration) {
	v.NonNegative(field, int64(d))
	if d > maxDelay {
		v.Invalid(field, "must not exceed 10 years")
	}
}

// Time validates an optional time and returns it in UTC. It replaces a time before 1970, which
// could overflow in storage, with the Unix epoch. Both are in the past, so they have the same
// effect.
func (v *Validator) Time(field string, t time.Time) time.Time {
	switch {
	case t.IsZero():
	case t.After(time.Unix(MaxUnixTime, 0)):
		v.Invalid(field, "must be a valid timestamp before the year 2200")
	case t.Unix() < 0:
		t = time.Unix(0, 0)
	}
	return t.UTC()
}

// Payload rejects data that has more than limit bytes.
func (v *Validator) Payload(field string, data []byte, limit int64) {
	if int64(len(data)) > limit {
		v.reject(ReasonPayloadTooLarge, field,
			"has %d bytes; this server accepts at most %d; store large data elsewhere and send a reference", len(data), limit)
	}
}

// Count rejects a list that has more than MaxBatchItems items.
func (v *Validator) Count(field string, n int) (ok bool) {
	if n > MaxBatchItems {
		v.Invalid(field, "has %d items; at most %d are allowed in one request", n, MaxBatchItems)
	}
	return n <= MaxBatchItems
}

// PageSize returns the size to use for a page of which n items were requested.
func (v *Validator) PageSize(n int) int {
	v.NonNegative("page_size", int64(n))
	return min(cmp.Or(n, defaultPageSize), MaxPageSize)
}

// Lease rejects a negative lease. CheckLease applies the queue's limits once the queue is known.
func (v *Validator) Lease(field string, d time.Duration) {
	if d < 0 {
		v.reject(ReasonLeaseOutOfRange, field, "must not be negative")
	}
}

// CheckLease checks d against the queue's limits. Zero selects a default and is always valid (C8).
func CheckLease(q storage.Queue, field string, d time.Duration) error {
	if d != 0 && (d < q.MinLease || d > q.MaxLease) {
		return InvalidField(ReasonLeaseOutOfRange, field, "is %d; this queue allows %d to %d",
			d.Milliseconds(), q.MinLease.Milliseconds(), q.MaxLease.Milliseconds())
	}
	return nil
}

// Messages validates new messages, normalizes their times and batches, and sets their ContentHash and
// WireBytes.
func (v *Validator) Messages(list string, ms []storage.NewMessage, maxPayload int64) {
	if !v.Count(list, len(ms)) {
		return
	}
	for i := 0; i < len(ms) && len(v.Violations) < maxViolations; i++ {
		start := len(v.Violations)
		v.Message(&ms[i], maxPayload)
		if len(v.Violations) > start {
			v.Qualify(start, ItemPrefix(list, i))
		}
	}
}

// Message is like Messages for one message.
func (v *Validator) Message(m *storage.NewMessage, maxPayload int64) {
	v.fields(m, maxPayload)
	m.ContentHash = [32]byte{}
	if m.IdempotencyKey != "" {
		m.ContentHash = storage.ContentHash(m)
	}
	m.WireBytes = int64(ContentBytes(m) + storage.WireOverhead)
}

// fields holds the rules for a new message, whichever way it arrives (E16).
func (v *Validator) fields(m *storage.NewMessage, maxPayload int64) {
	v.NewQueue("queue", m.Queue)
	if v.AllowReservedKeys && strings.HasPrefix(m.IdempotencyKey, RejectedKey) {
		maxPayload += RejectedHeadroom
	}
	v.Payload("payload", m.Payload, maxPayload)
	v.Name("content_type", m.ContentType)
	v.stringMap("attributes", m.Attributes, MaxAttributeBytes)
	v.stringMap("metadata", m.Metadata, MaxMetadataBytes)
	v.Name("idempotency_key", m.IdempotencyKey)
	v.keys(m.OrderingKey, m.GroupKey)
	v.reservedKeys(m)
	v.Delay("delay_ms", m.Delay)
	m.AvailableTime = v.Time("available_time", m.AvailableTime)
	m.ExpireTime = v.Time("expire_time", m.ExpireTime)
	if m.Delay != 0 && !m.AvailableTime.IsZero() {
		v.Invalid("available_time", "cannot be combined with delay_ms; set only one")
	}
	v.NonNegative("max_attempts", int64(m.MaxAttempts))
	v.membership(m)
	v.callback(m)
	v.debounce(m)
}

// ValidateIncoming returns why a row that a client transaction has committed may not become a
// message, or "". It covers the names and keys, whose rules the SQL interface knows only in part.
// That interface has checked the other fields.
func ValidateIncoming(r storage.Incoming) (refusal string) {
	v := Validator{Reached: func(t time.Time) bool { return !t.After(r.CreateTime) }}
	v.fields(&storage.NewMessage{
		Queue:          r.Queue,
		IdempotencyKey: r.IdempotencyKey,
		OrderingKey:    r.OrderingKey,
		GroupKey:       r.GroupKey,
		Batch:          r.Batch,
	}, 0)
	if len(v.Violations) == 0 {
		return ""
	}
	return violationError(v.Violations).Message
}

// keys validates an ordering key and a group key.
func (v *Validator) keys(orderingKey, groupKey string) {
	v.Name("ordering_key", orderingKey)
	v.Name("group_key", groupKey)
	if storage.IsGroup(orderingKey) {
		v.Invalid("ordering_key", "must not start with U+001D, which is reserved")
	}
}

// membership validates how m chooses its group and its batch, and fills in the batch's home queue.
func (v *Validator) membership(m *storage.NewMessage) {
	v.batch(m.Batch.Key, m.Batch.Queue)
	if m.Batch.Key != "" && m.Batch.Queue == "" {
		m.Batch.Queue = m.Queue
	}
	if m.LeaveGroup && m.GroupKey != "" {
		v.Invalid("leave_group", "cannot be combined with group_key; set only one")
	}
	if m.LeaveBatch && m.Batch.Key != "" {
		v.Invalid("leave_batch", "cannot be combined with batch_key; set only one")
	}
}

// batch validates the optional fields batch_key and batch_queue.
func (v *Validator) batch(key, queue string) {
	v.Name("batch_key", key)
	switch {
	case queue == "":
	case key == "":
		v.Invalid("batch_queue", "requires batch_key")
	default:
		v.NewQueue("batch_queue", queue)
	}
}

// callback validates the options with which m waits for a batch.
func (v *Validator) callback(m *storage.NewMessage) {
	v.Name("after_batch", m.AfterBatch)
	switch {
	case m.AfterBatch == "":
		if m.RequireSuccess {
			v.Invalid("require_success", "requires after_batch")
		}
	case m.OrderingKey != "":
		v.Invalid("after_batch", "cannot be combined with ordering_key, because the callback could block the members that it waits for")
	case !m.ExpireTime.IsZero():
		v.Invalid("after_batch", "cannot be combined with expire_time; set only one")
	case WaitsFor(m, m.Batch):
		v.Invalid("after_batch", "is the message's own batch, so it would wait for itself; omit batch_key or name another batch")
	}
}

// WaitsFor reports whether m is a callback of the batch.
func WaitsFor(m *storage.NewMessage, batch storage.BatchRef) bool {
	return m.AfterBatch != "" && m.AfterBatch == batch.Key && m.Queue == batch.Queue
}

// debounce validates the options with which m replaces older messages.
func (v *Validator) debounce(m *storage.NewMessage) {
	if m.ReplacePending && m.OrderingKey == "" {
		v.Invalid("replace_pending", "requires ordering_key, which selects the messages to replace")
	}
	if m.ReplacePending && m.Batch.Key != "" {
		v.Invalid("batch_key", "cannot be combined with replace_pending, because a debounced message stands for other producers' work too")
	}
	v.Delay("max_delay_ms", m.MaxDelay)
	switch {
	case m.MaxDelay <= 0:
	case !m.ReplacePending:
		v.Invalid("max_delay_ms", "requires replace_pending")
	case m.MaxDelay < m.Delay:
		v.Invalid("max_delay_ms", "is %d; it must be at least delay_ms (%d)", m.MaxDelay.Milliseconds(), m.Delay.Milliseconds())
	}
}

// Checkpoint validates the sizes and the sequence number of a checkpoint.
func (v *Validator) Checkpoint(c *storage.Checkpoint) {
	if len(c.Data) > storage.MaxCheckpointBytes {
		v.Invalid("checkpoint", "has %d bytes; at most %d are allowed; store large state elsewhere and save a reference", len(c.Data), storage.MaxCheckpointBytes)
	}
	v.NonNegative("checkpoint_sequence", c.Sequence)
	v.Text("progress", c.Progress, storage.MaxProgressBytes)
}

func (v *Validator) stringMap(field string, m map[string]string, maxBytes int) {
	if len(m) > MaxAttributes {
		v.Invalid(field, "has %d entries; at most %d are allowed", len(m), MaxAttributes)
	}
	if n := MapBytes(m, 0); n > maxBytes {
		v.Invalid(field, "has %d bytes; at most %d are allowed", n, maxBytes)
		return
	}
	for key, value := range m {
		if !v.Text(field, key, maxBytes) || !v.Text(field, value, maxBytes) {
			return
		}
	}
}

// Upper bounds on encoding overhead.
const (
	// EnvelopeBytes covers a message's ids, token, times, numbers and field tags.
	EnvelopeBytes = 512
	// EntryBytes covers the framing of one map entry.
	EntryBytes = 16
)

// ContentBytes returns an upper bound on the encoded size of m's variable-length fields.
func ContentBytes(m *storage.NewMessage) int {
	return len(m.Queue) + len(m.Payload) + len(m.ContentType) + len(m.IdempotencyKey) + len(m.OrderingKey) +
		len(m.GroupKey) + len(m.Batch.Key) + len(m.Batch.Queue) + len(m.AfterBatch) +
		MapBytes(m.Attributes, EntryBytes) + MapBytes(m.Metadata, EntryBytes) +
		len(m.Attributes[storage.TaskAttribute]) // a delivery repeats the task in a field
}

// MapBytes returns the size of m's keys and values, plus perEntry bytes for each entry.
func MapBytes(m map[string]string, perEntry int) (n int) {
	for key, value := range m {
		n += len(key) + len(value) + perEntry
	}
	return n
}

// ErrorText removes NUL bytes from s and truncates it to maxErrorBytes, at a rune boundary (S9).
func (v *Validator) ErrorText(field, s string) string {
	if !utf8.ValidString(s) {
		v.Invalid(field, "is not valid UTF-8")
	}
	s = strings.ReplaceAll(s, "\x00", "")
	if len(s) > maxErrorBytes {
		s = strings.ToValidUTF8(s[:maxErrorBytes], "")
	}
	return s
}

// QueuePageToken validates and decodes a page token. It returns the name of the last queue on the
// previous page.
func (v *Validator) QueuePageToken(token string) string {
	after, _ := base64.RawURLEncoding.DecodeString(strings.TrimPrefix(token, "q"))
	if token != "" && (QueuePageToken(string(after)) != token || ValidateQueue(string(after)) != nil) {
		v.Malformed("page_token")
	}
	return string(after)
}

// QueuePageToken returns the token of the page that follows the named queue.
func QueuePageToken(name string) string {
	return "q" + base64.RawURLEncoding.EncodeToString([]byte(name))
}

// MaxPayloadLimit is the largest allowed Options.MaxPayloadBytes.
const MaxPayloadLimit = 32 << 20

// MaxResponseBytes returns the limit on the encoded size of a claim response or a page of messages.
// The limit is 3.5 MiB, because gRPC clients accept 4 MiB by default. It is higher if a payload of
// the largest allowed size needs more room.
func MaxResponseBytes(maxPayloadBytes int64) int64 { return max(7<<19, maxPayloadBytes+1<<20) }

// ValidateMessage returns the error with which an enqueue by the server itself would reject the
// fields of m, or nil.
func ValidateMessage(m storage.NewMessage, maxPayloadBytes int64) error {
	v := Validator{AllowReservedKeys: true}
	v.Messages("", []storage.NewMessage{m}, maxPayloadBytes)
	return v.Err()
}
