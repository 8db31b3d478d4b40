package relay

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/internal/schedule"
)

type scheduleSpec struct {
	Queue       queueSpec         `yaml:",inline"`
	Cron        string            `yaml:"cron"`
	Every       time.Duration     `yaml:"every"`
	TimeZone    string            `yaml:"time-zone"`
	Payload     string            `yaml:"payload"`
	ContentType string            `yaml:"content-type"`
	Attributes  map[string]string `yaml:"attributes"`
	CatchUp     time.Duration     `yaml:"catch-up"`
	Missed      string            `yaml:"missed"`
	Overlap     string            `yaml:"overlap"`
}

// scheduleStage is the stage of a schedule from the configuration file. The scheduler enqueues its
// ticks. The stage prepares its queue, starts and stops it, and shows its status.
type scheduleStage struct {
	stage
}

func parseSchedule(c *Config, s *Section) (*scheduleStage, error) {
	o := scheduleSpec{Queue: queueSpec{Queue: s.Name}, CatchUp: 10 * time.Minute, Missed: "latest", Overlap: "allow"}
	if err := s.Decode(&o); err != nil {
		return nil, err
	}
	spec := schedule.Spec{
		Queue: o.Queue.Queue, Name: s.Name, Cron: o.Cron, TimeZone: o.TimeZone, Every: o.Every, CatchUp: o.CatchUp,
		Missed: o.Missed, Overlap: o.Overlap, Payload: []byte(o.Payload), ContentType: o.ContentType, Attributes: o.Attributes,
	}
	definition, problem := schedule.ReadOnly(spec)
	if problem != nil {
		return nil, s.Errorf(problem.Option, "%s", problem.Text)
	}
	plan, err := c.queues.use(s, "queue", o.Queue)
	if err != nil {
		return nil, err
	}
	need := plan.deduplicate(s, "catch-up plus "+duration.Format(schedule.KeyMargin), spec.CatchUp+schedule.KeyMargin)
	plan.samples = append(plan.samples, sampleMessage{s.path, spec.Message(time.Unix(0, 0))})

	return &scheduleStage{stage: stage{
		kind:       KindSchedule,
		name:       s.Name,
		queue:      spec.Queue,
		retention:  need,
		definition: definition,
	}}, nil
}

// setSchedules gives the scheduler the schedules of c.
func (r *Relay) setSchedules(c *Config) {
	file := schedule.File{Ticks: r.metrics.scheduleTicks, RecreateQueue: r.recreateScheduleQueue}
	for _, s := range c.schedules {
		file.Schedules = append(file.Schedules, s.definition)
	}
	r.scheduler.SetFile(file)
}

// recreateScheduleQueue implements schedule.File.RecreateQueue.
func (r *Relay) recreateScheduleQueue(ctx context.Context, d *schedule.Definition) bool {
	for _, s := range r.config.Load().schedules {
		if s.name == d.Name && s.queue == d.Queue {
			return s.recreateQueue(ctx, s.queue)
		}
	}
	return false // a reload has removed the schedule
}

func (s *scheduleStage) initMetrics() {
	for _, status := range schedule.TickStatuses() {
		s.relay.metrics.scheduleTicks.WithLabelValues(s.name, status)
	}
}

func (s *scheduleStage) describe(st *StageStatus) {
	status := s.relay.scheduler.FileStatus(s.definition)
	st.Schedule = status.Timing
	st.NextRun = status.NextRun
	st.Counts = s.relay.metrics.counts(s.relay.metrics.scheduleTicks, s.name, schedule.TickStatuses())
	f := status.LastFailure
	age := s.relay.now().Sub(f.Time)
	if f.Err != nil && (st.LastError == "" || age <= st.LastErrorAge) {
		st.LastError = f.Action + ": " + s.errorText(f.Err)
		st.LastErrorAge = age
	}
}

func (s *scheduleStage) waitsForClock() bool {
	return s.relay.scheduler.FileStatus(s.definition).WaitsForClock
}

func (s *scheduleStage) run(p phases) {
	s.relay.scheduler.RunFromFile(p.intake, p.work, s.definition)
}
