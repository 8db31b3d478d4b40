package queuebox

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/durationpb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// throttled returns a PRINCIPAL_LIMIT error that asks for a retry after three seconds.
func throttled() error {
	st, _ := statusOf(codes.ResourceExhausted, "limit", ReasonPrincipalLimit, nil).
		WithDetails(&errdetails.RetryInfo{RetryDelay: durationpb.New(3 * time.Second)})
	return st.Err()
}

func TestLimits_ThrottledEnqueueIsRetriedWithoutAKey(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onEnqueue = func(_ context.Context, n int, _ *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
			if n == 7 {
				return &queueboxv1.EnqueueResponse{MessageId: "m"}, nil
			}
			return nil, throttled()
		}
		_, err := c.Enqueue(t.Context(), "q", NewMessage{})
		require.NoError(t, err)
		require.Equal(t, 21*time.Second, time.Since(f.began))

		_, err = c.Enqueue(t.Context(), "q", NewMessage{})
		require.ErrorIs(t, err, ErrPrincipalLimit)
		require.Equal(t, 51*time.Second, time.Since(f.began))
	}, WithRequestTimeout(31*time.Second))
}

func TestLimits_ThrottledWorkerWaitsForTheRetryDelay(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onClaim = func(_ context.Context, n int, _ *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			if n < 2 {
				return nil, throttled()
			}
			return nil, nil
		}
		f.put(1)
		handled := make(chan time.Duration, 1)
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error {
			handled <- time.Since(f.began)
			return nil
		})
		at := <-handled
		_, err := w.end()
		require.NoError(t, err)
		require.Equal(t, 6*time.Second, at, "two retries")
	})
}
