// Package worktest lets tests send and receive the individual gRPC messages (frames) of a Work
// stream.
package worktest

import (
	"context"
	"io"
	"testing"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Stream wraps a Work stream. Its methods fail the test on an error or an unexpected frame.
type Stream struct {
	grpc.BidiStreamingClient[queueboxv1.WorkRequest, queueboxv1.WorkResponse]
	tb testing.TB
}

// Open opens a Work stream and sends the start request. The credit argument is the number of
// messages to ask for.
func Open(ctx context.Context, tb testing.TB, c queueboxv1.WorkerServiceClient, start *queueboxv1.WorkStart, credit int32) Stream {
	tb.Helper()
	stream, err := c.Work(ctx)
	require.NoError(tb, err)
	s := Stream{stream, tb}
	s.Write(&queueboxv1.WorkRequest{Start: start, Credit: credit})
	return s
}

// Write sends a frame.
func (s Stream) Write(req *queueboxv1.WorkRequest) {
	s.tb.Helper()
	require.NoError(s.tb, s.Send(req))
}

// Next receives the next frame.
func (s Stream) Next() *queueboxv1.WorkResponse {
	s.tb.Helper()
	out, err := s.Recv()
	require.NoError(s.tb, err)
	require.NotNil(s.tb, out.GetServerTime(), "D11")
	return out
}

// Take receives frames until it has n claimed messages, and returns the messages. It fails the test
// if a frame is not a delivery or if the frames contain more than n messages in total.
func (s Stream) Take(n int) []*queueboxv1.ClaimedMessage {
	s.tb.Helper()
	var out []*queueboxv1.ClaimedMessage
	for len(out) < n {
		f := s.Next()
		require.Zero(s.tb, f.GetSequence())
		require.NotEmpty(s.tb, f.GetDeliveries(), "%v", f)
		out = append(out, f.GetDeliveries()...)
	}
	require.Len(s.tb, out, n, "T3")
	return out
}

// Ask sends a frame and asserts that the next frame received is the response to it.
func (s Stream) Ask(req *queueboxv1.WorkRequest) *queueboxv1.WorkResponse {
	s.tb.Helper()
	s.Write(req)
	out := s.Next()
	require.Equal(s.tb, req.GetSequence(), out.GetSequence(), "%v", out)
	require.Empty(s.tb, out.GetDeliveries())
	return out
}

// Leave half-closes the stream and waits for it to end.
func (s Stream) Leave() {
	s.tb.Helper()
	require.NoError(s.tb, s.CloseSend())
	s.Ends()
}

// Ends asserts that the server ends the stream with status OK and sends no further frames.
func (s Stream) Ends() {
	s.tb.Helper()
	out, err := s.Recv()
	require.ErrorIs(s.tb, err, io.EOF, "%v", out)
}

// Completions builds a stream request that completes the messages in ms. It omits the queue name,
// so the server uses the stream's queue.
func Completions(sequence int64, ms ...*queueboxv1.ClaimedMessage) *queueboxv1.WorkRequest {
	req := &queueboxv1.WorkRequest{Sequence: sequence}
	for _, m := range ms {
		req.Settlements = append(req.Settlements, &queueboxv1.SettleItem{Action: &queueboxv1.SettleItem_Complete{
			Complete: &queueboxv1.CompleteRequest{MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()},
		}})
	}
	return req
}
