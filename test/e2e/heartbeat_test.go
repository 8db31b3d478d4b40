package e2e

import (
	"context"
	"errors"
	"io"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type heartbeat = grpc.BidiStreamingClient[queueboxv1.HeartbeatRequest, queueboxv1.HeartbeatResponse]

func openHeartbeat(ctx context.Context, t *testing.T, c *Client) heartbeat {
	t.Helper()
	stream, err := c.Heartbeat(ctx)
	require.NoError(t, err)
	return stream
}

// beat sends one heartbeat request and returns its response.
func beat(t *testing.T, stream heartbeat, req *queueboxv1.HeartbeatRequest) *queueboxv1.HeartbeatResponse {
	t.Helper()
	require.NoError(t, stream.Send(req))
	out, err := stream.Recv()
	require.NoError(t, err)
	require.Equal(t, req.GetSequence(), out.GetSequence())
	require.NotNil(t, out.GetServerTime())
	return out
}

func TestHeartbeat(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t, shortLeases).Client(t)
		enqueueMany(t, c, "q", 20)

		t.Run("T1 each request gets one response with its sequence", func(t *testing.T) {
			stream := openHeartbeat(callContext(t), t, c)
			require.Empty(t, beat(t, stream, &queueboxv1.HeartbeatRequest{Sequence: 1}).GetResults(), "an empty request is a ping")
			held := claim(t, c, "q", 3, time.Minute)
			require.Len(t, held, 3)
			req := &queueboxv1.HeartbeatRequest{Sequence: 7, Queue: "q"}
			for _, m := range held {
				req.Renewals = append(req.Renewals, &queueboxv1.RenewItem{MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), LeaseMs: 600_000})
			}
			req.Renewals = append(req.Renewals,
				&queueboxv1.RenewItem{MessageId: held[0].GetMessage().GetMessageId(), ClaimToken: held[1].GetClaimToken()},
				&queueboxv1.RenewItem{MessageId: "nonsense", ClaimToken: held[1].GetClaimToken()},
				&queueboxv1.RenewItem{MessageId: held[0].GetMessage().GetMessageId(), ClaimToken: held[0].GetClaimToken(), LeaseMs: 1})
			began := time.Now()
			out := beat(t, stream, req)
			require.Len(t, out.GetResults(), 6)
			for i, r := range out.GetResults() {
				require.Equal(t, req.GetRenewals()[i].GetMessageId(), r.GetMessageId())
				require.Equal(t, req.GetRenewals()[i].GetClaimToken(), r.GetClaimToken())
				if i < 3 {
					require.Nil(t, r.GetError())
					requireLease(t, began, 10*time.Minute, r.GetRenewed())
				}
			}
			RequireItem(t, out.GetResults()[3].GetError(), lost("SUPERSEDED"))
			RequireItem(t, out.GetResults()[4].GetError(), Want{Code: codes.InvalidArgument, Reason: "INVALID_ARGUMENT"})
			RequireItem(t, out.GetResults()[5].GetError(), Want{Code: codes.InvalidArgument, Reason: "LEASE_OUT_OF_RANGE"})

			// Pipelined requests each get exactly one response.
			const n = 50
			for i := range n {
				require.NoError(t, stream.Send(&queueboxv1.HeartbeatRequest{Sequence: int64(100 + i), Queue: "q", Renewals: req.GetRenewals()[:2]}))
			}
			seen := map[int64]int{}
			for range n {
				out, err := stream.Recv()
				require.NoError(t, err)
				seen[out.GetSequence()]++
				require.Len(t, out.GetResults(), 2)
			}
			for i := range n {
				require.Equal(t, 1, seen[int64(100+i)])
			}
			require.NoError(t, stream.CloseSend())
			_, err := stream.Recv()
			require.ErrorIs(t, err, io.EOF, "the stream must end with OK after CloseSend")
		})
	})
}

// Before a connection reaches --max-connection-age, the server must warn its streams that they are
// about to close, and then end them with status OK. Waiting Claim requests must not be interrupted.
//
// Rules: T5
func TestHeartbeat_StreamsEndBeforeTheConnection(t *testing.T) {
	SQLiteAndPostgresParallel(t, func(t *testing.T, db *Database) {
		s := db.Start(t, "--max-connection-age=3s")
		c := s.Client(t)
		enqueue(t, c, "q", "x")
		m := claimOne(t, c, "q", time.Hour)
		chans := make([]<-chan *queueboxv1.ClaimResponse, 4)
		for i := range chans {
			chans[i] = startClaim(t, s.Client(t), &queueboxv1.ClaimRequest{Queue: "q", WaitMs: int64(2_000 + i*1_500)})
		}
		// Use a new connection, so that the steps above do not count toward its age.
		stream := openHeartbeat(callContext(t), t, s.Client(t))
		start := time.Now()
		beat(t, stream, &queueboxv1.HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: []*queueboxv1.RenewItem{{MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()}}})
		out, err := stream.Recv()
		require.NoError(t, err)
		require.Zero(t, out.GetSequence(), "a signal")
		require.True(t, out.GetDraining())
		require.Less(t, time.Since(start), 10*time.Second)
		_, err = stream.Recv()
		require.ErrorIs(t, err, io.EOF, "the stream must end with OK")
		for _, ch := range chans {
			require.Empty(t, (<-ch).GetMessages()) // startClaim fails the test if Claim returns an error
		}
		_, err = complete(t, c, "q", m)
		require.NoError(t, err)
	})
}

// endedWithOK reports whether err, returned by Recv, means that the stream ended with status OK.
func endedWithOK(err error) bool { return errors.Is(err, io.EOF) }
