package broker_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
)

// Rules: R8
func TestAttempts_LostClaimNamesTheTimeout(t *testing.T) {
	for _, tc := range []struct {
		cause        string
		lease, limit time.Duration
	}{
		{"ATTEMPT_TIMED_OUT", time.Minute, time.Millisecond},
		{"LEASE_EXPIRED", time.Millisecond, time.Minute},
	} {
		t.Run(tc.cause, func(t *testing.T) {
			h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.MaxAttemptDuration = tc.limit })
			h.Add(1)
			res, err := h.Claim(t.Context(), access.Caller{}, broker.ClaimRequest{Queue: "q", Lease: tc.lease, Wait: time.Minute})
			require.NoError(t, err)
			m := res.Messages[0]
			require.Equal(t, time.Millisecond, m.Message.LeaseEnd.Sub(res.Now), "the response reports the granted lease")
			h.Eventually("the lease expires", func() bool { return len(h.Snapshot()[0].FailedAttempts) > 0 })

			renewed, err := h.Renew(t.Context(), access.Caller{}, "q", []broker.Renewal{{Claim: api.RefOf(m)}})
			require.NoError(t, err)
			for _, err := range []error{renewed.Items[0].Err, h.Apply(replicatest.Complete(m)), h.Apply(replicatest.Complete(m, storage.NewMessage{Queue: "new"}))} {
				require.Equal(t, tc.cause, replicatest.RequireReason(t, err, api.ReasonClaimLost).Metadata["cause"])
			}
		})
	}
}
