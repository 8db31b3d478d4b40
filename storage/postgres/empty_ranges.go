package postgres

import (
	"math"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// A sweep here is the periodic maintenance scan of all ordering keys (see [Store.SweepKeys]). While
// a long-running transaction holds an old snapshot, PostgreSQL keeps the index entries of deleted
// rows, and every sweep would rescan all of them. Sweeps therefore record wide index ranges that
// contain only deleted rows, and skip these "empty ranges".
//
// A row's position is its key id. Ids only increase, so a row can appear in an empty range only
// through a transaction that stays open longer than rangeLag. To find such rows, sweeps
// occasionally scan ("recheck") each empty range again.
const (
	// slowPage is how long a sweep query must take before the empty index ranges that it crossed
	// are recorded for later sweeps to skip.
	slowPage = 5 * time.Millisecond
	// minRangeWidth is the width, in message positions, of the smallest empty index range worth
	// recording. Positions come from a sequence that advances by two per message.
	minRangeWidth = 1000
	// maxRanges limits the number of recorded empty ranges. The widest are kept.
	maxRanges = 128
	// rangeLag is how long sweeps wait after first seeing a message position before they may record
	// an index range below that position as empty. An open transaction may have inserted a row into
	// the range, and the delay gives it time to commit. The value is just under the interval
	// between sweeps.
	rangeLag = 800 * time.Millisecond
	// sampleInterval is how often emptyRanges records the highest message position that sweeps have
	// seen.
	sampleInterval = rangeLag / 8
	// recheckInterval is the minimum time before an index range that was found empty is scanned
	// again.
	recheckInterval = 10 * time.Second
	// Each sweep spends about recheckBudget, in at most recheckChunks queries, on checking that the
	// index ranges it skips are still empty. Each query covers between minChunk and maxChunk
	// positions. That number is adjusted so that a query takes about chunkTime.
	recheckBudget = 50 * time.Millisecond
	recheckChunks = 16
	chunkTime     = 20 * time.Millisecond
	minChunk      = minRangeWidth
	maxChunk      = 1 << 40
	// A sweep query scans a list of index ranges, the last of which normally has no upper bound.
	// After a query times out, later queries limit that last range to firstWidth positions. Further
	// timeouts reduce the limit, down to minWidth.
	firstWidth = 1 << 18
	minWidth   = 1 << 12
)

// maxRef is greater than the reference of any row. It marks the end of an unbounded index range.
var maxRef = storage.Ref{QueueID: math.MaxInt64, Position: math.MaxInt64} //nolint:gochecknoglobals // Never modified.

// successor returns the smallest reference greater than r.
func successor(r storage.Ref) storage.Ref {
	return storage.Ref{QueueID: r.QueueID, Position: r.Position + 1}
}

// indexRange is the half-open range [from, to) of an index.
type indexRange struct{ from, to storage.Ref }

func (s indexRange) has(r storage.Ref) bool {
	return core.CompareRefs(s.from, r) <= 0 && core.CompareRefs(r, s.to) < 0
}

// splitRanges returns the lower and the upper bounds of parts.
func splitRanges(parts []indexRange) (from, to refsArgs) {
	for _, p := range parts {
		from.add(p.from.QueueID, p.from.Position)
		to.add(p.to.QueueID, p.to.Position)
	}
	return from, to
}

// emptyRange is a range within one queue that had no live rows when it was last scanned.
type emptyRange struct {
	indexRange

	seen time.Time // when the last scan of the range started
	// A range is rescanned in several queries. These fields record how far the current rescan has
	// gotten, when it started and how long its queries have taken.
	done  storage.Ref
	begun time.Time
	took  time.Duration
}

func (e *emptyRange) width() int64 { return e.to.Position - e.from.Position }

// positionSample records the highest position seen in a time interval.
type positionSample struct {
	from, to time.Time
	newest   int64
}

// emptyRanges tracks the ranges of one index that contain only deleted rows, so that maintenance
// scans (sweeps) can skip them. The ranges are sorted, and their bounds are storage.Ref values. For
// the ordering key index, a bound has QueueID 0 and an ordering key's id as its Position.
type emptyRanges struct {
	mu     sync.Mutex
	empty  []emptyRange
	queues map[int64]struct{} // queues in which rows have been seen
	// newest is the highest position of any live row seen so far. stable is the value that newest
	// had rangeLag ago, and no empty range extends beyond it. samples holds the values in between,
	// oldest first.
	newest, stable int64
	samples        []positionSample
	// chunk is the number of positions that one query covers when it rescans an empty range. width
	// limits the number of positions in the last range that toScan returns; 0 means no limit.
	chunk, width int64
	slowPage     time.Duration // overridden in tests
}

func newEmptyRanges() *emptyRanges {
	return &emptyRanges{queues: map[int64]struct{}{}, chunk: 20 * minRangeWidth, slowPage: slowPage}
}

// reset forgets all ranges and positions. It is called after a database restore, which can put live
// rows back into any range.
func (s *emptyRanges) reset() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.empty = nil
	s.samples = nil
	s.newest = 0
	s.stable = 0
}

// toScan returns the index ranges that the next sweep query should scan. They start after the given
// row and leave out the ranges known to be empty.
func (s *emptyRanges) toScan(last storage.Ref) []indexRange {
	s.mu.Lock()
	defer s.mu.Unlock()

	from := successor(last)
	var out []indexRange
	for _, e := range s.empty {
		if core.CompareRefs(e.to, from) <= 0 {
			continue
		}
		if core.CompareRefs(from, e.from) < 0 {
			out = append(out, indexRange{from, e.from})
		}
		from = e.to
	}

	to := maxRef
	if s.width > 0 && from.Position < math.MaxInt64-s.width {
		to = storage.Ref{QueueID: from.QueueID, Position: from.Position + s.width}
	}
	return append(out, indexRange{from, to})
}

// recordTimeout is called when a sweep query times out. It makes later queries scan fewer positions
// by narrowing the last index range in toScan's result.
func (s *emptyRanges) recordTimeout() {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.width == 0 {
		s.width = firstWidth
	} else {
		s.width = max(s.width/4, minWidth)
	}
}

// recordPage records the gaps between the rows that a sweep query found, so that later sweeps skip
// those gaps. rows lists the found rows in order, or is nil if the query was so fast that skipping
// is not worthwhile. full is true if the query hit its row limit and so covered nothing beyond the
// last row.
func (s *emptyRanges) recordPage(now time.Time, parts []indexRange, newest int64, rows []storage.Ref, full bool, took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	s.samplePosition(now, newest)
	switch {
	case s.width > maxChunk:
		s.width = 0
	case took < chunkTime:
		s.width *= 4
	}

	if rows == nil {
		return
	}
	for _, r := range rows {
		s.queues[r.QueueID] = struct{}{}
	}

	for _, p := range parts {
		from := p.from
		for len(rows) > 0 && p.has(rows[0]) {
			s.addGap(now, from, rows[0])
			from = successor(rows[0])
			rows = rows[1:]
		}
		if full && len(rows) == 0 {
			break
		}
		s.addGap(now, from, p.to)
	}

	s.compact()
}

// samplePosition records the highest position seen, and advances s.stable to the latest sample that
// is at least rangeLag old.
func (s *emptyRanges) samplePosition(now time.Time, newest int64) {
	for len(s.samples) > 0 && now.Sub(s.samples[0].to) >= rangeLag {
		s.stable = s.samples[0].newest
		s.samples = s.samples[1:]
	}

	s.newest = max(s.newest, newest)
	n := len(s.samples) - 1
	if n < 0 || now.Sub(s.samples[n].from) >= sampleInterval {
		s.samples = append(s.samples, positionSample{from: now})
		n++
	}
	s.samples[n].to = now
	s.samples[n].newest = s.newest
}

// addGap records that [from, to) has no live rows. A gap that spans queues is recorded as one range
// per queue. No range extends beyond position s.stable, so sweeps still scan the end of each queue,
// where new rows arrive.
func (s *emptyRanges) addGap(now time.Time, from, to storage.Ref) {
	if from.QueueID == to.QueueID {
		s.add(now, from, to.Position)
		return
	}

	s.add(now, from, math.MaxInt64)
	for id := range s.queues {
		if id > from.QueueID && id < to.QueueID {
			s.add(now, storage.Ref{QueueID: id}, math.MaxInt64)
		}
	}
	if to != maxRef {
		s.add(now, storage.Ref{QueueID: to.QueueID}, to.Position)
	}
}

func (s *emptyRanges) add(now time.Time, from storage.Ref, to int64) {
	to = min(to, s.stable)
	if to-from.Position >= minRangeWidth {
		s.empty = append(s.empty, emptyRange{
			indexRange: indexRange{from, storage.Ref{QueueID: from.QueueID, Position: to}}, seen: now, done: from,
		})
	}
}

// compact sorts the empty ranges and merges adjacent ones. If more than maxRanges remain, it drops
// the narrowest.
func (s *emptyRanges) compact() {
	slices.SortFunc(s.empty, func(a, b emptyRange) int { return core.CompareRefs(a.from, b.from) })
	out := s.empty[:0]
	for _, e := range s.empty {
		n := len(out) - 1
		if n < 0 || core.CompareRefs(out[n].to, e.from) < 0 {
			out = append(out, e)
			continue
		}
		if core.CompareRefs(out[n].to, e.to) < 0 {
			out[n].to = e.to
		}
		if e.seen.Before(out[n].seen) {
			out[n].seen = e.seen
		}
	}

	for len(out) > maxRanges {
		narrow := 0
		for i := range out {
			if out[i].width() < out[narrow].width() {
				narrow = i
			}
		}
		out = slices.Delete(out, narrow, narrow+1)
	}
	s.empty = out
}

// nextRecheck returns the next part of an empty range to scan again. It returns false if every
// range was checked within recheckInterval.
func (s *emptyRanges) nextRecheck(now time.Time) (chunk indexRange, ok bool) {
	s.mu.Lock()
	defer s.mu.Unlock()

	var next *emptyRange
	for i := range s.empty {
		e := &s.empty[i]
		if e.done != e.from { // finish a recheck that is in progress
			next = e
			break
		}
		if next == nil || e.seen.Before(next.seen) {
			next = e
		}
	}
	if next == nil || (next.done == next.from && now.Sub(next.seen) < recheckInterval) {
		return indexRange{}, false
	}

	if next.done == next.from {
		next.begun = now
		next.took = 0
	}
	to := next.to
	to.Position = min(to.Position, next.done.Position+s.chunk)
	return indexRange{next.done, to}, true
}

// recordRecheck records the result of rescanning chunk, which is part of a range that sweeps skip
// as empty. If the rescan found live rows, they are listed in rows, and later sweeps will scan
// them. full is true if the rescan hit its row limit and so covered nothing beyond the last row.
func (s *emptyRanges) recordRecheck(chunk indexRange, rows []storage.Ref, full bool, took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()

	switch {
	case took < chunkTime/2:
		s.chunk = min(2*s.chunk, maxChunk)
	case took > 2*chunkTime:
		s.chunk = max(s.chunk/2, minChunk)
	}

	done := chunk.to
	if full && len(rows) > 0 {
		done = successor(rows[len(rows)-1])
	}
	i := slices.IndexFunc(s.empty, func(e emptyRange) bool { return e.done == chunk.from })
	if i >= 0 {
		e := &s.empty[i]
		e.done = done
		e.took += took
		if core.CompareRefs(e.done, e.to) >= 0 {
			e.done = e.from
			e.seen = e.begun
			if e.took < s.slowPage {
				s.empty = slices.Delete(s.empty, i, i+1) // the range is cheap to scan again, so stop skipping it
			}
		}
	}

	s.split(rows)
}

func (s *emptyRanges) split(rows []storage.Ref) {
	for _, r := range rows {
		i := slices.IndexFunc(s.empty, func(e emptyRange) bool { return e.has(r) })
		if i < 0 {
			continue
		}

		var parts []emptyRange
		for _, p := range []indexRange{{s.empty[i].from, r}, {successor(r), s.empty[i].to}} {
			e := s.empty[i]
			e.indexRange = p
			if e.width() < minRangeWidth {
				continue
			}
			if core.CompareRefs(e.done, e.from) < 0 || core.CompareRefs(e.done, e.to) >= 0 {
				e.done = e.from
				e.took = 0
			}
			parts = append(parts, e)
		}
		s.empty = slices.Replace(s.empty, i, i+1, parts...)
	}
}
