package grpcapi

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/storage"
)

type producerService struct {
	queueboxv1.UnimplementedProducerServiceServer
	*connections
	broker *broker.Broker
	admin  *admin.Admin
}

func (s *producerService) Enqueue(ctx context.Context, req *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
	res, err := s.broker.EnqueueOne(withTrace(ctx), s.caller(ctx), fromEnqueue(req))
	if err != nil {
		return nil, err
	}
	item := &res.Items[0]
	return &queueboxv1.EnqueueResponse{
		MessageId: wireid.Message(item.Ref), Duplicate: item.Status == storage.EnqueueDuplicate,
		State: toState(item.State), ServerTime: toTime(res.Now),
	}, nil
}

func (s *producerService) BatchEnqueue(ctx context.Context, req *queueboxv1.BatchEnqueueRequest) (*queueboxv1.BatchEnqueueResponse, error) {
	res, err := s.broker.Enqueue(withTrace(ctx), s.caller(ctx), convertAll(req.GetRequests(), fromEnqueue))
	if err != nil {
		return nil, err
	}

	now := toTime(res.Now)
	out := allocate[queueboxv1.EnqueueResponse](len(res.Items))
	for i, id := range toMessageIDs(convertAll(res.Items, func(e storage.Enqueued) storage.Ref { return e.Ref })) {
		r := out[i]
		item := &res.Items[i]
		r.MessageId = id
		r.Duplicate = item.Status == storage.EnqueueDuplicate
		r.State = toState(item.State)
		r.ServerTime = now
	}
	return &queueboxv1.BatchEnqueueResponse{Responses: out, ServerTime: now}, nil
}

func (s *producerService) Cancel(ctx context.Context, req *queueboxv1.CancelRequest) (*queueboxv1.CancelResponse, error) {
	if req.GetTarget() != nil && req.GetMessageId() == "" && req.GetIdempotencyKey() == "" {
		// Report the empty field here, because the broker cannot tell which member of the oneof the
		// client set.
		field := "idempotency_key"
		if _, ok := req.GetTarget().(*queueboxv1.CancelRequest_MessageId); ok {
			field = "message_id"
		}
		return nil, invalidField(field, "must not be empty")
	}

	res, err := s.broker.Cancel(ctx, s.caller(ctx), fromTarget(req))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.CancelResponse{State: toState(res.State), ServerTime: toTime(res.Now)}, nil
}

func (s *producerService) WaitMessage(ctx context.Context, req *queueboxv1.WaitMessageRequest) (*queueboxv1.WaitMessageResponse, error) {
	res, err := s.broker.WaitMessage(ctx, s.caller(ctx), fromTarget(req), fromMillis(req.GetWaitMs()))
	if err != nil {
		return nil, err
	}

	return &queueboxv1.WaitMessageResponse{
		MessageId:  toOptionalID(res.Ref),
		Finished:   res.Finished(),
		State:      toState(res.State),
		Result:     res.Result,
		DeadReason: queueboxv1.DeadReason(res.DeadReason),
		ReasonCode: res.ReasonCode,
		LastError:  res.LastError,
		ServerTime: toTime(res.Now),
		ReplacedBy: toOptionalID(res.ReplacedBy),
		Progress:   res.Progress,
		Attempt:    res.Attempt,
		CreateTime: toTime(res.CreateTime),
		ClaimTime:  toTime(res.ClaimTime),
		FinishTime: toTime(res.FinishTime),
		Refused:    res.Refused,
	}, nil
}

func (s *producerService) DeclareQueue(ctx context.Context, req *queueboxv1.DeclareQueueRequest) (*queueboxv1.DeclareQueueResponse, error) {
	declare := s.admin.DeclareQueue
	if req.GetDeferToWorkers() {
		declare = s.admin.DeclareQueueDeferring
	}

	res, err := declare(ctx, s.caller(ctx), req.GetQueue(), fromDeclaration(req))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.DeclareQueueResponse{
		Applied: res.Applied,
		Differences: convertAll(res.Differences, func(d api.Difference) *queueboxv1.SettingDifference {
			return &queueboxv1.SettingDifference{Field: d.Field, Declared: d.Declared, Stored: d.Stored}
		}),
	}, nil
}
