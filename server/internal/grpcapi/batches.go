package grpcapi

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/storage"
)

func (s *producerService) GetBatch(ctx context.Context, req *queueboxv1.GetBatchRequest) (*queueboxv1.GetBatchResponse, error) {
	b, err := s.admin.GetBatch(ctx, s.caller(ctx), req.GetQueue(), req.GetBatchKey())
	if err != nil {
		return nil, err
	}
	return &queueboxv1.GetBatchResponse{Batch: toBatch(req.GetQueue(), req.GetBatchKey(), &b)}, nil
}

func (s *producerService) CancelBatch(ctx context.Context, req *queueboxv1.CancelBatchRequest) (*queueboxv1.CancelBatchResponse, error) {
	res, err := s.admin.CancelBatch(ctx, s.caller(ctx), req.GetQueue(), req.GetBatchKey(), req.GetResumeToken())
	if err != nil {
		return nil, err
	}
	return &queueboxv1.CancelBatchResponse{
		Batch:         toBatch(req.GetQueue(), req.GetBatchKey(), &res.Batch),
		More:          res.ResumeToken != "",
		ResumeToken:   res.ResumeToken,
		SkippedQueues: res.SkippedQueues,
	}, nil
}

func (s *producerService) AcceptBatchFailures(ctx context.Context, req *queueboxv1.AcceptBatchFailuresRequest) (*queueboxv1.AcceptBatchFailuresResponse, error) {
	b, err := s.admin.AcceptBatchFailures(ctx, s.caller(ctx), req.GetQueue(), req.GetBatchKey())
	if err != nil {
		return nil, err
	}
	return &queueboxv1.AcceptBatchFailuresResponse{Batch: toBatch(req.GetQueue(), req.GetBatchKey(), &b)}, nil
}

func toBatch(queue, key string, b *storage.Batch) *queueboxv1.Batch {
	return &queueboxv1.Batch{
		Queue:                queue,
		BatchKey:             key,
		UnfinishedCount:      b.Unfinished,
		CompletedCount:       b.Outcome.Completed,
		DeadCount:            b.Outcome.Dead,
		CancelledCount:       b.Outcome.Cancelled,
		WaitingCallbackCount: b.Callbacks,
		Released:             b.Released,
		Cancelled:            b.Cancelled,
		CreateTime:           toTime(b.CreateTime),
	}
}
