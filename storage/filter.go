package storage

import (
	"bytes"
	"slices"
	"strings"
	"time"
)

// PreviewBytes is the length of [Message.Preview].
const PreviewBytes = 120

// ListMessagesParams selects a page of the messages in one queue. A message must meet every
// condition that is set; see [ListMessagesParams.Matches]. A list matches any of its elements.
type ListMessagesParams struct {
	QueueID     int64
	Refs        []Ref
	States      []State
	Statuses    []Status
	OrderingKey string
	GroupKey    string
	// Batch selects the members of a batch, and AfterBatch the callbacks of one. If Batch.QueueID is 0,
	// the home is any queue that has or had the name Batch.Queue, or any at all if that is empty.
	Batch         BatchRef
	AfterBatch    string
	DeadReasons   []DeadReason
	ReasonCodes   []string
	ErrorContains string
	// ErrorGroup is the [ErrorGroup.ID] of the dead letters to select.
	ErrorGroup    string
	WorkerID      string
	MinCreateTime time.Time // inclusive
	MaxCreateTime time.Time // exclusive
	MinFinishTime time.Time // inclusive; excludes unfinished messages
	MaxFinishTime time.Time // exclusive; excludes unfinished messages
	// Attributes selects the messages that have all of these attributes, byte for byte.
	Attributes map[string]string
	// PayloadContains selects the messages whose payload contains these bytes.
	PayloadContains string
	Search          Search

	// After and Before are exclusive bounds on [Ref.Position]. Zero means no bound.
	After, Before int64
	// OldestFirst lists the messages by ascending instead of descending position.
	OldestFirst bool
	// Limit is the maximum number of messages to return; at least 1.
	Limit int
	// Bounded lets the backend return a short or empty page, so that the call's work does not grow
	// with the queue.
	Bounded bool
	// Payload returns payloads, results and checkpoints. Preview sets [Message.Preview].
	Payload, Preview bool
}

// ListMessagesResult is one page of messages.
type ListMessagesResult struct {
	Messages []Message
	// Next is 0 after the last page. Otherwise it is the next call's Before or, with OldestFirst,
	// its After.
	Next int64
	// Now is the database time for which the statuses were evaluated. It may be zero if the page is
	// empty.
	Now time.Time
}

// NeedsPayload reports whether a condition of p examines the payload.
func (p *ListMessagesParams) NeedsPayload() bool {
	return p.PayloadContains != "" || p.Search.Payload
}

// Matches reports whether m meets the conditions of p at the time now, and so defines their
// meaning. It ignores the queue and the bounds. If p.NeedsPayload, m must have its payload.
func (p *ListMessagesParams) Matches(m *Message, now time.Time) bool {
	return oneOf(p.Refs, m.Ref) &&
		oneOf(p.States, m.State) &&
		oneOf(p.Statuses, m.StatusAt(now)) &&
		equalIfSet(p.OrderingKey, m.OrderingKey) &&
		equalIfSet(p.GroupKey, m.GroupKey) &&
		p.Batch.selects(m.Flow.Batch) &&
		equalIfSet(p.AfterBatch, m.Flow.AfterBatch) &&
		oneOf(p.DeadReasons, m.DeadReason) &&
		oneOf(p.ReasonCodes, m.ReasonCode) &&
		strings.Contains(m.LastError, p.ErrorContains) &&
		equalIfSet(p.WorkerID, m.WorkerID) &&
		within(m.CreateTime, p.MinCreateTime, p.MaxCreateTime) &&
		within(m.FinishTime, p.MinFinishTime, p.MaxFinishTime) &&
		hasAttributes(m, p.Attributes) &&
		bytes.Contains(m.Payload, []byte(p.PayloadContains)) &&
		p.Search.matches(m) &&
		(p.ErrorGroup == "" || p.ErrorGroup == m.ErrorGroupID())
}

func (b BatchRef) selects(got BatchRef) bool {
	if b.QueueID == 0 {
		got.QueueID = 0
	}
	if b.Queue == "" {
		got.Queue = ""
	}
	return b == BatchRef{} || b == got
}

func oneOf[T comparable](list []T, v T) bool { return len(list) == 0 || slices.Contains(list, v) }

func equalIfSet(want, got string) bool { return want == "" || want == got }

// within reports whether t lies in [from, until). An unset time lies only in the unbounded range.
func within(t, from, until time.Time) bool {
	if t.IsZero() {
		return from.IsZero() && until.IsZero()
	}
	return !t.Before(from) && (until.IsZero() || t.Before(until))
}

func hasAttributes(m *Message, want map[string]string) bool {
	for name, value := range want {
		got, ok := m.Attributes[name]
		if !ok || got != value {
			return false
		}
	}
	return true
}

// Search selects the messages in which each of some words occurs: in the idempotency key, the
// ordering key, the group, an attribute's value or the last error. ASCII letters match in either
// case, and a number does not match part of a longer number.
type Search struct {
	// Words are not empty and contain no whitespace.
	Words []string
	// Payload also searches the payload.
	Payload bool
}

func (s Search) matches(m *Message) bool {
	if len(s.Words) == 0 {
		return true
	}
	texts := [][]byte{lowerASCII(m.IdempotencyKey), lowerASCII(m.OrderingKey), lowerASCII(m.GroupKey), lowerASCII(m.LastError)}
	for _, value := range m.Attributes {
		texts = append(texts, lowerASCII(value))
	}
	if s.Payload {
		texts = append(texts, lowerASCII(m.Payload))
	}
	for _, word := range s.Words {
		lower := lowerASCII(word)
		if !slices.ContainsFunc(texts, func(text []byte) bool { return containsWord(text, lower) }) {
			return false
		}
	}
	return true
}

func lowerASCII[T string | []byte](text T) []byte {
	lower := append([]byte(nil), text...)
	for i, c := range lower {
		if 'A' <= c && c <= 'Z' {
			lower[i] += 'a' - 'A'
		}
	}
	return lower
}

// containsWord reports whether word occurs in text without splitting a number.
func containsWord(text, word []byte) bool {
	splitsNumber := func(at int) bool {
		return at > 0 && at < len(text) && isDigit(text[at-1]) && isDigit(text[at])
	}
	for start := 0; ; start++ {
		offset := bytes.Index(text[start:], word)
		if offset < 0 {
			return false
		}
		start += offset
		if !splitsNumber(start) && !splitsNumber(start+len(word)) {
			return true
		}
	}
}

func isDigit(c byte) bool { return '0' <= c && c <= '9' }
