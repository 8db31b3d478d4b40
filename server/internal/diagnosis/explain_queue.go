package diagnosis

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// NormalWait is how long a message may wait for a worker, or for an earlier message with its
// ordering key, before ExplainQueue reports a problem.
const NormalWait = 10 * time.Second

// QueueFinding is one observation about a queue, usually a reason why its messages are waiting.
type QueueFinding struct {
	Cause api.QueueCause
	// Problem is false if the finding describes normal operation.
	Problem     bool
	Description string
	// Command, if set, is a shell command that fixes or investigates the cause.
	Command string
	// MessageID identifies the message that Description names, if any. If that message is leased,
	// WorkerID and Running give its worker and the duration of its attempt.
	MessageID, WorkerID string
	Running             time.Duration
}

// QueueExplanation is the result of [Diagnoser.ExplainQueue].
type QueueExplanation struct {
	// Findings has at least one element. Problems come first.
	Findings []QueueFinding
	// Warnings lists human-readable reasons why the findings may be incomplete.
	Warnings []string
	Now      time.Time
}

// ExplainQueue reports why a queue's messages are waiting. If messages are ready, it may wait about
// 2 seconds for the other replicas to report their workers. It fails with [api.ReasonQueueNotFound] if
// the queue does not exist and has no refused messages.
func (dg *Diagnoser) ExplainQueue(ctx context.Context, c access.Caller, queue string) (_ QueueExplanation, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = dg.access.Begin(ctx, &c, access.ActExplainQueue); err != nil {
		return QueueExplanation{}, err
	}
	q, err := dg.catalog.For(c).Queue(ctx, queue)
	if err != nil && api.AsError(err).Reason == api.ReasonQueueNotFound {
		return dg.explainMissing(ctx, queue)
	}
	if err != nil {
		return QueueExplanation{}, err
	}
	sample, err := dg.sample(ctx, q.ID, sampleKeys)
	if err != nil {
		return QueueExplanation{}, err
	}
	d, err := dg.diagnose(ctx, q, &sample)
	if err != nil {
		return QueueExplanation{}, err
	}
	d.details = dg.access.ObservesAll(&c)
	return d.explain(), nil
}

// diagnose gathers the facts that explain why the messages of q are waiting, starting from the
// given sample of messages. Where relevant, it adds the queue's workers, limits and size.
func (dg *Diagnoser) diagnose(ctx context.Context, q storage.Queue, sample *storage.QueueSample) (d *diagnosis, err error) {
	d = &diagnosis{QueueSample: *sample, queue: q}
	if d.Ready > 0 && !q.Paused {
		err = dg.readWorkersAndLimits(ctx, d)
	}
	if err == nil && q.MaxMessages > 0 {
		d.size, err = dg.catalog.Counts.Size(ctx, q.ID)
	}
	if err == nil && dg.catalog.MayHaveKeys(&q) {
		d.groups, err = dg.largestGroups(ctx, &q, true)
	}
	if err == nil {
		err = dg.findRefused(ctx, d)
	}
	if err == nil {
		err = dg.findRejected(ctx, d)
	}
	if err == nil {
		err = dg.findHealth(ctx, d)
	}
	return d, err
}

// readWorkersAndLimits stores the queue's workers in d, and records whether the queue has reached
// its in-flight limit or its rate limit.
func (dg *Diagnoser) readWorkersAndLimits(ctx context.Context, d *diagnosis) error {
	began := dg.now()
	q := &d.queue
	view, err := dg.workerView(ctx, q.Name)
	if err == nil && dg.now().Sub(began) > remoteWorkersTTL {
		d.QueueSample, err = dg.sample(ctx, q.ID, sampleKeys) // workerView was slow, so the sample may be stale
	}
	if err != nil {
		return err
	}
	d.workers = mergeWorkers(q.Name, view.Queues[q.Name], d.Leased, d.Now)
	d.warnings = view.Warnings
	if d.Ready == 0 || q.MaxInFlight == 0 && q.MaxClaimsPerSecond == 0 {
		return nil
	}
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	x, err := dg.db.Explain(call, d.OldestReady.Ref)
	if errors.Is(err, storage.ErrMessageNotFound) {
		return nil
	}
	d.inFlightLimit = x.InFlightLimit
	d.rateLimit = x.RateLimit
	return err
}

// diagnosis holds the facts about a queue and the findings derived from them.
type diagnosis struct {
	storage.QueueSample

	queue                    storage.Queue
	workers                  []WorkerInfo
	groups                   []Group
	inFlightLimit, rateLimit bool
	size                     int64 // unfinished messages; set only if the queue has MaxMessages
	faults                   []fault.Report
	details                  bool         // the findings may include Fault.Detail
	refused                  QueueFinding // set if the queue has refused messages
	rejected                 QueueFinding // set if the queue's sources have rejected events
	keepsRejected            bool         // the queue is the one that keeps those events

	recent           history.Series // has no points if the queue has no history, or it could not be read
	incomplete       bool           // the history or the other replicas' faults could not be read
	delayed, blocked bool           // some messages wait for a time, or for an ordering key or a group
	undelayed        int64          // unfinished messages that are not delayed; may be unset unless their number grows
	// retrying reports that all messages are delayed, and that one has long been failing.
	retrying   bool
	retryError string
	lostBy     string // the worker of a message that waits because its lease has expired

	problems, notes []QueueFinding
	warnings        []string
}

func (d *diagnosis) explain() QueueExplanation {
	switch {
	case d.keepsRejected && d.rejected.Problem:
		// The messages wait for a replay, not for a worker. The problem is that of the source's queue.
		d.rejected.Problem = false
		return QueueExplanation{Findings: []QueueFinding{d.rejected}, Now: d.Now}
	case d.keepsRejected:
		d.recent = history.Series{} // the failures of earlier replays are over
	case d.rejected.Problem:
		d.problems = append(d.problems, d.rejected)
	}
	slices.SortStableFunc(d.Leased, func(a, b storage.SampledMessage) int { return a.ClaimTime.Compare(b.ClaimTime) })
	if d.queue.Paused {
		d.add(QueueFinding{Cause: api.CausePaused, Problem: true, Command: d.command("queues resume")}, "The queue is paused.")
	}
	d.explainFaults(d.queue.Name)
	d.explainFailures()
	d.explainReleases()
	d.explainAttempts()
	// While an external destination such as a webhook is down, QueueBox stops claiming the messages
	// bound for it. Skip explainBacklog then, because it would blame the workers.
	if d.Ready > 0 && !d.queue.Paused && !d.hasFault(api.CauseDestinationFailing) {
		d.explainBacklog()
	}
	d.explainKeys()
	d.explainGroups()
	d.explainGrowth()
	if limit := d.queue.MaxMessages; limit > 0 && d.size >= limit {
		d.add(QueueFinding{Cause: api.CauseQueueFull, Problem: true, Command: d.raise("max-messages", 2*d.size)},
			"The queue has reached max_messages (%d), so enqueues fail. Process the backlog or raise the limit.", limit)
	}
	if d.refused.Problem {
		d.problems = append(d.problems, d.refused)
	}
	d.explainFaults("")
	if d.incomplete {
		d.add(QueueFinding{Cause: api.CauseDiagnosisIncomplete, Problem: true, Command: "queuebox-server doctor"},
			"The queue's history or the other replicas' faults could not be read, so a problem may be missing. Check the database.")
	}
	if len(d.problems)+len(d.notes) == 0 {
		d.explainNormal()
	}
	if d.MoreLeased {
		d.warnings = append(d.warnings, missedLeasesWarning(d.queue.Name))
	}
	if d.MoreKeys {
		d.warnings = append(d.warnings, fmt.Sprintf("only the first %d ordering keys of queue %q were checked", sampleKeys, d.queue.Name))
	}
	return QueueExplanation{Findings: slices.Concat(d.problems, d.notes), Warnings: d.warnings, Now: d.Now}
}

func (d *diagnosis) add(f QueueFinding, format string, args ...any) {
	f.Description = fmt.Sprintf(format, args...)
	if f.Problem {
		d.problems = append(d.problems, f)
	} else {
		d.notes = append(d.notes, f)
	}
}

// attempt returns a finding about the leased message m, and a sentence that describes its attempt.
func (d *diagnosis) attempt(cause api.QueueCause, m *storage.SampledMessage) (QueueFinding, string) {
	f := QueueFinding{Cause: cause, MessageID: wireid.Message(m.Ref), WorkerID: m.WorkerID, Running: max(0, d.Now.Sub(m.ClaimTime))}
	worker := "an unnamed worker"
	if m.WorkerID != "" {
		worker = fmt.Sprintf("worker %q", m.WorkerID)
	}
	return f, fmt.Sprintf("Message %s has been running for %v on %s.", f.MessageID, d.since(m.ClaimTime), worker)
}

func (d *diagnosis) explainAttempts() {
	if len(d.Leased) == 0 {
		return
	}
	f, running := d.attempt(api.CauseLongRunning, &d.Leased[0])
	if f.Running <= 2*d.queue.DefaultLease {
		return
	}
	limit := "Attempts have no time limit, because the queue has no --max-attempt-duration."
	if d.queue.MaxAttemptDuration > 0 {
		limit = fmt.Sprintf("The maximum attempt duration is %v.", d.queue.MaxAttemptDuration)
	}
	f.Problem = true
	f.Command = d.command("messages revoke", f.MessageID)
	d.add(f, "%s %s If the worker is hung, revoke its claim.", running, limit)
}

// explainBacklog reports why ready messages have not been claimed.
func (d *diagnosis) explainBacklog() {
	var (
		free      int64
		connected bool
		lastSeen  time.Time
	)
	for _, w := range d.workers {
		free += w.FreeSlots
		connected = connected || w.Connected
		lastSeen = api.Later(lastSeen, w.LastSeen)
	}
	q := &d.queue
	wait := d.since(d.OldestReady.ReadyTime)
	backlog := fmt.Sprintf("The queue has %s, and the oldest has waited %v.", d.readyText(), wait)
	late := wait > NormalWait
	// Even a queue that is throttled by its in-flight or rate limit is briefly below the limit
	// before each claim. One check of the limit can therefore miss the throttling. Also treat the
	// queue as throttled if messages wait too long while workers are asking for more.
	throttled := late && free > 0
	f := QueueFinding{Problem: true, Command: d.command("workers list")}
	switch {
	case len(d.workers) == 0:
		f.Cause = api.CauseNoWorkers
		f.Command = "queuebox-server workers list"
		d.add(f, "%s No worker was found. Start one, or check which queue the workers use.", backlog)
	case !connected && len(d.Leased) == 0 && d.since(lastSeen) > NormalWait:
		f.Cause = api.CauseNoWorkers
		d.add(f, "%s No worker has asked for a message in the last %v.", backlog, d.since(lastSeen))
	case d.inFlightLimit, throttled && !d.rateLimit && q.MaxInFlight > 0 && int64(len(d.Leased))+free > int64(q.MaxInFlight):
		f.Cause = api.CauseInFlightLimit
		f.Command = d.raise("max-in-flight", 2*int64(q.MaxInFlight))
		d.add(f, "%s Claims are limited by max_in_flight (%d).", backlog, q.MaxInFlight)
	case d.rateLimit, throttled && q.MaxClaimsPerSecond > 0:
		f.Cause = api.CauseRateLimit
		f.Command = d.raise("max-claims-per-second", 2*q.MaxClaimsPerSecond)
		d.add(f, "%s Claims are limited by max_claims_per_second (%v).", backlog, q.MaxClaimsPerSecond)
	case free == 0 && len(d.Leased) > 0:
		busy, running := d.attempt(api.CauseWorkersBusy, &d.Leased[0])
		busy.Problem = late
		busy.Command = f.Command
		d.add(busy, "%s All workers are busy. %s Add workers or raise their concurrency.", backlog, running)
	case late:
		f.Cause = api.CauseWorkersBusy
		d.add(f, "%s The workers are not keeping up. Add workers or raise their concurrency.", backlog)
	}
}

// explainKeys reports blocked ordering keys. It adds at most three findings: one each for keys
// blocked by a dead, a running and a delayed message.
func (d *diagnosis) explainKeys() {
	var dead, delayed []storage.BlockedKey
	running := map[storage.Ref]string{}
	for _, k := range d.Keys {
		switch {
		case k.State == storage.StateDead:
			dead = append(dead, k)
		case k.State == storage.StateProcessing:
			running[k.Head] = k.Name
		case k.ReadyTime.After(d.Now):
			delayed = append(delayed, k)
		}
	}
	blocked := func(name string, total int, head string) string {
		if total > 1 {
			return fmt.Sprintf("%d ordering keys, including %q, are each blocked by a %s message.", total, name, head)
		}
		return fmt.Sprintf("Ordering key %q is blocked by a %s message.", name, head)
	}
	if len(dead) > 0 {
		id := wireid.Message(dead[0].Head)
		d.add(QueueFinding{Cause: api.CauseKeyBlockedByDead, Problem: true, MessageID: id, Command: d.command("redrive --id=" + id)},
			"%s Redrive or purge message %s.", blocked(dead[0].Name, len(dead), "dead"), id)
	}
	if i := slices.IndexFunc(d.Leased, func(m storage.SampledMessage) bool { return running[m.Ref] != "" }); i >= 0 {
		f, text := d.attempt(api.CauseKeyBlockedByRunning, &d.Leased[i])
		f.Problem = f.Running > NormalWait
		f.Command = d.command("messages revoke", f.MessageID)
		d.add(f, "%s %s If the worker is hung, revoke its claim.", blocked(running[d.Leased[i].Ref], len(running), "running"), text)
	}
	if len(delayed) > 0 {
		k := slices.MaxFunc(delayed, func(a, b storage.BlockedKey) int { return a.ReadyTime.Compare(b.ReadyTime) })
		id := wireid.Message(k.Head)
		wait := -d.since(k.ReadyTime)
		d.add(QueueFinding{Cause: api.CauseKeyBlockedByDelayed, Problem: wait > NormalWait, MessageID: id, Command: d.command("reschedule --id=" + id)},
			"%s Message %s becomes ready in %v. Reschedule it to run it now.", blocked(k.Name, len(delayed), "delayed"), id, wait)
	}
}

// explainNormal describes a queue that has no other finding.
func (d *diagnosis) explainNormal() {
	switch next := d.NextDelayed; {
	case len(d.Leased) > 0:
		f, running := d.attempt(api.CauseHealthy, &d.Leased[0])
		d.add(f, "The queue has %s and %d running. %s", d.readyText(), len(d.Leased), running)
	case d.Ready > 0 || d.MoreReady || len(d.Keys) > 0 || d.MoreKeys:
		d.add(QueueFinding{Cause: api.CauseHealthy}, "No problem was found. The queue has %s.", d.readyText())
	case !next.ReadyTime.IsZero():
		id := wireid.Message(next.Ref)
		d.add(QueueFinding{Cause: api.CauseOnlyDelayed, MessageID: id, Command: d.command("messages get", id)},
			"All messages are waiting for a delay or a retry. Message %s becomes ready in %v.", id, -d.since(next.ReadyTime))
	default:
		d.add(QueueFinding{Cause: api.CauseEmpty, Command: d.command("messages list")}, "The queue has no unfinished messages.")
	}
}

func (d *diagnosis) since(t time.Time) time.Duration { return d.Now.Sub(t).Round(time.Second) }

func (d *diagnosis) readyText() string {
	text := english.Plural(int(d.Ready), "ready message", "")
	if d.MoreReady {
		return "at least " + text
	}
	return text
}

// raise returns the command that sets one of the queue's limits.
func (d *diagnosis) raise(flag string, value any) string {
	return d.command(fmt.Sprintf("queues update --%s=%v", flag, value))
}

// command returns a CLI command line for the queue. The queue's name is untrusted, because any
// producer can choose it. If necessary, command quotes the name for the shell and puts "--" before
// it so that it is not parsed as a flag.
func (d *diagnosis) command(subcommand string, args ...string) string {
	return api.QueueCommand(subcommand, d.queue.Name, args...)
}
