// Package history records what happened in each queue during the last 24 hours, summed over all
// replicas. See docs/internals/adr/0022-history.md.
package history

import (
	"cmp"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// maxErrorBytes and maxWorkerBytes limit the texts in a Point.
	maxErrorBytes, maxWorkerBytes = 120, 64
	// errorEndRunes is how much remains of each end of a long error. Twice that leaves room in
	// maxErrorBytes for a few ellipses, of three bytes each.
	errorEndRunes = 52
	// tallySize is the number of texts that a Tally has in memory. Records keep only the first.
	tallySize = 8
)

// Point describes one queue during one interval. Replicas of different versions exchange it in gob
// encoding, so do not rename its fields.
type Point struct {
	// Retried counts those of the claims that followed a failed attempt.
	Enqueued, Claimed, Retried, Completed int64
	// Failed counts the attempts that a worker retried or dead-lettered, and Lost those whose lease
	// expired. Dead counts new dead letters, whatever their reason.
	Failed, Lost, Dead int64
	// Reclaimed counts the claims that followed an expired first attempt. Lost includes them.
	Reclaimed int64
	// Released counts the claims that a worker gave back without an attempt.
	Released int64
	// LastLost is the position of a message that is among the latest to have lost its lease.
	LastLost int64
	// Adjusted estimates the number of messages that were redriven, minus the unfinished messages
	// that were cancelled or purged.
	Adjusted int64
	// WaitSeconds is the total time for which the claimed messages had been ready.
	WaitSeconds float64
	MaxWait     time.Duration
	// Errors has the error patterns of the failed attempts, and Workers the workers of the lost ones.
	Errors, Workers Tally
	// Backlog is the number of unfinished messages at the end of the interval, and Peak the largest
	// number that was seen in it.
	Backlog, Peak int64
	// CountedAt is the Unix time of the Step in which Backlog was last counted, or 0 if Backlog is
	// derived from other points.
	CountedAt int64
}

// Failure returns the Point of one failed attempt. The history outlives the message, so it keeps
// only the error's pattern. Of a long one, it keeps the part that names the cause.
func Failure(text string) Point {
	m := storage.Message{LastError: text}
	pattern := m.ErrorGroup().Pattern
	if len(pattern) > maxErrorBytes {
		first, cause := storage.SplitError(text)
		pattern = storage.ShortError(storage.ErrorPattern(cmp.Or(cause, first)), errorEndRunes)
	}
	return Point{Failed: 1, Errors: tallyOf(pattern, maxErrorBytes)}
}

// LostBy returns a Point that names the worker of one expired lease, but does not count the lease.
func LostBy(worker string) Point { return Point{Workers: tallyOf(worker, maxWorkerBytes)} }

// Growth returns the change of the backlog that follows from p's counters.
func (p Point) Growth() int64 { return p.Enqueued + p.Adjusted - p.Completed - p.Dead }

// MeanWait returns the mean time for which a claimed message had been ready.
func (p Point) MeanWait() time.Duration {
	return time.Duration(p.WaitSeconds / float64(max(p.Claimed, 1)) * float64(time.Second))
}

// plus adds q, which happened in the Step that begins at the given Unix time.
func (p Point) plus(q Point, at int64) Point {
	switch {
	case q.CountedAt != 0 && q.CountedAt >= p.CountedAt:
		p.Backlog = q.Backlog
		p.CountedAt = q.CountedAt
	case p.CountedAt != 0 && at > p.CountedAt: // a count covers all replicas up to the end of its Step
		p.Backlog += q.Growth()
	}
	p.Enqueued += q.Enqueued
	p.Claimed += q.Claimed
	p.Retried += q.Retried
	p.Completed += q.Completed
	p.Failed += q.Failed
	p.Lost += q.Lost
	p.Reclaimed += q.Reclaimed
	p.Dead += q.Dead
	p.Adjusted += q.Adjusted
	p.Released += q.Released
	p.WaitSeconds += q.WaitSeconds
	p.MaxWait = max(p.MaxWait, q.MaxWait)
	p.Peak = max(p.Peak, q.Peak)
	p.Errors = p.Errors.plus(q.Errors)
	p.Workers = p.Workers.plus(q.Workers)
	p.LastLost = cmp.Or(q.LastLost, p.LastLost)
	return p
}

// Tally lists the most frequent texts, most frequent first. It is immutable.
type Tally []Entry

// Entry is a text and a lower bound on its frequency.
type Entry struct {
	Text  string
	Count int64
}

func tallyOf(text string, limit int) Tally {
	text, _, _ = strings.Cut(strings.TrimSpace(text), "\n")
	if text == "" {
		return nil
	}
	if len(text) > limit {
		text = text[:limit-len("…")] + "…"
	}
	return Tally{{Text: strings.Clone(strings.ToValidUTF8(text, "")), Count: 1}}
}

// Top returns the most frequent text, or "" if there is none.
func (t Tally) Top() string {
	if len(t) == 0 {
		return ""
	}
	return t[0].Text
}

func (t Tally) plus(more Tally) Tally {
	for _, e := range more {
		t = slices.Clone(t)
		if i := slices.IndexFunc(t, func(old Entry) bool { return old.Text == e.Text }); i >= 0 {
			t[i].Count += e.Count
		} else {
			t = slices.Insert(t[:min(len(t), tallySize-1)], 0, e) // replaces the rarest text
		}
		slices.SortStableFunc(t, func(a, b Entry) int { return cmp.Compare(b.Count, a.Count) })
	}
	return t
}

// vote merges the first entries of t and more into one. Different texts cancel each other out, as in
// the Boyer-Moore majority vote, so that a new text can overtake one that has stopped occurring.
func (t Tally) vote(more Tally) Tally {
	if t = t.plus(more[:min(1, len(more))]); len(t) > 1 {
		return Tally{{Text: t[0].Text, Count: max(1, t[0].Count-t[1].Count)}}
	}
	return t
}

// Series is the history of one queue. Points[i] begins at Start plus i times Step. The last point
// ends at End, so it may be shorter than the others.
type Series struct {
	Start, End time.Time
	Step       time.Duration
	Points     []Point
}

// Last returns the points that overlap the last d of s.
func (s Series) Last(d time.Duration) Series {
	if len(s.Points) > 0 {
		skip := max(0, int(s.End.Add(-d).Sub(s.Start)/s.Step))
		s.Start = s.Start.Add(time.Duration(skip) * s.Step)
		s.Points = s.Points[skip:]
	}
	return s
}

// Total returns the sum of the points, with the Backlog of the last.
func (s Series) Total() (sum Point) {
	for _, p := range s.Points {
		sum = sum.plus(p, 0)
		sum.Backlog = p.Backlog
	}
	return sum
}

// fillBacklog derives the backlog of the points without a count from the previous count, or else
// from the next one. If no point has a count, it works backward from current.
func (s Series) fillBacklog(current int64) {
	first := slices.IndexFunc(s.Points, func(p Point) bool { return p.CountedAt != 0 })
	if first < 0 {
		first = len(s.Points) - 1
		s.Points[first].Backlog = current
	}
	for i := first; i > 0; i-- {
		s.Points[i-1].Backlog = max(0, s.Points[i].Backlog-s.Points[i].Growth())
	}
	for i := range s.Points {
		p := &s.Points[i]
		if i > first && p.CountedAt == 0 {
			p.Backlog = s.Points[i-1].Backlog + p.Growth()
		}
		p.Backlog = max(0, p.Backlog)
		p.Peak = max(p.Peak, p.Backlog)
	}
}
