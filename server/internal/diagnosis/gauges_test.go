package diagnosis_test

import (
	"context"
	"errors"
	"fmt"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func TestGauges_NameTheLargestQueues(t *testing.T) {
	replicatest.Simulate(t, func(c *options.Options) { c.QueueLabels = 2 }, func(t *testing.T, h *replicatest.Replica) {
		for i, name := range []string{"a", "b", "c", "d"} {
			h.Fill(name, i+1)
		}
		_, err := h.Store.SetPaused(t.Context(), "c", true)
		require.NoError(t, err)
		_, err = h.Store.SetPaused(t.Context(), "a", true)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Zero(t, h.Store.Calls(faults.LiveStats), "only a scrape starts a count")
		require.Subset(t, h.Scrape(), map[string]float64{
			"queue_messages d ready": 4, "queue_messages c ready": 3, "queue_messages (other) ready": 1 + 2,
			"queue_paused d": 0, "queue_paused c": 1, "queue_paused (other)": 1, "queue_counts_age_seconds": 0,
		})
		require.NotContains(t, h.Scrape(), "queue_messages b ready")
		require.Equal(t, 4, h.Store.Calls(faults.LiveStats), "the second scrape reuses the counts")

		for _, name := range []string{"c", "d"} {
			_, err = h.Store.DeleteQueue(t.Context(), name, true)
			require.NoError(t, err)
		}
		got := h.ScrapeFor(20 * time.Second)
		require.Subset(t, got, map[string]float64{"queue_messages b ready": 2, "messages_dead_total b expired": 0})
		require.NotContains(t, got, "queue_messages d ready")
		require.NotContains(t, got, "queue_messages (other) ready")
	})
}

func TestGauges_DuringAnOutage(t *testing.T) {
	for _, method := range []faults.Method{faults.ListQueues, faults.LiveStats} {
		replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
			h.Fill("q", 1)
			h.Scrape()
			h.Store.Inject(method, faults.Fault{Hang: true})
			require.Contains(t, h.ScrapeFor(40*time.Second), "queue_messages q ready")
			got := h.ScrapeFor(counts.Timeout)
			require.NotContains(t, got, "queue_messages q ready")
			require.Greater(t, got["queue_counts_age_seconds"], counts.Timeout.Seconds())
			h.Store.Clear()
			require.Subset(t, h.ScrapeFor(counts.Timeout), map[string]float64{"queue_messages q ready": 1, "queue_counts_age_seconds": 0})
		})
	}
}

// hookedCounts calls a function before each count.
type hookedCounts struct {
	storage.Store
	before func(queueID int64) error
}

func (s hookedCounts) QueueStats(ctx context.Context, id int64, o storage.CountOptions) (storage.QueueStats, error) {
	if err := s.before(id); err != nil {
		return storage.QueueStats{}, err
	}
	return s.Store.QueueStats(ctx, id, o)
}

func TestGauges_SkipAFailingQueue(t *testing.T) {
	for _, failure := range []error{storage.ErrUnavailable, errors.New("corrupt index")} {
		var bad atomic.Int64
		fail := func(id int64) error {
			time.Sleep(time.Millisecond)
			if bad.CompareAndSwap(0, id); bad.Load() == id { // the first queue always fails
				return failure
			}
			return nil
		}
		replicatest.Simulate(t, func(c *options.Options) { c.Store, c.QueueLabels = hookedCounts{c.Store, fail}, 0 }, func(t *testing.T, h *replicatest.Replica) {
			for i := range 5 {
				h.Fill(fmt.Sprint("q", i), 1)
			}
			got := h.ScrapeFor(20 * time.Second)
			require.Subset(t, got, map[string]float64{"queue_messages (other) ready": 4})
			require.GreaterOrEqual(t, got["queue_counts_age_seconds"], 10.0)
		})
	}
}

func TestGauges_LimitDatabaseLoad(t *testing.T) {
	const period, queues, took = 10 * time.Minute, 10, 200 * time.Millisecond
	var counted atomic.Int64
	delay := func(int64) error { //nolint:unparam // hookedCounts fixes the signature
		counted.Add(1)
		time.Sleep(took)
		return nil
	}
	replicatest.Simulate(t, func(c *options.Options) { c.Store = hookedCounts{c.Store, delay} }, func(t *testing.T, h *replicatest.Replica) {
		for i := range queues {
			h.Fill(fmt.Sprint("slow", i), 1)
		}
		h.ScrapeFor(period)
		busy := time.Duration(counted.Load()) * took
		require.InDelta(t, 0.05, busy.Seconds()/period.Seconds(), 0.02, "share of the time spent counting")
	})
}

// Rules: L4
func TestGauges_MarkEstimatesAndCoverEveryWait(t *testing.T) {
	store := &fixedCounts{}
	wrap := func(c *options.Options) {
		store.Store = c.Store
		c.Store = store
	}
	replicatest.Simulate(t, wrap, func(t *testing.T, h *replicatest.Replica) {
		h.Fill("q", 1)
		now := time.Now()
		store.stats = storage.QueueStats{
			Blocked:      1e7,
			Estimated:    storage.SetOf(storage.StatusBlocked),
			OldestMember: now.Add(-20 * time.Second),
			AsOf:         now,
		}
		require.Subset(t, h.Scrape(), map[string]float64{
			"queue_messages q blocked": 1e7, "queue_messages_estimated q": 1, "queue_oldest_due_age_seconds q": 20,
		})
		st, err := h.QueueStats(t.Context(), access.Caller{}, "q")
		require.NoError(t, err)
		require.EqualValues(t, 1, st.Demand, "a worker must stay for the waiting members")

		store.stats = storage.QueueStats{Incoming: 40, OldestIncoming: now.Add(-9 * time.Second), AsOf: now}
		require.Subset(t, h.ScrapeFor(time.Second), map[string]float64{
			"queue_incoming_messages q": 40, "queue_messages_estimated q": 0, "queue_oldest_due_age_seconds q": 9,
		})
		st, err = h.QueueStats(t.Context(), access.Caller{}, "q")
		require.NoError(t, err)
		require.EqualValues(t, 40, st.Demand)
	})
}

// Rules: L4
func TestGauges_IdleQueuesDoNotDelayTheGaugesOfOthers(t *testing.T) {
	const idle, took = 50, 200 * time.Millisecond // counting them all is due every 200 s
	var counted atomic.Int64
	delay := func(int64) error { //nolint:unparam // hookedCounts fixes the signature
		counted.Add(1)
		time.Sleep(took)
		return nil
	}
	replicatest.Simulate(t, func(c *options.Options) { c.Store = hookedCounts{c.Store, delay} }, func(t *testing.T, h *replicatest.Replica) {
		for i := range idle {
			_, err := h.Store.CreateQueue(t.Context(), fmt.Sprint("q", i), h.Options.QueueDefaults, 0)
			require.NoError(t, err)
		}
		require.Subset(t, h.ScrapeFor(30*time.Second), map[string]float64{"queue_messages q0 ready": 0})
		before := counted.Load()
		require.NoError(t, h.Send(access.Caller{}, "q0", 3))
		require.Subset(t, h.ScrapeFor(30*time.Second), map[string]float64{"queue_messages q0 ready": 3})
		require.Less(t, counted.Load()-before, int64(idle))
	})
}
