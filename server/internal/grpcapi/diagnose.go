package grpcapi

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
)

func (s *adminService) ExplainQueue(ctx context.Context, req *queueboxv1.ExplainQueueRequest) (*queueboxv1.ExplainQueueResponse, error) {
	x, err := s.diagnoser.ExplainQueue(ctx, s.caller(ctx), req.GetQueue())
	if err != nil {
		return nil, err
	}
	findings := convertAll(x.Findings, func(f diagnosis.QueueFinding) *queueboxv1.QueueFinding {
		return &queueboxv1.QueueFinding{
			Cause: queueboxv1.QueueCause(f.Cause), Problem: f.Problem, Description: f.Description, Command: f.Command,
			MessageId: f.MessageID, WorkerId: f.WorkerID, RunningMs: f.Running.Milliseconds(),
		}
	})
	return &queueboxv1.ExplainQueueResponse{Findings: findings, Warnings: x.Warnings, ServerTime: toTime(x.Now)}, nil
}

func (s *adminService) ListWorkers(ctx context.Context, req *queueboxv1.ListWorkersRequest) (*queueboxv1.ListWorkersResponse, error) {
	list, err := s.diagnoser.ListWorkers(ctx, s.caller(ctx), req.GetQueue(), req.GetPageToken())
	if err != nil {
		return nil, err
	}
	workers := convertAll(list.Workers, func(w diagnosis.WorkerInfo) *queueboxv1.Worker {
		return &queueboxv1.Worker{
			WorkerId: w.ID, Queue: w.Queue, Replica: w.Replica, Principal: w.Principal, Address: w.Address, UserAgent: w.UserAgent,
			Connected: w.Connected, FreeSlots: w.FreeSlots, HeldCount: w.Held, LastSeenTime: toTime(w.LastSeen),
		}
	})
	return &queueboxv1.ListWorkersResponse{Workers: workers, NextPageToken: list.NextToken, Warnings: list.Warnings, ServerTime: toTime(list.Now)}, nil
}
