package diagnosis

import (
	"context"
	"errors"
	"fmt"
	"math"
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

// NormalWait is how long a message may wait for a worker, or for the retry of an earlier message
// with its ordering key, before ExplainQueue reports a problem.
const NormalWait = 10 * time.Second

const (
	// hungLeases is how many default leases an attempt without a time limit may last before it is a
	// problem. With the default lease, that is an hour.
	hungLeases = 120
	// normalBurst is how long a burst may take to drain. Spreading out bursts is a queue's job.
	normalBurst = 10 * time.Minute
	// checkedHeads limits the delayed heads of ordering keys that are checked for failures.
	checkedHeads = 100
)

// claimSpan is how long a claim or a settlement shows that a queue has workers. It exceeds the time
// that other replicas take to write their history.
const claimSpan = 20 * time.Second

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

// ExplainQueue reports why a queue's messages are waiting. It fails with [api.ReasonQueueNotFound]
// if the queue does not exist and has no messages that are refused or await ingestion.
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
	d, err := dg.diagnose(ctx, q, dg.access.ObservesAll(&c))
	if err != nil {
		return QueueExplanation{}, err
	}
	return d.explanation(), nil
}

// diagnose finds out why the messages of q are waiting, and remembers its problems. It serves
// ExplainQueue, the console and the metrics. A scrape must write nothing, so diagnose cannot ask the
// other replicas for their workers. If details is set, the findings include Fault.Detail.
func (dg *Diagnoser) diagnose(ctx context.Context, q storage.Queue, details bool) (*diagnosis, error) {
	s, err := dg.currentShared(ctx)
	if err != nil {
		return nil, err
	}

	faults := dg.currentFaults(&s)
	d := &diagnosis{
		queue:      q,
		sampled:    dg.now(),
		faults:     slices.Concat(faults[q.Name], faults[""]),
		details:    details,
		history:    s.history,
		recent:     s.recent(q.ID),
		incomplete: !s.complete,
	}

	err = dg.findIncoming(ctx, d)
	if err == nil {
		d.QueueSample, err = dg.sample(ctx, q.ID, sampleKeys)
	}
	if err == nil {
		err = dg.findLimits(ctx, d)
	}
	if err == nil && q.MaxMessages > 0 {
		d.size, err = dg.catalog.Counts.Size(ctx, q.ID)
	}
	if err == nil && api.LimitsGroups(&q.QueueSettings) { // otherwise no member waits for a slot
		d.groups, err = dg.largestGroups(ctx, &q, true)
	}
	if err == nil {
		err = dg.findBatches(ctx, d)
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
	if err == nil {
		err = dg.findDead(ctx, d)
	}
	if err == nil {
		err = dg.findUnhandled(ctx, d)
	}
	if err == nil {
		err = dg.findRetryingKeys(ctx, d)
	}
	if err == nil {
		dg.findLaggingKey(ctx, d)
	}
	if err != nil {
		return nil, err
	}

	d.explain()
	dg.remember(d)
	return d, nil
}

// findLimits records whether the queue has reached its in-flight limit or its rate limit.
func (dg *Diagnoser) findLimits(ctx context.Context, d *diagnosis) error {
	q := &d.queue
	if d.Ready == 0 || q.Paused || (q.MaxInFlight == 0 && q.MaxClaimsPerSecond == 0) {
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

// findHealth adds to d what the rules of the history need to know about the messages.
func (dg *Diagnoser) findHealth(ctx context.Context, d *diagnosis) error {
	d.delayed = !d.NextDelayed.ReadyTime.IsZero()
	d.blocked = len(d.Keys) > 0 || slices.ContainsFunc(d.groups, func(g Group) bool { return g.Waiting > 0 })
	if _, ok := growth(d.recent); ok {
		st, err := dg.catalog.Counts.Recount(ctx, d.queue)
		d.undelayed = st.Live() - st.Delayed()
		if err != nil || st.AsOf.IsZero() {
			d.undelayed = math.MaxInt64 // a backlog may be too large to count
		} else if st.Blocked == 0 {
			d.blocked = false // the counts of the groups may be older
		}
	}

	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	if lost := d.recent.Last(maxGap).Total().LastLost; lost != 0 && d.Ready > 0 {
		page, _ := dg.db.ListMessages(call, storage.ListMessagesParams{QueueID: d.queue.ID, Before: lost + 1, Limit: 1}) // the name is optional
		if ms := page.Messages; len(ms) > 0 && ms[0].State == storage.StateProcessing && ms[0].LeaseEnd.Before(d.Now) {
			d.lostBy = ms[0].WorkerID
		}
	}

	if d.history == nil || !d.delayed || d.Ready > 0 || len(d.Leased) > 0 {
		return ctx.Err()
	}

	m, err := dg.db.GetMessage(call, d.NextDelayed.Ref, false)
	if err == nil && m.StatusAt(d.Now) == storage.StatusScheduled { // it must not hide the retrying ones
		var page storage.ListMessagesResult
		page, err = dg.db.ListMessages(call, storage.ListMessagesParams{
			QueueID: d.queue.ID, Statuses: []storage.Status{storage.StatusRetrying}, OldestFirst: true, Limit: 1, Bounded: true,
		})
		if len(page.Messages) > 0 {
			m, err = dg.db.GetMessage(call, page.Messages[0].Ref, false)
		}
	}

	if n := len(m.FailedAttempts) - 1; n >= 0 && !m.FailedAttempts[n].EndTime.Before(m.ClaimTime) { // not released since
		d.retrying = d.since(m.FailedAttempts[0].EndTime) >= sustained
		if m.FailedAttempts[n].Error != "" {
			d.retryError = shortError(m.LastError) // the attempt's copy may end before the cause
		}
		if d.retrying && n == 0 { // one failed attempt of one message is not a failure rate
			st, countErr := dg.catalog.Counts.Recount(ctx, d.queue)
			d.retrying = countErr != nil || st.Retrying > 1
		}
	}

	if errors.Is(err, storage.ErrMessageNotFound) {
		return nil
	}
	return err
}

// diagnosis holds the facts about a queue and the findings derived from them.
type diagnosis struct {
	storage.QueueSample

	queue                    storage.Queue
	sampled                  time.Time // the local time of the sample
	groups                   []Group   // set only if the queue has group limits
	batches                  []*awaited
	held                     map[string]bool // the keys of the batches that hold a callback
	lagging                  QueueFinding    // set if the messages of an ordering key wait long for their turn
	moreBatches              bool            // some callbacks were not checked
	inFlightLimit, rateLimit bool
	size                     int64 // unfinished messages; set only if the queue has MaxMessages
	faults                   []fault.Report
	details                  bool                 // the findings may include Fault.Detail
	refused                  QueueFinding         // set if the queue has refused messages
	rejected                 QueueFinding         // set if the queue's sources have rejected events
	dead                     QueueFinding         // set if the dead letters are a problem
	unhandled                QueueFinding         // set if a message waits for a worker that can handle it
	recentDead               int                  // dead letters of the last deadMemory, at most deadSample
	retryingKeys             []storage.BlockedKey // keys whose head has a long wait for a retry
	oldestIncoming           time.Time            // set if rows await ingestion
	incoming                 int64                // their number, or 0 if it is unknown
	keepsRejected            bool                 // the queue is the one that keeps the rejected events

	history          *history.Snapshot // nil if it could not be read
	recent           history.Series    // has no points if the queue has no history, or it could not be read
	incomplete       bool              // the history or the other replicas' faults could not be read
	delayed, blocked bool              // some messages wait for a time, or for an ordering key or a group
	undelayed        int64             // unfinished messages that are not delayed; may be unset unless their number grows
	// retrying reports that all messages are delayed, and that one has long been failing.
	retrying   bool
	retryError string
	lostBy     string // the worker of a message that waits because its lease has expired

	problems, notes []QueueFinding
	warnings        []string
}

// explain derives the findings from the facts. A rule that finds a problem in the messages or the
// history needs a matching condition in [suspect].
func (d *diagnosis) explain() {
	d.explainStorage() // first, because it can cause most other problems
	switch {
	case d.keepsRejected && d.rejected.Problem:
		// The messages wait for a replay, not for a worker. The problem is that of the source's queue.
		d.rejected.Problem = false
		d.notes = append(d.notes, d.rejected)
		d.explainPause()
		d.explainFaults(d.queue.Name)
		return
	case d.keepsRejected:
		d.recent = history.Series{} // the failures of earlier replays are over
	case d.rejected.Problem:
		d.problems = append(d.problems, d.rejected)
	}

	slices.SortStableFunc(d.Leased, func(a, b storage.SampledMessage) int { return a.ClaimTime.Compare(b.ClaimTime) })
	d.explainPause()
	d.explainFaults(d.queue.Name)
	d.explainFailures()
	if d.dead.Problem {
		d.problems = append(d.problems, d.dead)
	}
	if d.unhandled.Problem {
		d.problems = append(d.problems, d.unhandled)
	} else {
		d.explainReleases()
	}

	d.explainKeys()
	d.explainAttempts()
	// While the database or a destination is failing, explainBacklog would wrongly blame the workers.
	if d.Ready > 0 && !d.queue.Paused && !d.faultExplainsBacklog() {
		d.explainBacklog()
	}
	if d.lagging.Description != "" && !d.faultExplainsBacklog() {
		d.add(d.lagging, "%s", d.lagging.Description)
	}

	d.explainPausedGroups()
	d.explainGroupLimits()
	d.explainBatches()
	d.explainGrowth()
	d.explainSize()

	// A short wait is worth a finding only if the queue would otherwise seem to have nothing to do.
	if d.hasIncoming() && (d.Now.Sub(d.oldestIncoming) > normalIngestion || (d.Ready == 0 && len(d.Leased) == 0)) {
		d.explainIncoming()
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
}

func (d *diagnosis) explanation() QueueExplanation {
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

func (d *diagnosis) explainPause() {
	if d.queue.Paused {
		d.add(QueueFinding{Cause: api.CausePaused, Problem: true, Command: d.command("queues resume")}, "The queue is paused.")
	}
}

// hung reports whether an attempt has run for too long to be a long job. A queue with a maximum
// attempt duration has declared what is normal, and ends longer attempts by itself.
func (d *diagnosis) hung(running time.Duration) bool {
	return d.queue.MaxAttemptDuration == 0 && running/hungLeases > d.queue.DefaultLease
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
	f.Problem = d.hung(f.Running)
	f.Command = d.revokeCommand(&d.Leased[0])
	d.add(f, "%s %s If the worker is hung, revoke its claim.", running, limit)
}

// explainBacklog reports why ready messages have not been claimed. Leases and recent history show
// whether the queue has workers. A short wait is no problem, because a claim may be on its way.
func (d *diagnosis) explainBacklog() {
	q := &d.queue
	wait := d.since(d.OldestReady.ReadyTime)
	backlog := fmt.Sprintf("The queue has %s, and the oldest has waited %v.", d.readyText(), wait)
	late := wait > NormalWait
	sum := d.recent.Last(claimSpan).Total()
	served := len(d.Leased) > 0 || sum.Claimed+sum.Completed+sum.Failed > 0
	draining := late && served && d.draining(wait)
	f := QueueFinding{Problem: late && !draining}

	switch {
	case d.inFlightLimit, late && served && !d.rateLimit && d.nearInFlightLimit():
		f.Cause = api.CauseInFlightLimit
		f.Command = d.raise("max-in-flight", 2*int64(q.MaxInFlight))
		d.add(f, "%s Claims are limited by max_in_flight (%d).", backlog, q.MaxInFlight)
	case d.rateLimit, late && served && d.nearRateLimit():
		f.Cause = api.CauseRateLimit
		f.Problem = late && wait.Seconds()+float64(d.Ready)/q.MaxClaimsPerSecond > normalBurst.Seconds()
		f.Command = d.raise("max-claims-per-second", 2*q.MaxClaimsPerSecond)
		d.add(f, "%s Claims are limited by max_claims_per_second (%v).", backlog, q.MaxClaimsPerSecond)
	case !served:
		f.Cause = api.CauseNoWorkers
		f.Command = "queuebox-server workers list"
		d.add(f, "%s No worker has claimed a message recently. Start one, or check which queue the workers use. "+
			"If they are running, their handlers may be stuck: check their logs and restart them.", backlog)
	case draining:
		f.Cause = api.CauseWorkersBusy
		f.Command = d.command("workers list")
		d.add(f, "%s The workers are draining the backlog.", backlog)
	case late && len(d.Leased) > 0:
		busy, running := d.attempt(api.CauseWorkersBusy, &d.Leased[0])
		busy.Problem = true
		busy.Command = d.command("workers list")
		d.add(busy, "%s All workers are busy. %s Add workers or raise their concurrency.", backlog, running)
	case late:
		f.Cause = api.CauseWorkersBusy
		f.Command = d.command("workers list")
		d.add(f, "%s The workers are not keeping up. Add workers or raise their concurrency.", backlog)
	}
}

// draining reports whether the workers, at their recent pace, will complete the ready messages
// within normalBurst of the time at which the oldest began its wait.
func (d *diagnosis) draining(wait time.Duration) bool {
	completed := d.recent.Last(sustained).Total().Completed
	if completed <= 0 {
		return false
	}
	perSecond := float64(completed) / min(wait, sustained).Seconds()
	return wait.Seconds()+float64(d.Ready)/perSecond <= normalBurst.Seconds()
}

// nearInFlightLimit reports whether the queue is within a tenth of its in-flight limit. Even a
// throttled queue is below its limit just before each claim, so one exact check can miss it. At
// that moment, a queue with a limit of 1 has no lease at all.
func (d *diagnosis) nearInFlightLimit() bool {
	limit := int(d.queue.MaxInFlight)
	return limit == 1 || (limit > 0 && len(d.Leased) >= limit-limit/10)
}

// nearRateLimit reports whether the recent claims came within a fifth of the queue's rate limit.
func (d *diagnosis) nearRateLimit() bool {
	h := d.recent.Written().Last(claimSpan)
	allowed := d.queue.MaxClaimsPerSecond * length(h).Seconds()
	return allowed > 0 && float64(h.Total().Claimed) >= 0.8*allowed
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
		f.Problem = d.hung(f.Running)
		f.Command = d.revokeCommand(&d.Leased[i])
		d.add(f, "%s %s If the worker is hung, revoke its claim.", blocked(running[d.Leased[i].Ref], len(running), "running"), text)
	}

	switch {
	case len(d.retryingKeys) > 0:
		k := slices.MaxFunc(d.retryingKeys, byReadyTime)
		id := wireid.Message(k.Head)
		d.add(QueueFinding{Cause: api.CauseKeyBlockedByDelayed, Problem: true, MessageID: id, Command: d.command("reschedule --id=" + id)},
			"%s Message %s becomes ready in %v. Reschedule it to run it now.", blocked(k.Name, len(d.retryingKeys), "retrying"), id, -d.since(k.ReadyTime))
	case len(delayed) > 0: // the wait is short, or the producer has asked for it
		k := slices.MaxFunc(delayed, byReadyTime)
		id := wireid.Message(k.Head)
		d.add(QueueFinding{Cause: api.CauseKeyBlockedByDelayed, MessageID: id, Command: d.command("messages get", id)},
			"%s Message %s becomes ready in %v.", blocked(k.Name, len(delayed), "delayed"), id, -d.since(k.ReadyTime))
	}
}

func byReadyTime(a, b storage.BlockedKey) int { return a.ReadyTime.Compare(b.ReadyTime) }

// findRetryingKeys finds the keys whose head will wait more than NormalWait for a retry. It checks
// the earliest heads, because backoffs tend to be shorter than the delays that producers choose.
func (dg *Diagnoser) findRetryingKeys(ctx context.Context, d *diagnosis) error {
	keys := slices.DeleteFunc(slices.Clone(d.Keys), func(k storage.BlockedKey) bool {
		return k.State != storage.StatePending || -d.since(k.ReadyTime) <= NormalWait
	})
	if len(keys) == 0 {
		return nil
	}
	slices.SortFunc(keys, byReadyTime)
	keys = keys[:min(len(keys), checkedHeads)]
	p := storage.ListMessagesParams{QueueID: d.queue.ID, Statuses: []storage.Status{storage.StatusRetrying}, Limit: len(keys)}
	for _, k := range keys {
		p.Refs = append(p.Refs, k.Head)
	}
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	page, err := dg.db.ListMessages(call, p)
	for _, k := range keys {
		if slices.ContainsFunc(page.Messages, func(m storage.Message) bool { return m.Ref == k.Head }) {
			d.retryingKeys = append(d.retryingKeys, k)
		}
	}
	return err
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
		d.explainEmpty()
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

// revokeCommand returns the command that revokes m's current claim and no later one.
func (d *diagnosis) revokeCommand(m *storage.SampledMessage) string {
	return d.command("messages revoke --claim-time="+api.FormatTime(m.ClaimTime), wireid.Message(m.Ref))
}

// explainSize reports a full queue, and by how much the paths that L3 exempts have overfilled it.
func (d *diagnosis) explainSize() {
	limit := d.queue.MaxMessages
	if limit <= 0 || d.size < limit {
		return
	}
	excess := ""
	if d.size > limit {
		excess = fmt.Sprintf(" It is %d over the limit, which does not stop routers or client transactions.", d.size-limit)
	}
	d.add(QueueFinding{Cause: api.CauseQueueFull, Problem: true, Command: d.raise("max-messages", 2*d.size)},
		"The queue has reached max_messages (%d), so enqueues fail.%s Process the backlog or raise the limit.", limit, excess)
}
