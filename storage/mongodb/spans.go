package mongodb

import (
	"cmp"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage/internal/core"
)

// maxReadySpans limits the size of a queue document. The document normally has one summary entry
// ([span]) for each priority that has ready messages. If the number of these entries would exceed
// maxReadySpans, they are merged into one.
const maxReadySpans = 32

// span summarizes the documents of one queue that are in one [stage], such as ready or leased, and
// have ranks from First to Last. The rank of a ready message is its negated priority. Spans are
// stored in the queue's document, and a span is removed when its Count reaches zero.
//
// Scans read only the index ranges that spans cover, starting at the time From. Otherwise they
// would step over every index entry deleted in the last five minutes, which MongoDB keeps for
// snapshot reads. A span is never stale, because every writer updates it under the queue's lock.
type span struct {
	Stage stage `bson:"stage"`
	First int64 `bson:"first"`
	Last  int64 `bson:"last"`
	Count int64 `bson:"count"`
	// From is at or before the due time of every document in the span, not counting messages that can
	// no longer be delivered.
	From time.Time `bson:"from"`
}

// spans is sorted by stage and rank.
type spans []span

func (s spans) find(p place) int {
	return slices.IndexFunc(s, func(e span) bool { return e.Stage == p.stage && e.First <= p.rank && p.rank <= e.Last })
}

// of returns the spans of one stage, in order. The result shares its elements with s.
func (s spans) of(st stage) spans {
	start, _ := slices.BinarySearchFunc(s, st, func(e span, st stage) int { return cmp.Compare(e.Stage, st) })
	end := start
	for end < len(s) && s[end].Stage == st {
		end++
	}
	return s[start:end]
}

func (s spans) count(st stage) (n int64) {
	for _, e := range s.of(st) {
		n += e.Count
	}
	return n
}

// due reports whether a document in stage st may have a due time at or before t. The [stage]
// constants say what the due time means in each stage.
func (s spans) due(st stage, t time.Time) bool {
	return slices.ContainsFunc(s.of(st), func(e span) bool { return !e.From.After(t) })
}

// add records n more documents in the span that covers p, creating the span if necessary. The
// documents must be due no earlier than p.due.
func (s *spans) add(p place, n int64) {
	if i := s.find(p); i >= 0 {
		e := &(*s)[i]
		e.Count += n
		e.From = core.Earlier(e.From, p.due)
		return
	}
	*s = append(*s, span{Stage: p.stage, First: p.rank, Last: p.rank, Count: n, From: p.due})
	slices.SortFunc(*s, func(a, b span) int { return cmp.Or(cmp.Compare(a.Stage, b.Stage), cmp.Compare(a.First, b.First)) })
	if ready := s.of(stageReady); len(ready) > maxReadySpans {
		all := &ready[0]
		for _, e := range ready[1:] {
			all.Last = e.Last
			all.Count += e.Count
			all.From = core.Earlier(all.From, e.From)
		}
		*s = (*s)[:len(*s)-len(ready)+1] // stageReady sorts last
	}
}

func (s *spans) remove(p place) {
	if i := s.find(p); i >= 0 {
		(*s)[i].Count--
		if (*s)[i].Count <= 0 {
			*s = slices.Delete(*s, i, i+1)
		}
	}
}
