package queuebox

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type discardingTx struct{}

func (discardingTx) Insert(context.Context, string, []NewMessage) error { return nil }

// enqueueWithSettings enqueues through a new queue object, and checks that the call did not wait.
func enqueueWithSettings(t *testing.T, c *Client) {
	t.Helper()
	began := time.Now()
	_, err := rawQueue(c).WithSettings(QueueSettings{MaxAttempts: new(int32(1))}).EnqueueTx(t.Context(), discardingTx{}, "")
	require.NoError(t, err)
	require.Zero(t, time.Since(began))
}

func TestDeclare_AnEnqueueDeclaresItsSettingsOnceTheServerIsBack(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.refuse.Store(true)
		enqueueWithSettings(t, c)
		enqueueWithSettings(t, c)
		time.Sleep(time.Hour)
		f.refuse.Store(false)
		time.Sleep(time.Hour)
		enqueueWithSettings(t, c)
		time.Sleep(time.Hour)
		require.Len(t, f.seen("declare"), 1)
		req := f.seen("declare")[0].req.(*queueboxv1.DeclareQueueRequest)
		require.True(t, req.GetDeferToWorkers())
		require.EqualValues(t, 1, req.GetMaxAttempts())
	})
}

func TestDeclare_ARefusedDeclarationIsNotRepeated(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onDeclare = func(context.Context, int) error {
			return failure(t, codes.PermissionDenied, ReasonPermissionDenied, nil)
		}
		for range 2 {
			enqueueWithSettings(t, c)
			time.Sleep(time.Hour)
		}
		require.Len(t, f.seen("declare"), 1)
	})
}

func TestDeclare_CloseWaitsBrieflyForADeclaration(t *testing.T) {
	for name, test := range map[string]struct {
		down        bool
		takes, want time.Duration
	}{
		"quick":       {takes: time.Second, want: time.Second},
		"slow":        {takes: time.Minute, want: 2 * time.Second},
		"server down": {down: true},
	} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			f.refuse.Store(test.down)
			f.onDeclare = func(ctx context.Context, _ int) error {
				closedWithin(ctx.Done(), test.takes)
				return nil
			}
			enqueueWithSettings(t, c)
			began := time.Now()
			require.NoError(t, c.Close())
			require.Equal(t, test.want, time.Since(began), name)
		})
	}
}

func TestDeclare_AlternatingSettingsAreEachDeclaredOnce(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		for i := range 6 {
			q := rawQueue(c).WithSettings(QueueSettings{MaxAttempts: new(int32(1 + i%2))})
			_, err := q.EnqueueTx(t.Context(), discardingTx{}, "")
			require.NoError(t, err)
			time.Sleep(time.Second)
		}
		require.Len(t, f.seen("declare"), 2)
	})
}
