package core

import (
	"bytes"
	"cmp"
	"context"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// firstWindowRows is the smallest window with which a listing starts.
	firstWindowRows = 64
	// fetchRows and fetchBytes limit one call of [Lister.Fetch].
	fetchRows  = 1001
	fetchBytes = 2 << 20
	// A bounded page ends after it has fetched pageBytes, or pageMisses messages that do not match.
	pageBytes  = 4 << 20
	pageMisses = 2000
	// payloadScanRows replaces [Lister.ScanRows] if the database searches payloads.
	payloadScanRows = 10_000
)

// Window is the part of a queue that one call of [Lister.Find] examines.
type Window struct {
	// After and Before are exclusive bounds on the position. Both always apply.
	After, Before int64
	// OldestFirst says that the window starts at After rather than at Before.
	OldestFirst bool
	// Rows limits the rows to examine in each table.
	Rows int
	// Positions, if not empty, are the only ones to examine. There are at most Rows of them.
	Positions []int64
}

// EndAt shortens w so that position is its last.
func (w *Window) EndAt(position int64) {
	if w.OldestFirst {
		w.Before = min(w.Before, position+1)
	} else {
		w.After = max(w.After, position-1)
	}
}

// startAfter removes position and everything that precedes it from w.
func (w *Window) startAfter(position int64) {
	if w.OldestFirst {
		w.After = position
	} else {
		w.Before = position
	}
}

// last returns the last position in w.
func (w *Window) last() int64 {
	if w.OldestFirst {
		return w.Before - 1
	}
	return w.After + 1
}

func (w *Window) contains(position int64) bool { return w.After < position && position < w.Before }

// Compare orders positions or row ids in the direction of w.
func (w *Window) Compare(a, b int64) int {
	if w.OldestFirst {
		return cmp.Compare(a, b)
	}
	return cmp.Compare(b, a)
}

// Candidate is a message that may match a filter.
type Candidate struct {
	Position int64
	// Bytes is the size of its payload, result and checkpoint. It matters only if they are fetched.
	Bytes int64
}

// Content says how much of each message [Lister.Fetch] reads.
type Content int32

// Content values. SQL statements depend on the numbers.
const (
	NoContent      Content = 0
	WholeContent   Content = 1 // the payload, the result, the checkpoint and BlocksKey
	PreviewContent Content = 2 // at least the first storage.PreviewBytes of the payload, in Payload
)

// Lister implements ListMessages (M2). The backend finds candidates in one window after another.
// Only those are fetched, and [storage.ListMessagesParams.Matches] decides about them.
type Lister struct {
	// ScanRows limits the rows of each table that a bounded page examines.
	ScanRows int
	// Find returns every message in w that matches f, in any order. It may return others too, and
	// may repeat one. If it stops after w.Rows rows, it calls w.EndAt.
	Find func(ctx context.Context, f *Prefilter, w *Window) ([]Candidate, error)
	// Fetch returns the retained messages at the positions, in any order, and then the time.
	Fetch func(ctx context.Context, queueID int64, positions []int64, content Content) ([]storage.Message, time.Time, error)
}

// listing is the state of one call of [Lister.List].
type listing struct {
	lister Lister
	params storage.ListMessagesParams // without Refs
	refs   map[storage.Ref]bool
	filter Prefilter
	rest   Window // what has not been examined yet
	page   storage.ListMessagesResult
	misses int
	bytes  int64
}

// List returns the page that p selects.
func (g Lister) List(ctx context.Context, p storage.ListMessagesParams) (storage.ListMessagesResult, error) {
	l := listing{
		lister: g,
		params: p,
		refs:   make(map[storage.Ref]bool, len(p.Refs)),
		filter: newPrefilter(&p),
		rest:   Window{After: max(p.After, 0), Before: p.Before, OldestFirst: p.OldestFirst},
	}
	if p.Before <= 0 {
		l.rest.Before = math.MaxInt64
	}

	l.params.Limit = min(max(p.Limit, 1), math.MaxInt32)
	l.params.Refs = nil
	for _, ref := range p.Refs {
		l.refs[ref] = true
	}

	if l.filter.Statuses == 0 || l.rest.After >= l.rest.Before {
		return storage.ListMessagesResult{}, nil
	}
	if err := l.run(ctx); err != nil {
		return storage.ListMessagesResult{}, err
	}
	return l.page, nil
}

// run fills the page. The windows start at the size of the page and grow, so that the rows
// examined in vain stay in proportion to those that the page passes.
func (l *listing) run(ctx context.Context) error {
	maxRows := l.lister.ScanRows
	if l.params.NeedsPayload() {
		maxRows = min(maxRows, payloadScanRows)
	}

	requested := l.requested()
	if len(l.refs) > 0 && len(requested) == 0 {
		return nil
	}

	for rows := max(l.params.Limit+1, firstWindowRows); ; rows *= 4 {
		rows = min(rows, maxRows)
		w := l.rest
		w.Rows = rows
		w.Positions = requested[:min(rows, len(requested))]
		requested = requested[len(w.Positions):]
		if len(requested) > 0 {
			w.EndAt(w.Positions[rows-1])
		}

		candidates, err := l.find(ctx, &w)
		if err != nil {
			return err
		}
		if err := l.examine(ctx, candidates); err != nil {
			return err
		}
		if l.page.Next != 0 || w.last() == l.rest.last() {
			return nil
		}

		if l.params.Bounded {
			maxRows -= rows
		}
		if maxRows == 0 || l.spent() {
			l.page.Next = w.last()
			return nil
		}
		l.rest.startAfter(w.last())
	}
}

// requested returns the positions of the requested messages that lie within the bounds, in order.
func (l *listing) requested() []int64 {
	var positions []int64
	for ref := range l.refs {
		if l.rest.contains(ref.Position) {
			positions = append(positions, ref.Position)
		}
	}
	slices.SortFunc(positions, l.rest.Compare)
	return slices.Compact(positions)
}

// find returns the distinct candidates in w, in order. It may shorten w.
func (l *listing) find(ctx context.Context, w *Window) ([]Candidate, error) {
	candidates, err := l.lister.Find(ctx, &l.filter, w)
	candidates = slices.DeleteFunc(candidates, func(c Candidate) bool { return !w.contains(c.Position) })
	slices.SortFunc(candidates, func(a, b Candidate) int { return w.Compare(a.Position, b.Position) })
	return slices.CompactFunc(candidates, func(a, b Candidate) bool { return a.Position == b.Position }), err
}

// spent reports whether a bounded page has fetched all that it may.
func (l *listing) spent() bool {
	return l.params.Bounded && (l.misses >= pageMisses || l.bytes >= pageBytes)
}

// examine adds the candidates that match to the page. It sets Next if the page ends among them.
func (l *listing) examine(ctx context.Context, candidates []Candidate) error {
	size := func(c *Candidate) int64 {
		if l.filter.Content != WholeContent {
			return 0
		}
		return c.Bytes
	}

	for len(candidates) > 0 {
		// One match beyond the limit shows that there is a next page.
		wanted := l.params.Limit + 1 - len(l.page.Messages)
		batch := candidates[:Fit(candidates, min(max(wanted, l.misses), fetchRows), fetchBytes, size)]
		candidates = candidates[len(batch):]

		positions := make([]int64, len(batch))
		for i := range batch {
			positions[i] = batch[i].Position
			l.bytes += size(&batch[i])
		}
		if err := l.fetch(ctx, positions); err != nil {
			return err
		}

		if limit := l.params.Limit; len(l.page.Messages) > limit {
			l.page.Messages = slices.Delete(l.page.Messages, limit, len(l.page.Messages))
			l.page.Next = l.page.Messages[limit-1].Ref.Position
			return nil
		}
		if len(candidates) > 0 && l.spent() {
			l.page.Next = positions[len(positions)-1]
			return nil
		}
	}
	return nil
}

// fetch appends the matching messages among positions to the page.
func (l *listing) fetch(ctx context.Context, positions []int64) error {
	messages, now, err := l.lister.Fetch(ctx, l.params.QueueID, positions, l.filter.Content)
	if err != nil {
		return err
	}
	l.misses += len(positions)
	if len(messages) == 0 {
		return nil
	}

	// A page has one time, which may have changed the status of the messages fetched earlier.
	l.page.Now = now
	l.page.Messages = slices.DeleteFunc(l.page.Messages, func(m storage.Message) bool {
		return !l.filter.Statuses.Has(m.StatusAt(now))
	})

	slices.SortFunc(messages, func(a, b storage.Message) int { return l.rest.Compare(a.Ref.Position, b.Ref.Position) })
	for i := range messages {
		m := &messages[i]
		requested := len(l.refs) == 0 || l.refs[m.Ref]
		if requested && l.params.Matches(m, now) {
			l.page.Messages = append(l.page.Messages, l.requestedParts(*m))
			l.misses--
		}
	}
	return nil
}

// requestedParts returns m without the content that was read only to examine it.
func (l *listing) requestedParts(m storage.Message) storage.Message {
	if l.params.Preview {
		m = WithPayload(m, true)
		m.Preview = bytes.Clone(m.Payload[:min(len(m.Payload), storage.PreviewBytes)])
	}
	if !l.params.Payload {
		m.Result = nil
		m.BlocksKey = false
	}
	return WithPayload(m, l.params.Payload)
}
