package diagnosis

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
)

// ListFaults returns the faults of all replicas that are current or ended in the last 24 hours, current
// ones first. It omits those of queues that the caller may not observe.
func (dg *Diagnoser) ListFaults(ctx context.Context, c access.Caller) (_ []fault.Report, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = dg.access.BeginUnscoped(ctx, &c, access.ActListQueues); err != nil {
		return nil, err
	}
	s, err := dg.currentShared(ctx)
	all := slices.DeleteFunc(dg.faults.With(s.faults), func(f fault.Report) bool { return f.Queue != "" && !dg.access.Permits(&c, f.Queue) })
	for i := range all {
		if !dg.access.ObservesAll(&c) {
			all[i].Detail = ""
		}
	}
	return all, cmp.Or(err, s.faultsErr)
}

// explainStorage adds a finding for each operation that the database keeps failing.
func (d *diagnosis) explainStorage() {
	for i := range d.faults {
		if f := &d.faults[i]; f.Cause == api.CauseStorageFailing {
			d.explainFault(f)
		}
	}
}

// explainFaults adds a finding for each other fault of the named queue, or of a whole replica if the
// name is empty.
func (d *diagnosis) explainFaults(queue string) {
	for i := range d.faults {
		if f := &d.faults[i]; f.Queue == queue && f.Cause != api.CauseStorageFailing {
			d.explainFault(f)
		}
	}
}

func (d *diagnosis) explainFault(f *fault.Report) {
	text := f.Description
	if d.details && f.Detail != "" {
		text += " " + f.Detail
	}
	d.add(QueueFinding{Cause: f.Cause, Problem: !f.Notice, Command: f.Command}, "%s %s", text, reportedBy(f))
}

func reportedBy(f *fault.Report) string {
	const named = 3
	names := f.Replicas
	if n := len(names) - named; n > 0 {
		names = append(names[:named:named], english.Plural(n, "other", ""))
	}
	return fmt.Sprintf("This began %v ago on %s %s.", f.Began.Round(time.Second), english.PluralWord(len(names), "replica", ""), english.WordSeries(names, "and"))
}

// faultCauses returns the causes of the faults that are problems.
func faultCauses(faults []fault.Report) (causes []api.QueueCause) {
	for i := range faults {
		if !faults[i].Notice {
			causes = append(causes, faults[i].Cause)
		}
	}
	return causes
}

// hasFault reports whether the queue has a current fault with the given cause.
func (d *diagnosis) hasFault(cause api.QueueCause) bool {
	return slices.ContainsFunc(d.faults, func(f fault.Report) bool { return f.Cause == cause })
}

// faultExplainsBacklog reports whether the database or the queue's whole destination keeps messages
// from being processed.
func (d *diagnosis) faultExplainsBacklog() bool {
	return slices.ContainsFunc(d.faults, func(f fault.Report) bool {
		return (f.Cause == api.CauseStorageFailing || f.Cause == api.CauseDestinationFailing) && !f.Partial
	})
}
