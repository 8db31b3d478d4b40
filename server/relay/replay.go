package relay

import (
	"cmp"
	"context"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/storage"
)

// replayWait is how long a replay waits at a time for an event that another replay holds.
const replayWait = 500 * time.Millisecond

// replayRejected serves ReplayRejectedEvents. It passes the events that a queue's sources rejected
// through this replica's sources again, oldest first.
func (r *Relay) replayRejected(ctx context.Context, c access.Caller, req api.RejectedReplay) (res api.RejectedReplayResult, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = r.access.Begin(ctx, &c, access.ActReplayRejected); err != nil {
		return res, err
	}
	defer func() {
		r.access.Audit(ctx, c, req.Queue, err, "max_messages", req.MaxMessages, "dry_run", req.DryRun, "count", res.Count, "more", res.More)
	}()

	var v api.Validator
	v.Queue("queue", req.Queue)
	v.NonNegative("max_messages", req.MaxMessages)
	if err := v.Err(); err != nil {
		return res, err
	}

	if _, err := r.catalog.For(c).Queue(ctx, req.Queue); err != nil {
		return res, err
	}
	if !r.hasSource(req.Queue) {
		return res, api.InvalidField(api.ReasonInvalidArgument, "queue", "is %q, which no source on this replica uses; name a source's queue", req.Queue)
	}

	self := access.Caller{Principal: r.caller.Principal}.As(access.ActReplayRejected)
	kept, found, err := r.catalog.For(self).Refresh(ctx, req.Queue+api.RejectedSuffix)
	switch {
	case !found:
		return res, err
	case req.DryRun:
		st, err := r.db.QueueStats(ctx, kept.ID, storage.CountOptions{Limit: math.MaxInt32}) // a preview must be exact
		return api.RejectedReplayResult{Count: min(st.Live()+st.Dead, cmp.Or(req.MaxMessages, math.MaxInt64))}, err
	case kept.Paused || kept.DeadRetention != 0 || kept.Ordering == storage.OrderingBlockOnDead:
		return res, api.InvalidField(api.ReasonInvalidArgument, "queue", "keeps its rejected events in %q, which would block or delete them; "+
			"resume that queue and update it with --ordering=skip-dead --dead-retention=unlimited", kept.Name)
	}

	deadline := admin.BulkDeadline(ctx, r.now())
	if req.ResumeToken == "" {
		// A redriven message keeps its position, so the ordering key restores the original order.
		redriven, err := r.admin.RedriveAll(ctx, c, &kept)
		if err != nil || redriven.More {
			return api.RejectedReplayResult{More: true}, err
		}
	}

	res, err = r.reprocessUntil(ctx, self, req, &kept, deadline)
	if err != nil && res.Count > 0 {
		// Report the progress. The next request meets a lasting error again.
		res.More = true
		return res, nil
	}
	return res, err
}

// reprocessUntil claims and reprocesses the events in kept, one at a time, until none is left, the
// request's limit is reached or the deadline has passed.
func (r *Relay) reprocessUntil(ctx context.Context, self access.Caller, req api.RejectedReplay, kept *storage.Queue, deadline time.Time) (api.RejectedReplayResult, error) {
	res := api.RejectedReplayResult{More: true, ResumeToken: "redriven", Outcomes: map[string]int64{}}
	claim := broker.ClaimRequest{Queue: kept.Name, WorkerID: api.RelayWorkerPrefix + "replay"}
	for res.More && r.now().Before(deadline) && !r.broker.Draining() {
		got, err := r.broker.Claim(ctx, self, claim)
		if err != nil {
			return res, err
		}

		if len(got.Messages) == 0 {
			// Another replay, possibly one that has crashed, may hold the oldest event.
			claim.Wait = replayWait
			if res.More, err = r.hasUnfinished(ctx, kept.ID); err != nil {
				return res, err
			}
			continue
		}

		m := &got.Messages[0]
		if m.Reclaimed {
			// Older events that were redriven during the lease go first only after a settlement.
			release := broker.Settlement{Queue: kept.Name, Claim: api.RefOf(*m), Action: storage.ActionRelease}
			if _, _, err := r.broker.SettleOne(ctx, self, release); err != nil {
				return res, err
			}
			continue
		}

		outcome, err := r.reprocess(context.WithoutCancel(ctx), self, req.Queue, m)
		if err != nil {
			return res, err
		}
		res.Outcomes[outcome]++
		res.Count++
		if res.Count == req.MaxMessages {
			res.More, err = r.hasUnfinished(ctx, kept.ID)
			return res, err
		}
	}
	return res, nil
}

func (r *Relay) hasUnfinished(ctx context.Context, queueID int64) (bool, error) {
	call, cancel := r.db.Statement(ctx)
	defer cancel()
	unfinished := []storage.State{storage.StatePending, storage.StateProcessing}
	page, err := r.db.ListMessages(call, storage.ListMessagesParams{QueueID: queueID, States: unfinished, Limit: 1})
	return len(page.Messages) > 0, err
}

// reprocess passes a rejected event of the queue through its source again, and settles m as c.
func (r *Relay) reprocess(ctx context.Context, c access.Caller, queue string, m *storage.Claimed) (outcome string, err error) {
	settle := func(s broker.Settlement) (storage.Settled, error) {
		s.Queue = queue + api.RejectedSuffix
		s.Claim = api.RefOf(*m)
		s.ExistingQueuesOnly = true
		res, _, err := r.broker.SettleOne(ctx, c, s)
		return res, err
	}

	all := r.config.Load().sources
	name := m.Message.Attributes["source"]
	i := slices.IndexFunc(all, func(s *Source) bool { return s.name == name && s.queue == queue })
	e, rejection := restore(&m.Message)
	var message *storage.NewMessage
	if rejection == nil && i < 0 {
		rejection = &Rejection{"unknown_source", fmt.Sprintf("this replica has no source %q for queue %q; configure it", name, queue)}
	} else if rejection == nil {
		all[i].identify(e)
		message, rejection = all[i].convert(e, all[i].webhook != nil, all[i].countTransformFailure) //nolint:contextcheck // as in Accept
	}

	status := StatusFiltered
	if message != nil {
		var res storage.Settled
		if res, err = settle(broker.Settlement{Action: storage.ActionComplete, FollowUps: []storage.NewMessage{*message}}); err == nil {
			if slices.Contains(res.Duplicates, true) {
				return string(StatusDuplicate), nil
			}
			return string(StatusStored), nil
		}
		status, rejection = classify(err)
	}

	switch {
	case rejection != nil:
		status = StatusRejected
		_, err = settle(broker.Settlement{Action: storage.ActionDeadLetter, ReasonCode: rejection.Code, Error: rejection.Message})
	case status != "":
		_, err = settle(broker.Settlement{Action: storage.ActionComplete})
	default:
		_, _ = settle(broker.Settlement{Action: storage.ActionRelease}) // on failure, the lease expires
	}
	return string(status), err
}
