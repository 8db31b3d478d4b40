package mongodb

import (
	"context"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Maintain implements storage.Maintenance. It deletes the records of claim requests ([claimCall])
// that are older than core.ClaimIDRetention. It keeps a record while any lease that the request
// granted is still live.
func (s *Store) Maintain(ctx context.Context) error {
	now, err := s.Now(ctx)
	if err != nil {
		return err
	}
	old := doc("$elemMatch", doc("stage", stageClaim, "from", doc("$lt", now.Add(-core.ClaimIDRetention))))
	queues, _, err := search[queue](ctx, s, tasks(taskQueue, maxQueues, "spans", old))
	if err != nil {
		return classify("find old claim ids", err)
	}
	return core.RunSteps(ctx, core.Map(queues, func(q *queue) core.Step {
		kept := 0
		return core.Step{Name: "claim_call", Batch: func(ctx context.Context) (more bool, err error) {
			skip := kept
			err = s.write(ctx, "maintain claim ids", q.Queue, func(t *tx, q *queue) (err error) {
				more, kept, err = t.deleteClaimCalls(q, skip)
				return err
			})
			return more, ignoreDeleted(err)
		}}
	})...)
}

// deleteClaimCalls examines one batch of [claimCall] records and deletes those that are older than
// core.ClaimIDRetention and have no live lease. The batch starts after the first skip records,
// which earlier batches examined and did not delete. The caller passes kept as skip for the next
// batch.
func (t *tx) deleteClaimCalls(q *queue, skip int) (more bool, kept int, err error) {
	if q.Spans.count(stageClaim) == 0 {
		return false, 0, nil
	}
	e := &q.Spans.of(stageClaim)[0]
	page := e.query(q.Queue, time.Time{})
	page.skip = skip
	page.limit = maintenanceBatch
	calls, err := find[claimCall](t.ctx, t.store, page)
	if err != nil || len(calls) == 0 {
		return false, 0, err
	}
	if skip == 0 && calls[0].Due.After(e.From) {
		e.From = calls[0].Due
		t.commit = true
	}
	calls = slices.DeleteFunc(calls, func(c *claimCall) bool { return t.now.Sub(c.Due) <= core.ClaimIDRetention })
	held, err := t.heldTokens(q, calls)
	var ids []id[[]byte]
	for _, c := range calls {
		if !slices.ContainsFunc(core.DecodeClaims(q.Queue, c.Claims), func(h storage.HeldClaim) bool { return held[h.Token] }) {
			ids = append(ids, c.ID)
		}
	}
	t.deleteRecords(q, stageClaim, ids)
	return len(calls) == maintenanceBatch, skip + len(calls) - len(ids), err
}

// heldTokens reports which claim tokens in calls still have a live lease. The calls must be older
// than core.ClaimIDRetention, because the query skips messages that were claimed more recently. To
// keep the queue locked only briefly, heldTokens searches the smaller of two sets: the messages
// listed in calls, or all of the queue's leased messages.
func (t *tx) heldTokens(q *queue, calls []*claimCall) (map[storage.Token]bool, error) {
	var ids []id[int64]
	for _, c := range calls {
		for _, h := range core.DecodeClaims(q.Queue, c.Claims) {
			ids = append(ids, messageID(h.Ref))
		}
	}
	held := map[storage.Token]bool{}
	leases := q.Spans.count(stageLeased)
	if len(ids) == 0 || leases == 0 {
		return held, nil
	}
	candidates := q.Spans.of(stageLeased)[0].query(q.Queue, time.Time{})
	if int64(len(ids)) < leases {
		candidates = query{index: indexID, filter: byIDs(q.Queue, ids...)}
	}
	old := candidates.where("state", storage.StateProcessing, "claimTime", doc("$lt", t.now.Add(-core.ClaimIDRetention)))
	err := each(t.ctx, t.store, old, func(m *message) bool {
		held[storage.Token(m.Token)] = m.leased(t.now)
		return true
	})
	return held, err
}
