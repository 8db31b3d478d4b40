package server

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// Rules: C18
func TestMaintenance_FailedSweepIsRetriedAndLoggedOnce(t *testing.T) {
	h := serve(t, func(c *Config) { c.QueueDefaults.MinLease = time.Millisecond })
	h.faults.Inject(faults.Sweep, faults.Fault{Refuse: true})
	out, err := h.Enqueue(h.ctx(), &queueboxv1.EnqueueRequest{Queue: "q", MaxAttempts: 1})
	require.NoError(t, err)
	_, err = h.Claim(h.ctx(), &queueboxv1.ClaimRequest{Queue: "q", LeaseMs: 10})
	require.NoError(t, err)
	before := h.faults.Calls(faults.Sweep)
	require.Eventually(t, func() bool { return h.faults.Calls(faults.Sweep) >= before+2 }, 20*time.Second, 10*time.Millisecond)
	require.Equal(t, 1, strings.Count(h.log.String(), "maintenance failed"))
	h.faults.Clear(faults.Sweep)
	require.Eventually(t, func() bool {
		m, err := h.GetMessage(h.ctx(), &queueboxv1.GetMessageRequest{Queue: "q", MessageId: out.GetMessageId()})
		return err == nil && m.GetMessage().GetDeadReason() == queueboxv1.DeadReason_DEAD_REASON_LEASE_EXPIRED
	}, 20*time.Second, 20*time.Millisecond)
	h.eventually("the dead letter is counted", func() bool { return h.metric(`queuebox_messages_dead_total{queue="q",reason="lease_expired"} 1`) })
	require.Zero(t, h.value(`queuebox_messages_dead_total{queue="q",reason="expired"}`))
}
