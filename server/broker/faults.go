package broker

import (
	"context"
	"crypto/sha256"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

// FaultGrace is the usual [Fault] grace period. It covers the restart of a peer.
const FaultGrace = 30 * time.Second

// Fault is a problem that a replica knows about itself, such as a source that cannot connect.
type Fault = fault.Fault[QueueCause]

// FaultReport is a current or recent [Fault] of one or more replicas.
type FaultReport = fault.Report[QueueCause]

// RaiseFault makes ExplainQueue report f on every replica. Raising a current fault again updates it.
// RaiseFault does not use the database or block.
func (b *Broker) RaiseFault(f Fault) { b.env.faults.Raise(f) }

// ClearFault ends this replica's fault with the given cause and subject, if there is one. It is cheap
// enough to call for every message.
func (b *Broker) ClearFault(cause QueueCause, subject string) { b.env.faults.Clear(cause, subject) }

// SwapMark stores a short text under a name that all replicas share, unless it is already stored. It
// returns the previous record, which is empty at first. The name must come from the configuration,
// because marks are never deleted.
func (b *Broker) SwapMark(ctx context.Context, name, text string) (previous storage.Record, _ error) {
	ctx, cancel := b.env.statement(ctx)
	defer cancel()
	p := storage.PutRecordParams{Kind: markKind, Name: fmt.Sprintf("%x", sha256.Sum256([]byte(name))), Body: []byte(text), IfVersion: storage.AnyVersion}
	found, err := b.env.cfg.Store.GetRecords(ctx, p.Kind, []string{p.Name})
	if len(found) > 0 {
		previous = found[0]
	}
	if err == nil && string(previous.Body) != text {
		err = b.env.cfg.Store.PutRecord(ctx, p)
	}
	return previous, err
}

// Faults returns the faults of all replicas that are current or ended in the last 24 hours, current
// ones first. It omits those of queues that the caller may not observe.
func (in *Inspector) Faults(ctx context.Context, c Caller) (_ []FaultReport, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.beginUnscoped(ctx, &c, actListQueues); err != nil {
		return nil, err
	}
	remote, err := in.remoteFaults.get(ctx, struct{}{})
	all := slices.DeleteFunc(in.faults.With(remote), func(f FaultReport) bool { return f.Queue != "" && !in.permits(&c, f.Queue) })
	for i := range all {
		if !in.observesAll(&c) {
			all[i].Detail = ""
		}
	}
	return all, err
}

// observesAll relies on the fact that only a pattern that matches every name matches the empty one.
func (e *env) observesAll(c *Caller) bool { return e.permits(c, "") }

// explainFaults adds a finding for each fault of the named queue, or of a whole replica if the name
// is empty.
func (d *diagnosis) explainFaults(queue string) {
	for i := range d.faults {
		if f := &d.faults[i]; f.Queue == queue {
			text := f.Description
			if d.details && f.Detail != "" {
				text += " " + f.Detail
			}
			d.add(QueueFinding{Cause: f.Cause, Problem: !f.Notice, Command: f.Command}, "%s %s", text, reportedBy(f))
		}
	}
}

func reportedBy(f *FaultReport) string {
	const named = 3
	names := f.Replicas
	if n := len(names) - named; n > 0 {
		names = append(names[:named:named], english.Plural(n, "other", ""))
	}
	return fmt.Sprintf("This began %v ago on %s %s.", f.Began.Round(time.Second), english.PluralWord(len(names), "replica", ""), english.WordSeries(names, "and"))
}

// hasFault reports whether the queue has a current fault with the given cause.
func (d *diagnosis) hasFault(cause QueueCause) bool {
	return slices.ContainsFunc(d.faults, func(f FaultReport) bool { return f.Cause == cause })
}
