package grpcapi

import (
	"context"
	"strings"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

func (s *adminService) ListRefusedMessages(ctx context.Context, req *queueboxv1.ListRefusedMessagesRequest) (*queueboxv1.ListRefusedMessagesResponse, error) {
	list, err := s.admin.ListRefused(ctx, s.caller(ctx), req.GetQueue(), api.Page{Size: int(req.GetPageSize()), Token: req.GetPageToken()})
	if err != nil {
		return nil, err
	}

	// Applications write these strings to the database, and protobuf cannot encode invalid UTF-8.
	text := func(s string) string { return strings.ToValidUTF8(s, "\uFFFD") }
	resp := &queueboxv1.ListRefusedMessagesResponse{NextPageToken: list.NextToken, AwaitingIngestion: list.AwaitingIngestion, MessageCounts: map[string]int64{}}
	for queue, n := range list.Counts {
		resp.MessageCounts[text(queue)] += n
	}

	resp.Messages = convertAll(list.Messages, func(m storage.Incoming) *queueboxv1.RefusedMessage {
		return &queueboxv1.RefusedMessage{
			Queue: text(m.Queue), IdempotencyKey: text(m.IdempotencyKey),
			OrderingKey: text(m.OrderingKey), GroupKey: text(m.GroupKey), BatchKey: text(m.Batch.Key),
			PayloadBytes: m.PayloadBytes, CreateTime: toTime(m.CreateTime), Reason: text(m.Refusal),
		}
	})
	return resp, nil
}

func (s *adminService) RetryRefusedMessages(ctx context.Context, req *queueboxv1.RetryRefusedMessagesRequest) (*queueboxv1.RetryRefusedMessagesResponse, error) {
	n, next, err := s.admin.ResolveRefused(ctx, s.caller(ctx), admin.ResolveRequest{
		Queue: req.GetQueue(), IdempotencyKey: req.GetIdempotencyKey(), All: req.GetAll(), ResumeToken: req.GetResumeToken(),
	})
	if err != nil {
		return nil, err
	}
	return &queueboxv1.RetryRefusedMessagesResponse{MessageCount: int64(n), More: next != "", ResumeToken: next}, nil
}

func (s *adminService) DiscardRefusedMessages(ctx context.Context, req *queueboxv1.DiscardRefusedMessagesRequest) (*queueboxv1.DiscardRefusedMessagesResponse, error) {
	n, next, err := s.admin.ResolveRefused(ctx, s.caller(ctx), admin.ResolveRequest{
		Queue: req.GetQueue(), IdempotencyKey: req.GetIdempotencyKey(), All: req.GetAll(), ResumeToken: req.GetResumeToken(), Discard: true,
	})
	if err != nil {
		return nil, err
	}
	return &queueboxv1.DiscardRefusedMessagesResponse{MessageCount: int64(n), More: next != "", ResumeToken: next}, nil
}
