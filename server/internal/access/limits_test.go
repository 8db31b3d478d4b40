package access_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
)

func TestLimits_ThrottledWorkerKeepsItsLeases(t *testing.T) {
	h, ctx := limited(t, auth.Limits{Rate: 0.25}), t.Context()
	h.Add(2)
	c := h.Principal("w", "worker:q")
	res, err := h.Claim(ctx, c, broker.ClaimRequest{Queue: "q"})
	require.NoError(t, err)
	// A reload of the credentials creates a new Principal with the same name.
	_, err = h.Claim(ctx, h.Principal("w", "worker:q"), broker.ClaimRequest{Queue: "q"})
	e := replicatest.RequireReason(t, err, api.ReasonPrincipalLimit)
	require.Equal(t, "rate", e.Metadata["limit"])
	require.Equal(t, 4*time.Second, e.RetryDelay())

	renewed, err := h.Renew(ctx, c, "q", []broker.Renewal{{Claim: api.RefOf(res.Messages[0])}})
	require.NoError(t, err)
	require.NoError(t, renewed.Items[0].Err)
	for range access.MinLeaseRate {
		require.NoError(t, err)
		_, err = h.Renew(ctx, c, "q", nil)
	}
	_ = replicatest.RequireReason(t, err, api.ReasonPrincipalLimit)
	_, _, err = h.SettleOne(ctx, c, replicatest.Complete(res.Messages[0]))
	require.NoError(t, err)

	for _, other := range []access.Caller{{}, h.Principal("other", "worker:q"), {Principal: auth.Unrestricted("w")}} {
		_, err = h.Info(ctx, other)
		require.NoError(t, err)
	}
}

func TestLimits_StreamRequestsHaveTheirOwnBudget(t *testing.T) {
	h := limited(t, auth.Limits{Rate: 1e-6})
	h.Add(1)
	c := h.Principal("w", "worker:q")
	h.OpenHeartbeat(c, h.Take()).RoundTrip(&broker.HeartbeatRequest{Sequence: 2})
	require.Equal(t, access.MinLeaseRate-2, h.Access.Tokens(c.Principal, access.StreamRequestBudget))
}

func TestLimits_WaitersAndStreams(t *testing.T) {
	h := limited(t, auth.Limits{Waiters: 1, Streams: 1})
	c, larger := h.Principal("w", "worker:q"), h.Principal("larger", "worker:q")
	larger.Principal.Limits = auth.Limits{Waiters: 2, Streams: 2}
	for range 2 {
		startClaim(t.Context(), h, larger)
		h.OpenPipe(larger).RoundTrip(&broker.HeartbeatRequest{Sequence: 1})
	}
	for range 2 { // the second round needs the slots that the first released
		ctx, cancel := context.WithCancel(t.Context())
		claim, heartbeat := startClaim(ctx, h, c), h.OpenPipe(c)
		h.Eventually("the calls have started", func() bool { return h.WaitingClaims() == 3 && heartbeat.Recvs.Load() == 1 })
		require.Equal(t, "waiters", requireEnds(t, startClaim(ctx, h, c), api.ReasonPrincipalLimit).Metadata["limit"])
		require.Equal(t, "streams", requireEnds(t, h.OpenPipe(c).Result, api.ReasonPrincipalLimit).Metadata["limit"])
		_, err := h.Claim(ctx, c, broker.ClaimRequest{Queue: "q"})
		require.NoError(t, err, "a claim without a wait needs no slot")
		cancel()
		heartbeat.Cancel()
		require.ErrorIs(t, <-claim, context.Canceled)
		require.ErrorIs(t, <-heartbeat.Result, context.Canceled)
	}
}

// limited returns a replica whose token buckets never refill.
func limited(t *testing.T, defaults auth.Limits) *replicatest.Replica {
	t.Helper()
	h := replicatest.New(t, replicatest.LongWaits, func(o *options.Options) { o.PrincipalLimits = defaults })
	h.Access.FreezeRateLimits()
	return h
}
