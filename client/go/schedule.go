package queuebox

import (
	"cmp"
	"context"
	"errors"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// Schedule enqueues a message at each of a series of times, called ticks.
type Schedule struct {
	// Name identifies the schedule within its queue. At most 200 bytes.
	Name string
	// Cron is a five-field cron expression, or a descriptor such as "@daily". It is evaluated in
	// TimeZone, an IANA name whose default is UTC.
	Cron, TimeZone string
	// Every is the interval between ticks, a whole number of seconds. Set either Cron or Every.
	Every time.Duration
	// Attributes are the headers of each message.
	Attributes map[string]string
	// GroupKey is the group of each message.
	GroupKey string
	// CatchUp is how late a tick may be enqueued, from 1 minute to 366 days. Zero means 10 minutes.
	CatchUp time.Duration
	// AllMissed enqueues every late tick within CatchUp, instead of only the latest.
	AllMissed bool
	// Overlap says what happens at a tick if an earlier message is unfinished.
	Overlap Overlap

	// The server sets the fields below, and ignores them in requests.

	// NextRunTime is the time of the next tick, or zero while the schedule is paused or suspended.
	NextRunTime time.Time
	// Paused reports that [Queue.PauseSchedule] has stopped the schedule.
	Paused bool
	// ReadOnly reports that the server's configuration file defines the schedule.
	ReadOnly bool
	// LastError says why the schedule is suspended or its latest tick could not be enqueued, if so.
	LastError string
	// Owner is the principal that last stored the schedule, if any.
	Owner string
	// Suspended reports that the schedule does not run because Owner has lost the producer role.
	Suspended bool
}

// Overlap says whether the messages of a [Schedule] may run at the same time.
type Overlap int32

const (
	// OverlapAllow lets them run at the same time. It is the default.
	OverlapAllow Overlap = 0
	// OverlapWait makes a message wait until the earlier ones have finished.
	OverlapWait = Overlap(queueboxv1.ScheduleOverlap_SCHEDULE_OVERLAP_WAIT)
	// OverlapSkip omits a tick if an earlier message is unfinished.
	OverlapSkip = Overlap(queueboxv1.ScheduleOverlap_SCHEDULE_OVERLAP_SKIP)
)

func (s *Schedule) request(queue string) *queueboxv1.Schedule {
	r := &queueboxv1.Schedule{
		Queue: queue, Name: s.Name, Cron: s.Cron, TimeZone: s.TimeZone, EveryMs: milliseconds(s.Every), GroupKey: s.GroupKey,
		CatchUpMs: milliseconds(s.CatchUp), Overlap: queueboxv1.ScheduleOverlap(s.Overlap),
	}
	if s.AllMissed {
		r.Missed = queueboxv1.ScheduleMissed_SCHEDULE_MISSED_ALL
	}
	return r
}

func scheduleOf(r *queueboxv1.Schedule) Schedule {
	s := Schedule{
		Name: r.GetName(), Cron: r.GetCron(), TimeZone: r.GetTimeZone(), Every: time.Duration(r.GetEveryMs()) * time.Millisecond,
		Attributes: r.GetAttributes(), GroupKey: r.GetGroupKey(), CatchUp: time.Duration(r.GetCatchUpMs()) * time.Millisecond,
		AllMissed:   r.GetMissed() == queueboxv1.ScheduleMissed_SCHEDULE_MISSED_ALL,
		NextRunTime: timeOf(r.GetNextRunTime()), Paused: r.GetPaused(), ReadOnly: r.GetReadOnly(), LastError: r.GetLastError(),
		Owner: r.GetOwner(), Suspended: r.GetSuspended(),
	}
	if r.GetOverlap() != queueboxv1.ScheduleOverlap_SCHEDULE_OVERLAP_ALLOW {
		s.Overlap = Overlap(r.GetOverlap())
	}
	return s
}

// PutSchedule stores a schedule that enqueues data, at most 64 KiB, at each tick. It replaces the
// definition of a schedule with the same name, so an application can call it at every start. A
// paused schedule stays paused. Like the other schedule methods, it retries as [Client.Enqueue] does.
func (q *Queue[T]) PutSchedule(ctx context.Context, s Schedule, data T) (Schedule, error) {
	m, v := q.encode(data, []EnqueueOption{WithAttributes(s.Attributes)})
	if v = cmp.Or(v, checkName("name", s.Name), checkName("group_key", s.GroupKey), checkMap("attributes", m.Attributes)); v != nil {
		v.field = "schedule." + v.field
		return Schedule{}, v.err("put schedule")
	}
	r := s.request(q.name)
	r.Payload = append([]byte{}, m.Payload...) // nil would keep the stored payload
	r.ContentType = m.ContentType
	r.Attributes = m.Attributes
	resp, err := produce(ctx, q.client, "put schedule", retryAlways, q.client.admin.PutSchedule, &queueboxv1.PutScheduleRequest{Schedule: r})
	return scheduleOf(resp.GetSchedule()), err
}

// GetSchedule returns a schedule. If there is none, the error matches ErrScheduleNotFound.
func (q *Queue[T]) GetSchedule(ctx context.Context, name string) (Schedule, error) {
	resp, err := produce(ctx, q.client, "get schedule", retryAlways, q.client.admin.GetSchedule,
		&queueboxv1.GetScheduleRequest{Queue: q.name, Name: name})
	return scheduleOf(resp.GetSchedule()), err
}

// ListSchedules returns all schedules of the queue, including those of its tasks.
func (q *Queue[T]) ListSchedules(ctx context.Context) ([]Schedule, error) {
	if v := checkQueue(q.name); v != nil { // an empty name would select every queue
		return nil, v.err("list schedules")
	}

	var all []Schedule
	for req := (&queueboxv1.ListSchedulesRequest{Queue: q.name}); ; {
		resp, err := produce(ctx, q.client, "list schedules", retryAlways, q.client.admin.ListSchedules, req)
		if err != nil {
			return nil, err
		}

		for _, s := range resp.GetSchedules() {
			all = append(all, scheduleOf(s))
		}
		req.PageToken = resp.GetNextPageToken()
		if req.GetPageToken() == "" {
			return all, nil
		}
	}
}

// DeleteSchedule deletes a schedule, but not the messages that it has enqueued. It succeeds if
// there is no such schedule or queue, so an application can call it at every start.
func (q *Queue[T]) DeleteSchedule(ctx context.Context, name string) error {
	_, err := produce(ctx, q.client, "delete schedule", retryAlways, q.client.admin.DeleteSchedule,
		&queueboxv1.DeleteScheduleRequest{Queue: q.name, Name: name})
	if errors.Is(err, ErrScheduleNotFound) {
		return nil
	}
	return err
}

// PauseSchedule stops a schedule from enqueueing messages.
func (q *Queue[T]) PauseSchedule(ctx context.Context, name string) (Schedule, error) {
	resp, err := produce(ctx, q.client, "pause schedule", retryAlways, q.client.admin.PauseSchedule,
		&queueboxv1.PauseScheduleRequest{Queue: q.name, Name: name})
	return scheduleOf(resp.GetSchedule()), err
}

// ResumeSchedule continues a paused schedule. The ticks during the pause are not enqueued.
func (q *Queue[T]) ResumeSchedule(ctx context.Context, name string) (Schedule, error) {
	resp, err := produce(ctx, q.client, "resume schedule", retryAlways, q.client.admin.ResumeSchedule,
		&queueboxv1.ResumeScheduleRequest{Queue: q.name, Name: name})
	return scheduleOf(resp.GetSchedule()), err
}

// RunSchedule enqueues a schedule's message now, even if the schedule is paused.
func (q *Queue[T]) RunSchedule(ctx context.Context, name string) (Enqueued, error) {
	resp, err := produce(ctx, q.client, "run schedule", retryAlways, q.client.admin.RunSchedule,
		&queueboxv1.RunScheduleRequest{Queue: q.name, Name: name, IdempotencyKey: newKey("auto")})
	return Enqueued{MessageID: resp.GetMessageId()}, err
}

// PreviewSchedule returns the next count ticks of s, up to 100; zero means 5. If s has neither Cron
// nor Every, its Name identifies an existing schedule. PreviewSchedule changes nothing.
func (q *Queue[T]) PreviewSchedule(ctx context.Context, s Schedule, count int32) ([]time.Time, error) {
	resp, err := produce(ctx, q.client, "preview schedule", retryAlways, q.client.admin.PreviewSchedule,
		&queueboxv1.PreviewScheduleRequest{Schedule: s.request(q.name), Count: count})
	if err != nil {
		return nil, err
	}
	times := make([]time.Time, len(resp.GetRunTimes()))
	for i, t := range resp.GetRunTimes() {
		times[i] = t.AsTime()
	}
	return times, nil
}
