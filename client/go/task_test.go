//go:build go1.26

package queuebox

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestK15AnUnknownTaskIsReleased(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(2)
		f.ready[0].Message.Attributes = map[string]string{taskAttribute: "known"}
		f.ready[1].Message.Attributes = map[string]string{taskAttribute: "newer"}
		w := NewWorker(c, WorkerConfig{})
		var during WorkerStatus
		NewTask[string, any](rawQueue(c), "known").Handle(w, func(context.Context, *Job[string]) (any, error) {
			during = w.Status()
			return nil, nil
		})
		runFor(t, time.Second, w)
		require.Equal(t, WorkerStatus{State: WorkerRunning, Healthy: true, Running: 1}, during)
		require.Equal(t, WorkerStopped, w.Status().State)
		require.Len(t, f.seen("complete"), 1)
		require.InDelta(t, 7500, f.seen("release")[0].req.(*queueboxv1.ReleaseRequest).GetDelayMs(), 2500)
	})
}

func TestAnUnencodableResultIsDeadLettered(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		w := NewWorker(c, WorkerConfig{})
		rawQueue(c).Handle(w, func(context.Context, *Job[string]) (any, error) { return 1, nil })
		runFor(t, time.Second, w)
		require.Equal(t, ReasonCodeInvalidResult, f.settlements()[0].req.(*queueboxv1.DeadLetterRequest).GetReasonCode())
	})
}

func TestK16APermanentErrorFailsTheWorker(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onWork = func(int, workServer) (bool, error) {
			return true, failure(t, codes.PermissionDenied, ReasonPermissionDenied, nil)
		}
		var failures []error
		w := NewWorker(c, WorkerConfig{OnFailure: func(err error) { failures = append(failures, err) }})
		require.ErrorContains(t, runRaw(t.Context(), w, func(context.Context, *Handle) error { return nil }), `queue "q"`)
		require.Len(t, failures, 1)
		require.Equal(t, WorkerFailed, w.Status().State)
		require.ErrorIs(t, w.Status().Err, ErrPermissionDenied)
	})
}

func TestK16ABusyWorkerIsHealthyAgainAfterReconnecting(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		w := NewWorker(c, WorkerConfig{})
		var during WorkerStatus
		runFor(t, time.Hour, w, func(context.Context, *Handle) error {
			f.disconnect()
			time.Sleep(time.Minute)
			during = w.Status()
			return nil
		})
		require.Equal(t, WorkerStatus{State: WorkerRunning, Healthy: true, Running: 1}, during)
	})
}
