package grpcapi

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/broker"
)

func (s *adminService) ReplayMessages(ctx context.Context, req *queueboxv1.ReplayMessagesRequest) (*queueboxv1.ReplayMessagesResponse, error) {
	filter, err := fromFilter(req.GetFilter())
	if err != nil {
		return nil, err
	}
	r := broker.BulkRequest{
		Queue: req.GetQueue(), Filter: filter, MaxMessages: int64(req.GetMaxMessages()), DryRun: req.GetDryRun(),
		ResumeToken: req.GetResumeToken(),
	}
	replay := s.broker.Replay
	if req.GetRejected() {
		replay = s.broker.ReplayRejected
	}
	res, err := replay(ctx, s.caller(ctx), r)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ReplayMessagesResponse{MessageCount: res.Count, More: res.More, ResumeToken: res.ResumeToken, Outcomes: res.Outcomes}, nil
}
