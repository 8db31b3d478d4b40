package monitor

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

type harness struct {
	*Monitor
	t      *testing.T
	broker *broker.Broker
	faults *faults.Store
}

// withMonitor runs test in virtual time, with a running broker on a SQLite file.
func withMonitor(t *testing.T, test func(*testing.T, *harness)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		r := replicatest.Attach(t, replicatest.VirtualStore(t)).Start()
		test(t, &harness{Monitor: New(r.Access, r.Admin, r.Diagnoser, r.Metrics.Recovered), t: t, broker: r.Broker, faults: r.Store})
	})
}

// fill creates a queue with n ready messages.
func (h *harness) fill(name string, n int) {
	h.t.Helper()
	require.NoError(h.t, errorOf(h.admin.CreateQueue(h.t.Context(), access.Caller{}, api.QueueSpec{Name: name})))
	require.NoError(h.t, errorOf(h.broker.Enqueue(h.t.Context(), access.Caller{}, slices.Repeat([]storage.NewMessage{{Queue: name}}, n))))
}

// add enqueues n messages to queue "q".
func (h *harness) add(n int) {
	h.t.Helper()
	require.NoError(h.t, errorOf(h.broker.Enqueue(h.t.Context(), access.Caller{}, slices.Repeat([]storage.NewMessage{{Queue: "q"}}, n))))
}

// settle claims a message from queue "q" and settles it with s.
func (h *harness) settle(s broker.Settlement) {
	h.t.Helper()
	res, err := h.broker.Claim(h.t.Context(), access.Caller{}, broker.ClaimRequest{Queue: "q", Wait: time.Minute})
	require.NoError(h.t, err)
	s.Queue, s.Claim = "q", api.RefOf(res.Messages[0])
	_, _, err = h.broker.SettleOne(h.t.Context(), access.Caller{}, s)
	require.NoError(h.t, err)
}

func (h *harness) principal(grants ...string) access.Caller {
	h.t.Helper()
	p := &auth.Principal{Name: "user", Grants: make([]auth.Grant, len(grants))}
	for i, g := range grants {
		require.NoError(h.t, p.Grants[i].UnmarshalText([]byte(g)))
	}
	return access.Caller{Principal: p}
}

func errorOf[T any](_ T, err error) error { return err }
