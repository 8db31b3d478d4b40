package grpcapi

import (
	"context"
	"slices"
	"strconv"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/schedule"
)

// These list the broker's names for the values of ScheduleMissed and ScheduleOverlap, by number.
func missedNames() []string  { return []string{"", "latest", "all"} }
func overlapNames() []string { return []string{"", "allow", "wait", "skip"} }

// enumName keeps an unknown number, so that the broker rejects it.
func enumName(names []string, n int) string {
	if n < 0 || n >= len(names) {
		return strconv.Itoa(n)
	}
	return names[n]
}

func fromSchedule(s *queueboxv1.Schedule) schedule.Spec {
	return schedule.Spec{
		Queue: s.GetQueue(), Name: s.GetName(), Cron: s.GetCron(), TimeZone: s.GetTimeZone(), Every: fromMillis(s.GetEveryMs()),
		CatchUp: fromMillis(s.GetCatchUpMs()), Missed: enumName(missedNames(), int(s.GetMissed())), Overlap: enumName(overlapNames(), int(s.GetOverlap())),
		Payload: s.GetPayload(), ContentType: s.GetContentType(), Attributes: s.GetAttributes(), GroupKey: s.GetGroupKey(),
		StartPaused: s.GetPaused(),
	}
}

func toSchedule(s schedule.Schedule) *queueboxv1.Schedule {
	return &queueboxv1.Schedule{
		Queue: s.Queue, Name: s.Name, Cron: s.Cron, TimeZone: s.TimeZone, EveryMs: s.Every.Milliseconds(), CatchUpMs: s.CatchUp.Milliseconds(),
		Missed: queueboxv1.ScheduleMissed(slices.Index(missedNames(), s.Missed)), Overlap: queueboxv1.ScheduleOverlap(slices.Index(overlapNames(), s.Overlap)),
		Payload: s.Payload, ContentType: s.ContentType, Attributes: s.Attributes, GroupKey: s.GroupKey,
		Timing: s.Timing, NextRunTime: toTime(s.NextRun), Paused: s.Paused, ReadOnly: s.ReadOnly, LastError: s.LastError,
		Owner: s.Owner, Suspended: s.Suspended,
	}
}

func (s *adminService) ListSchedules(ctx context.Context, req *queueboxv1.ListSchedulesRequest) (*queueboxv1.ListSchedulesResponse, error) {
	page, token, err := s.scheduler.ListSchedules(ctx, s.caller(ctx), req.GetQueue(), api.Page{Size: int(req.GetPageSize()), Token: req.GetPageToken()})
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ListSchedulesResponse{Schedules: convertAll(page, toSchedule), NextPageToken: token}, nil
}

func (s *adminService) GetSchedule(ctx context.Context, req *queueboxv1.GetScheduleRequest) (*queueboxv1.GetScheduleResponse, error) {
	if req.GetIncludePayload() {
		if err := s.shares.WaitToRead(ctx, principalOf(ctx), "GetSchedule"); err != nil {
			return nil, err
		}
	}

	out, err := s.scheduler.GetSchedule(ctx, s.caller(ctx), req.GetQueue(), req.GetName(), req.GetIncludePayload())
	if err != nil {
		return nil, err
	}
	return &queueboxv1.GetScheduleResponse{Schedule: toSchedule(out)}, nil
}

func (s *adminService) PutSchedule(ctx context.Context, req *queueboxv1.PutScheduleRequest) (*queueboxv1.PutScheduleResponse, error) {
	out, err := s.scheduler.PutSchedule(ctx, s.caller(ctx), fromSchedule(req.GetSchedule()))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.PutScheduleResponse{Schedule: toSchedule(out)}, nil
}

func (s *adminService) DeleteSchedule(ctx context.Context, req *queueboxv1.DeleteScheduleRequest) (*queueboxv1.DeleteScheduleResponse, error) {
	out, err := s.scheduler.DeleteSchedule(ctx, s.caller(ctx), req.GetQueue(), req.GetName())
	if err != nil {
		return nil, err
	}
	return &queueboxv1.DeleteScheduleResponse{Schedule: toSchedule(out)}, nil
}

func (s *adminService) PauseSchedule(ctx context.Context, req *queueboxv1.PauseScheduleRequest) (*queueboxv1.PauseScheduleResponse, error) {
	out, err := s.scheduler.SetSchedulePaused(ctx, s.caller(ctx), req.GetQueue(), req.GetName(), true)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.PauseScheduleResponse{Schedule: toSchedule(out)}, nil
}

func (s *adminService) ResumeSchedule(ctx context.Context, req *queueboxv1.ResumeScheduleRequest) (*queueboxv1.ResumeScheduleResponse, error) {
	out, err := s.scheduler.SetSchedulePaused(ctx, s.caller(ctx), req.GetQueue(), req.GetName(), false)
	if err != nil {
		return nil, err
	}
	return &queueboxv1.ResumeScheduleResponse{Schedule: toSchedule(out)}, nil
}

func (s *adminService) RunSchedule(ctx context.Context, req *queueboxv1.RunScheduleRequest) (*queueboxv1.RunScheduleResponse, error) {
	out, err := s.scheduler.RunSchedule(ctx, s.caller(ctx), req.GetQueue(), req.GetName(), req.GetIdempotencyKey())
	if err != nil {
		return nil, err
	}
	return &queueboxv1.RunScheduleResponse{MessageId: out}, nil
}

func (s *adminService) PreviewSchedule(ctx context.Context, req *queueboxv1.PreviewScheduleRequest) (*queueboxv1.PreviewScheduleResponse, error) {
	out, err := s.scheduler.PreviewSchedule(ctx, s.caller(ctx), fromSchedule(req.GetSchedule()), int(req.GetCount()))
	if err != nil {
		return nil, err
	}
	return &queueboxv1.PreviewScheduleResponse{RunTimes: convertAll(out, toTime)}, nil
}
