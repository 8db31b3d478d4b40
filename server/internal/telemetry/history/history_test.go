package history

import (
	"context"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// world is a database with a settable clock.
type world struct {
	t     *testing.T
	store *faults.Store
	now   time.Time
	skew  time.Duration // database time minus local time
}

func newWorld(t *testing.T) *world {
	t.Helper()
	// One Flush can make hundreds of commits under one timeout, so they must not wait for the drive.
	store, err := sqlite.Open(t.Context(), sqlite.Config{
		Path: filepath.Join(t.TempDir(), "q.db"), Synchronous: "OFF", AllowUnsafeDurability: true,
	})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	return &world{t: t, store: faults.Wrap(store), now: time.Date(2020, 1, 1, 0, 0, 0, 0, time.UTC)}
}

func (w *world) replica() *Log {
	return New(Config{
		Store: w.store, Logger: slog.New(slog.DiscardHandler), Now: func() time.Time { return w.now },
		DatabaseTime: func(context.Context) (time.Time, error) { return w.now.Add(w.skew), nil },
	})
}

func (w *world) pass(d time.Duration) { w.now = w.now.Add(d) }

// record has a new replica write the events of one Step of queue 1.
func (w *world) record(events ...Point) {
	w.t.Helper()
	r := w.replica()
	for _, p := range events {
		r.Add(1, p)
	}
	w.pass(Step)
	require.NoError(w.t, r.Flush(w.t.Context()))
}

// read returns what a new replica reads of queue 1 after a Step.
func (w *world) read(span time.Duration) Series {
	w.t.Helper()
	w.pass(Step)
	s, err := w.replica().Read(w.t.Context(), 1, span, &storage.QueueStats{})
	require.NoError(w.t, err)
	return s
}

func (w *world) requireEnqueued(hour, day int64) {
	w.t.Helper()
	require.Equal(w.t, []int64{hour, day}, []int64{w.read(time.Hour).Total().Enqueued, w.read(24 * time.Hour).Total().Enqueued})
}

// size returns the number of stored records and the bytes of their bodies.
func (w *world) size() (records, bytes int) {
	w.t.Helper()
	for _, g := range []ring{hourRing(), dayRing()} {
		rows, err := w.store.ListRecords(w.t.Context(), storage.RecordRange{Kind: g.kind()}, 100_000)
		require.NoError(w.t, err)
		for _, row := range rows {
			records, bytes = records+1, bytes+len(row.Body)
		}
	}
	return records, bytes
}

func TestHistory_FailedWriteIsRepeatedAndCountedOnce(t *testing.T) {
	for name, fault := range map[string]faults.Fault{
		"lost response":        {DropResponse: true},
		"lost second response": {DropResponse: true, After: 1},
		"lost request":         {DropRequest: true},
		"read-only":            {Err: storage.ErrReadOnly},
	} {
		t.Run(name, func(t *testing.T) {
			w := newWorld(t)
			r := w.replica()
			r.Add(1, Point{Enqueued: 5})
			w.pass(Step)
			w.store.Inject(faults.PutRecord, fault)
			require.Error(t, r.Flush(t.Context()))
			w.store.Clear()
			recent, err := r.Recent(t.Context())
			require.NoError(t, err)
			require.EqualValues(t, 5, recent.Queue(1, 0).Total().Enqueued)

			w.record(Point{Enqueued: 1})
			require.NoError(t, r.Flush(t.Context()))
			w.requireEnqueued(6, 6)
		})
	}
}

func TestHistory_ConcurrentReplicasLoseNothing(t *testing.T) {
	w := newWorld(t)
	a, b := w.replica(), w.replica()
	a.Add(1, Point{Enqueued: 1})
	b.Add(1, Point{Enqueued: 2})
	w.pass(Step)
	w.store.Inject(faults.PutRecord, faults.Fault{Times: 1, OnCall: func() { require.NoError(t, b.Flush(t.Context())) }})
	require.NoError(t, a.Flush(t.Context()))
	w.requireEnqueued(3, 3)
}

func TestHistory_OutageKeepsAtMostAnHour(t *testing.T) {
	w := newWorld(t)
	r := w.replica()
	w.store.Inject(faults.Any, faults.Fault{Refuse: true})
	for range 2 * time.Hour / Step {
		r.Add(1, Point{Enqueued: 1})
		w.pass(Step)
		require.Error(t, r.Flush(t.Context()))
	}
	w.store.Clear()
	require.NoError(t, r.Flush(t.Context()))
	w.requireEnqueued(236, 236)
}

func TestHistory_RestartsAddNoRecords(t *testing.T) {
	w := newWorld(t)
	for range 30 {
		r := w.replica()
		r.Add(1, Point{Enqueued: 1})
		require.NoError(t, r.Flush(t.Context()))
	}
	records, _ := w.size()
	require.Equal(t, 2, records)
	w.pass(Step)
	w.requireEnqueued(30, 30)
}

func TestHistory_OldPointsExpireAndTheirRecordsAreReused(t *testing.T) {
	w := newWorld(t)
	began := w.now
	w.record(Point{Enqueued: 1})
	w.pass(time.Hour + Step)
	w.requireEnqueued(0, 1)
	w.now = began.Add(dayRing().span + 2*dayRing().step)
	w.requireEnqueued(0, 0)
	w.record(Point{Enqueued: 7})
	w.requireEnqueued(7, 7)
	n, err := w.store.CountRecords(t.Context(), storage.RecordRange{Kind: dayRing().kind()})
	require.NoError(t, err)
	require.EqualValues(t, 1, n)
}

func TestHistory_RecordingContinuesAfterTheClockIsSetBack(t *testing.T) {
	w := newWorld(t)
	w.record(Point{Enqueued: 1})
	w.skew = -10 * time.Minute
	w.record(Point{Enqueued: 2})
	w.requireEnqueued(2, 2)
	w.pass(10 * time.Minute)
	w.requireEnqueued(3, 3)
}

func TestHistory_UnreadableRecordIsReplaced(t *testing.T) {
	w, g := newWorld(t), hourRing()
	require.NoError(t, w.store.PutRecord(t.Context(), storage.PutRecordParams{Kind: g.kind(), Name: g.name(1, w.now), Body: []byte("garbage")}))
	w.record(Point{Enqueued: 1})
	w.requireEnqueued(1, 1)
}

func TestHistory_RecentRereadsOnlyChangedRecords(t *testing.T) {
	w := newWorld(t)
	r := w.replica()
	for i, wantReads := range []int{1, 0, 1} {
		if wantReads > 0 {
			w.record(Point{Enqueued: 1})
		}
		before := w.store.Calls(faults.GetRecords)
		recent, err := r.Recent(t.Context())
		require.NoError(t, err)
		require.Equal(t, wantReads, w.store.Calls(faults.GetRecords)-before)
		require.EqualValues(t, 1+i/2, recent.Queue(1, 0).Total().Enqueued)
	}
}

func TestHistory_BacklogIsDerivedBetweenCounts(t *testing.T) {
	w := newWorld(t)
	w.record()
	w.record(Point{Enqueued: 10})
	// The count of one replica includes what the other did in the same Step.
	counted := w.now
	w.record(Point{Enqueued: 40, Backlog: 150, Peak: 150, CountedAt: counted.Unix()})
	w.now = counted
	w.record(Point{Completed: 5})
	w.record()
	w.record(Point{Completed: 20, Dead: 1})
	var got []int64
	for _, p := range w.read(time.Hour).Last(5 * Step).Points {
		got = append(got, p.Backlog)
	}
	require.Equal(t, []int64{105, 115, 150, 150, 129}, got)
	day := w.read(24 * time.Hour).Total()
	require.Equal(t, []int64{129, 150}, []int64{day.Backlog, day.Peak})
}

func TestHistory_MainErrorSurvivesManyDistinctErrors(t *testing.T) {
	w := newWorld(t)
	w.record(Failure("earlier"), Failure("earlier"), Failure("earlier"), Failure("earlier"))
	for range 4 {
		var events []Point
		for i := range 30 {
			if events = append(events, Failure("error "+strings.Repeat("x", i))); i > 20 && i%3 == 0 {
				events = append(events, Failure("timeout"))
			}
		}
		w.record(events...)
	}
	require.Equal(t, "timeout", w.read(time.Hour).Total().Errors.Top())
	require.Equal(t, "timeout", w.read(24*time.Hour).Total().Errors.Top())
}

func TestHistory_ErrorsThatDifferInAnIDCountAsOne(t *testing.T) {
	w := newWorld(t)
	events := []Point{Failure("timeout"), Failure("timeout"), Failure("timeout")}
	for i := range 10 {
		events = append(events, Failure(fmt.Sprintf("order %d: HTTP 503", i)))
	}
	w.record(events...)
	require.Equal(t, "order …: HTTP 503", w.read(time.Hour).Total().Errors.Top())
}

func TestHistory_ErrorsAreShortAndValid(t *testing.T) {
	for _, text := range []string{strings.Repeat("é", 1000), "a" + strings.Repeat("\xff", 1000), "\nfirst\nsecond"} {
		got := Failure(text).Errors.Top()
		require.True(t, got != "" && len(got) <= maxErrorBytes && utf8.ValidString(got) && !strings.Contains(got, "\n"), "%q", got)
	}
}

func TestHistory_LongErrorKeepsItsCause(t *testing.T) {
	text := "Failed query: " + strings.Repeat("select ", 40) + "\ncaused by: Error: connection refused"
	require.Equal(t, "Error: connection refused", Failure(text).Errors.Top())
}

// busy returns the largest point of a queue that handles 100 messages a second.
func busy() Point {
	p := Point{Enqueued: 30_000, Claimed: 33_000, Completed: 29_000, Dead: 1000, Adjusted: -1000, WaitSeconds: 1234.567, MaxWait: time.Hour}
	p.Backlog, p.Peak, p.CountedAt = 1_000_000, 1_000_000, 1_600_000_000
	p.Retried, p.Lost, p.LastLost = 3000, 1, 1_000_000_000
	return p.plus(Failure("1 "+strings.Repeat("e", 2000)), 0).plus(LostBy(strings.Repeat("w", 255)), 0)
}

func TestHistory_WritesAndCountsDoNotGrowWithTheQueues(t *testing.T) {
	w := newWorld(t)
	r := w.replica()
	for id := range int64(20_000) {
		r.Add(id, Point{Enqueued: 1})
	}
	r.Add(1, Point{Enqueued: 1})
	w.pass(Step)
	r.count(t.Context(), r.endBatch(t.Context()))
	require.NoError(t, r.write(t.Context()))
	require.Equal(t, []int{maxCounts, 2, 2 * shards}, []int{w.store.Calls(faults.LiveStats), w.store.Calls(faults.GetRecords), w.store.Calls(faults.PutRecord)})
	recent, err := r.Recent(t.Context())
	require.NoError(t, err)
	require.Len(t, recent.records[hourRing().name(1, w.now.Add(-Step))].Queues, maxQueues)
	w.requireEnqueued(2, 2) // the busiest queue is kept
}

func TestHistory_ThousandBusyQueuesNeedUnder200MB(t *testing.T) {
	need.Slow(t, "writes a day of history")
	w, p := newWorld(t), busy()
	// One write fills a record as much as twenty do, and both rings end up full. The shards are
	// alike, so the test fills only one.
	for _, g := range []ring{dayRing(), hourRing()} {
		r := w.replica()
		for range g.span/g.step + 5 {
			b := newBatch()
			for id := range int64(1000/shards + 1) {
				b.queues[storage.MaxQueueID-id*shards] = p
			}
			b.start = w.now
			require.NoError(t, r.merge(t.Context(), g, &b))
			w.pass(g.step)
		}
	}
	records, bytes := w.size()
	t.Logf("%d records, %d bytes", records*shards, bytes*shards)
	require.Equal(t, 290+242, records)
	require.Less(t, bytes*shards, 160_000_000, "the rest is for the overhead of the database")
}
