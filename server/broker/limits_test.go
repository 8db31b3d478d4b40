package broker

import (
	"context"
	"strconv"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
)

// limitedHarness returns a harness whose token buckets never refill.
func limitedHarness(t *testing.T, defaults auth.Limits) *harness {
	t.Helper()
	h, now := newHarness(t, longWaits, func(c *Config) { c.PrincipalLimits = defaults }), time.Now()
	h.env.limits.now = func() time.Time { return now }
	return h
}

func TestA10ThrottledWorkerKeepsItsLeases(t *testing.T) {
	h, ctx := limitedHarness(t, auth.Limits{Rate: 0.25}), t.Context()
	h.add(2)
	c := h.principal("w", "worker:q")
	res, err := h.Claim(ctx, c, ClaimRequest{Queue: "q"})
	require.NoError(t, err)
	// A reload of the credentials creates a new Principal with the same name.
	_, err = h.Claim(ctx, h.principal("w", "worker:q"), ClaimRequest{Queue: "q"})
	e := requireReason(t, err, ReasonPrincipalLimit)
	require.Equal(t, "rate", e.Metadata["limit"])
	require.Equal(t, 4*time.Second, e.RetryDelay())

	renewed, err := h.Renew(ctx, c, "q", []Renewal{{Claim: RefOf(res.Messages[0])}})
	require.NoError(t, err)
	require.NoError(t, renewed.Items[0].Err)
	for range minLeaseRate {
		require.NoError(t, err)
		_, err = h.Renew(ctx, c, "q", nil)
	}
	_ = requireReason(t, err, ReasonPrincipalLimit)
	_, _, err = h.SettleOne(ctx, c, complete(res.Messages[0]))
	require.NoError(t, err)

	for _, other := range []Caller{{}, h.principal("other", "worker:q"), {Principal: auth.Unrestricted("w")}} {
		_, err = h.Info(ctx, other)
		require.NoError(t, err)
	}
}

func TestA10ThrottledStreamPausesOnlyDeliveries(t *testing.T) {
	h := limitedHarness(t, auth.Limits{Rate: 1e-6})
	h.add(3)
	c := h.principal("w", "worker:q")
	tokens := func(b budget) int { return int(h.env.limits.bucket(c.Principal, b).TokensAt(h.env.limits.now())) }
	work := openPipeAs(t, c, h.Work)
	m := work.roundTrip(&WorkRequest{Start: &WorkStart{Queue: "q"}, Credit: 1}).Deliveries.Messages[0]
	work.roundTrip(&WorkRequest{Credit: 1})
	h.eventually("the stream waits for a token", func() bool { return tokens(deliveryBudget) < 0 })

	resp := work.roundTrip(&WorkRequest{Sequence: 1, Credit: 1, Renewals: []Renewal{{Claim: RefOf(m)}}, Settlements: []Settlement{complete(m)}})
	require.NoError(t, resp.Renewed.Items[0].Err)
	require.NoError(t, resp.Settled[0].Err)
	require.Equal(t, minLeaseRate-3, tokens(streamRequestBudget))
	require.EqualValues(t, 1, h.take().Message.Attempt, "the third message is available to other workers")
}

func TestA10WaitersAndStreams(t *testing.T) {
	h := limitedHarness(t, auth.Limits{Waiters: 1, Streams: 1})
	c, larger := h.principal("w", "worker:q"), h.principal("larger", "worker:q")
	larger.Principal.Limits = auth.Limits{Waiters: 2, Streams: 2}
	for range 2 {
		h.startClaim(t.Context(), larger)
		openPipeAs(t, larger, h.Heartbeat).roundTrip(&HeartbeatRequest{Sequence: 1})
	}
	for range 2 { // the second round needs the slots that the first released
		ctx, cancel := context.WithCancel(t.Context())
		claim, heartbeat := h.startClaim(ctx, c), openPipeAs(t, c, h.Heartbeat)
		h.eventually("the calls have started", func() bool { return h.WaitingClaims() == 3 && heartbeat.recvs.Load() == 1 })
		require.Equal(t, "waiters", requireEnds(t, h.startClaim(ctx, c), ReasonPrincipalLimit).Metadata["limit"])
		require.Equal(t, "streams", requireEnds(t, openPipeAs(t, c, h.Work).result, ReasonPrincipalLimit).Metadata["limit"])
		_, err := h.Claim(ctx, c, ClaimRequest{Queue: "q"})
		require.NoError(t, err, "a claim without a wait needs no slot")
		cancel()
		heartbeat.cancel()
		require.ErrorIs(t, <-claim, context.Canceled)
		require.ErrorIs(t, <-heartbeat.result, context.Canceled)
	}
}

func TestA10WaitFollowsTheCurrentRate(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		l := &principalLimits{now: time.Now, byName: map[string]*usage{}}
		elapsed := func(rate float64, n int) float64 {
			began := time.Now()
			for range n {
				l.wait(t.Context(), &auth.Principal{Limits: auth.Limits{Rate: rate}}, streamRequestBudget)
			}
			return time.Since(began).Seconds()
		}
		require.InDelta(t, 2, elapsed(1, 3000), 0.01, "a burst of 1000, then 1000 per second")
		require.InDelta(t, 1, elapsed(200, 2000), 0.01, "the new rate applies without a new burst")
	})
}

func TestA10IdlePrincipalsAreForgotten(t *testing.T) {
	now := time.Now()
	l := &principalLimits{defaults: auth.Limits{Rate: 1, Streams: 1}, now: func() time.Time { return now }, byName: map[string]*usage{}}
	streaming, throttled := &auth.Principal{Name: "streaming"}, &auth.Principal{Name: "throttled", Limits: auth.Limits{Rate: 1e-6}}
	require.Nil(t, l.acquire(streaming, streamSlot))
	require.Nil(t, l.allow(throttled, callBudget))
	for i := range 5 * minSweepSize {
		now = now.Add(time.Second)
		require.Nil(t, l.allow(&auth.Principal{Name: strconv.Itoa(i)}, callBudget))
	}
	require.LessOrEqual(t, len(l.byName), minSweepSize)
	require.NotNil(t, l.acquire(streaming, streamSlot))
	require.NotNil(t, l.allow(throttled, callBudget))
}
