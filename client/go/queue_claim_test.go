package queuebox

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestQueueClaim_ATypedClaimReturnsOnlyWhatItsHandlerWouldReceive(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(3)
		f.ready[1].Message.Attributes = map[string]string{taskAttribute: "other"}
		f.ready[2].Message.Payload = []byte("17")
		q := NewResultQueue[int, int](c, "q").WithSettings(QueueSettings{MaxBackoff: time.Hour})
		jobs, err := q.Claim(t.Context(), ClaimOptions{})
		require.NoError(t, err)
		require.Len(t, jobs, 1)
		require.Equal(t, 17, jobs[0].Data)
		retried := f.seen("retry")[0].req.(*queueboxv1.RetryRequest)
		require.Equal(t, ReasonCodeDecodeError, retried.GetReasonCode())
		released := f.seen("release")[0].req.(*queueboxv1.ReleaseRequest)
		require.Equal(t, `no handler for task "other"`, released.GetUnhandledError())

		require.NoError(t, q.SetResult(jobs[0].Handle, 18))
		_, err = jobs[0].Handle.Complete(t.Context())
		require.NoError(t, err)
		require.Equal(t, "18", string(f.seen("complete")[0].req.(*queueboxv1.CompleteRequest).GetResult()))

		began := time.Now()
		time.AfterFunc(30*time.Second, func() { f.put(1) })
		jobs, err = q.Claim(t.Context(), ClaimOptions{Wait: time.Minute})
		require.NoError(t, err)
		require.Empty(t, jobs)
		require.Equal(t, time.Minute, time.Since(began), "an undecodable message does not restart the wait")
		require.Len(t, f.seen("declare"), 1)

		_, err = q.Claim(t.Context(), ClaimOptions{Queue: "another"})
		require.ErrorIs(t, err, ErrInvalidArgument)
	})
}

func TestQueueClaim_ATypedClaimDoesNotWorkThroughABacklogOfOtherTasks(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(300)
		jobs, err := NewResultTask[string, any](rawQueue(c).Queue, "other").Claim(t.Context(), ClaimOptions{})
		require.NoError(t, err)
		require.Empty(t, jobs)
		require.Len(t, f.seen("release"), 100)
	})
}

type panickingPayload struct{}

func (*panickingPayload) UnmarshalJSON([]byte) error { panic("no total") }

func TestQueueClaim_ATypedClaimRetriesAMessageWhoseDecodingPanics(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(1)
		f.ready[0].Message.Payload = []byte("{}")
		jobs, err := NewResultQueue[panickingPayload, any](c, "q").Claim(t.Context(), ClaimOptions{})
		require.NoError(t, err)
		require.Empty(t, jobs)
		require.Contains(t, f.seen("retry")[0].req.(*queueboxv1.RetryRequest).GetError(), "no total")
	})
}
