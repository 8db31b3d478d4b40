package grpcapi

import (
	"context"

	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/storage"
)

type workerService struct {
	queueboxv1.UnimplementedWorkerServiceServer
	*connections
	broker *broker.Broker
	errors *errorMapper
}

func (s *workerService) Claim(ctx context.Context, req *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
	res, err := s.broker.Claim(ctx, s.caller(ctx), broker.ClaimRequest{
		Queue: req.GetQueue(), Lease: fromMillis(req.GetLeaseMs()), Wait: fromMillis(req.GetWaitMs()),
		MaxMessages: int(req.GetMaxMessages()), MaxBytes: req.GetMaxBytes(), WorkerID: req.GetWorkerId(), ClaimID: req.GetClaimId(),
	})
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ClaimResponse{
		Messages: toClaims(&res), Replayed: res.Replayed, EmptyReason: queueboxv1.EmptyReason(res.Empty), ServerTime: toTime(res.Now),
	}, nil
}

func (s *workerService) Renew(ctx context.Context, req *queueboxv1.RenewRequest) (*queueboxv1.RenewResponse, error) {
	res, err := s.broker.Renew(ctx, s.caller(ctx), req.GetQueue(), []broker.Renewal{{
		Claim: fromClaim(req), Lease: fromMillis(req.GetLeaseMs()), Checkpoint: fromCheckpoint(req),
	}})
	if err != nil {
		return nil, err
	}
	if err := res.Items[0].Err; err != nil {
		return nil, err
	}
	return toRenewed(&res.Items[0], toTime(res.Now)), nil
}

func (s *workerService) BatchRenew(ctx context.Context, req *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
	res, err := s.broker.Renew(ctx, s.caller(ctx), req.GetQueue(), convertAll(req.GetItems(), fromRenewal))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.BatchRenewResponse{Results: s.toRenewResults(ctx, res), ServerTime: toTime(res.Now)}, nil
}

func (s *workerService) Complete(ctx context.Context, req *queueboxv1.CompleteRequest) (*queueboxv1.CompleteResponse, error) {
	res, now, err := s.broker.SettleOne(withTrace(ctx), s.caller(ctx), fromComplete(req))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.CompleteResponse{
		AlreadySettled: res.Status == storage.ItemAlreadySettled, CompleteTime: toTime(res.SettleTime),
		FollowUpMessageIds: toMessageIDs(res.FollowUps), ServerTime: toTime(now),
	}, nil
}

func (s *workerService) Retry(ctx context.Context, req *queueboxv1.RetryRequest) (*queueboxv1.RetryResponse, error) {
	res, now, err := s.broker.SettleOne(ctx, s.caller(ctx), fromRetry(req))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.RetryResponse{
		AlreadySettled: res.Status == storage.ItemAlreadySettled, Outcome: queueboxv1.SettleOutcome(res.Outcome),
		AvailableTime: toTime(res.AvailableTime), ServerTime: toTime(now),
	}, nil
}

func (s *workerService) DeadLetter(ctx context.Context, req *queueboxv1.DeadLetterRequest) (*queueboxv1.DeadLetterResponse, error) {
	res, now, err := s.broker.SettleOne(ctx, s.caller(ctx), fromDeadLetter(req))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.DeadLetterResponse{AlreadySettled: res.Status == storage.ItemAlreadySettled, ServerTime: toTime(now)}, nil
}

func (s *workerService) Release(ctx context.Context, req *queueboxv1.ReleaseRequest) (*queueboxv1.ReleaseResponse, error) {
	res, now, err := s.broker.SettleOne(ctx, s.caller(ctx), fromRelease(req))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ReleaseResponse{
		AlreadySettled: res.Status == storage.ItemAlreadySettled, Outcome: queueboxv1.SettleOutcome(res.Outcome),
		AvailableTime: toTime(res.AvailableTime), ServerTime: toTime(now),
	}, nil
}

func (s *workerService) BatchSettle(ctx context.Context, req *queueboxv1.BatchSettleRequest) (*queueboxv1.BatchSettleResponse, error) {
	res, err := s.broker.Settle(withTrace(ctx), s.caller(ctx), convertAll(req.GetItems(), fromSettleItem))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.BatchSettleResponse{Results: s.toSettleResults(ctx, res.Items), ServerTime: toTime(res.Now)}, nil
}

type claimFields interface {
	GetMessageId() string
	GetClaimToken() string
}

func fromClaim(r claimFields) api.ClaimRef {
	return api.ClaimRef{MessageID: r.GetMessageId(), Token: r.GetClaimToken()}
}

// fromCheckpoint relies on protobuf to decode an optional bytes field that is set but empty as an
// empty slice that is not nil.
func fromCheckpoint(r *queueboxv1.RenewRequest) storage.Checkpoint {
	return storage.Checkpoint{
		Data: r.GetCheckpoint(), HasData: r.GetCheckpoint() != nil, Sequence: r.GetCheckpointSequence(),
		Progress: r.GetProgress(), HasProgress: r.Progress != nil,
	}
}

func fromRenewal(r *queueboxv1.RenewItem) broker.Renewal {
	return broker.Renewal{Claim: fromClaim(r), Lease: fromMillis(r.GetLeaseMs())}
}

func fromComplete(r *queueboxv1.CompleteRequest) broker.Settlement {
	return broker.Settlement{
		Action: storage.ActionComplete, Queue: r.GetQueue(), Claim: fromClaim(r),
		Result: r.GetResult(), ResultError: r.GetResultError(), FollowUps: convertAll(r.GetFollowUps(), fromEnqueue),
	}
}

func fromRetry(r *queueboxv1.RetryRequest) broker.Settlement {
	return broker.Settlement{
		Action: storage.ActionRetry, Queue: r.GetQueue(), Claim: fromClaim(r),
		Delay: fromMillis(r.GetDelayMs()), HasDelay: r.DelayMs != nil,
		ReasonCode: r.GetReasonCode(), Error: r.GetError(),
	}
}

func fromDeadLetter(r *queueboxv1.DeadLetterRequest) broker.Settlement {
	return broker.Settlement{
		Action: storage.ActionDeadLetter, Queue: r.GetQueue(), Claim: fromClaim(r),
		ReasonCode: r.GetReasonCode(), Error: r.GetError(),
	}
}

func fromRelease(r *queueboxv1.ReleaseRequest) broker.Settlement {
	return broker.Settlement{
		Action: storage.ActionRelease, Queue: r.GetQueue(), Claim: fromClaim(r),
		Delay: fromMillis(r.GetDelayMs()), UnhandledError: r.GetUnhandledError(),
	}
}

func fromSettleItem(item *queueboxv1.SettleItem) broker.Settlement {
	switch x := item.GetAction().(type) {
	case *queueboxv1.SettleItem_Complete:
		return fromComplete(x.Complete)
	case *queueboxv1.SettleItem_Retry:
		return fromRetry(x.Retry)
	case *queueboxv1.SettleItem_DeadLetter:
		return fromDeadLetter(x.DeadLetter)
	case *queueboxv1.SettleItem_Release:
		return fromRelease(x.Release)
	}
	return broker.Settlement{}
}

func toRenewed(r *broker.Renewed, now *timestamppb.Timestamp) *queueboxv1.RenewResponse {
	return &queueboxv1.RenewResponse{
		LeaseExpireTime: toTime(r.LeaseEnd), LeaseRemainingMs: r.Remaining().Milliseconds(), CancelRequested: r.CancelRequested,
		LeaseCapped: r.Capped, ServerTime: now,
	}
}

func (s *workerService) toRenewResults(ctx context.Context, res broker.RenewResult) []*queueboxv1.RenewResult {
	out := allocate[queueboxv1.RenewResult](len(res.Items))
	now := toTime(res.Now)
	failures := itemErrors{mapper: s.errors}
	for i, r := range out {
		item := &res.Items[i]
		r.MessageId = item.Claim.MessageID
		r.ClaimToken = item.Claim.Token
		if item.Err != nil {
			r.Outcome = &queueboxv1.RenewResult_Error{Error: failures.convert(ctx, item.Err)}
		} else {
			r.Outcome = &queueboxv1.RenewResult_Renewed{Renewed: toRenewed(item, now)}
		}
	}
	return out
}

func (s *workerService) toSettleResults(ctx context.Context, items []broker.Settled) []*queueboxv1.SettleResult {
	out := allocate[queueboxv1.SettleResult](len(items))
	failures := itemErrors{mapper: s.errors}
	var times timeCache
	for i, r := range out {
		item := &items[i]
		r.MessageId = item.Claim.MessageID
		r.ClaimToken = item.Claim.Token
		if item.Err != nil {
			r.Error = failures.convert(ctx, item.Err)
			continue
		}

		r.Outcome = queueboxv1.SettleOutcome(item.Outcome)
		r.AlreadySettled = item.Status == storage.ItemAlreadySettled
		switch item.Outcome {
		case storage.OutcomeRetried, storage.OutcomeReleased:
			r.AvailableTime = times.convert(item.AvailableTime)
		case storage.OutcomeCompleted:
			r.CompleteTime = times.convert(item.SettleTime)
			r.FollowUpMessageIds = toMessageIDs(item.FollowUps)
		default:
		}
	}
	return out
}
