package grpcapi

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

type replayFunc = func(context.Context, access.Caller, api.RejectedReplay) (api.RejectedReplayResult, error)

func (s *adminService) CountMessages(ctx context.Context, req *queueboxv1.CountMessagesRequest) (*queueboxv1.CountMessagesResponse, error) {
	r, err := fromRun(req)
	if err != nil {
		return nil, err
	}
	res, err := s.admin.Count(ctx, s.caller(ctx), r)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.CountMessagesResponse{MessageCount: res.Count, More: res.More, ResumeToken: res.ResumeToken, Report: toReport(r.Queue, &res.Report)}, nil
}

func (s *adminService) ListErrorGroups(ctx context.Context, req *queueboxv1.ListErrorGroupsRequest) (*queueboxv1.ListErrorGroupsResponse, error) {
	r, err := fromRun(req)
	if err != nil {
		return nil, err
	}
	res, err := s.admin.ErrorGroups(ctx, s.caller(ctx), r)
	if err != nil {
		return nil, err
	}
	groups := convertAll(res.Groups, toErrorGroup)
	return &queueboxv1.ListErrorGroupsResponse{Groups: groups, More: res.More, ResumeToken: res.ResumeToken, Report: toReport(r.Queue, &res.Report)}, nil
}

func (s *adminService) ExportMessages(ctx context.Context, req *queueboxv1.ExportMessagesRequest) (*queueboxv1.ExportMessagesResponse, error) {
	if err := s.shares.WaitToRead(ctx, principalOf(ctx), "ExportMessages"); err != nil {
		return nil, err
	}

	r, err := fromRun(req)
	if err != nil {
		return nil, err
	}

	res, err := s.admin.Export(ctx, s.caller(ctx), r)
	if err != nil {
		return nil, err
	}
	ms := convertAll(res.Messages, func(m storage.Message) *queueboxv1.Message { return toWholeMessage(r.Queue, &m) })
	return &queueboxv1.ExportMessagesResponse{Messages: ms, More: res.More, ResumeToken: res.ResumeToken, Report: toReport(r.Queue, &res.Report)}, nil
}

func (s *adminService) RedriveMessages(ctx context.Context, req *queueboxv1.RedriveMessagesRequest) (*queueboxv1.RedriveMessagesResponse, error) {
	r, err := fromChange(req)
	if err != nil {
		return nil, err
	}
	res, err := s.admin.Redrive(ctx, s.caller(ctx), admin.RedriveRequest{BulkRequest: r, MaxAttempts: req.GetMaxAttempts(), Spread: fromMillis(req.GetSpreadMs())})
	if err != nil {
		return nil, err
	}
	return &queueboxv1.RedriveMessagesResponse{MessageCount: res.Count, More: res.More, ResumeToken: res.ResumeToken, Report: toReport(r.Queue, &res.Report)}, nil
}

func (s *adminService) RescheduleMessages(ctx context.Context, req *queueboxv1.RescheduleMessagesRequest) (*queueboxv1.RescheduleMessagesResponse, error) {
	r, err := fromChange(req)
	if err != nil {
		return nil, err
	}

	res, err := s.admin.Reschedule(ctx, s.caller(ctx), admin.RescheduleRequest{
		BulkRequest:   r,
		Delay:         fromMillis(req.GetDelayMs()),
		AvailableTime: fromTime(req.GetAvailableTime()),
		AllowEarlier:  req.GetAllowEarlier(),
	})
	if err != nil {
		return nil, err
	}

	return &queueboxv1.RescheduleMessagesResponse{
		MessageCount:  res.Count,
		More:          res.More,
		AvailableTime: toTime(res.AvailableTime),
		ResumeToken:   res.ResumeToken,
		Report:        toReport(r.Queue, &res.Report),
	}, nil
}

func (s *adminService) PurgeMessages(ctx context.Context, req *queueboxv1.PurgeMessagesRequest) (*queueboxv1.PurgeMessagesResponse, error) {
	r, err := fromChange(req)
	if err != nil {
		return nil, err
	}
	res, err := s.admin.Purge(ctx, s.caller(ctx), r)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.PurgeMessagesResponse{MessageCount: res.Count, More: res.More, ResumeToken: res.ResumeToken, Report: toReport(r.Queue, &res.Report)}, nil
}

func (s *adminService) CancelMessages(ctx context.Context, req *queueboxv1.CancelMessagesRequest) (*queueboxv1.CancelMessagesResponse, error) {
	r, err := fromChange(req)
	if err != nil {
		return nil, err
	}
	res, err := s.admin.CancelMessages(ctx, s.caller(ctx), r)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.CancelMessagesResponse{MessageCount: res.Count, More: res.More, ResumeToken: res.ResumeToken, Report: toReport(r.Queue, &res.Report)}, nil
}

func (s *adminService) ReplayMessages(ctx context.Context, req *queueboxv1.ReplayMessagesRequest) (*queueboxv1.ReplayMessagesResponse, error) {
	r, err := fromChange(req)
	if err != nil {
		return nil, err
	}
	res, err := s.admin.Replay(ctx, s.caller(ctx), r)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ReplayMessagesResponse{MessageCount: res.Count, More: res.More, ResumeToken: res.ResumeToken, Report: toReport(r.Queue, &res.Report)}, nil
}

func (s *adminService) ReplayRejectedEvents(ctx context.Context, req *queueboxv1.ReplayRejectedEventsRequest) (*queueboxv1.ReplayRejectedEventsResponse, error) {
	res, err := s.replayRejected(ctx, s.caller(ctx), api.RejectedReplay{
		Queue:       req.GetQueue(),
		MaxMessages: int64(req.GetMaxMessages()),
		DryRun:      req.GetDryRun(),
		ResumeToken: req.GetResumeToken(),
	})
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ReplayRejectedEventsResponse{MessageCount: res.Count, More: res.More, ResumeToken: res.ResumeToken, Outcomes: res.Outcomes}, nil
}

// runRequest has the fields common to the requests of all bulk operations (runs). changeRequest
// adds those of the operations that change messages.
type (
	runRequest interface {
		GetQueue() string
		GetFilter() *queueboxv1.MessageFilter
		GetResumeToken() string
	}
	changeRequest interface {
		runRequest
		GetAll() bool
		GetMaxMessages() int32
		GetDryRun() bool
	}
)

func fromRun(req runRequest) (admin.BulkRequest, error) {
	filter, err := fromFilter(req.GetFilter())
	return admin.BulkRequest{Queue: req.GetQueue(), Filter: filter, ResumeToken: req.GetResumeToken()}, err
}

func fromChange(req changeRequest) (admin.BulkRequest, error) {
	r, err := fromRun(req)
	r.All = req.GetAll()
	r.MaxMessages = int64(req.GetMaxMessages())
	r.DryRun = req.GetDryRun()
	return r, err
}

// fromFilter refuses a text condition that is present but empty, which an api.Filter would treat
// as absent (M2).
func fromFilter(f *queueboxv1.MessageFilter) (api.Filter, error) {
	m := f.ProtoReflect()
	fields := m.Descriptor().Fields()
	for i := range fields.Len() {
		field := fields.Get(i)
		if m.Has(field) && m.Get(field).Interface() == "" {
			return api.Filter{}, invalidField("filter."+string(field.Name()), "is empty; give it a value or omit it")
		}
	}

	return api.Filter{
		States:          convertAll(f.GetStates(), fromState),
		Statuses:        convertAll(f.GetStatuses(), fromEnum[storage.Status]),
		OrderingKey:     f.GetOrderingKey(),
		GroupKey:        f.GetGroupKey(),
		BatchKey:        f.GetBatchKey(),
		BatchQueue:      f.GetBatchQueue(),
		AfterBatch:      f.GetAfterBatch(),
		Task:            f.GetTask(),
		DeadReasons:     convertAll(f.GetDeadReasons(), fromEnum[storage.DeadReason]),
		ReasonCodes:     f.GetReasonCodes(),
		ErrorContains:   f.GetErrorContains(),
		ErrorGroup:      f.GetErrorGroup(),
		WorkerID:        f.GetWorkerId(),
		MinCreateTime:   fromTime(f.GetMinCreateTime()),
		MaxCreateTime:   fromTime(f.GetMaxCreateTime()),
		MinFinishTime:   fromTime(f.GetMinFinishTime()),
		MaxFinishTime:   fromTime(f.GetMaxFinishTime()),
		MessageIDs:      f.GetMessageIds(),
		Attributes:      f.GetAttributes(),
		PayloadContains: f.GetPayloadContains(),
		Search:          f.GetSearch(),
		SearchPayload:   f.GetSearchPayload(),
	}, nil
}

func toReport(queue string, r *admin.Report) *queueboxv1.RunReport {
	return &queueboxv1.RunReport{
		MessageCount: r.Count,
		Skipped: convertAll(r.Skipped, func(k admin.Skipped) *queueboxv1.SkippedMessages {
			return &queueboxv1.SkippedMessages{Reason: queueboxv1.SkipReason(k.Reason), MessageCount: k.Count, MessageIds: k.MessageIDs}
		}),
		FractionDone: r.FractionDone,
		Sample:       convertAll(r.Sample, func(m storage.Message) *queueboxv1.Message { return toMessage(queue, &m) }),
		LimitReached: r.LimitReached,
	}
}

func toErrorGroup(g admin.ErrorGroup) *queueboxv1.ErrorGroup {
	return &queueboxv1.ErrorGroup{
		ErrorGroup:       g.ID(),
		Task:             g.Task,
		DeadReason:       queueboxv1.DeadReason(g.Reason),
		ReasonCode:       g.Code,
		Pattern:          g.Pattern,
		MessageCount:     g.Count,
		LatestMessageId:  g.LatestID,
		LatestFinishTime: toTime(g.Latest),
		LatestError:      g.LatestError,
	}
}
