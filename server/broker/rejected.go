package broker

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"strings"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
)

const (
	// RejectedSuffix follows a queue's name in the name of the queue that keeps the events which its
	// sources rejected. An event is pending there until a replay fails, and then dead.
	RejectedSuffix = ".rejected"
	// RejectedKey is the ordering key of all rejected events, and starts their idempotency keys. Only
	// the relay may use such an idempotency key, so the key proves that a source verified the event.
	RejectedKey = "(rejected)"
	// replaySlice is the time after which ReplayRejected reports its progress.
	replaySlice = 4 * time.Second
)

// Sources gives the broker access to the relay's sources.
type Sources interface {
	// Feed reports whether any source stores its events in the queue.
	Feed(queue string) bool
	// Reprocess passes a rejected event of the queue through its source again, and settles m as c.
	Reprocess(ctx context.Context, c Caller, queue string, m *storage.Claimed) (outcome string, err error)
}

// SetSources registers the relay's sources. Call it before the broker serves requests.
func (b *Broker) SetSources(s Sources) { b.env.sources = s }

// ReplayRejected passes the events that a queue's sources rejected through this replica's sources
// again, oldest first. A request without a ResumeToken starts from the oldest event. The filter must
// be empty.
func (b *Broker) ReplayRejected(ctx context.Context, c Caller, r BulkRequest) (res BulkResult, err error) {
	defer wrapError(ctx, &err)
	e := b.env
	if ctx, err = e.begin(ctx, &c, actReplay); err != nil {
		return res, err
	}
	defer func() { b.auditBulk(ctx, c, r, res, err, "rejected", true) }()
	var v validator
	if v.queue("queue", r.Queue); !r.Filter.empty() {
		v.invalid("filter", "cannot be combined with rejected; leave it unset")
	}
	job, err := b.newBulkJob(ctx, c, &v, r)
	if err != nil {
		return res, err
	}
	if !e.keepsRejected(r.Queue + RejectedSuffix) {
		return res, InvalidField(ReasonInvalidArgument, "queue", "is %q, which no source on this replica uses; name a source's queue", r.Queue)
	}
	self := Caller{Principal: auth.Unrestricted("(relay)"), ExistingQueuesOnly: true, action: actReplay}
	q, found, err := e.resolver(self).refresh(ctx, r.Queue+RejectedSuffix)
	switch {
	case !found:
		return res, err
	case r.DryRun:
		st, err := e.cfg.Store.QueueStats(ctx, q.ID, storage.CountWithDead)
		return BulkResult{Count: min(st.Live()+st.Dead, cmp.Or(r.MaxMessages, math.MaxInt64))}, err
	case q.Paused || q.DeadRetention != 0 || q.Ordering == storage.OrderingBlockOnDead:
		return res, InvalidField(ReasonInvalidArgument, "queue", "keeps its rejected events in %q, which would block or delete them; "+
			"resume that queue and update it with --ordering=skip-dead --dead-retention=unlimited", q.Name)
	case r.ResumeToken == "":
		// A redriven message keeps its position, so the ordering key restores the original order.
		job.filter.QueueID, job.req.MaxMessages = q.ID, 0
		job.page = func(ctx context.Context, after int64, limit int, _ int64, _ bool) (storage.BatchResult, error) {
			return e.cfg.Store.Redrive(ctx, storage.RedriveParams{Filter: job.filter, After: after, Limit: limit})
		}
		if redriven, err := job.run(ctx, false); err != nil || redriven.More {
			return BulkResult{More: true}, err
		}
	}
	res = BulkResult{More: true, ResumeToken: "redriven", Outcomes: map[string]int64{}}
	claim := ClaimRequest{Queue: q.Name, WorkerID: RelayWorkerPrefix + "replay"}
	for end := e.now().Add(replaySlice); err == nil && res.More && e.now().Before(end) && !job.outOfTime(); {
		var got ClaimResult
		switch got, err = b.Claim(ctx, self, claim); {
		case err != nil:
		case len(got.Messages) == 0: // another replay, possibly one that has crashed, may hold the oldest event
			claim.Wait = replaySlice / 8
			res.More, err = e.hasUnfinished(ctx, q.ID)
		case got.Messages[0].Reclaimed: // older events that were redriven during the lease go first only after a settlement
			_, _, err = b.SettleOne(ctx, self, Settlement{Queue: q.Name, Claim: RefOf(got.Messages[0]), Action: storage.ActionRelease})
		default:
			var outcome string
			if outcome, err = e.sources.Reprocess(context.WithoutCancel(ctx), self, r.Queue, &got.Messages[0]); err != nil {
				break
			}
			res.Outcomes[outcome]++
			if res.Count++; res.Count == r.MaxMessages {
				unfinished, failure := e.hasUnfinished(ctx, q.ID)
				res.More, end = unfinished || failure != nil, time.Time{}
			}
		}
	}
	if err != nil && res.Count > 0 {
		res.More, err = true, nil // report the progress; the next request meets a lasting error again
	}
	return res, err
}

// keepsRejected reports whether a source of this replica keeps its rejected events in the queue.
func (e *env) keepsRejected(queue string) bool {
	fed, ok := strings.CutSuffix(queue, RejectedSuffix)
	return ok && e.sources != nil && e.sources.Feed(fed)
}

func (e *env) hasUnfinished(ctx context.Context, queueID int64) (bool, error) {
	ms, err := e.newestRejected(ctx, queueID, storage.StatePending, storage.StateProcessing)
	return len(ms) > 0, err
}

func (e *env) newestRejected(ctx context.Context, queueID int64, states ...storage.State) ([]storage.Message, error) {
	call, cancel := e.statement(ctx)
	defer cancel()
	page, err := e.cfg.Store.ListMessages(call, storage.ListMessagesParams{QueueID: queueID, States: states, Limit: 1})
	return page.Messages, err
}

// findRejected describes the rejected events of a source's queue, or of the queue that keeps them.
// It reads the database, so all replicas agree, even after a restart.
func (in *Inspector) findRejected(ctx context.Context, d *diagnosis) error {
	fed := diagnosis{queue: storage.Queue{Name: d.queue.Name}}
	if d.keepsRejected = in.keepsRejected(d.queue.Name); d.keepsRejected {
		fed.queue.Name = strings.TrimSuffix(d.queue.Name, RejectedSuffix)
	} else if !in.keepsRejected(d.queue.Name + RejectedSuffix) {
		return nil
	}
	q, found, err := in.catalog.find(ctx, fed.queue.Name+RejectedSuffix)
	if !found {
		return err
	}
	ms, err := in.newestRejected(ctx, q.ID, storage.StatePending, storage.StateProcessing, storage.StateDead)
	if len(ms) == 0 {
		return err
	}
	st, err := in.counts.Stats(ctx, q.ID)
	m := &ms[0]
	d.rejected = QueueFinding{Cause: CauseSourceRejecting, Problem: true, Command: fed.command("relay replay"), Description: fmt.Sprintf(
		"Queue %q keeps %s. Source %.64q could not process the newest: %.300q. Correct the source, reload it and replay the events, or purge them.",
		q.Name, english.Plural(int(max(1, st.Live()+st.Dead)), "rejected event", ""), m.Attributes["source"],
		cmp.Or(m.ReasonCode, m.Attributes["reason"])+": "+cmp.Or(m.LastError, m.Attributes["error"]))}
	return err
}
