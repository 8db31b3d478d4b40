package ops

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"strings"
	"time"

	"google.golang.org/grpc"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/duration"
)

type schedulesCmd struct {
	List    schedulesListCmd    `cmd:"" help:"List the server's schedules with their next runs."`
	Get     schedulesGetCmd     `cmd:"" help:"Show a schedule."`
	Put     schedulesPutCmd     `cmd:"" help:"Store a schedule, or replace its definition. If you give no payload, the stored payload is kept."`
	Delete  schedulesDeleteCmd  `cmd:"" help:"Delete a stored schedule. Its messages are kept."`
	Pause   schedulesPauseCmd   `cmd:"" help:"Stop a stored schedule from enqueueing messages."`
	Resume  schedulesResumeCmd  `cmd:"" help:"Resume a paused schedule, starting at its next scheduled time."`
	Run     schedulesRunCmd     `cmd:"" help:"Enqueue a schedule's message now."`
	Preview schedulesPreviewCmd `cmd:"" help:"Show the next scheduled times of an existing schedule, or of a --cron or --every value."`
}

type schedulesListCmd struct {
	Queue string `arg:"" optional:"" predictor:"queue" help:"Queue name. By default, all queues."`
	connection
}

// Run lists the schedules.
func (c *schedulesListCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		var all []*queueboxv1.Schedule
		for req := (&queueboxv1.ListSchedulesRequest{Queue: c.Queue}); ; {
			resp, err := call(ctx, s, s.admin.ListSchedules, req)
			if err != nil {
				return err
			}
			all = append(all, resp.GetSchedules()...)
			req.PageToken = resp.GetNextPageToken()
			if req.GetPageToken() == "" {
				break
			}
		}

		if s.json {
			for _, schedule := range all {
				if err := s.print(schedule); err != nil {
					return err
				}
			}
			return nil
		}

		now, err := s.databaseTime(ctx)
		if err != nil {
			return err
		}
		t := newTable(s.Stdout, "NAME", "QUEUE", "SCHEDULE", "NEXT RUN", "OWNER")
		for _, schedule := range all {
			t.add(schedule.GetName(), schedule.GetQueue(), schedule.GetTiming(), nextRun(schedule, now), cmp.Or(schedule.GetOwner(), "-"))
		}
		return t.flush()
	})
}

func nextRun(s *queueboxv1.Schedule, now time.Time) string {
	switch {
	case s.GetPaused():
		return "paused"
	case s.GetSuspended():
		return "suspended"
	case s.GetLastError() != "":
		return formatTime(s.GetNextRunTime(), now) + ", failing"
	}
	return formatTime(s.GetNextRunTime(), now)
}

// scheduleArgs selects one schedule.
type scheduleArgs struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	Name  string `arg:"" help:"Schedule name."`
	connection
}

// showSchedule calls an RPC that returns a schedule, and prints the schedule.
func showSchedule[Req, Resp any, P interface {
	*Resp
	GetSchedule() *queueboxv1.Schedule
}](e *Env, c *connection, rpc func(queueboxv1.AdminServiceClient, context.Context, *Req, ...grpc.CallOption) (P, error), req *Req) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, func(ctx context.Context, req *Req, opts ...grpc.CallOption) (*Resp, error) {
			return rpc(s.admin, ctx, req, opts...)
		}, req)
		if err != nil {
			return err
		}
		schedule := P(resp).GetSchedule()
		if s.json {
			return s.print(schedule)
		}
		now, err := s.databaseTime(ctx)
		if err != nil {
			return err
		}
		payload := "(not shown; use 'schedules get --payload')"
		if get, ok := any(req).(*queueboxv1.GetScheduleRequest); ok && get.GetIncludePayload() {
			payload = cmp.Or(formatPayload(schedule.GetPayload()), "(empty)")
		}
		return s.printFields(scheduleFields(schedule, payload, now)...)
	})
}

func scheduleFields(s *queueboxv1.Schedule, payload string, now time.Time) [][2]string {
	fields := [][2]string{
		{"name", s.GetName()},
		{"queue", s.GetQueue()},
		{"owner", s.GetOwner()},
		{"schedule", s.GetTiming()},
		{"next run", nextRun(s, now)},
		{"last error", s.GetLastError()},
		{"catch-up", duration.Format(time.Duration(s.GetCatchUpMs()) * time.Millisecond)},
		{"missed", strings.ToLower(strings.TrimPrefix(s.GetMissed().String(), "SCHEDULE_MISSED_"))},
		{"overlap", strings.ToLower(strings.TrimPrefix(s.GetOverlap().String(), "SCHEDULE_OVERLAP_"))},
		{"group key", s.GetGroupKey()},
		{"content type", s.GetContentType()},
		{"payload", payload},
	}
	for _, name := range slices.Sorted(maps.Keys(s.GetAttributes())) {
		fields = append(fields, [2]string{"attribute", name + "=" + s.GetAttributes()[name]})
	}
	if s.GetReadOnly() {
		fields = append(fields, [2]string{"defined in", "the configuration file"})
	}
	return fields
}

type schedulesGetCmd struct {
	scheduleArgs
	Payload bool `help:"Include the payload. Requires the admin role."`
}

// Run prints the schedule.
func (c *schedulesGetCmd) Run(e *Env) error {
	return showSchedule(e, &c.connection, queueboxv1.AdminServiceClient.GetSchedule,
		&queueboxv1.GetScheduleRequest{Queue: c.Queue, Name: c.Name, IncludePayload: c.Payload})
}

type timingFlags struct {
	Cron     string        `xor:"timing" placeholder:"EXPRESSION" help:"Five-field cron expression, or a descriptor such as @daily."`
	Every    time.Duration `xor:"timing" placeholder:"DURATION" help:"Interval between scheduled times, in whole seconds."`
	TimeZone string        `placeholder:"ZONE" help:"IANA time zone of --cron. Default UTC."`
}

func (c *timingFlags) schedule(queue, name string) (*queueboxv1.Schedule, error) {
	every, err := milliseconds("every", c.Every)
	return &queueboxv1.Schedule{Queue: queue, Name: name, Cron: c.Cron, EveryMs: every, TimeZone: c.TimeZone}, err
}

type schedulesPutCmd struct {
	scheduleArgs
	timingFlags
	File        string            `placeholder:"PATH" predictor:"file" help:"Read the schedule from a file that holds the output of 'schedules get -o json', or from standard input if PATH is -. Other flags override the file."`
	Payload     *string           `xor:"body" placeholder:"TEXT" help:"Payload of each message. By default, the stored payload is kept."`
	PayloadFile string            `xor:"body" placeholder:"PATH" predictor:"file" help:"Read the payload from a file, or from standard input if PATH is -."`
	ContentType string            `placeholder:"TYPE" help:"Media type of the payload."`
	Attribute   map[string]string `mapsep:"none" placeholder:"NAME=VALUE" help:"Message attribute. Repeatable."`
	GroupKey    string            `placeholder:"GROUP" help:"Group of each message."`
	CatchUp     time.Duration     `placeholder:"DURATION" help:"How long after a missed scheduled time, as in an outage, its message may still be enqueued. Default 10m."`
	Missed      *string           `enum:"latest,all" placeholder:"WHICH" help:"Which of the missed times within --catch-up get a message: latest (default) or all."`
	Overlap     *string           `enum:"allow,wait,skip" placeholder:"POLICY" help:"What to do at a scheduled time if an earlier message of the schedule is unfinished: allow (default) lets both run at once, wait runs the new message afterwards, and skip does not enqueue it."`
}

// Run stores the schedule and prints it.
func (c *schedulesPutCmd) Run(e *Env) error {
	s, err := c.schedule(c.Queue, c.Name)
	if err != nil {
		return err
	}
	if s.CatchUpMs, err = milliseconds("catch-up", c.CatchUp); err != nil {
		return err
	}

	if c.Payload != nil || c.PayloadFile != "" {
		if s.Payload, err = (&PayloadFlags{c.Payload, c.PayloadFile}).Read(e); err != nil {
			return err
		}
		s.Payload = append([]byte{}, s.GetPayload()...) // nil would keep the stored payload
	}

	s.ContentType = c.ContentType
	s.Attributes = c.Attribute
	s.GroupKey = c.GroupKey
	if c.Missed != nil {
		s.Missed = queueboxv1.ScheduleMissed(queueboxv1.ScheduleMissed_value["SCHEDULE_MISSED_"+strings.ToUpper(*c.Missed)])
	}
	if c.Overlap != nil {
		s.Overlap = queueboxv1.ScheduleOverlap(queueboxv1.ScheduleOverlap_value["SCHEDULE_OVERLAP_"+strings.ToUpper(*c.Overlap)])
	}

	if c.File != "" {
		base := &queueboxv1.Schedule{}
		if err := readJSON(e, c.File, base); err != nil {
			return err
		}
		if c.Cron != "" {
			base.EveryMs = 0
		}
		if c.Every != 0 {
			base.Cron = ""
			base.TimeZone = ""
		}
		proto.Merge(base, s)
		s = base
	}

	return showSchedule(e, &c.connection, queueboxv1.AdminServiceClient.PutSchedule, &queueboxv1.PutScheduleRequest{Schedule: s})
}

type (
	schedulesDeleteCmd struct{ scheduleArgs }
	schedulesPauseCmd  struct{ scheduleArgs }
	schedulesResumeCmd struct{ scheduleArgs }
)

// Run deletes the schedule.
func (c *schedulesDeleteCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.DeleteSchedule, &queueboxv1.DeleteScheduleRequest{Queue: c.Queue, Name: c.Name})
		if err != nil {
			return err
		}
		if s.json {
			return s.print(resp.GetSchedule())
		}
		return s.printLine("deleted schedule %q", c.Name)
	})
}

// Run pauses the schedule and prints it.
func (c *schedulesPauseCmd) Run(e *Env) error {
	return showSchedule(e, &c.connection, queueboxv1.AdminServiceClient.PauseSchedule, &queueboxv1.PauseScheduleRequest{Queue: c.Queue, Name: c.Name})
}

// Run resumes the schedule and prints it.
func (c *schedulesResumeCmd) Run(e *Env) error {
	return showSchedule(e, &c.connection, queueboxv1.AdminServiceClient.ResumeSchedule, &queueboxv1.ResumeScheduleRequest{Queue: c.Queue, Name: c.Name})
}

type schedulesRunCmd struct {
	scheduleArgs
	IdempotencyKey string `placeholder:"KEY" help:"Deduplication key that makes the command safe to retry."`
}

// Run enqueues the schedule's message and prints its id.
func (c *schedulesRunCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.RunSchedule, &queueboxv1.RunScheduleRequest{Queue: c.Queue, Name: c.Name, IdempotencyKey: c.IdempotencyKey})
		if err != nil {
			return err
		}
		if s.json {
			return s.print(resp)
		}
		return s.printLine("%s", resp.GetMessageId())
	})
}

type schedulesPreviewCmd struct {
	Queue string `arg:"" optional:"" predictor:"queue" help:"Queue of an existing schedule."`
	Name  string `arg:"" optional:"" help:"Name of an existing schedule."`
	timingFlags
	Count int32 `placeholder:"N" help:"Number of times to show, up to 100. Default 5."`
	connection
}

// Run prints the next ticks in UTC.
func (c *schedulesPreviewCmd) Run(e *Env) error {
	schedule, err := c.schedule(c.Queue, c.Name)
	if err != nil {
		return err
	}
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.PreviewSchedule, &queueboxv1.PreviewScheduleRequest{Schedule: schedule, Count: c.Count})
		if err != nil {
			return err
		}
		if s.json {
			return s.print(resp)
		}
		for _, tick := range resp.GetRunTimes() {
			if err := s.printLine("%s", tick.AsTime().Format(time.RFC3339)); err != nil {
				return err
			}
		}
		return nil
	})
}
