package access_test

import (
	"net"
	"testing"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
)

// Using an incomparable FairnessKey as a map key would panic while a mutex shared by all callers is
// locked.
func TestCaller_IncomparableFairnessKeyIsRejected(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	m, ctx := h.Take(), t.Context()
	for _, key := range []any{net.IPv6loopback, struct{ addr any }{net.IPv6loopback}} {
		c := access.Caller{FairnessKey: key}
		_, err := h.EnqueueOne(ctx, c, storage.NewMessage{Queue: "q"})
		_ = replicatest.RequireReason(t, err, api.ReasonInvalidArgument)
		_, err = h.Renew(ctx, c, "q", []broker.Renewal{{Claim: api.RefOf(m)}})
		_ = replicatest.RequireReason(t, err, api.ReasonInvalidArgument)
		_, _, err = h.SettleOne(ctx, c, replicatest.Complete(m))
		_ = replicatest.RequireReason(t, err, api.ReasonInvalidArgument)
		_, err = h.Settle(ctx, c, []broker.Settlement{replicatest.Complete(m)})
		_ = replicatest.RequireReason(t, err, api.ReasonInvalidArgument)
		_ = replicatest.RequireReason(t, h.Heartbeat(ctx, c, nil), api.ReasonInvalidArgument)
	}
}
