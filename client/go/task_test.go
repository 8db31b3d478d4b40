package queuebox

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestTask_AnUnknownTaskIsReleased(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(2)
		f.ready[0].Message.Attributes = map[string]string{taskAttribute: "known"}
		f.ready[1].Message.Attributes = map[string]string{taskAttribute: "newer"}
		w := NewWorker(c, WorkerConfig{})
		var during WorkerStatus
		NewResultTask[string, any](rawQueue(c).Queue, "known").Handle(w, func(context.Context, *Job[string]) (any, error) {
			during = w.Status()
			return nil, nil
		})
		runFor(t, time.Second, w)
		require.Equal(t, WorkerStatus{State: WorkerRunning, Healthy: true, Running: 1}, during)
		require.Equal(t, WorkerStopped, w.Status().State)
		require.Len(t, f.seen("complete"), 1)
		release := f.seen("release")[0].req.(*queueboxv1.ReleaseRequest)
		require.Equal(t, `no handler for task "newer"`, release.GetUnhandledError())
		require.Zero(t, release.GetDelayMs())
	})
}

func TestTask_EachMessageGoesToTheHandlerOfItsTask(t *testing.T) {
	for _, test := range []struct {
		tasks []string
		want  map[string]string
	}{
		{[]string{"", "known"}, map[string]string{"m1": "", "m2": "known"}},
		{[]string{"*", "known"}, map[string]string{"m2": "known", "m3": "*"}},
	} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			f.put(3)
			f.ready[1].Message.Attributes = map[string]string{taskAttribute: "known"}
			f.ready[2].Message.Attributes = map[string]string{taskAttribute: "newer"}
			w := NewWorker(c, WorkerConfig{})
			got := map[string]string{}
			for _, task := range test.tasks {
				NewResultTask[string, any](rawQueue(c).Queue, task).Handle(w, func(_ context.Context, job *Job[string]) (any, error) {
					got[job.ID] = task
					return nil, nil
				})
			}
			runFor(t, time.Second, w)
			require.Equal(t, test.want, got)
			require.Len(t, f.seen("release"), 1)
		})
	}
}

func TestTask_TheWildcardTaskCannotBeEnqueued(t *testing.T) {
	_, err := NewResultTask[string, any](rawQueue(nil).Queue, "*").Encode("")
	require.ErrorIs(t, err, ErrInvalidArgument)
}

func TestTask_EachTaskKeepsItsTimeout(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(3)
		w := NewWorker(c, WorkerConfig{HandlerTimeout: time.Minute})
		got := map[string]time.Duration{}
		register := func(i int, task string, opts ...HandlerOption) {
			f.ready[i].Message.Attributes = map[string]string{taskAttribute: task}
			NewResultTask[string, any](rawQueue(c).Queue, task).Handle(w, func(ctx context.Context, _ *Job[string]) (any, error) {
				began := time.Now()
				<-ctx.Done()
				got[task] = time.Since(began)
				return nil, nil
			}, opts...)
		}
		register(0, "export", WithHandlerTimeout(time.Hour))
		register(1, "ping", WithHandlerTimeout(time.Second))
		register(2, "other")
		runFor(t, 2*time.Hour, w)
		require.Equal(t, map[string]time.Duration{"export": time.Hour, "ping": time.Second, "other": time.Minute}, got)
	})
}

func TestTask_CannotBeCountedOrPaused(t *testing.T) {
	withFake(t, func(t *testing.T, _ *fake, c *Client) {
		task := NewTask[string](rawQueue(c).Queue, "welcome")
		_, err := task.Stats(t.Context())
		require.ErrorIs(t, err, ErrInvalidArgument)
		require.ErrorIs(t, task.Pause(t.Context()), ErrInvalidArgument)
		require.ErrorIs(t, task.Resume(t.Context()), ErrInvalidArgument)
	})
}

func TestTasks_CannotDisagreeAboutTheirQueue(t *testing.T) {
	withFake(t, func(t *testing.T, _ *fake, c *Client) {
		handler := func(context.Context, *Job[string]) (any, error) { return nil, nil }
		q := rawQueue(c).WithSettings(QueueSettings{MaxBackoff: time.Hour})
		task := NewResultTask[string, any](q.Queue, "task")
		for field, register := range map[string]func(*Worker){
			"concurrency": func(w *Worker) { task.Handle(w, handler, WithConcurrency(3)) },
			"prefetch":    func(w *Worker) { task.Handle(w, handler, WithPrefetch(0)) },
			"lease_ms":    func(w *Worker) { task.Handle(w, handler, WithLease(time.Hour)) },
			"settings":    func(w *Worker) { task.WithSettings(QueueSettings{}).Handle(w, handler) },
		} {
			w := NewWorker(c, WorkerConfig{})
			q.Handle(w, handler, WithConcurrency(2), WithPrefetch(8), WithLease(time.Minute))
			register(w)
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			err := w.Run(ctx)
			cancel()
			var e *Error
			require.ErrorAs(t, err, &e)
			require.Equal(t, field, e.Field())
		}
	})
}

func TestTask_AnUnencodableResultIsDroppedAndItsFollowUpsAreKept(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		w := NewWorker(c, WorkerConfig{})
		rawQueue(c).Handle(w, func(_ context.Context, job *Job[string]) (any, error) {
			return 1, rawQueue(c).FollowUp(job.Handle, "next")
		})
		runFor(t, time.Second, w)
		require.Len(t, f.seen("complete"), 1)
		sent := f.seen("complete")[0].req.(*queueboxv1.CompleteRequest)
		require.Contains(t, sent.GetResultError(), "cannot encode int")
		require.Empty(t, sent.GetResult())
		require.Len(t, sent.GetFollowUps(), 1)
	})
}

func TestTask_AnInvalidFollowUpIsDeadLettered(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onSettle = func(_ context.Context, _ int, method string) (bool, error) {
			if method != "complete" {
				return true, nil
			}
			return false, failure(t, codes.InvalidArgument, ReasonPayloadTooLarge, nil)
		}
		f.put(1)
		w := NewWorker(c, WorkerConfig{})
		rawQueue(c).Handle(w, func(_ context.Context, job *Job[string]) (any, error) {
			return "result", rawQueue(c).FollowUp(job.Handle, "next")
		})
		runFor(t, time.Second, w)
		for _, sent := range f.seen("complete") {
			require.Len(t, sent.req.(*queueboxv1.CompleteRequest).GetFollowUps(), 1)
		}
		require.Equal(t, "invalid_follow_up", f.seen("dead-letter")[0].req.(*queueboxv1.DeadLetterRequest).GetReasonCode())
	})
}

func TestTask_AWorkerIsStuckWhileAllItsHandlersIgnoreTheirCancellation(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		w := NewWorker(c, WorkerConfig{Concurrency: 2, HandlerTimeout: time.Second, StopTimeout: time.Minute})
		unblock := make(chan struct{})
		defer close(unblock)
		go func() {
			_ = runRaw(t.Context(), w, func(context.Context, *Handle) error {
				<-unblock
				return nil
			})
		}()
		f.put(1)
		time.Sleep(time.Hour)
		require.True(t, w.Status().Healthy, "one slot is free")
		f.put(1)
		time.Sleep(time.Minute)
		require.True(t, w.Status().Healthy, "the stop timeout has not passed")
		time.Sleep(2 * time.Second)
		require.EqualValues(t, "stuck", w.Status().State)
		require.False(t, w.Status().Healthy)
		require.ErrorContains(t, w.Status().Err, "m1, m2")
		unblock <- struct{}{}
		time.Sleep(time.Second)
		require.True(t, w.Status().Healthy)
	})
}

func TestTask_APermanentErrorFailsTheWorker(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onClaim = func(context.Context, int, *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
			return nil, failure(t, codes.PermissionDenied, ReasonPermissionDenied, nil)
		}
		var failures []error
		w := NewWorker(c, WorkerConfig{OnFailure: func(err error) { failures = append(failures, err) }})
		require.ErrorContains(t, runRaw(t.Context(), w, func(context.Context, *Handle) error { return nil }), `queue "q"`)
		require.Len(t, failures, 1)
		require.Equal(t, WorkerFailed, w.Status().State)
		require.ErrorIs(t, w.Status().Err, ErrPermissionDenied)
	})
}

func TestTask_ABusyWorkerIsHealthyAgainAfterReconnecting(t *testing.T) {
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

func TestTask_AResultWhoseEncodingPanicsIsDropped(t *testing.T) {
	unprintable := &faultyError{method: "Error"}
	unprintable.fail = func() { panic(unprintable) }
	for text, fail := range map[string]func(){"panic: boom": func() { panic("boom") }, "faultyError": unprintable.fail} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			f.put(1)
			w := NewWorker(c, WorkerConfig{})
			codec := &faultyError{method: "Marshal", fail: fail}
			rawQueue(c).WithCodec(codec).Handle(w, func(context.Context, *Job[string]) (any, error) { return "result", nil })
			runFor(t, time.Second, w)
			require.Len(t, f.seen("complete"), 1)
			require.Contains(t, f.seen("complete")[0].req.(*queueboxv1.CompleteRequest).GetResultError(), text)
		})
	}
}
