package console

import (
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/relay"
)

// recentFailure is how long the console shows "Recent errors" for a relay stage (a source, router,
// destination or schedule) after its last error.
const recentFailure = 30 * time.Second

// stageGroup holds the stages of one kind.
type stageGroup struct {
	Title  string
	Stages []relay.StageStatus
}

func (c *console) relay(r *request) error {
	stages, err := c.Relay.Status(r.ctx, r.caller)
	if err != nil {
		return err
	}
	info, err := c.Broker.Info(r.ctx, r.caller)
	if err != nil {
		return err
	}
	r.Now = info.Now
	var groups []stageGroup
	for _, g := range []struct {
		kind  relay.Kind
		title string
	}{{relay.KindSource, "Sources"}, {relay.KindRouter, "Routers"}, {relay.KindDestination, "Destinations"}, {relay.KindSchedule, "Schedules"}} {
		if list := slices.DeleteFunc(slices.Clone(stages), func(s relay.StageStatus) bool { return s.Kind != g.kind }); len(list) > 0 {
			groups = append(groups, stageGroup{g.title, list})
		}
	}
	return c.show(r, "relay", groups)
}

// stageState summarizes the health of a stage.
func stageState(s *relay.StageStatus) badge {
	switch {
	case s.Disabled != "":
		return badge{"Disabled", "bad"}
	case s.CircuitOpen:
		return badge{"Circuit open", "bad"}
	case s.Wait > 0:
		return badge{"Throttled", "warn"}
	case s.LastError != "" && s.LastErrorAge < recentFailure:
		return badge{"Recent errors", "warn"}
	default:
		return badge{"No recent errors", "good"}
	}
}
