package grpcapi

import (
	"fmt"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/broker"
)

func (s *workerService) Heartbeat(stream queueboxv1.WorkerService_HeartbeatServer) error {
	// Some generated clients, such as Rust's tonic, cannot send until they have received the headers.
	if err := stream.SendHeader(nil); err != nil {
		return err
	}
	return s.broker.Heartbeat(stream.Context(), s.caller(stream.Context()), heartbeatStream{s, stream})
}

// heartbeatStream adapts a gRPC stream to broker.Stream. That interface requires a pending Recv or
// Send to be unblocked after Heartbeat returns. gRPC does so when the RPC handler returns.
type heartbeatStream struct {
	service *workerService
	stream  queueboxv1.WorkerService_HeartbeatServer
}

func (s heartbeatStream) Recv() (*broker.HeartbeatRequest, error) {
	req, err := s.stream.Recv()
	if err != nil {
		return nil, markDisconnect(err)
	}
	return &broker.HeartbeatRequest{
		Sequence:      req.GetSequence(),
		Queue:         req.GetQueue(),
		Renewals:      convertAll(req.GetRenewals(), fromRenewal),
		ExpireOnClose: req.GetExpireOnClose(),
	}, nil
}

func (s heartbeatStream) Send(r *broker.HeartbeatResponse) error {
	return markDisconnect(s.stream.Send(&queueboxv1.HeartbeatResponse{
		Sequence: r.Sequence, Results: s.service.toRenewResults(s.stream.Context(), r.Renewed),
		Revocations: convertAll(r.Revocations, toRevocation), Draining: r.Draining, ServerTime: toTime(r.Now),
	}))
}

// markDisconnect wraps err with broker.ErrDisconnected if err means that the client has
// disconnected. On that error, the broker ends the stream's leases if the worker set
// expire_on_close (T3).
func markDisconnect(err error) error {
	if c := status.Code(err); c == codes.Canceled || c == codes.DeadlineExceeded || c == codes.Unavailable {
		return fmt.Errorf("%w: %w", broker.ErrDisconnected, err)
	}
	return err
}

func toRevocation(r broker.Revocation) *queueboxv1.Revocation {
	return &queueboxv1.Revocation{MessageId: wireid.Message(r.Ref), ClaimToken: wireid.Token(r.Token), ClaimLost: r.Lost}
}
