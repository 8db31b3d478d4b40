package broker

import (
	"cmp"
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
	// worker ids, content types and reason codes.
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

const (
	maxErrorBytes = 2000
	// maxDelay and maxUnixTime (the start of 2200) keep time arithmetic in range on every backend.
	maxDelay    = 10 * 365 * 24 * time.Hour
	maxUnixTime = 7_258_118_400
	// maxViolations limits the number of invalid fields listed in one error, so that the error fits
	// in gRPC response headers.
	maxViolations   = 20
	defaultPageSize = 100
	maxPageSize     = 1000
)

// validator collects the invalid fields of one request or batch item.
type validator struct {
	violations    []Violation
	keepsRejected bool // see Caller.KeepsRejected
}

func (v *validator) invalid(field, format string, args ...any) {
	v.reject(ReasonInvalidArgument, field, format, args...)
}

func (v *validator) reject(reason Reason, field, format string, args ...any) {
	if len(v.violations) < maxViolations {
		v.violations = append(v.violations, Violation{field, fmt.Sprintf(format, args...), reason})
	}
}

// qualify prefixes the field paths of the violations from index start onward.
func (v *validator) qualify(start int, prefix string) {
	for i := start; i < len(v.violations); i++ {
		v.violations[i].Field = prefix + v.violations[i].Field
	}
}

func (v *validator) err() error {
	if len(v.violations) == 0 {
		return nil
	}
	return violationError(v.violations)
}

// itemPrefix returns the path prefix for item i of a list. An empty list name denotes a
// single-item request, whose fields have no prefix.
func itemPrefix(list string, i int) string {
	if list == "" {
		return ""
	}
	return fmt.Sprintf("%s[%d].", list, i)
}

func (v *validator) name(field, s string) { v.text(field, s, MaxNameBytes) }

func (v *validator) text(field, s string, limit int) (ok bool) {
	switch {
	case len(s) > limit:
		v.invalid(field, "has %d bytes; at most %d are allowed", len(s), limit)
	case !utf8.ValidString(s):
		v.invalid(field, "is not valid UTF-8")
	case strings.IndexByte(s, 0) >= 0:
		v.invalid(field, "must not contain a NUL byte")
	default:
		return true
	}
	return false
}

func (v *validator) queue(field, name string) {
	if name == "" {
		v.invalid(field, "is required")
	} else if v.text(field, name, MaxNameBytes) && strings.TrimSpace(name) != name {
		v.invalid(field, "is %q, which starts or ends with whitespace; remove the whitespace", name)
	}
}

// newQueue validates the name of a queue that the request may create. The name would appear in
// metrics and traces, so it must not be a credential that was passed by mistake (A12).
func (v *validator) newQueue(field, name string) {
	if v.queue(field, name); len(name) <= MaxNameBytes && redact.HasCredential(name) {
		v.invalid(field, "contains a token or a URL with a password; check the order of the arguments")
	}
}

func validateQueue(name string) error {
	var v validator
	v.queue("queue", name)
	return v.err()
}

func (v *validator) malformed(field string) {
	v.invalid(field, "is malformed; pass the value exactly as the server returned it")
}

func (v *validator) messageID(field, id string) storage.Ref {
	ref, err := wireid.ParseMessage(id)
	if id == "" {
		v.invalid(field, "is required")
	} else if err != nil {
		v.malformed(field)
	}
	return ref
}

// claim parses a ClaimRef. An empty token passes validation, and storage later reports the claim as
// lost (R3).
func (v *validator) claim(c ClaimRef) (storage.Ref, storage.Token) {
	ref := v.messageID("message_id", c.MessageID)
	token, err := wireid.ParseToken(c.Token)
	if err != nil {
		v.malformed("claim_token")
	}
	return ref, token
}

func (v *validator) claimID(s string) (id storage.ClaimID) {
	if s == "" {
		return id
	}
	raw, err := hex.DecodeString(strings.ReplaceAll(s, "-", ""))
	if err != nil || len(raw) != len(id) || len(s) != 36 || s[8] != '-' || s[13] != '-' || s[18] != '-' || s[23] != '-' {
		v.invalid("claim_id", "must be a UUID such as 6f1c3c7a-25c6-4a53-9a94-4a54be1c5ab9")
	} else if id = storage.ClaimID(raw); id == (storage.ClaimID{}) {
		v.invalid("claim_id", "must not be the nil UUID; generate a random one")
	}
	return id
}

func (v *validator) nonNegative(field string, n int64) {
	if n < 0 {
		v.invalid(field, "must not be negative")
	}
}

func (v *validator) delay(field string, d time.Duration) {
	v.nonNegative(field, int64(d))
	if d > maxDelay {
		v.invalid(field, "must not exceed 10 years")
	}
}

// time validates an optional time and returns it in UTC. It replaces a time before 1970, which
// could overflow in storage, with the Unix epoch. Both are in the past, so they have the same
// effect.
func (v *validator) time(field string, t time.Time) time.Time {
	switch {
	case t.IsZero():
	case t.After(time.Unix(maxUnixTime, 0)):
		v.invalid(field, "must be a valid timestamp before the year 2200")
	case t.Unix() < 0:
		t = time.Unix(0, 0)
	}
	return t.UTC()
}

func (v *validator) payload(field string, data []byte, limit int64) {
	if int64(len(data)) > limit {
		v.reject(ReasonPayloadTooLarge, field,
			"has %d bytes; this server accepts at most %d; store large data elsewhere and send a reference", len(data), limit)
	}
}

func (v *validator) count(field string, n int) (ok bool) {
	if n > MaxBatchItems {
		v.invalid(field, "has %d items; at most %d are allowed in one request", n, MaxBatchItems)
	}
	return n <= MaxBatchItems
}

func (v *validator) pageSize(n int) int {
	v.nonNegative("page_size", int64(n))
	return min(cmp.Or(n, defaultPageSize), maxPageSize)
}

// lease rejects a negative lease. checkLease applies the queue's limits once the queue is known.
func (v *validator) lease(field string, d time.Duration) {
	if d < 0 {
		v.reject(ReasonLeaseOutOfRange, field, "must not be negative")
	}
}

// checkLease checks d against the queue's limits. Zero selects a default and is always valid (C8).
func checkLease(q storage.Queue, field string, d time.Duration) error {
	if d != 0 && (d < q.MinLease || d > q.MaxLease) {
		return InvalidField(ReasonLeaseOutOfRange, field, "is %d; this queue allows %d to %d",
			d.Milliseconds(), q.MinLease.Milliseconds(), q.MaxLease.Milliseconds())
	}
	return nil
}

// messages validates new messages, normalizes their times and sets their ContentHash and WireBytes.
func (v *validator) messages(list string, ms []NewMessage, maxPayload int64) {
	if !v.count(list, len(ms)) {
		return
	}
	for i := 0; i < len(ms) && len(v.violations) < maxViolations; i++ {
		start := len(v.violations)
		if v.message(&ms[i], maxPayload); len(v.violations) > start {
			v.qualify(start, itemPrefix(list, i))
		}
	}
}

func (v *validator) message(m *NewMessage, maxPayload int64) {
	v.newQueue("queue", m.Queue)
	v.payload("payload", m.Payload, maxPayload)
	v.name("content_type", m.ContentType)
	v.stringMap("attributes", m.Attributes, MaxAttributeBytes)
	v.stringMap("metadata", m.Metadata, MaxMetadataBytes)
	v.name("idempotency_key", m.IdempotencyKey)
	if !v.keepsRejected && strings.HasPrefix(m.IdempotencyKey, RejectedKey) {
		v.invalid("idempotency_key", "must not start with %q, which is reserved", RejectedKey)
	}
	v.keys(m.OrderingKey, m.GroupKey)
	v.delay("delay_ms", m.Delay)
	m.AvailableTime = v.time("available_time", m.AvailableTime)
	m.ExpireTime = v.time("expire_time", m.ExpireTime)
	if m.Delay != 0 && !m.AvailableTime.IsZero() {
		v.invalid("available_time", "cannot be combined with delay_ms; set only one")
	}
	v.nonNegative("max_attempts", int64(m.MaxAttempts))
	v.flow(m)

	m.ContentHash = [32]byte{}
	if m.IdempotencyKey != "" {
		m.ContentHash = storage.ContentHash(m)
	}
	m.WireBytes = int64(contentBytes(m) + storage.WireOverhead)
}

// keys validates an ordering key and a group key, of which at most one may be set (G4).
func (v *validator) keys(orderingKey, groupKey string) {
	v.name("ordering_key", orderingKey)
	v.name("group_key", groupKey)
	if storage.IsGroup(orderingKey) {
		v.invalid("ordering_key", "must not start with U+001D, which is reserved")
	}
	if orderingKey != "" && groupKey != "" {
		v.invalid("group_key", "cannot be combined with ordering_key; set only one")
	}
}

// flow validates the fan-in and debounce options of m.
func (v *validator) flow(m *NewMessage) {
	v.name("after_group", m.AfterGroup)
	switch {
	case m.AfterGroup == "":
		if m.HoldOnDead {
			v.invalid("hold_on_dead", "requires after_group")
		}
	case m.GroupKey != "":
		v.invalid("after_group", "cannot be combined with group_key; set only one")
	case m.OrderingKey != "":
		v.invalid("after_group", "cannot be combined with ordering_key; set only one")
	case !m.ExpireTime.IsZero():
		v.invalid("after_group", "cannot be combined with expire_time; set only one")
	}
	if m.ReplacePending && m.OrderingKey == "" {
		v.invalid("replace_pending", "requires ordering_key, which selects the messages to replace")
	}
	v.delay("max_delay_ms", m.MaxDelay)
	switch {
	case m.MaxDelay <= 0:
	case !m.ReplacePending:
		v.invalid("max_delay_ms", "requires replace_pending")
	case m.MaxDelay < m.Delay:
		v.invalid("max_delay_ms", "is %d; it must be at least delay_ms (%d)", m.MaxDelay.Milliseconds(), m.Delay.Milliseconds())
	}
}

func (v *validator) checkpoint(c *storage.Checkpoint) {
	if len(c.Data) > storage.MaxCheckpointBytes {
		v.invalid("checkpoint", "has %d bytes; at most %d are allowed; store large state elsewhere and save a reference", len(c.Data), storage.MaxCheckpointBytes)
	}
	v.nonNegative("checkpoint_sequence", c.Sequence)
	v.text("progress", c.Progress, storage.MaxProgressBytes)
}

func checkpointBytes(c *storage.Checkpoint) int { return len(c.Data) + len(c.Progress) }

func (v *validator) stringMap(field string, m map[string]string, maxBytes int) {
	if len(m) > MaxAttributes {
		v.invalid(field, "has %d entries; at most %d are allowed", len(m), MaxAttributes)
	}
	if n := mapBytes(m, 0); n > maxBytes {
		v.invalid(field, "has %d bytes; at most %d are allowed", n, maxBytes)
		return
	}
	for key, value := range m {
		if !v.text(field, key, maxBytes) || !v.text(field, value, maxBytes) {
			return
		}
	}
}

// Upper bounds on encoding overhead: envelopeBytes covers a message's ids, token, times, numbers
// and field tags, and entryBytes covers the framing of one map entry.
const envelopeBytes, entryBytes = 512, 16

// contentBytes returns an upper bound on the encoded size of m's variable-length fields.
func contentBytes(m *NewMessage) int {
	return len(m.Queue) + len(m.Payload) + len(m.ContentType) + len(m.IdempotencyKey) + len(m.OrderingKey) +
		len(m.GroupKey) + len(m.AfterGroup) + mapBytes(m.Attributes, entryBytes) + mapBytes(m.Metadata, entryBytes)
}

func mapBytes(m map[string]string, perEntry int) (n int) {
	for key, value := range m {
		n += len(key) + len(value) + perEntry
	}
	return n
}

// errorText removes NUL bytes from s and truncates it to maxErrorBytes, at a rune boundary (S9).
func (v *validator) errorText(s string) string {
	if !utf8.ValidString(s) {
		v.invalid("error", "is not valid UTF-8")
	}
	s = strings.ReplaceAll(s, "\x00", "")
	if len(s) > maxErrorBytes {
		s = strings.ToValidUTF8(s[:maxErrorBytes], "")
	}
	return s
}
