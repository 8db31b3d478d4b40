package relay

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/storage"
)

// Values of the "status" metric label, which tells what happened to a scheduled message.
const (
	tickEnqueued  = "enqueued"
	tickDuplicate = "duplicate"
	tickSkipped   = "skipped"
	tickMissed    = "missed"
)

func tickStatuses() []string { return []string{tickEnqueued, tickDuplicate, tickSkipped, tickMissed} }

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

// scheduleStage is the stage of a schedule from the configuration file. The broker enqueues its ticks,
// and the stage adds its queue settings, metrics and status.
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
	file, problem := schedule.NewFileSchedule(spec)
	if problem != nil {
		return nil, s.Errorf(problem.Option, "%s", problem.Text)
	}
	plan, err := c.queues.use(s, "queue", o.Queue)
	if err != nil {
		return nil, err
	}
	need := plan.deduplicate(s, "catch-up plus "+duration.Format(schedule.KeyMargin), spec.CatchUp+schedule.KeyMargin)
	plan.samples = append(plan.samples, sampleMessage{s.path, spec.Message(time.Unix(0, 0))})

	sc := &scheduleStage{stage: stage{
		kind:      KindSchedule,
		name:      s.Name,
		queue:     spec.Queue,
		retention: need,
		file:      file,
	}}
	file.Count = sc.count
	file.Failed = sc.failed
	file.Enqueue = func(ctx context.Context, m storage.NewMessage, call func(access.Caller) error) error {
		return sc.withQueues(ctx, []storage.NewMessage{m}, call)
	}
	return sc, nil
}

func (s *scheduleStage) initMetrics() {
	for _, status := range tickStatuses() {
		s.relay.metrics.scheduleTicks.WithLabelValues(s.name, status)
	}
}

func (s *scheduleStage) count(ctx context.Context, status string, n int) {
	s.relay.metrics.scheduleTicks.WithLabelValues(s.name, status).Add(float64(n))
	if status == tickMissed {
		s.log.WarnContext(ctx, "this replica missed ticks of a schedule", "count", n)
	}
}

func (s *scheduleStage) describe(st *StageStatus) {
	status := s.file.Status()
	st.Schedule = status.Timing
	st.NextRun = status.NextRun
	st.Counts = s.relay.metrics.counts(s.relay.metrics.scheduleTicks, s.name, tickStatuses())
}

func (s *scheduleStage) run(p phases) { s.file.Run(p.intake, p.work) }
