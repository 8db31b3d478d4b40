package history

import (
	"bytes"
	"cmp"
	"context"
	"encoding/gob"
	"errors"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// maxWriteDelay spreads the writes of the replicas, which would otherwise conflict.
	maxWriteDelay = 2 * time.Second
	// callTimeout limits the counts of one Step, and the writes.
	callTimeout = 10 * time.Second
	// A Step counts at most maxCounts queues, and counting takes 1/countPace of the time.
	maxCounts            = 50
	countPace retry.Pace = 200
	// maxPending limits the points that wait for the database to accept writes again.
	maxPending = 100_000
)

// Store is the part of a backend that a Log uses.
type Store interface {
	storage.Records
	QueueStats(ctx context.Context, queueID int64, o storage.CountOptions) (storage.QueueStats, error)
}

// Config configures a Log. All fields are required.
type Config struct {
	Store Store
	// Now returns the local time, and DatabaseTime the time by which points are dated.
	Now          func() time.Time
	DatabaseTime func(context.Context) (time.Time, error)
	Logger       *slog.Logger
}

// Log collects the events of one replica and adds them to the shared records. It is safe for
// concurrent use.
type Log struct {
	cfg    Config
	offset atomic.Int64 // database time minus local time
	recent atomic.Pointer[Snapshot]

	mu      sync.Mutex
	current batch
	began   time.Time // the local time at which current began
	pending []batch   // ended, but not known to be written; oldest first
}

// batch holds one replica's events during one Step.
type batch struct {
	id     uint64
	start  time.Time // database time
	queues map[int64]Point
}

func newBatch() batch {
	return batch{id: rand.Uint64(), queues: map[int64]Point{}} //nolint:gosec // not a secret
}

// New returns a Log. The caller must call [Log.Run].
func New(cfg Config) *Log { return &Log{cfg: cfg, current: newBatch(), began: cfg.Now()} }

// Add records events of a queue. It never waits for the database.
func (l *Log) Add(queueID int64, p Point) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.current.queues[queueID] = l.current.queues[queueID].plus(p, 0)
}

// Run writes the events after every Step, until ctx ends. Without events, it runs no statement.
func (l *Log) Run(ctx context.Context) {
	var nextCount time.Time
	for failing := false; retry.Sleep(ctx, l.now().Truncate(Step).Add(Step).Sub(l.now())) == nil; {
		b := l.endBatch(ctx)
		if began := l.cfg.Now(); !began.Before(nextCount) {
			l.count(ctx, b)
			nextCount = began.Add(countPace.UpTo(l.cfg.Now().Sub(began), time.Hour))
		}
		_ = retry.Sleep(ctx, rand.N(maxWriteDelay)) //nolint:gosec // jitter
		err := l.write(ctx)
		if err != nil && !failing && ctx.Err() == nil {
			l.cfg.Logger.WarnContext(ctx, "cannot write the history of the queues; retrying for up to an hour", slog.Any("error", err))
		}
		failing = err != nil
	}
}

// Flush writes the events so far. It may overlap Run, because a record accepts a batch only once.
func (l *Log) Flush(ctx context.Context) error {
	l.endBatch(ctx)
	return l.write(ctx)
}

// now estimates the database time without a statement.
func (l *Log) now() time.Time { return l.cfg.Now().Round(0).Add(time.Duration(l.offset.Load())) }

func (l *Log) syncClock(ctx context.Context) (time.Time, error) {
	now, err := l.cfg.DatabaseTime(ctx)
	if err == nil {
		l.offset.Store(int64(now.Sub(l.cfg.Now().Round(0))))
	}
	return now, err
}

// dated returns the current batch, dated by its middle. r.mu must be held.
func (l *Log) dated() batch {
	b := l.current
	b.start = l.now().Add(-l.cfg.Now().Sub(l.began) / 2).Truncate(Step)
	return b
}

// endBatch moves the current batch to r.pending and returns it.
func (l *Log) endBatch(ctx context.Context) batch {
	l.mu.Lock()
	idle := len(l.current.queues) == 0
	l.mu.Unlock()
	if !idle {
		call, cancel := context.WithTimeout(ctx, time.Second)
		defer cancel()
		_, _ = l.syncClock(call) // the previous offset serves during an outage
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.dated()
	l.current = newBatch()
	l.began = l.cfg.Now()
	if len(b.queues) > 0 {
		l.pending = append(l.pending, b)
	}
	for i, points := len(l.pending)-1, 0; i >= 0; i-- {
		// An older batch would overwrite the record of a newer interval.
		if points > maxPending || b.start.Sub(l.pending[i].start).Abs() > hourRing().span-time.Minute {
			l.pending = slices.Delete(l.pending, i, i+1)
		} else {
			points += len(l.pending[i].queues)
		}
	}
	return b
}

// unwritten returns the pending batches and a copy of the current one.
func (l *Log) unwritten() []batch {
	l.mu.Lock()
	defer l.mu.Unlock()
	b := l.dated()
	b.queues = maps.Clone(b.queues)
	return append(slices.Clone(l.pending), b)
}

// count adds the backlog of some of b's queues, chosen at random, to the pending batch b. Readers
// derive the backlog of the others from their events, so counts only have to correct the drift.
func (l *Log) count(ctx context.Context, b batch) {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	counted := maps.Clone(b.queues)
	began := l.cfg.Now()
	// Adjusted is only an estimate, so the queues with a negative one come first.
	ids := slices.SortedStableFunc(maps.Keys(counted), func(x, y int64) int { return cmp.Compare(min(counted[x].Adjusted, 0), min(counted[y].Adjusted, 0)) })
	for i, id := range ids {
		if i == maxCounts || countPace.After(l.cfg.Now().Sub(began)) > Step/2 {
			break
		}
		if st, err := l.cfg.Store.QueueStats(ctx, id, storage.CountOptions{}); err == nil {
			p := counted[id]
			p.Backlog = st.Live()
			p.Peak = st.Live()
			p.CountedAt = b.start.Unix()
			counted[id] = p
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	if i := slices.IndexFunc(l.pending, func(p batch) bool { return p.id == b.id }); i >= 0 {
		l.pending[i].queues = counted
	}
}

// write adds the pending batches to both rings, one statement at a time.
func (l *Log) write(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, callTimeout)
	defer cancel()
	l.mu.Lock()
	pending := slices.Clone(l.pending)
	l.mu.Unlock()
	for _, b := range pending {
		for _, g := range []ring{hourRing(), dayRing()} {
			if err := l.merge(ctx, g, &b); err != nil {
				return err
			}
		}
		l.mu.Lock()
		l.pending = slices.DeleteFunc(l.pending, func(p batch) bool { return p.id == b.id })
		l.mu.Unlock()
	}
	return nil
}

// merge adds b to the records of g. It rereads those that another replica has changed meanwhile.
func (l *Log) merge(ctx context.Context, g ring, b *batch) error {
	todo := map[string][]int64{}
	for id := range b.queues {
		name := g.name(id, b.start)
		todo[name] = append(todo[name], id)
	}
	for len(todo) > 0 {
		records := map[string]record{}
		if err := l.get(ctx, g, slices.Collect(maps.Keys(todo)), records); err != nil {
			return err
		}
		for name, ids := range todo {
			if rec := records[name]; rec.add(g, b, ids) {
				err := l.put(ctx, g, name, &rec)
				if errors.Is(err, storage.ErrVersionMismatch) {
					continue
				} else if err != nil {
					return err
				}
			}
			delete(todo, name)
		}
	}
	return nil
}

// put stores rec, unless another replica has changed it since it was read.
func (l *Log) put(ctx context.Context, g ring, name string, rec *record) error {
	var body bytes.Buffer
	_ = gob.NewEncoder(&body).Encode(rec) // never fails for this type
	return l.cfg.Store.PutRecord(ctx, storage.PutRecordParams{Kind: g.kind(), Name: name, Body: body.Bytes(), IfVersion: rec.version})
}
