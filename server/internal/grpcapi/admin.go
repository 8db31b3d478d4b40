package grpcapi

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/storage"
)

type adminService struct {
	queueboxv1.UnimplementedAdminServiceServer
	*connections
	access         *access.Control
	broker         *broker.Broker
	admin          *admin.Admin
	scheduler      *schedule.Scheduler
	diagnoser      *diagnosis.Diagnoser
	replayRejected replayFunc
	shares         *shares
}

func (s *adminService) CreateQueue(ctx context.Context, req *queueboxv1.CreateQueueRequest) (*queueboxv1.CreateQueueResponse, error) {
	q, err := s.admin.CreateQueue(ctx, s.caller(ctx), fromQueue(req.GetQueue()))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.CreateQueueResponse{Queue: toQueue(q)}, nil
}

func (s *adminService) GetQueue(ctx context.Context, req *queueboxv1.GetQueueRequest) (*queueboxv1.GetQueueResponse, error) {
	q, err := s.admin.GetQueue(ctx, s.caller(ctx), req.GetQueue())
	if err != nil {
		return nil, err
	}
	return &queueboxv1.GetQueueResponse{Queue: toQueue(q)}, nil
}

func (s *adminService) UpdateQueue(ctx context.Context, req *queueboxv1.UpdateQueueRequest) (*queueboxv1.UpdateQueueResponse, error) {
	q, err := s.admin.UpdateQueue(ctx, s.caller(ctx), fromQueue(req.GetQueue()), req.GetResetSettings()...)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.UpdateQueueResponse{Queue: toQueue(q)}, nil
}

func (s *adminService) PauseQueue(ctx context.Context, req *queueboxv1.PauseQueueRequest) (*queueboxv1.PauseQueueResponse, error) {
	q, err := s.admin.SetPaused(ctx, s.caller(ctx), req.GetQueue(), true)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.PauseQueueResponse{Queue: toQueue(q)}, nil
}

func (s *adminService) DeleteQueue(ctx context.Context, req *queueboxv1.DeleteQueueRequest) (*queueboxv1.DeleteQueueResponse, error) {
	q, err := s.admin.DeleteQueue(ctx, s.caller(ctx), req.GetQueue(), req.GetEtag(), req.GetForce())
	if err != nil {
		return nil, err
	}
	return &queueboxv1.DeleteQueueResponse{Queue: toQueue(q)}, nil
}

func (s *adminService) ResumeQueue(ctx context.Context, req *queueboxv1.ResumeQueueRequest) (*queueboxv1.ResumeQueueResponse, error) {
	q, err := s.admin.SetPaused(ctx, s.caller(ctx), req.GetQueue(), false)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ResumeQueueResponse{Queue: toQueue(q)}, nil
}

func (s *adminService) ListQueues(ctx context.Context, req *queueboxv1.ListQueuesRequest) (*queueboxv1.ListQueuesResponse, error) {
	qs, next, err := s.admin.ListQueues(ctx, s.caller(ctx), api.Page{Size: int(req.GetPageSize()), Token: req.GetPageToken()})
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ListQueuesResponse{Queues: convertAll(qs, toQueue), NextPageToken: next}, nil
}

func (s *adminService) GetQueueStats(ctx context.Context, req *queueboxv1.GetQueueStatsRequest) (*queueboxv1.GetQueueStatsResponse, error) {
	st, err := s.admin.QueueStats(ctx, s.caller(ctx), req.GetQueue())
	if err != nil {
		return nil, err
	}

	resp := &queueboxv1.GetQueueStatsResponse{
		ReadyCount: st.Ready, DelayedCount: st.Delayed(), BlockedCount: st.Blocked, LeasedCount: st.Running,
		ScheduledCount: st.Scheduled, RetryingCount: st.Retrying, Demand: st.Demand,
		LeaseExpiredCount: st.LeaseExpired, CompletedCount: st.Completed, DeadCount: st.Dead,
		WaitingClaims: int32(st.WaitingClaims), ServerTime: toTime(st.Now), AsOfTime: toTime(st.AsOf), Paused: st.Paused,
		IncomingCount:    st.Incoming,
		LongestAttemptMs: st.Age(st.OldestClaim).Milliseconds(),
		OldestReadyAgeMs: st.Age(st.OldestReady).Milliseconds(),
		OldestDueAgeMs:   st.Age(st.OldestDue()).Milliseconds(),
	}
	for _, status := range storage.Statuses() {
		if st.Estimated.Has(status) {
			resp.EstimatedStatuses = append(resp.EstimatedStatuses, queueboxv1.MessageStatus(status))
		}
	}
	return resp, nil
}

func (s *adminService) GetMessage(ctx context.Context, req *queueboxv1.GetMessageRequest) (*queueboxv1.GetMessageResponse, error) {
	if req.GetIncludePayload() {
		if err := s.shares.WaitToRead(ctx, principalOf(ctx), "GetMessage"); err != nil {
			return nil, err
		}
	}

	m, err := s.admin.GetMessage(ctx, s.caller(ctx), admin.GetRequest{Target: fromTarget(req), IncludePayload: req.GetIncludePayload()})
	if err != nil {
		return nil, err
	}
	return &queueboxv1.GetMessageResponse{Message: toWholeMessage(req.GetQueue(), &m)}, nil
}

func (s *adminService) ListMessages(ctx context.Context, req *queueboxv1.ListMessagesRequest) (*queueboxv1.ListMessagesResponse, error) {
	if req.GetIncludePayload() {
		if err := s.shares.WaitToRead(ctx, principalOf(ctx), "ListMessages"); err != nil {
			return nil, err
		}
	}

	filter, err := fromFilter(req.GetFilter())
	if err != nil {
		return nil, err
	}

	ms, next, err := s.admin.ListMessages(ctx, s.caller(ctx), admin.ListRequest{
		Queue: req.GetQueue(), Filter: filter, IncludePayload: req.GetIncludePayload(), IncludePreview: req.GetIncludePreview(),
		Page: api.Page{Size: int(req.GetPageSize()), Token: req.GetPageToken()},
	})
	if err != nil {
		return nil, err
	}

	out := convertAll(ms, func(m storage.Message) *queueboxv1.Message { return toMessage(req.GetQueue(), &m) })
	return &queueboxv1.ListMessagesResponse{Messages: out, NextPageToken: next}, nil
}

func (s *adminService) ExplainMessage(ctx context.Context, req *queueboxv1.ExplainMessageRequest) (*queueboxv1.ExplainMessageResponse, error) {
	x, err := s.diagnoser.ExplainMessage(ctx, s.caller(ctx), fromTarget(req))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ExplainMessageResponse{
		Claimable: x.Claimable, Blockers: x.Blockers, BlockingMessageId: x.BlockingMessageID,
		EarliestClaimTime: toTime(x.EarliestClaim), MessagesAhead: x.Ahead,
	}, nil
}

func (s *adminService) RevokeClaim(ctx context.Context, req *queueboxv1.RevokeClaimRequest) (*queueboxv1.RevokeClaimResponse, error) {
	m, err := s.broker.RevokeClaim(ctx, s.caller(ctx), req.GetQueue(), req.GetMessageId(), fromTime(req.GetClaimTime()), req.GetRefundAttempt())
	if err != nil {
		return nil, err
	}
	return &queueboxv1.RevokeClaimResponse{Message: toMessage(req.GetQueue(), &m)}, nil
}

func (s *adminService) GetServerInfo(ctx context.Context, _ *queueboxv1.GetServerInfoRequest) (*queueboxv1.GetServerInfoResponse, error) {
	info, err := s.admin.Info(ctx, s.caller(ctx))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.GetServerInfoResponse{
		Version: info.Version, Storage: info.Storage, MaxPayloadBytes: info.MaxPayloadBytes, MaxWaitMs: info.MaxWait.Milliseconds(),
		MaxClaimMessages: api.MaxClaimMessages, MaxBatchItems: api.MaxBatchItems, ServerTime: toTime(info.Now),
	}, nil
}

func (s *adminService) WhoAmI(ctx context.Context, _ *queueboxv1.WhoAmIRequest) (*queueboxv1.WhoAmIResponse, error) {
	p, err := s.access.WhoAmI(ctx, s.caller(ctx))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.WhoAmIResponse{
		Principal: p.Name, CredentialId: p.Credential, Grants: convertAll(p.Grants, auth.Grant.String), ExpireTime: toTime(p.Expires),
		Limits: &queueboxv1.PrincipalLimits{
			Rate: p.Limits.Rate, Waiters: int64(p.Limits.Waiters), Streams: int64(p.Limits.Streams),
			Queues: int64(p.Limits.Queues), Messages: int64(p.Limits.Messages),
		},
	}, nil
}

//nolint:revive // the name is generated
func (s *adminService) GetTransactionSql(ctx context.Context, req *queueboxv1.GetTransactionSqlRequest) (*queueboxv1.GetTransactionSqlResponse, error) {
	res, dialect, err := s.admin.TransactionSQL(ctx, s.caller(ctx), req.GetQueue())
	if err != nil {
		return nil, err
	}

	resp := &queueboxv1.GetTransactionSqlResponse{ContractVersion: int32(res.Version), Dialect: dialect}
	for _, st := range res.Statements {
		resp.Statements = append(resp.Statements, &queueboxv1.TransactionSql{Name: st.Name, Sql: st.SQL, Parameters: st.Parameters})
	}
	return resp, nil
}

// targetRequest is a request that names a message by id or idempotency key.
type targetRequest interface {
	GetQueue() string
	GetMessageId() string
	GetIdempotencyKey() string
}

func fromTarget(req targetRequest) api.Target {
	return api.Target{Queue: req.GetQueue(), MessageID: req.GetMessageId(), IdempotencyKey: req.GetIdempotencyKey()}
}
