package broker

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/costcache"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// scrape returns the broker's metrics. A key is a metric name without "queuebox_", followed by its
// label values. A histogram has the keys "... count" and "... sum".
func (h *harness) scrape() map[string]float64 {
	h.t.Helper()
	families, err := h.env.cfg.Registry.(prometheus.Gatherer).Gather()
	require.NoError(h.t, err)
	values := map[string]float64{}
	for _, f := range families {
		for _, m := range f.GetMetric() {
			parts := append(make([]string, 0, 3), strings.TrimPrefix(f.GetName(), "queuebox_"))
			for _, l := range m.GetLabel() {
				parts = append(parts, l.GetValue())
			}
			if key, hist := strings.Join(parts, " "), m.GetHistogram(); hist != nil {
				values[key+" count"], values[key+" sum"] = float64(hist.GetSampleCount()), hist.GetSampleSum()
			} else {
				values[key] = m.GetCounter().GetValue() + m.GetGauge().GetValue()
			}
		}
	}
	return values
}

// gaugeTest runs test in virtual time. The broker runs no maintenance, so only scrapes query SQLite.
func gaugeTest(t *testing.T, configure func(*Config), test func(*testing.T, *harness)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "q.db")
		store, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
		require.NoError(t, err)
		h, cfg := &harness{t: t, faults: faults.Wrap(store), path: path}, DefaultConfig()
		cfg.Store = h.faults
		configure(&cfg)
		h.Broker, err = New(cfg)
		require.NoError(t, err)
		t.Cleanup(func() {
			h.stop()
			h.env.counts.Wait()
			require.NoError(t, store.Close())
		})
		test(t, h)
	})
}

// fill creates a queue with n ready messages directly in the database, as another replica would.
func (h *harness) fill(name string, n int) storage.Queue {
	h.t.Helper()
	q, err := h.faults.CreateQueue(h.t.Context(), name, DefaultConfig().QueueDefaults, 0)
	require.NoError(h.t, err)
	_, err = h.faults.Enqueue(h.t.Context(), storage.EnqueueParams{Messages: slices.Repeat([]NewMessage{{QueueID: q.ID}}, n)})
	require.NoError(h.t, err)
	return q
}

// scrapeFor scrapes every 10 seconds for the duration d and returns the last result.
func (h *harness) scrapeFor(d time.Duration) (last map[string]float64) {
	h.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); {
		time.Sleep(10 * time.Second)
		began := time.Now()
		last = h.scrape()
		require.LessOrEqual(h.t, time.Since(began), counts.SurveyWait)
	}
	return last
}

func TestGaugesNameTheLargestQueues(t *testing.T) {
	gaugeTest(t, func(c *Config) { c.QueueLabels = 2 }, func(t *testing.T, h *harness) {
		for i, name := range []string{"a", "b", "c", "d"} {
			h.fill(name, i+1)
		}
		_, err := h.faults.SetPaused(t.Context(), "c", true)
		require.NoError(t, err)
		time.Sleep(time.Minute)
		require.Zero(t, h.faults.Calls(faults.LiveStats), "only a scrape starts a count")
		require.Subset(t, h.scrape(), map[string]float64{
			"queue_messages d ready": 4, "queue_messages c ready": 3, "queue_messages (other) ready": 1 + 2,
			"queue_paused d": 0, "queue_paused c": 1, "queue_counts_age_seconds": 0,
		})
		require.NotContains(t, h.scrape(), "queue_messages b ready")
		require.Equal(t, 4, h.faults.Calls(faults.LiveStats), "the second scrape reuses the counts")

		for _, name := range []string{"c", "d"} {
			_, err = h.faults.DeleteQueue(t.Context(), name, true)
			require.NoError(t, err)
		}
		got := h.scrapeFor(20 * time.Second)
		require.Subset(t, got, map[string]float64{"queue_messages b ready": 2, "messages_dead_total b expired": 0})
		require.NotContains(t, got, "queue_messages d ready")
		require.NotContains(t, got, "queue_messages (other) ready")
	})
}

func TestGaugesDuringAnOutage(t *testing.T) {
	for _, method := range []faults.Method{faults.ListQueues, faults.LiveStats} {
		gaugeTest(t, func(*Config) {}, func(t *testing.T, h *harness) {
			h.fill("q", 1)
			h.scrape()
			h.faults.Inject(method, faults.Fault{Hang: true})
			require.Contains(t, h.scrapeFor(40*time.Second), "queue_messages q ready")
			got := h.scrapeFor(counts.Timeout)
			require.NotContains(t, got, "queue_messages q ready")
			require.Greater(t, got["queue_counts_age_seconds"], counts.Timeout.Seconds())
			h.faults.Clear()
			require.Subset(t, h.scrapeFor(counts.Timeout), map[string]float64{"queue_messages q ready": 1, "queue_counts_age_seconds": 0})
		})
	}
}

// hookedCounts calls a function before each count.
type hookedCounts struct {
	storage.Store
	before func(queueID int64) error
}

func (s hookedCounts) QueueStats(ctx context.Context, id int64, scope storage.CountScope) (storage.QueueStats, error) {
	if err := s.before(id); err != nil {
		return storage.QueueStats{}, err
	}
	return s.Store.QueueStats(ctx, id, scope)
}

func TestGaugesSkipAFailingQueue(t *testing.T) {
	for _, failure := range []error{storage.ErrUnavailable, errors.New("corrupt index")} {
		var bad atomic.Int64
		fail := func(id int64) error {
			time.Sleep(time.Millisecond)
			if bad.CompareAndSwap(0, id); bad.Load() == id { // the first queue always fails
				return failure
			}
			return nil
		}
		gaugeTest(t, func(c *Config) { c.Store, c.QueueLabels = hookedCounts{c.Store, fail}, 0 }, func(t *testing.T, h *harness) {
			for i := range 5 {
				h.fill(fmt.Sprint("q", i), 1)
			}
			got := h.scrapeFor(20 * time.Second)
			require.Subset(t, got, map[string]float64{"queue_messages (other) ready": 4})
			require.GreaterOrEqual(t, got["queue_counts_age_seconds"], 10.0)
		})
	}
}

func TestGaugesLimitDatabaseLoad(t *testing.T) {
	const period, slowQueues = 10 * time.Minute, 10
	var fastID, fastCounts, slowCounts atomic.Int64
	delay := func(id int64) error { //nolint:unparam // hookedCounts requires this signature
		if id == fastID.Load() {
			fastCounts.Add(1)
			time.Sleep(time.Millisecond)
		} else {
			slowCounts.Add(1)
			time.Sleep(costcache.MaxCost)
		}
		return nil
	}
	gaugeTest(t, func(c *Config) { c.Store = hookedCounts{c.Store, delay} }, func(t *testing.T, h *harness) {
		fastID.Store(h.fill("fast", 1).ID)
		for i := range slowQueues {
			h.fill(fmt.Sprint("slow", i), 1)
		}
		h.scrapeFor(period)
		busy := time.Duration(slowCounts.Load()) * costcache.MaxCost
		require.InDelta(t, 0.05, busy.Seconds()/period.Seconds(), 0.02, "share of the time spent counting")
		require.Greater(t, fastCounts.Load(), int64(55), "every scrape counts the fast queue")
	})
}

func TestD18ScrapesDoNotWakeAnIdleDatabase(t *testing.T) {
	gaugeTest(t, func(c *Config) { c.IdlePollInterval = 5 * time.Minute }, func(t *testing.T, h *harness) {
		h.fill("q", 1)
		h.scrapeFor(time.Minute)
		before := h.faults.Calls(faults.ListQueues)
		require.Contains(t, h.scrapeFor(4*time.Minute), "queue_messages q ready")
		require.Equal(t, before, h.faults.Calls(faults.ListQueues))
		h.scrapeFor(time.Minute)
		require.Equal(t, before+1, h.faults.Calls(faults.ListQueues))
	})
}
