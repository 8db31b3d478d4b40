package server

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/storage"
)

// notifyingStore pretends to support notifications and counts those that name a queue.
type notifyingStore struct {
	storage.Store
	notices atomic.Int64
}

func (s *notifyingStore) Capabilities() storage.Capabilities {
	c := s.Store.Capabilities()
	c.Notifications = true
	return c
}

func (s *notifyingStore) Listen(ctx context.Context, _ func(storage.Notice), _ func(bool)) error {
	<-ctx.Done()
	return nil
}

func (s *notifyingStore) Notify(_ context.Context, n storage.Notice) error {
	s.notices.Add(int64(len(n.Queues)))
	return nil
}

// One replica sets max_in_flight and serves claims, while another only settles. The settling
// replica must learn of the limit and send a notification when it frees a slot.
//
// Rules: L1
func TestReplicas_SettlementSeesLimitSetByAnotherReplica(t *testing.T) {
	claiming := serve(t)
	store := &notifyingStore{Store: claiming.faults}
	settling := serve(t, func(c *Config) { c.Store = store })
	claiming.enqueueMany(2)
	_, err := settling.Complete(settling.ctx(), completeItem(claiming.claim()).GetComplete())
	require.NoError(t, err)

	_, err = claiming.UpdateQueue(claiming.ctx(), &queueboxv1.UpdateQueueRequest{
		Queue: &queueboxv1.Queue{Queue: "q", MaxInFlight: new(int32(1))},
	})
	require.NoError(t, err)
	time.Sleep(time.Second) // until the cached settings expire
	require.Zero(t, store.notices.Load())
	_, err = settling.Complete(settling.ctx(), completeItem(claiming.claim()).GetComplete())
	require.NoError(t, err)
	settling.eventually("other replicas are notified", func() bool { return store.notices.Load() > 0 })
}
