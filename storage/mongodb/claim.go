package mongodb

import (
	"context"
	"crypto/rand"
	"math"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// maxDue is the maximum number of delayed messages that one claim transaction takes from an index
// and moves to stageReady. The same limit applies separately to messages whose lease has expired.
const maxDue = core.RequeueWindow

// Claim implements storage.Messages. It ignores the caller's scan cursors, because the queue's
// document records where each scan starts (see span). A claim that finds nothing rolls back, and so
// writes nothing.
func (s *Store) Claim(ctx context.Context, p storage.ClaimParams) (res storage.ClaimResult, err error) {
	if len(p.Calls) == 0 {
		return res, nil
	}
	err = p.Alone(func() error {
		return s.writeSkipping(ctx, "claim", p.QueueID, func(t *tx, q *queue) error { //nolint:contextcheck // t.ctx derives from ctx
			res = storage.ClaimResult{Calls: core.ServedCalls(len(p.Calls)), Now: t.now}
			return (&claimer{tx: t, q: q, p: &p, res: &res}).run()
		})
	})
	if err != nil {
		return core.FailedClaim(res, err)
	}
	return res, nil
}

// claimer holds the state of one claim transaction.
type claimer struct {
	*tx

	q   *queue
	p   *storage.ClaimParams
	res *storage.ClaimResult
	// lapsed counts the messages whose lease has expired and that cannot be delivered again. They
	// stay in stageLeased until Sweep ends their claims, but do not count toward the in-flight limit
	// (L1). lapsed remains zero if the queue has no such limit.
	lapsed int
}

func (k *claimer) run() error {
	if err := k.replay(); err != nil {
		return err
	}

	want := core.Wanted(k.p.Calls, k.res.Calls)
	if want == 0 || k.q.Settings.Paused {
		return nil
	}

	bucket := k.q.bucket(k.now)
	replayed := k.commit
	if err := k.makeReady(); err != nil {
		return err
	}

	leased := int(k.q.Spans.count(stageLeased)) - k.lapsed
	allowed, limit := core.Allow(want, k.q.Settings.MaxInFlight, leased, bucket, k.now)
	selected, end, err := k.selectReady(allowed)
	if err != nil {
		return err
	}

	k.assign(selected)
	if bucket.Rate > 0 && len(selected) > 0 {
		bucket = bucket.Take(k.now, len(selected))
		k.q.Bucket = bucket
	}

	k.res.More = k.res.More || !end
	k.res.End = !k.res.More && k.res.Calls[len(k.res.Calls)-1].Status == storage.ClaimServed
	if limit != storage.LimitNone && len(selected) == allowed && (!end || allowed > 0) {
		k.res.Limit = limit
		k.res.More = false
		k.res.End = false
		if err := k.setLimitEnd(bucket, selected); err != nil {
			return err
		}
	}

	if len(selected) < want || k.res.End {
		k.res.NextReady, err = k.firstDue(stageDelayed, time.Time{})
	}
	if err == nil && allowed == 0 && !replayed {
		return errRollback // an empty claim must write nothing
	}
	return err
}

// bucket returns the queue's token bucket, which is zero if the queue has no rate limit (L2).
func (q *queue) bucket(now time.Time) storage.Bucket {
	if rate := q.Settings.MaxClaimsPerSecond; rate > 0 {
		return q.Bucket.At(rate, now)
	}
	return storage.Bucket{}
}

func (k *claimer) setLimitEnd(bucket storage.Bucket, selected []*message) (err error) {
	if k.res.Limit == storage.LimitRate {
		k.res.LimitEnd = bucket.Next()
		return nil
	}
	k.res.LimitEnd, err = k.firstDue(stageLeased, k.now)
	for _, m := range selected {
		k.res.LimitEnd = core.Earlier(k.res.LimitEnd, m.LeaseEnd)
	}
	return err
}

// firstDue returns the earliest message.Due that is later than after, among the deliverable
// messages in stage st. It returns the zero time if there is none.
func (k *claimer) firstDue(st stage, after time.Time) (time.Time, error) {
	for _, e := range k.q.Spans.of(st) {
		e.From = core.Later(e.From, after.Add(tick))
		if m, err := findOne[message](k.ctx, k.store, e.query(k.q.Queue, time.Time{}).deliverable(k.now)); m != nil || err != nil {
			if err != nil {
				return time.Time{}, err
			}
			return m.Due, nil
		}
	}
	return time.Time{}, nil
}

// makeReady moves messages whose delay has ended or whose lease has expired to the ready stage. If
// there are too many, it includes those that come first in claim order (C9).
func (k *claimer) makeReady() error {
	moved := 0
	for _, st := range []stage{stageDelayed, stageLeased} {
		if !k.q.Spans.due(st, k.now) {
			continue
		}
		e := &k.q.Spans.of(st)[0]
		batch := dueBatch{lowest: math.MaxInt32}
		more, err := k.moveEarliest(e, &batch)
		if err == nil && more {
			k.res.More = true
			err = k.moveHigher(e, batch.lowest)
		}
		if err != nil {
			return err
		}
		moved += batch.count
	}
	k.res.DueEnd = !k.res.More
	if moved == 0 {
		return nil
	}
	return k.flush(false)
}

// dueBatch describes the messages that one query has moved to the ready stage.
type dueBatch struct {
	count  int
	bytes  int64
	lowest int32 // the lowest priority
}

func (b *dueBatch) full() bool { return b.count == maxDue || b.bytes >= maxUpdateBytes }

// move moves m to the ready stage as part of batch. A message whose lease has expired goes behind
// those that are already waiting, unless that was its first attempt (C9).
func (k *claimer) move(m *message, batch *dueBatch) {
	if m.Stage == stageLeased && m.Attempt > 1 && m.ReadyTime.Before(m.LeaseEnd) {
		m.ReadyTime = k.now
		k.res.Requeued = append(k.res.Requeued, m.ID.Key)
	}
	m.Stage = stageReady
	batch.count++
	batch.bytes += m.PayloadBytes
	batch.lowest = min(batch.lowest, m.Priority)
}

// moveEarliest fills batch with the messages of e that became due first, and reports whether more
// are due.
func (k *claimer) moveEarliest(e *span, batch *dueBatch) (more bool, err error) {
	q := e.query(k.q.Queue, time.Time{})
	q.limit = 8 + len(k.locked)
	_, err = k.scanMessages(e, q, func(m *message) step {
		switch {
		case m.Due.After(k.now):
			return stop
		case batch.full():
			more = true
			return stop
		case m.State == storage.StateSettling:
			return pass
		case m.undeliverable(k.now):
			// A message in stageLeased has an expired lease at this point, so it must not count toward
			// the in-flight limit. Lock it to make sure that no application's transaction is about to
			// settle it.
			if e.Stage == stageLeased && k.q.Settings.MaxInFlight > 0 {
				k.lapsed++
				k.checks = append(k.checks, m)
			}
			return pass
		}
		k.move(m, batch)
		return take
	})
	return more, err
}

// moveHigher moves a batch of the due messages of e that have a priority above the given one,
// highest first. In indexDue, MongoDB seeks past each priority's messages that are not due.
func (k *claimer) moveHigher(e *span, priority int32) error {
	q := query{
		index:  indexDue,
		filter: doc("queue", k.q.Queue, "stage", e.Stage, "timed", doc("$exists", true), "due", doc("$gte", e.From, "$lte", k.now)),
	}
	if e.Stage == stageLeased && priority < 0 {
		q = e.query(k.q.Queue, k.now) // indexDue lacks some of these leases, so sort the expired ones
	}
	q = q.where("priority", doc("$gt", priority), "state", doc("$ne", storage.StateSettling)).deliverable(k.now)
	q.sort = doc("priority", -1, "due", 1, "_id.key", 1)
	q.fields = doc("_id", 1, "queue", 1, "createTime", 1, "priority", 1, "due", 1) // keeps payloads out of a sort
	q.limit = maxDue + len(k.locked)
	found, err := find[message](k.ctx, k.store, q)
	if err != nil {
		return err
	}
	refs := core.Map(found, (*message).ref)
	if err := k.load(k.q.Queue, refs, false); err != nil {
		return err
	}
	var batch dueBatch
	for _, ref := range refs {
		if m := k.unlocked(ref); m != nil && m.Stage == e.Stage && !batch.full() {
			k.move(m, &batch)
		}
	}
	return nil
}

// selectReady returns up to limit ready messages in claim order, as many as fit in the response
// (C13). It also reports whether it ran out of messages.
func (k *claimer) selectReady(limit int) (selected []*message, end bool, err error) {
	var size core.ResponseSize
	ready := k.q.Spans.of(stageReady)
	for i := range ready {
		q := ready[i].query(k.q.Queue, time.Time{}).deliverable(k.now)
		q.limit = limit - len(selected) + 1
		q.payload = true
		end, err := k.scanMessages(&ready[i], q, func(m *message) step {
			if len(selected) == limit || !size.Add(k.p, m.WireBytes+int64(len(m.Checkpoint)), m.PayloadBytes) {
				return stop
			}
			selected = append(selected, m)
			return take
		})
		if err != nil || !end {
			return selected, false, err
		}
	}
	return selected, true, nil
}

// assign leases the selected messages to the claim requests in k.p.Calls, in order.
func (k *claimer) assign(selected []*message) {
	for i := range k.p.Calls {
		call, out := &k.p.Calls[i], &k.res.Calls[i]
		if out.Status != storage.ClaimServed {
			continue
		}
		n := min(call.Max, len(selected))
		for _, m := range selected[:n] {
			var token storage.Token
			_, _ = rand.Read(token[:]) // never fails
			out.Messages = append(out.Messages, k.deliver(m, m.lease(k.q, call, token, k.now)))
		}
		selected = selected[n:]
		if n > 0 && call.ClaimID != (storage.ClaimID{}) {
			k.insertRecord(k.q, place{stage: stageClaim, due: k.now}, &claimCall{
				ID: claimCallID(k.q.Queue, call.ClaimID), Queue: k.q.Queue, Stage: stageClaim, Due: k.now,
				WorkerID: call.WorkerID, Claims: core.EncodeClaims(out.Messages),
			})
		}
	}
}

func (k *claimer) deliver(m *message, c storage.Claimed) storage.Claimed {
	c.Message = m.public(view{k.q, k.now}, true)
	c.Message.FailedAttempts = nil
	c.Message.Progress = ""
	return c
}
