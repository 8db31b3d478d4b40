package queuebox

import (
	"cmp"
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// errorOf returns the error from a call with two results.
func errorOf[T any](_ T, err error) error { return err }

func requireError(t *testing.T, err, sentinel error) *Error {
	t.Helper()
	require.ErrorIs(t, err, sentinel)
	var e *Error
	require.ErrorAs(t, err, &e)
	return e
}

func TestProduce_UnreachableServerFailsWithinOneTimeout(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.refuse.Store(true)
		ctx, cancel := context.WithTimeout(t.Context(), time.Hour)
		defer cancel()
		for _, err := range []error{
			errorOf(c.Enqueue(ctx, "q", NewMessage{})),
			errorOf(c.Enqueue(ctx, "q", NewMessage{IdempotencyKey: "k"})),
			errorOf(c.EnqueueBatch(ctx, "q", []NewMessage{{}})),
			errorOf(c.Cancel(ctx, "q", Target{MessageID: "m"})),
			errorOf(c.Wait(ctx, "q", Target{MessageID: "m"})),
		} {
			require.False(t, requireError(t, err, ErrUnavailable).MaybeApplied)
			require.Regexp(t, "passthrough:///fake.*was not sent.*connection refused", err.Error())
		}
		require.Equal(t, 5*defaultRequestTimeout, time.Since(f.began))

		ctx, cancel = context.WithTimeout(ctx, time.Second)
		defer cancel()
		require.ErrorIs(t, errorOf(c.Enqueue(ctx, "q", NewMessage{})), context.DeadlineExceeded)
	})
}

func TestProduce_UnansweredEnqueueMayHaveBeenApplied(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onEnqueue = func(ctx context.Context, n int, _ *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
			if n == 1 { // the retry of the second message finds no connection
				f.refuse.Store(true)
				f.disconnect()
			}
			<-ctx.Done()
			return nil, ctx.Err()
		}
		for _, key := range []string{"", "k"} {
			_, err := c.Enqueue(t.Context(), "q", NewMessage{IdempotencyKey: key})
			require.True(t, requireError(t, err, ErrUnavailable).MaybeApplied)
			require.ErrorContains(t, err, "may have been applied")
		}
		require.Len(t, f.seen("enqueue"), 2)
	}, WithRequestTimeout(time.Minute), WithoutGeneratedKeys())
}

func TestProduce_InvalidArgumentsFailLocally(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		const latin1 = "caf\xe9"
		f.put(1)
		ctx, h, entries := t.Context(), claimN(t, c, 1)[0], map[string]string{"k": latin1}
		for field, err := range map[string]error{
			"queue":                    errorOf(c.Enqueue(ctx, "", NewMessage{})),
			"idempotency_key":          errorOf(c.Enqueue(ctx, "q", NewMessage{IdempotencyKey: latin1})),
			"content_type":             errorOf(c.Enqueue(ctx, "q", NewMessage{ContentType: latin1})),
			"metadata":                 errorOf(c.Enqueue(ctx, "q", NewMessage{Metadata: entries})),
			"delay_ms":                 errorOf(c.Enqueue(ctx, "q", NewMessage{Delay: -1})),
			"requests[1].ordering_key": errorOf(c.EnqueueBatch(ctx, "q", []NewMessage{{}, {OrderingKey: latin1}})),
			"requests[0].payload":      errorOf(NewQueue[any](c, "q").EnqueueBatch(ctx, []Item[any]{{Data: make(chan int)}})),
			"result":                   rawQueue(c).SetResult(h, 17),
			"attributes":               rawQueue(c).FollowUp(h, "", WithAttributes(entries)),
			"message_id":               errorOf(c.Wait(ctx, "q", Target{MessageID: latin1})),
			"worker_id":                errorOf(c.Claim(ctx, ClaimOptions{Queue: "q", WorkerID: latin1})),
			"request_timeout":          errorOf(Dial("", WithRequestTimeout(-1))),
			"follow_ups[0].attributes": cmp.Or(h.SetFollowUps(FollowUp{NewMessage: NewMessage{Attributes: entries}}), errorOf(h.Complete(ctx))),
		} {
			require.Equal(t, field, requireError(t, err, ErrInvalidArgument).Field())
		}
		require.Zero(t, time.Since(f.began))
		time.Sleep(time.Hour)
		require.NoError(t, h.SetFollowUps())
		require.NoError(t, errorOf(h.Complete(ctx)), "the claim must stay held")
	})
}

func TestEnqueue_ResponseWithoutAnIDIsAnError(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		f.onEnqueue = func(context.Context, int, *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
			return &queueboxv1.EnqueueResponse{}, nil
		}
		require.ErrorContains(t, errorOf(c.Enqueue(t.Context(), "q", NewMessage{})), "no message ID")
	})
}

func TestProduce_EnqueueWithoutAKeyIsRetriedOnlyIfNothingChanged(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		failures := []error{
			failure(t, codes.Unavailable, ReasonDraining, nil),
			failure(t, codes.Unavailable, ReasonStorageUnavailable, nil),
			failure(t, codes.Unavailable, ReasonStorageUnavailable, map[string]string{"outcome": "unknown"}),
			nil,
		}
		f.onEnqueue = func(_ context.Context, n int, _ *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
			return nil, failures[n]
		}
		require.True(t, requireError(t, errorOf(c.Enqueue(t.Context(), "q", NewMessage{})), ErrUnavailable).MaybeApplied)
		require.Len(t, f.seen("enqueue"), 3)
	}, WithoutGeneratedKeys())
}

func TestProduce_AGeneratedKeyMakesAnEnqueueSafeToRepeat(t *testing.T) {
	withFake(t, func(t *testing.T, f *fake, c *Client) {
		var keys []string
		f.onEnqueue = func(_ context.Context, n int, req *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
			if keys = append(keys, req.GetIdempotencyKey()); n == 0 {
				return nil, errDown
			}
			return &queueboxv1.EnqueueResponse{MessageId: "m1", Duplicate: true}, nil
		}
		sent, err := c.Enqueue(t.Context(), "q", NewMessage{})
		require.NoError(t, err)
		require.False(t, sent.Duplicate)
		require.Regexp(t, `^auto-[0-9a-f]{34}$`, keys[0])
		require.Equal(t, []string{keys[0], keys[0]}, keys)
	})
}
