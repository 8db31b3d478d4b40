package queuebox

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestConfirm_ALateDeliveryStartsOnlyAfterARenewal(t *testing.T) {
	for name, tc := range map[string]struct {
		resp   *queueboxv1.BatchRenewResponse
		err    error
		starts int
	}{
		"renewed":     {starts: 1},
		"lost":        {resp: &queueboxv1.BatchRenewResponse{Results: []*queueboxv1.RenewResult{lostItem(CauseSuperseded)}}},
		"unreachable": {err: status.Error(codes.Unavailable, "down")},
	} {
		t.Run(name, func(t *testing.T) {
			withFake(t, func(t *testing.T, f *fake, c *Client) {
				f.setLease(4 * time.Second)
				f.onRenew = func(context.Context, int, *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
					return tc.resp, tc.err
				}
				starts := 0
				w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error {
					starts++
					if len(f.seen("renew")) == 0 {
						t.Error("the handler started before a renewal")
					}
					return nil
				})
				time.Sleep(9 * time.Second)
				f.put(1)
				time.Sleep(time.Minute)
				_, err := w.end()
				require.NoError(t, err)
				require.Equal(t, tc.starts, starts)
				require.Len(t, f.settlements(), tc.starts)
			})
		})
	}
}

func TestConfirm_TheDefaultLeaseNeedsNoRenewalBeforeAHandler(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		w := runWorker(t, c, WorkerConfig{}, func(context.Context, *Handle) error { return nil })
		for range 30 {
			time.Sleep(19 * time.Second)
			f.put(1)
		}
		time.Sleep(time.Second)
		_, err := w.end()
		require.NoError(t, err)
		require.Len(t, f.seen("complete"), 30)
		require.Empty(t, f.seen("renew"))
	})
}
