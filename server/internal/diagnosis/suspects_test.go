package diagnosis_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// pause creates n paused queues.
func pause(h *replicatest.Replica, n int) {
	h.T.Helper()
	settings := h.Options.QueueDefaults
	for i := range n {
		name := fmt.Sprint("q", i)
		require.NoError(h.T, replicatest.ErrorOf(h.Store.CreateQueue(h.T.Context(), name, settings, 0)))
		require.NoError(h.T, replicatest.ErrorOf(h.Store.SetPaused(h.T.Context(), name, true)))
	}
}

func TestM9HealthyQueuesAreNotSampled(t *testing.T) {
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

func TestM9SuspectsTakeTurns(t *testing.T) {
	const queues = 2*diagnosis.MaxExamined + 1
	replicatest.Simulate(t, func(c *options.Options) { c.QueueLabels = 0 }, func(t *testing.T, h *replicatest.Replica) {
		pause(h, queues)
		for scrapes := 1; scrapes <= 3; scrapes++ {
			examined := scrapes * diagnosis.MaxExamined
			require.Equal(t, map[string]float64{"paused (other)": float64(min(examined, queues))}, exported(h))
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

func TestM9SuspectsThatWaitTooLongAreNotHealthy(t *testing.T) {
	configure := func(c *options.Options) {
		c.Store = slowSamples{c.Store}
		c.QueueLabels = 0
	}
	replicatest.Simulate(t, configure, func(t *testing.T, h *replicatest.Replica) {
		pause(h, 5)
		require.Subset(t, h.ScrapeFor(80*time.Second), map[string]float64{"problem paused (other)": 3, "problem diagnosis_incomplete (other)": 2})
		h.ScrapeFor(time.Minute)
		require.Equal(t, map[string]float64{"paused (other)": 5}, exported(h))
	})
}

func TestM9FailedSampleIsNotHealthy(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		pause(h, 1)
		h.Store.Inject(faults.SampleQueue, faults.Fault{Err: errors.New("corrupt index")})
		require.Equal(t, map[string]float64{"diagnosis_incomplete q0": 1}, exported(h))
		h.Store.Clear()
		require.NoError(t, replicatest.ErrorOf(h.ExplainQueue(t.Context(), access.Caller{}, "q0")))
		require.Equal(t, map[string]float64{"paused q0": 1}, exported(h), "ExplainQueue refreshes the metric before the next survey")
	})
}

func TestD18SuspectsDoNotWakeAnIdleDatabase(t *testing.T) {
	replicatest.Simulate(t, func(c *options.Options) { c.IdlePollInterval = 5 * time.Minute }, func(t *testing.T, h *replicatest.Replica) {
		pause(h, 1)
		h.ScrapeFor(time.Minute)
		before := h.Store.Calls(faults.SampleQueue)
		require.Contains(t, h.ScrapeFor(4*time.Minute), "problem paused q0")
		require.Equal(t, before, h.Store.Calls(faults.SampleQueue))
	})
}
