package diagnosis_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// withVirtualStore is like replicatest.Simulate, but the database follows the virtual clock too.
func withVirtualStore(t *testing.T, configure func(*options.Options), test func(*testing.T, *replicatest.Replica)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		test(t, replicatest.Attach(t, replicatest.VirtualStore(t), configure))
	})
}

// createQueues creates n queues, each with one message that has the given delay.
func createQueues(h *replicatest.Replica, prefix string, n int, delay time.Duration) {
	h.T.Helper()
	for i := range n {
		m := storage.NewMessage{Queue: fmt.Sprint(prefix, i), Delay: delay}
		require.NoError(h.T, replicatest.ErrorOf(h.Enqueue(h.T.Context(), access.Caller{}, []storage.NewMessage{m})))
	}
}

// leaveUnserved creates n queues whose messages have waited too long for a worker.
func leaveUnserved(h *replicatest.Replica, n int) {
	h.T.Helper()
	createQueues(h, "q", n, 0)
	time.Sleep(2 * diagnosis.NormalWait)
}

func TestSuspects_PausedQueuesNeedNoSample(t *testing.T) {
	const queues = diagnosis.MaxExamined + 1
	withVirtualStore(t, func(c *options.Options) { c.QueueLabels = 0 }, func(t *testing.T, h *replicatest.Replica) {
		leaveUnserved(h, queues)
		for i := range queues {
			require.NoError(t, replicatest.ErrorOf(h.Store.SetPaused(t.Context(), fmt.Sprint("q", i), true)))
		}
		require.Equal(t, map[string]float64{"paused (other)": queues}, exported(h))
		require.Zero(t, h.Store.Calls(faults.SampleQueue))
	})
}

func TestSuspects_ScheduledMessagesDoNotHoldUpAStuckQueue(t *testing.T) {
	withVirtualStore(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		createQueues(h, "scheduled", 3*diagnosis.MaxExamined, time.Hour)
		leaveUnserved(h, 1)
		require.Equal(t, map[string]float64{"no_workers q0": 1}, exported(h))
		time.Sleep(time.Second) // of all queues, q0 then has the latest diagnosis
		require.NoError(t, replicatest.ErrorOf(h.ExplainQueue(t.Context(), access.Caller{}, "q0")))
		h.Poll("q0", "w", 1)
		createQueues(h, "q", 1, 0)
		time.Sleep(2 * diagnosis.NormalWait)
		require.Equal(t, map[string]float64{"workers_busy q0": 1}, exported(h))
	})
}

func TestSuspects_HealthyQueuesAreNotSampled(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		require.NoError(t, replicatest.ErrorOf(b.Enqueue(t.Context(), access.Caller{}, []storage.NewMessage{{Queue: "scheduled", Delay: time.Hour}})))
		for range 12 {
			attempts(b, storage.ActionComplete, storage.ActionComplete)
			b.Add(1)
			require.Empty(t, exported(a))
			drain(b)
			time.Sleep(10 * time.Second)
		}
		require.Equal(t, 1, a.Store.Calls(faults.SampleQueue), "one sample shows that the delayed message is no retry")
		require.Zero(t, a.Store.Calls(faults.PutRecord))
	})
}

func TestSuspects_TakeTurns(t *testing.T) {
	const queues = 2*diagnosis.MaxExamined + 1
	withVirtualStore(t, func(c *options.Options) { c.QueueLabels = 0 }, func(t *testing.T, h *replicatest.Replica) {
		leaveUnserved(h, queues)
		for scrapes := 1; scrapes <= 3; scrapes++ {
			examined := scrapes * diagnosis.MaxExamined
			require.Equal(t, map[string]float64{"no_workers (other)": float64(min(examined, queues))}, exported(h))
			require.Equal(t, examined, h.Store.Calls(faults.SampleQueue))
			time.Sleep(10 * time.Second)
		}
	})
}

// slowSamples takes a second for each sample.
type slowSamples struct{ storage.Store }

func (s slowSamples) SampleQueue(ctx context.Context, p storage.SampleParams) (storage.QueueSample, error) {
	time.Sleep(time.Second)
	return s.Store.SampleQueue(ctx, p)
}

func TestSuspects_ThatWaitTooLongAreNotHealthy(t *testing.T) {
	configure := func(c *options.Options) {
		c.Store = slowSamples{c.Store}
		c.QueueLabels = 0
	}
	withVirtualStore(t, configure, func(t *testing.T, h *replicatest.Replica) {
		leaveUnserved(h, 5)
		require.Subset(t, h.ScrapeFor(80*time.Second), map[string]float64{"problem no_workers (other)": 4, "problem diagnosis_incomplete (other)": 1})
		h.ScrapeFor(time.Minute)
		require.Equal(t, map[string]float64{"no_workers (other)": 5}, exported(h))
	})
}

func TestSuspects_FailedSampleIsNotHealthy(t *testing.T) {
	withVirtualStore(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		leaveUnserved(h, 1)
		h.Store.Inject(faults.SampleQueue, faults.Fault{Err: errors.New("corrupt index")})
		require.Equal(t, map[string]float64{"diagnosis_incomplete q0": 1}, exported(h))
		h.Store.Clear()
		require.NoError(t, replicatest.ErrorOf(h.ExplainQueue(t.Context(), access.Caller{}, "q0")))
		require.Equal(t, map[string]float64{"no_workers q0": 1}, exported(h), "ExplainQueue refreshes the metric before the next survey")
	})
}
