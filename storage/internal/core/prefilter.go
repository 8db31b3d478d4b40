package core

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// maxNeedleBytes limits the texts that [Prefilter] derives for a database to search for.
const maxNeedleBytes = 200

// StatusSet is a set of statuses. It has the bit 1<<s for each status s.
type StatusSet int32

// Has reports whether the set contains status.
func (s StatusSet) Has(status storage.Status) bool { return s&(1<<status) != 0 }

// HasState reports whether the set contains a status of any of the states.
func (s StatusSet) HasState(states ...storage.State) bool {
	return slices.ContainsFunc(storage.Statuses(), func(status storage.Status) bool {
		return s.Has(status) && slices.Contains(states, status.State())
	})
}

// Prefilter holds conditions that every message matching a filter meets, in a form that databases
// can evaluate. A backend may ignore any of them. Its texts are valid UTF-8 without NUL bytes, and
// a zero value is no condition.
type Prefilter struct {
	QueueID int64
	// Statuses holds each status that a matching message can have.
	Statuses    StatusSet
	OrderingKey string
	GroupKey    string
	// InFlow is a text that occurs in the stored [storage.Flow].
	InFlow        string
	DeadReasons   []storage.DeadReason
	ReasonCodes   []string
	ErrorContains string
	WorkerID      string
	// The upper bounds are exclusive, and are rounded up to what every engine stores exactly.
	MinCreateTime, MaxCreateTime time.Time
	MinFinishTime, MaxFinishTime time.Time
	Attributes                   map[string]string
	PayloadContains              []byte
	// Words are parts of the words of [storage.Search], the most selective first. They are in lower
	// case, and consist of ASCII characters that JSON need not escape.
	Words         []string
	SearchPayload bool
	// Content is what the listing fetches.
	Content Content
}

func newPrefilter(p *storage.ListMessagesParams) Prefilter {
	f := Prefilter{
		QueueID:       p.QueueID,
		Statuses:      possibleStatuses(p),
		OrderingKey:   textOrNone(p.OrderingKey),
		GroupKey:      textOrNone(p.GroupKey),
		InFlow:        flowNeedle(cmp.Or(p.Batch.Key, p.AfterBatch)),
		DeadReasons:   p.DeadReasons,
		ErrorContains: textOrNone(p.ErrorContains),
		WorkerID:      textOrNone(p.WorkerID),
		MinCreateTime: p.MinCreateTime,
		MaxCreateTime: ceilMillisecond(p.MaxCreateTime),
		MinFinishTime: p.MinFinishTime,
		MaxFinishTime: ceilMillisecond(p.MaxFinishTime),
		Attributes:    maps.Clone(p.Attributes),
		Words:         needles(p.Search.Words),
		SearchPayload: p.Search.Payload,
	}

	if !slices.ContainsFunc(p.ReasonCodes, func(code string) bool { return textOrNone(code) == "" }) {
		f.ReasonCodes = p.ReasonCodes
	}
	maps.DeleteFunc(f.Attributes, func(name, value string) bool { return !isText(name) || !isText(value) })
	if p.PayloadContains != "" {
		f.PayloadContains = []byte(p.PayloadContains)
	}

	switch {
	case p.Payload || p.NeedsPayload():
		f.Content = WholeContent
	case p.Preview:
		f.Content = PreviewContent
	}
	return f
}

// AttributeTexts returns texts that occur in the JSON of a matching message's attributes, unless
// that JSON contains a backslash. The values come first. Backends search for these texts because
// their JSON functions disagree about collation, escapes and trailing spaces.
func (f *Prefilter) AttributeTexts() []string {
	texts := slices.Concat(slices.Sorted(maps.Values(f.Attributes)), slices.Sorted(maps.Keys(f.Attributes)))
	texts = slices.DeleteFunc(texts, func(text string) bool { return len(text) > maxNeedleBytes })
	return Map(texts, func(text string) string { return `"` + text + `"` })
}

// possibleStatuses returns the statuses that no condition of p rules out.
func possibleStatuses(p *storage.ListMessagesParams) StatusSet {
	onlyDead := p.ErrorGroup != "" || (len(p.DeadReasons) > 0 && !slices.Contains(p.DeadReasons, storage.DeadReasonNone))
	onlyFinished := !p.MinFinishTime.IsZero() || !p.MaxFinishTime.IsZero()

	var set StatusSet
	for _, status := range storage.Statuses() {
		state := status.State()
		switch {
		case len(p.Statuses) > 0 && !slices.Contains(p.Statuses, status):
		case len(p.States) > 0 && !slices.Contains(p.States, state):
		case onlyDead && state != storage.StateDead:
		case onlyFinished && (state == storage.StatePending || state == storage.StateProcessing):
		default:
			set |= 1 << status
		}
	}
	return set
}

// flowNeedle returns the longest part of a batch's name that no JSON encoder escapes.
func flowNeedle(name string) (needle string) {
	escaped := func(r rune) bool { return r <= ' ' || r > '~' || strings.ContainsRune(`"\/<>&`, r) }
	for part := range strings.FieldsFuncSeq(name, escaped) {
		if len(part) > len(needle) {
			needle = part
		}
	}
	return needle[:min(len(needle), maxNeedleBytes)]
}

func isText(s string) bool { return SanitizeText(s) == s }

// textOrNone returns s, or "" if a database might refuse it as text.
func textOrNone(s string) string {
	if !isText(s) {
		return ""
	}
	return s
}

func ceilMillisecond(t time.Time) time.Time {
	return t.Add(time.Millisecond - 1).Truncate(time.Millisecond)
}

// needles returns [Prefilter.Words]. A part with a digit usually identifies something, so those
// come first, and then the longer ones.
func needles(words []string) []string {
	var parts []string
	for _, word := range words {
		for part := range strings.FieldsFuncSeq(word, func(r rune) bool { return r <= ' ' || r > '~' || r == '"' || r == '\\' }) {
			parts = append(parts, strings.ToLower(part[:min(len(part), maxNeedleBytes)]))
		}
	}

	weight := func(part string) int {
		if strings.ContainsAny(part, "0123456789") {
			return maxNeedleBytes + len(part)
		}
		return len(part)
	}
	slices.SortStableFunc(parts, func(a, b string) int { return cmp.Compare(weight(b), weight(a)) })
	return parts
}
