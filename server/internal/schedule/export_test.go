package schedule

const (
	ScheduleKind = scheduleKind
)

// Loaded returns the number of schedules that the runner knows, and of those that are failing.
func (s *Scheduler) Loaded() (all, failing int) { return s.runner.Len() }

func (s *Scheduler) TrackAttempt(d *Definition, err error) { s.trackAttempt(d, err) }
