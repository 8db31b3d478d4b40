package drive

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
)

func TestPercentiles(t *testing.T) {
	all := make([]time.Duration, 0, 100)
	for i := 100; i > 0; i-- {
		all = append(all, time.Duration(i)*time.Millisecond)
	}
	require.Equal(t, Percentiles{Count: 100, P50: 51, P95: 96, P99: 100}, percentiles(all))
	require.Equal(t, 100*time.Millisecond, all[0], "the input must not be modified")
	require.Equal(t, Percentiles{}, percentiles(nil))
}

// Work before Open and after Close is not measured.
func TestDrive_MeterCountsWithinTheWindow(t *testing.T) {
	m := &Meter{}
	m.Done(5)
	m.Took(StepClaim, time.Now())
	m.Open()
	m.Done(2)
	m.Done(1)
	m.Took(StepEnqueue, time.Now())
	m.Close()
	m.Done(7)
	m.Took(StepEnqueue, time.Now())
	r := m.Result()
	require.EqualValues(t, 3, r.Messages)
	require.Positive(t, r.Seconds)
	require.Len(t, r.Steps, 1)
	require.Equal(t, 1, r.Steps[StepEnqueue].Count)
}

// To keep the backlog constant, producers must block until workers complete messages, and workers
// must block until producers enqueue more.
func TestDrive_BalanceKeepsTheBacklog(t *testing.T) {
	b := newBalance(10)
	ctx := t.Context()
	ended, cancel := context.WithCancel(ctx)
	cancel()
	require.NoError(t, b.reserve(ctx, 10))
	require.Error(t, b.reserve(ended, 1), "nothing was completed yet")
	require.Error(t, b.start(ended, 1), "nothing was enqueued yet")
	b.enqueued(10)
	require.NoError(t, b.start(ctx, 4))
	b.completed(4)
	require.NoError(t, b.reserve(ctx, 4))
	require.Error(t, b.start(ended, 7), "six are left to start")
	require.NoError(t, b.start(ctx, 6))
}

func TestDrive_OrdersHaveTheRequestedSize(t *testing.T) {
	for _, order := range Orders(2048) {
		text, err := json.Marshal(event{Key: newUUID(), Order: order})
		require.NoError(t, err)
		require.InDelta(t, 2048, len(text), 10)
	}
}

// The delay before a retry must not count as latency.
func TestDrive_ProductionMeasuresFirstAttempts(t *testing.T) {
	p := &production{Profile: &Profile{}, meter: &Meter{}, began: time.Now()}
	p.meter.Open()
	require.NoError(t, p.handle(&event{}, 1))
	require.Error(t, p.handle(&event{Fail: true}, 1))
	require.NoError(t, p.handle(&event{Fail: true}, 2))
	p.meter.Close()
	require.Equal(t, 2, p.meter.Result().Steps[StepStart].Count)
}

func TestDrive_RunGroupStopsOnFirstFailure(t *testing.T) {
	broken := errors.New("broken")
	err := runGroup(t.Context(), 3, func(ctx context.Context, i int) error {
		if i == 1 {
			return broken
		}
		<-ctx.Done()
		return ctx.Err()
	})
	require.ErrorIs(t, err, broken)
	ctx, cancel := context.WithCancel(t.Context())
	err = runGroup(ctx, 3, func(ctx context.Context, i int) error {
		if i == 0 {
			cancel()
		}
		<-ctx.Done()
		return ctx.Err()
	})
	require.NoError(t, err, "cancellation is not a failure")
}

func TestDrive_WindowExcludesTheWarmup(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var out bytes.Buffer
		m, s := &Meter{}, Spec{Warmup: 2500 * time.Millisecond, Window: 3 * time.Second}
		require.NoError(t, window(t.Context(), s, &out, m, m.Open, func(ctx context.Context) error {
			for {
				select {
				case <-ctx.Done():
					return nil
				case <-time.After(time.Second):
					m.Done(1)
				}
			}
		}))
		var e Event
		require.NoError(t, json.Unmarshal(out.Bytes(), &e))
		require.Equal(t, EventEnd, e.Event)
		require.Equal(t, &Result{Messages: 3, Seconds: 3}, e.Result)
	})
}

func TestUnknownLoad(t *testing.T) {
	require.ErrorContains(t, Run(t.Context(), Spec{Load: "nobody"}, &bytes.Buffer{}), "nobody")
}
