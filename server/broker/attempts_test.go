package broker

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

func TestR8_LostClaimNamesTheTimeout(t *testing.T) {
	for _, tc := range []struct {
		cause        string
		lease, limit time.Duration
	}{
		{"ATTEMPT_TIMED_OUT", time.Minute, time.Millisecond},
		{"LEASE_EXPIRED", time.Millisecond, time.Minute},
	} {
		t.Run(tc.cause, func(t *testing.T) {
			h := newHarness(t, func(c *Config) { c.QueueDefaults.MaxAttemptDuration = tc.limit })
			h.add(1)
			res, err := h.Claim(t.Context(), Caller{}, ClaimRequest{Queue: "q", Lease: tc.lease, Wait: time.Minute})
			require.NoError(t, err)
			m := res.Messages[0]
			require.Equal(t, time.Millisecond, m.Message.LeaseEnd.Sub(res.Now), "D11: the response reports the granted lease")
			h.eventually("the lease expires", func() bool { return len(h.snapshot()[0].FailedAttempts) > 0 })

			renewed, err := h.Renew(t.Context(), Caller{}, "q", []Renewal{{Claim: RefOf(m)}})
			require.NoError(t, err)
			for _, err := range []error{renewed.Items[0].Err, h.apply(complete(m)), h.apply(complete(m, NewMessage{Queue: "new"}))} {
				require.Equal(t, tc.cause, requireReason(t, err, ReasonClaimLost).Metadata["cause"])
			}
		})
	}
}
