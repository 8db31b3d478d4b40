package broker

import (
	"net"
	"testing"
)

// Using an incomparable FairnessKey as a map key would panic while a mutex shared by all callers is
// locked.
func TestIncomparableFairnessKeyIsRejected(t *testing.T) {
	h := newHarness(t)
	h.add(1)
	m, ctx := h.take(), t.Context()
	for _, key := range []any{net.IPv6loopback, struct{ addr any }{net.IPv6loopback}} {
		c := Caller{FairnessKey: key}
		_, err := h.EnqueueOne(ctx, c, NewMessage{Queue: "q"})
		_ = requireReason(t, err, ReasonInvalidArgument)
		_, err = h.Renew(ctx, c, "q", []Renewal{{Claim: RefOf(m)}})
		_ = requireReason(t, err, ReasonInvalidArgument)
		_, _, err = h.SettleOne(ctx, c, complete(m))
		_ = requireReason(t, err, ReasonInvalidArgument)
		_, err = h.Settle(ctx, c, []Settlement{complete(m)})
		_ = requireReason(t, err, ReasonInvalidArgument)
		_ = requireReason(t, h.Work(ctx, c, nil), ReasonInvalidArgument)
		_ = requireReason(t, h.Heartbeat(ctx, c, nil), ReasonInvalidArgument)
	}
}
