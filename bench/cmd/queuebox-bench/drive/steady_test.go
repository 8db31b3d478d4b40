package drive

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

// fakeApp is an application whose enqueue calls run the test's functions.
type fakeApp struct {
	application

	single  func(e *event) error
	delayed func(queue, n int)
}

func (a fakeApp) enqueue(_ context.Context, _ int, e *event) error { return a.single(e) }

func (a fakeApp) enqueueDelayed(_ context.Context, queue, n int, _ time.Duration) error {
	a.delayed(queue, n)
	return nil
}

func fakeProduction(app *fakeApp) *production {
	profile := &Profile{Queues: []string{"a", "b"}, FailOneIn: 20, Orders: make([]Order, 1)}
	return &production{Profile: profile, meter: &Meter{}, began: time.Now(), instances: []application{app}}
}

func TestSteady_FillDelayedSpreadsTheMessages(t *testing.T) {
	var mu sync.Mutex
	stored := map[int]int{}
	p := fakeProduction(&fakeApp{delayed: func(queue, n int) {
		mu.Lock()
		defer mu.Unlock()
		stored[queue] += n
	}})
	require.NoError(t, p.fillDelayed(t.Context(), 2500))
	require.Equal(t, map[int]int{0: 1500, 1: 1000}, stored)
}

// A stall must show in the backlog and the latency, but not in the number of calls in progress.
// Failures must not end the run, and each sample must forget the earlier ones.
func TestSteady_SurvivesAStallAndFailures(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		app := &fakeApp{}
		p := fakeProduction(app)
		app.single = func(e *event) error {
			switch due := time.Duration(e.Sent) * time.Microsecond; {
			case due == 0:
				return errors.New("refused")
			case due >= time.Second:
				time.Sleep(time.Until(p.began.Add(3500 * time.Millisecond)))
			}
			e.Fail = false
			return p.handle(e, 1)
		}
		var out bytes.Buffer
		ctx, cancel := context.WithTimeout(t.Context(), 5500*time.Millisecond)
		defer cancel()
		ended := make(chan error)
		go func() { ended <- p.steady(ctx, 1000, time.Second, &out) }()
		time.Sleep(3 * time.Second)
		require.EqualValues(t, 1000+steadyCalls, p.sent.Load())
		require.NoError(t, <-ended)

		samples, decoder := make([]Event, 5), json.NewDecoder(&out)
		for i, want := range []struct{ messages, backlog, failed, p99 float64 }{
			{999, 0, 1, 0}, {0, 1000, 0, 0}, {0, 2000, 0, 0}, {3000, 0, 0, 2470}, {1000, 0, 0, 0},
		} {
			e := &samples[i]
			require.NoError(t, decoder.Decode(e))
			// A message that is due at the time of a sample may count in either interval.
			require.InDelta(t, want.messages, e.Result.Messages, 1, "sample %d", i)
			require.InDelta(t, want.messages, e.Result.Steps[StepStart].Count, 1, "sample %d", i)
			require.InDelta(t, want.backlog, e.Backlog, 1, "sample %d", i)
			require.InDelta(t, want.p99, e.Result.Steps[StepStart].P99, 1, "sample %d", i)
			require.InDelta(t, want.failed, e.Failed, 0, "sample %d", i)
		}
		require.Equal(t, "refused", samples[0].Error)
	})
}
