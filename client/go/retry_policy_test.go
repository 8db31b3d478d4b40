package queuebox

import (
	"context"
	"errors"
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const year = 365 * 24 * time.Hour

// workerWithPolicy returns a worker for queue "q".
func workerWithPolicy(c *Client, policy RetryPolicy, handler JobHandler[string]) *Worker {
	w := NewWorker(c, WorkerConfig{Concurrency: 2})
	rawQueue(c).Queue.Handle(w, handler, WithRetryPolicy(policy))
	return w
}

// Rules: K21
func TestRetryPolicy_InvalidValuesAreRefusedBeforeAnyClaim(t *testing.T) {
	for _, test := range []struct {
		policy RetryPolicy
		field  string
	}{
		{RetryPolicy{MaxAttempts: -1}, "max_attempts"},
		{RetryPolicy{MinBackoff: -1}, "min_backoff_ms"},
		{RetryPolicy{MinBackoff: 11 * year}, "min_backoff_ms"},
		{RetryPolicy{MaxBackoff: time.Second}, "max_backoff_ms"},
		{RetryPolicy{MinBackoff: time.Minute, MaxBackoff: time.Second}, "max_backoff_ms"},
		{RetryPolicy{MinBackoff: time.Minute, MaxBackoff: 11 * year}, "max_backoff_ms"},
	} {
		withFake(t, func(t *testing.T, f *fake, c *Client) {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			defer cancel()
			err := workerWithPolicy(c, test.policy, func(context.Context, *Job[string]) error { return nil }).Run(ctx)

			var e *Error
			require.ErrorAs(t, err, &e)
			require.Equal(t, test.field, e.Field())
			require.Empty(t, f.seen("claim"))
		})
	}
}

// Rules: K21
func TestRetryPolicy_BackoffStopsAtItsMaximum(t *testing.T) {
	for policy, want := range map[RetryPolicy]time.Duration{
		{}:                                     0,
		{MinBackoff: time.Second}:              time.Hour,
		{MinBackoff: 2 * time.Hour}:            2 * time.Hour,
		{MinBackoff: 1, MaxBackoff: 10 * year}: 10 * year,
	} {
		got := policy.backoff(math.MaxInt32)
		require.LessOrEqual(t, got, want)
		require.GreaterOrEqual(t, got, want/10*8)
	}
}

// Rules: K21
func TestRetryPolicy_CoversARollbackButNotTheHandlersOwnRetry(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.put(2)
		runFor(t, time.Minute, workerWithPolicy(c, RetryPolicy{MaxAttempts: 1, MinBackoff: time.Minute}, func(ctx context.Context, job *Job[string]) error {
			if job.ID == "m2" {
				_, err := job.Handle.Retry(ctx, errors.New("busy"))
				return err
			}
			claim, err := handleAPI{job.Handle}.Detach()
			claim.Resume()
			return err
		}))

		require.Len(t, f.settlements(), 2)
		require.Equal(t, "m1", f.seen("dead-letter")[0].req.(*queueboxv1.DeadLetterRequest).GetMessageId())
		require.Nil(t, f.seen("retry")[0].req.(*queueboxv1.RetryRequest).DelayMs)
	})
}

// On what the server knows to be its last attempt, a suspect would hold up the others until it ended.
//
// Rules: K19, K21
func TestRetryPolicy_CrashIsolationUsesTheServersLimit(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.putSuspects(1)
		f.ready[0].Message.MaxAttempts = 20
		time.AfterFunc(6*time.Minute, func() { f.putSuspects(1) })
		runFor(t, 20*time.Minute, workerWithPolicy(c, RetryPolicy{MaxAttempts: 1}, func(context.Context, *Job[string]) error {
			time.Sleep(7 * time.Minute)
			return nil
		}))

		require.Empty(t, f.seen("release"))
		require.Len(t, f.seen("complete"), 2, "a message that has crashed beyond the policy's limit still runs")
	})
}
