package grpcapi

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
)

type replayFunc = func(context.Context, access.Caller, admin.BulkRequest) (admin.BulkResult, error)

func (s *adminService) ReplayMessages(ctx context.Context, req *queueboxv1.ReplayMessagesRequest) (*queueboxv1.ReplayMessagesResponse, error) {
	filter, err := fromFilter(req.GetFilter())
	if err != nil {
		return nil, err
	}
	r := admin.BulkRequest{
		Queue: req.GetQueue(), Filter: filter, MaxMessages: int64(req.GetMaxMessages()), DryRun: req.GetDryRun(),
		ResumeToken: req.GetResumeToken(),
	}
	replay := s.admin.Replay
	if req.GetRejected() {
		replay = s.replayRejected
	}
	res, err := replay(ctx, s.caller(ctx), r)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ReplayMessagesResponse{MessageCount: res.Count, More: res.More, ResumeToken: res.ResumeToken, Outcomes: res.Outcomes}, nil
}
