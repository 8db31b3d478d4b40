package client_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// The server ends only the leases that were last renewed on the stream, and it ends them on any
// close. The worker must therefore renew on the stream and keep it open while it shuts down (K7).
//
// Rules: T3
func TestExpireOnClose_KeepsTheStreamForRunningHandlers(t *testing.T) {
	t.Parallel()
	w := newFixture(t)
	c := w.dial(t, w.addr, queuebox.WithDialOptions(grpc.WithChainUnaryInterceptor(
		func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
			if method == queueboxv1.WorkerService_BatchRenew_FullMethodName {
				return errors.New("renewed outside the stream")
			}
			return invoke(ctx, method, req, reply, cc, opts...)
		})))
	id := w.fill(t, c, 1)[0]
	started, finish := make(chan struct{}, 2), make(chan struct{})
	config := queuebox.WorkerConfig{ExpireOnClose: true, Concurrency: 2, Lease: 9 * time.Second, StopTimeout: hangTimeout}
	r := run(t, c, config, func(ctx context.Context, _ *queuebox.Handle) error {
		started <- struct{}{}
		select {
		case <-finish:
		case <-ctx.Done():
		}
		return ctx.Err()
	})
	<-started
	leaseEnd := func() time.Time { return w.message(t, id).GetLeaseExpireTime().AsTime() }
	first := leaseEnd()
	r.stop()
	require.Eventually(t, func() bool { return leaseEnd().After(first) }, hangTimeout, 20*time.Millisecond)
	close(finish)
	r.end(t)
	m := w.message(t, id)
	require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, m.GetState())
	require.EqualValues(t, 1, m.GetAttempt())
}
