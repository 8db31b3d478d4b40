package history

import (
	"bytes"
	"cmp"
	"context"
	"encoding/gob"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// Step is the interval of the finest points, and of a replica's writes.
	Step = 15 * time.Second
	// RecentSpan is the period that [Log.Recent] covers.
	RecentSpan = 15 * time.Minute
	// shards is the number of records per interval. A queue's id selects one.
	shards = 16
	// maxQueues and maxBatches keep a record well below the size limit of storage.Records.
	maxQueues, maxBatches = 1000, 1000
)

// ring is a fixed set of records that holds points of one length. A new interval overwrites the
// record of an expired one, so nothing has to be deleted.
type ring struct{ step, span time.Duration }

func hourRing() ring { return ring{Step, time.Hour} }
func dayRing() ring  { return ring{5 * time.Minute, 24 * time.Hour} }

func (g ring) kind() string { return "history-" + g.step.String() }

// size returns the number of records per shard. Two spare records keep the current interval from
// overwriting the oldest one that a reader needs.
func (g ring) size() int64 { return int64(g.span/g.step + 2) }

// name returns the name of the record that holds a queue's point for the time t.
func (g ring) name(queueID int64, t time.Time) string {
	return recordName(queueID, t.Unix()/int64(g.step.Seconds())%g.size())
}

func recordName(queueID, slot int64) string {
	return fmt.Sprintf("%d/%d", uint64(queueID)%shards, slot)
}

// record is the body of a stored record. It is immutable once a reader has it.
type record struct {
	Start int64 // Unix time
	// Batches identifies the latest batches that Queues includes, so that none is added twice.
	Batches []uint64
	Queues  map[int64]Point

	version int64
}

// add includes points in rec, unless it already has their batch, and reports whether it did.
func (rec *record) add(g ring, b *batch, queueIDs []int64) bool {
	if start := b.start.Truncate(g.step).Unix(); rec.Start != start || rec.Queues == nil {
		*rec = record{Start: start, Queues: map[int64]Point{}, version: rec.version}
	}
	if slices.Contains(rec.Batches, b.id) {
		return false
	}
	rec.Batches = append(rec.Batches[max(0, len(rec.Batches)+1-maxBatches):], b.id)
	for _, id := range queueIDs {
		old, more := rec.Queues[id], b.queues[id]
		p := old.plus(more, b.start.Unix())
		p.Errors = old.Errors.vote(more.Errors)
		p.Workers = old.Workers.vote(more.Workers)
		rec.Queues[id] = p
	}
	if extra := len(rec.Queues) - maxQueues; extra > 0 {
		events := func(id int64) int64 {
			p := rec.Queues[id]
			return p.Enqueued + p.Completed + p.Failed + p.Lost + p.Dead
		}
		for _, id := range slices.SortedFunc(maps.Keys(rec.Queues), func(a, b int64) int { return cmp.Compare(events(a), events(b)) })[:extra] {
			delete(rec.Queues, id)
		}
	}
	return true
}

// get reads the named records into a map. An unreadable record counts as empty, so that the next
// write replaces it.
func (l *Log) get(ctx context.Context, g ring, names []string, into map[string]record) error {
	if len(names) == 0 {
		return nil
	}
	rows, err := l.cfg.Store.GetRecords(ctx, g.kind(), names)
	for _, row := range rows {
		var rec record
		if gob.NewDecoder(bytes.NewReader(row.Body)).Decode(&rec) != nil {
			rec = record{}
		}
		rec.version = row.Version
		into[row.Name] = rec
	}
	return err
}

// Snapshot holds the history of many queues. It is immutable.
type Snapshot struct {
	ring       ring
	start, end time.Time
	records    map[string]record
	unwritten  []batch
	active     map[int64]bool // the queues that have points; set only by Recent
}

// snapshot returns a Snapshot without records, and the names of those that it needs for the given
// queues. The batches are copied before the records are read, so that no batch is missed.
func (l *Log) snapshot(g ring, end time.Time, span time.Duration, queueIDs ...int64) (s *Snapshot, names []string) {
	s = &Snapshot{ring: g, start: end.Add(-span).Truncate(g.step), end: end, records: map[string]record{}, unwritten: l.unwritten()}
	for t := s.start; t.Before(end); t = t.Add(g.step) {
		for _, id := range queueIDs {
			names = append(names, g.name(id, t))
		}
	}
	return s, names
}

// Recent returns the last [RecentSpan] of all queues, in points of one [Step]. The last two points
// may lack what other replicas have not written yet. It reads only the records that have changed.
func (l *Log) Recent(ctx context.Context) (*Snapshot, error) {
	now, err := l.syncClock(ctx)
	if err != nil {
		return nil, err
	}

	oneOfEachShard := make([]int64, shards)
	for i := range oneOfEachShard {
		oneOfEachShard[i] = int64(i)
	}
	s, names := l.snapshot(hourRing(), now.Add(time.Nanosecond), RecentSpan, oneOfEachShard...)
	versions, err := l.cfg.Store.RecordVersions(ctx, s.ring.kind(), s.start.Add(-Step))
	if err != nil {
		return nil, err
	}

	previous := cmp.Or(l.recent.Load(), s).records
	changed := slices.DeleteFunc(names, func(name string) bool {
		same := previous[name].version == versions[name]
		if same {
			s.records[name] = previous[name]
		}
		return same || versions[name] == 0
	})
	if err := l.get(ctx, s.ring, changed, s.records); err != nil {
		return nil, err
	}

	s.active = map[int64]bool{}
	add := func(queues map[int64]Point) {
		for id := range queues {
			s.active[id] = true
		}
	}
	for _, rec := range s.records {
		add(rec.Queues)
	}
	for _, b := range s.unwritten {
		add(b.queues)
	}

	l.recent.Store(s)
	return s, nil
}

// Has reports whether a result of [Log.Recent] may have events of a queue.
func (s *Snapshot) Has(id int64) bool { return s.active[id] }

// Active reports whether a queue has events in the latest result of [Log.Recent], or on this replica
// in the current [Step]. It runs no statement.
func (l *Log) Active(queueID int64) bool {
	if s := l.recent.Load(); s != nil && s.Has(queueID) {
		return true
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	_, found := l.current.queues[queueID]
	return found
}

// Read returns a queue's history for a span of at most 24 hours. It ends with the latest [Step]
// that all replicas have had time to write. st holds the queue's current message counts.
func (l *Log) Read(ctx context.Context, queueID int64, span time.Duration, st *storage.QueueStats) (Series, error) {
	now, err := l.syncClock(ctx)
	if err != nil {
		return Series{}, err
	}
	g := hourRing()
	if span > g.span {
		g = dayRing()
	}
	s, names := l.snapshot(g, written(now), min(max(span, Step), g.span), queueID)
	err = l.get(ctx, g, names, s.records)
	backlog := st.Live()
	if !st.OldestReady.Before(s.end) {
		backlog -= st.Ready // they arrived after the last point
	}
	return s.Queue(queueID, backlog), err
}

// written returns the end of the latest Step that all replicas have had time to write.
func written(now time.Time) time.Time { return now.Add(-maxWriteDelay - time.Second).Truncate(Step) }

// Written returns a series from [Log.Recent] without the points that may still be incomplete.
func (s Series) Written() Series {
	if len(s.Points) > 0 {
		s.End = written(s.End)
		s.Points = s.Points[:max(0, s.End.Sub(s.Start)/s.Step)]
	}
	return s
}

// Queue returns one queue's history, including what this replica has not written yet. An idle queue
// has no stored points, so the caller passes its current number of unfinished messages as backlog.
func (s *Snapshot) Queue(id, backlog int64) Series {
	out := Series{Start: s.start, End: s.end, Step: s.ring.step, Points: make([]Point, 0, s.end.Sub(s.start)/s.ring.step+1)}
	for t := s.start; t.Before(s.end); t = t.Add(out.Step) {
		rec := s.records[s.ring.name(id, t)]
		if rec.Start != t.Unix() {
			rec = record{}
		}
		p := rec.Queues[id]
		for i := range s.unwritten {
			if b := &s.unwritten[i]; b.start.Truncate(out.Step).Equal(t) && b.start.Before(s.end) && !slices.Contains(rec.Batches, b.id) {
				p = p.plus(b.queues[id], b.start.Unix())
			}
		}
		out.Points = append(out.Points, p)
	}
	out.fillBacklog(backlog)
	return out
}
