package console

import (
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/console/monitor"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/relay"
)

// recentFailure is how long the console shows "Recent errors" for a relay stage (a source, router,
// destination or schedule) after its last error.
const recentFailure = 30 * time.Second

// maxListedFaults limits the faults on the relay page. Current ones come first.
const maxListedFaults = 50

type relayPage struct {
	Faults []faultRow
	Groups []stageGroup
}

// stageGroup holds the stages of one kind.
type stageGroup struct {
	Title  string
	Stages []stageRow
}

type stageRow struct {
	relay.StageStatus

	Badges []badge
	// Past is the stage's latest fault that has ended, if any.
	Past *faultRow
}

// faultRow presents a current or past fault of any replica.
type faultRow struct {
	badge
	*fault.Report

	Since, Until time.Time
	History      string // the URL of the queue's charts
}

func newFaultRow(f *fault.Report, now time.Time) faultRow {
	row := faultRow{Report: f, Since: now.Add(-f.Began), Until: now.Add(-f.Ended)}
	found := diagnosis.QueueFinding{Cause: f.Cause, Problem: !f.Notice}
	row.Title, _ = describe(f.Queue, &found)
	if f.Current {
		row.Tone = toneOf(&found)
	} else {
		row.Tone = "neutral"
	}
	row.History = link("/queue", "queue", f.Queue)
	if f.Began > time.Hour {
		row.History = link("/queue", "queue", f.Queue, "period", "24h")
	}
	return row
}

func (c *console) relay(r *request) error {
	observable, err := c.Access.Observable(r.ctx, r.caller)
	if err != nil {
		return err
	}
	stages := c.Relay.StatusOf(observable)

	info, err := c.Admin.Info(r.ctx, r.caller)
	if err != nil {
		return err
	}
	r.Now = info.Now

	faults, err := c.Diagnoser.ListFaults(r.ctx, r.caller)
	if err != nil {
		return err
	}
	var page relayPage
	for i := range faults {
		page.Faults = append(page.Faults, newFaultRow(&faults[i], r.Now))
	}

	used := map[string]bool{}
	for i := range stages {
		used[stages[i].Queue] = true
	}
	urgent, err := c.Monitor.Overview(r.ctx, r.caller, monitor.OverviewRequest{Only: used})
	if err != nil {
		return err
	}

	for _, g := range []struct {
		kind  relay.Kind
		title string
	}{{relay.KindSource, "Sources"}, {relay.KindRouter, "Routers"}, {relay.KindDestination, "Destinations"}, {relay.KindSchedule, "Schedules"}} {
		group := stageGroup{Title: g.title}
		for i := range stages {
			if stages[i].Kind == g.kind {
				group.Stages = append(group.Stages, newStageRow(&stages[i], page.Faults, urgent.Queues))
			}
		}
		if len(group.Stages) > 0 {
			page.Groups = append(page.Groups, group)
		}
	}

	page.Faults = page.Faults[:min(len(page.Faults), maxListedFaults)]
	return c.show(r, "relay", page)
}

// newStageRow combines a stage's faults on all replicas with the diagnosis of its queue.
func newStageRow(s *relay.StageStatus, faults []faultRow, queues []monitor.QueueSummary) stageRow {
	row := stageRow{StageStatus: *s}
	shown := map[api.QueueCause]bool{api.CauseReloadFailed: true} // as a fault, perhaps of another stage
	for i := range faults {
		f := &faults[i]
		switch own := f.Queue == s.Queue && strings.HasPrefix(f.Subject+" ", string(s.Kind)+" "+s.Name+" "); {
		case own && f.Current:
			row.Badges = append(row.Badges, f.badge)
		case own && row.Past == nil:
			row.Past = f
		}
		shown[f.Cause] = shown[f.Cause] || (f.Current && f.Queue == s.Queue)
	}
	if i := slices.IndexFunc(queues, func(q monitor.QueueSummary) bool { return q.Name == s.Queue }); i >= 0 {
		consumes := s.Kind == relay.KindRouter || s.Kind == relay.KindDestination
		for _, f := range queues[i].Findings {
			entering := f.Cause == api.CauseQueueFull || f.Cause == api.CauseStorageFailing || (f.Cause == api.CauseSourceRejecting && s.Kind == relay.KindSource)
			if f.Problem && !shown[f.Cause] && (entering || (consumes && f.Cause != api.CauseSourceRejecting)) {
				title, _ := describe(s.Queue, &f)
				row.Badges = append(row.Badges, badge{title, toneOf(&f)})
				shown[f.Cause] = true
			}
		}
	}
	if len(row.Badges) == 0 || s.Wait > 0 {
		row.Badges = append(row.Badges, stageState(s))
	}
	return row
}

// stageState summarizes what this replica alone knows about a stage.
func stageState(s *relay.StageStatus) badge {
	switch {
	case s.Disabled != "":
		return badge{"Disabled", "bad"}
	case s.Wait > 0:
		return badge{"On hold", "warn"}
	case s.LastError != "" && s.LastErrorAge < recentFailure:
		return badge{"Recent errors", "warn"}
	default:
		return badge{"No recent errors", "good"}
	}
}
