package enginetest

import (
	"context"
	"errors"
	"strconv"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// scene is a part of [Exercise]. It gets a new queue that has its name.
type scene struct {
	name string
	run  func(*exercise, context.Context, storage.Queue)
}

// scenes returns the scenes in order. The last ones clean up after the others.
func scenes() []scene {
	return []scene{
		{"records", (*exercise).records},
		{"claims", (*exercise).claims},
		{"requeue", (*exercise).requeue},
		{"delays", (*exercise).delays},
		{"limits", (*exercise).limits},
		{"ordering", (*exercise).ordering},
		{"groups", (*exercise).groups},
		{"batches", (*exercise).batches},
		{"debounce", (*exercise).debounce},
		{"incoming", (*exercise).incoming},
		{"marks", (*exercise).marks},
		{"operator", (*exercise).operator},
		{"backlog", (*exercise).backlog},
		{"expiry", (*exercise).expiry},
		{"retention", (*exercise).retention},
		{"deletion", (*exercise).deletion},
	}
}

func (x *exercise) records(ctx context.Context, q storage.Queue) {
	x.do(x.now.GetQueue(ctx, q.Name))
	x.do(x.now.GetQueueByID(ctx, q.ID))
	x.do(x.now.SetPaused(ctx, q.Name, true))
	put := storage.PutRecordParams{Kind: "kind", Name: "name", Body: []byte{0}}
	x.check(x.now.PutRecord(ctx, put))
	found, err := x.now.GetRecords(ctx, put.Kind, []string{put.Name})
	x.check(err)
	for _, r := range found {
		put.IfVersion = r.Version
	}
	x.check(x.now.PutRecord(ctx, put))
	put.IfVersion = storage.AnyVersion
	x.check(x.now.PutRecord(ctx, put))
	x.do(x.now.ListRecords(ctx, storage.RecordRange{Kind: put.Kind}, 10))
	x.do(x.now.CountRecords(ctx, storage.RecordRange{Kind: put.Kind}))
	x.do(x.now.RecordVersions(ctx, put.Kind, q.CreateTime))
	put.Body = nil
	x.check(x.now.PutRecord(ctx, put))
}

func (x *exercise) claims(ctx context.Context, q storage.Queue) {
	x.enqueue(ctx, q, storage.NewMessage{})
	x.enqueue(ctx, q, storage.NewMessage{IdempotencyKey: "key"})
	refs := x.enqueue(ctx, q, append(plain(5), storage.NewMessage{IdempotencyKey: "key "})...)
	x.expect("duplicate", x.enqueue(ctx, q, storage.NewMessage{IdempotencyKey: "key "})[0], refs[5])
	x.do(x.now.FindByKey(ctx, q.ID, "key "))
	x.do(x.now.Explain(ctx, refs[5]))
	x.do(x.now.Unfinished(ctx, refs))
	x.do(x.now.QuietQueues(ctx, []int64{q.ID}))

	call := storage.ClaimCall{Max: 1, ClaimID: storage.ClaimID{1}}
	x.unclaim(ctx, x.claimAs(ctx, x.now, q, call)[0], call.ClaimID)
	call = storage.ClaimCall{Max: 5, ClaimID: storage.ClaimID{2}}
	c := x.claimAs(ctx, x.now, q, call)
	x.expect("replayed token", x.claimAs(ctx, x.now, q, call)[0].Token == c[0].Token, true)
	x.do(x.now.ProbeReady(ctx, storage.ProbeReadyParams{
		QueueID: q.ID, Below: []storage.ScanCursor{{ReadyTime: q.CreateTime.Add(time.Hour)}}, DueBelow: q.CreateTime,
	}))
	saved := storage.Checkpoint{Data: []byte{0}, HasData: true, Sequence: 1, Progress: "half", HasProgress: true}
	x.renew(ctx, c[0], storage.Checkpoint{}, storage.ItemApplied)
	x.renew(ctx, c[0], saved, storage.ItemApplied)
	x.do(x.now.CheckClaims(ctx, []storage.HeldClaim{{Ref: c[0].Message.Ref, Token: c[0].Token}}))

	completion := storage.Settlement{
		Action: storage.ActionComplete, Result: []byte{0}, FollowUps: []storage.NewMessage{prepared(q, storage.NewMessage{})},
	}
	x.settleAs(ctx, c[0], completion, storage.ItemApplied)
	x.settleAs(ctx, c[0], completion, storage.ItemAlreadySettled)
	x.settleAs(ctx, c[1], storage.Settlement{Action: storage.ActionRetry}, storage.ItemApplied)
	x.renew(ctx, c[1], storage.Checkpoint{}, storage.ItemSettled)
	x.renew(ctx, storage.Claimed{Message: c[1].Message, Token: c[0].Token}, storage.Checkpoint{}, storage.ItemLost)
	x.settle(ctx, c[2], storage.ActionDeadLetter)
	x.settle(ctx, c[3], storage.ActionRelease)
	x.settle(ctx, c[4], storage.ActionComplete)
	for _, claim := range c {
		x.do(x.now.GetMessage(ctx, claim.Message.Ref, true))
	}
	x.check(x.later.Maintain(ctx))
}

// requeue lets the lease of a second attempt expire.
func (x *exercise) requeue(ctx context.Context, q storage.Queue) {
	x.enqueue(ctx, q, storage.NewMessage{MaxAttempts: 5})
	x.settleAs(ctx, x.claim(ctx, x.now, q, 1)[0], storage.Settlement{Action: storage.ActionRetry, HasDelay: true}, storage.ItemApplied)
	x.claim(ctx, x.now, q, 1)
	x.expect("attempt", x.claim(ctx, x.later, q, 1)[0].Message.Attempt, int32(3))
}

// delays makes more messages due than a claim moves at once, at more priorities than it visits.
func (x *exercise) delays(ctx context.Context, q storage.Queue) {
	messages := plain(270)
	for i := range messages {
		messages[i].Delay = time.Minute
	}
	for i := range int32(70) {
		messages[200+i] = storage.NewMessage{Delay: time.Hour, Priority: 1 + i}
	}
	x.enqueue(ctx, q, messages...)
	x.claimAny(ctx, x.now, q)
	x.do(x.now.SampleQueue(ctx, storage.SampleParams{QueueID: q.ID, Rows: 10, Keys: 10}))
	x.expect("first priority", x.claim(ctx, x.later, q, 1)[0].Message.Priority, int32(70))
	x.enqueue(ctx, q, storage.NewMessage{Delay: time.Minute})
	x.do(x.later.Claim(ctx, storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 300, Lease: time.Hour}}}))
}

func (x *exercise) limits(ctx context.Context, q storage.Queue) {
	refs := x.enqueue(ctx, q, plain(8)...)
	x.claim(ctx, x.now, q, 1)
	q.MaxInFlight = 3
	q.MaxClaimsPerSecond = 1000
	x.update(ctx, q)
	c := x.claim(ctx, x.now, q, 2)
	x.claimAny(ctx, x.now, q)
	x.do(x.now.Explain(ctx, refs[7]))
	x.settle(ctx, c[0], storage.ActionComplete)
	x.claim(ctx, x.now, q, 1)
	x.claimAny(ctx, x.later, q)
	q.MaxInFlight = 0
	x.update(ctx, q)
	x.claimAny(ctx, x.now, q)
	q.MaxInFlight = 10
	x.update(ctx, q)
	x.claimAny(ctx, x.now, q)
}

func (x *exercise) ordering(ctx context.Context, q storage.Queue) {
	m := storage.NewMessage{OrderingKey: "key"}
	refs := x.enqueue(ctx, q, m, m, m, m)
	x.do(x.now.Enqueue(ctx, storage.EnqueueParams{
		Messages: []storage.NewMessage{prepared(q, storage.NewMessage{OrderingKey: "key", IdempotencyKey: "key"})},
		LockWait: time.Second, FindLocked: true,
	}))
	x.do(x.now.HasPending(ctx, q.ID, "key"))
	x.do(x.now.Explain(ctx, refs[1]))
	x.settle(ctx, x.claim(ctx, x.now, q, 1)[0], storage.ActionDeadLetter)
	x.redrive(ctx, q)
	x.settle(ctx, x.claim(ctx, x.now, q, 1)[0], storage.ActionDeadLetter)
	q.Ordering = storage.OrderingSkipDead
	x.update(ctx, q)
	x.sweepKeys(ctx, x.now)
	x.redrive(ctx, q)
	x.settle(ctx, x.claim(ctx, x.now, q, 1)[0], storage.ActionComplete)
	x.do(x.now.Cancel(ctx, refs[0]))
	x.do(x.now.Cancel(ctx, refs[1]))

	// The key must wake later to replace a head that is leased.
	x.settle(ctx, x.claim(ctx, x.now, q, 1)[0], storage.ActionDeadLetter)
	x.claim(ctx, x.now, q, 1)
	x.redrive(ctx, q)
	x.sweepKeys(ctx, x.later)
}

func (x *exercise) groups(ctx context.Context, q storage.Queue) {
	old := x.enqueue(ctx, q, storage.NewMessage{GroupKey: "a"}, storage.NewMessage{GroupKey: "a"}, storage.NewMessage{GroupKey: "a"})
	q.PerGroup = storage.GroupLimit{MaxInFlight: 1, MaxClaimsPerSecond: 1000}
	x.update(ctx, q)
	x.sweepKeys(ctx, x.now)
	x.enqueue(ctx, q, storage.NewMessage{GroupKey: "a", OrderingKey: "key"}, storage.NewMessage{DefaultGroup: true, Delay: time.Hour},
		storage.NewMessage{GroupKey: "b", Delay: time.Hour}, storage.NewMessage{GroupKey: "c", Delay: time.Hour})
	x.do(x.now.Explain(ctx, old[2]))
	x.do(x.now.LargestGroups(ctx, q.ID, 10))
	x.do(x.now.SampleQueue(ctx, storage.SampleParams{QueueID: q.ID, Rows: 10, Keys: 10}))
	c := x.claim(ctx, x.now, q, 1)[0]
	x.do(x.now.SweepKeys(ctx, storage.SweepKeysParams{Limit: 10, SkipScan: true, Claimed: []storage.GroupRef{{QueueID: q.ID, Name: "a"}}}))
	x.settle(ctx, c, storage.ActionRetry)
	x.sweepKeys(ctx, x.now)
	x.claimAny(ctx, x.now, q)
	q.GroupOverrides = storage.NewGroupOverrides(map[string]storage.GroupLimit{"b": {Paused: true}})
	x.update(ctx, q)
	for range 3 {
		x.do(x.later.SweepKeys(ctx, storage.SweepKeysParams{Limit: 1, SkipScan: true}))
	}
	x.sweepKeys(ctx, x.later)
}

func (x *exercise) batches(ctx context.Context, q storage.Queue) {
	ref := storage.BatchRef{QueueID: q.ID, Queue: q.Name, Key: "batch"}
	x.enqueue(ctx, q, storage.NewMessage{Batch: ref}, storage.NewMessage{AfterBatch: ref.Key})
	x.do(x.now.SampleQueue(ctx, storage.SampleParams{QueueID: q.ID, Rows: 10, Keys: 10}))
	followUp := prepared(q, storage.NewMessage{Batch: ref, BatchInherited: true})
	x.settleAs(ctx, x.claim(ctx, x.now, q, 1)[0],
		storage.Settlement{Action: storage.ActionComplete, FollowUps: []storage.NewMessage{followUp}}, storage.ItemApplied)
	x.settle(ctx, x.claim(ctx, x.now, q, 1)[0], storage.ActionComplete)
	callback := x.claim(ctx, x.now, q, 1)[0]
	x.expect("awaited batch", callback.Message.Flow.AfterBatch, ref.Key)
	x.settle(ctx, callback, storage.ActionDeadLetter)
	x.redrive(ctx, q)
	x.settle(ctx, x.claim(ctx, x.now, q, 1)[0], storage.ActionComplete)
	x.do(x.now.GetBatch(ctx, ref))
	x.do(x.now.DecideBatch(ctx, ref, storage.BatchAccepted))
	_, err := x.now.GetBatch(ctx, storage.BatchRef{Queue: "unknown", Key: ref.Key})
	if !errors.Is(err, storage.ErrBatchNotFound) {
		x.check(err)
	}
	x.sweepKeys(ctx, x.later)
}

func (x *exercise) debounce(ctx context.Context, q storage.Queue) {
	version := storage.NewMessage{OrderingKey: "key", ReplacePending: true, MaxDelay: time.Hour}
	x.enqueue(ctx, q, version)
	x.enqueue(ctx, q, version)
	x.settle(ctx, x.claim(ctx, x.now, q, 1)[0], storage.ActionDeadLetter)
	x.enqueue(ctx, q, version)
	c := x.claim(ctx, x.now, q, 1)[0]
	end := x.begin(ctx, q, storage.TransactionComplete, c)
	x.enqueue(ctx, q, version)
	end(false)
	x.sweepKeys(ctx, x.now)
	x.enqueue(ctx, q, version)
	x.settle(ctx, c, storage.ActionComplete)

	member := storage.NewMessage{OrderingKey: "member", GroupKey: "group", ReplacePending: true}
	x.enqueue(ctx, q, member)
	x.enqueue(ctx, q, member)

	options := map[string]any{"ordering_key": "sql", "replace_pending": true, "max_delay_ms": 1000}
	x.enqueueSQL(ctx, q.Name, options)
	x.ingest(ctx, 100, "refused")
	x.enqueueSQL(ctx, q.Name, options)
	x.ingest(ctx, 100, "")
	x.ingest(ctx, 100, "")
}

func (x *exercise) incoming(ctx context.Context, q storage.Queue) {
	x.enqueueSQL(ctx, q.Name, map[string]any{"batch_key": "batch", "batch_queue": q.Name, "batch_inherited": true})
	x.enqueueSQL(ctx, q.Name, map[string]any{"after_batch": "batch", "require_success": true})
	x.enqueueSQL(ctx, q.Name, map[string]any{"group_key": "group", "group_inherited": true})
	x.ingest(ctx, 100, "refused")
	x.do(x.now.CountRefused(ctx))
	refused := storage.IncomingFilter{Queue: q.Name, Refused: true, Limit: 1}
	x.do(x.now.ResolveRefused(ctx, storage.RefusedParams{Rows: refused, Discard: true}))
	x.do(x.now.ResolveRefused(ctx, storage.RefusedParams{Rows: refused}))

	x.enqueueSQL(ctx, q.Name, map[string]any{"idempotency_key": "key", "ordering_key": "key"})
	x.enqueueSQL(ctx, q.Name, map[string]any{"idempotency_key": "key", "ordering_key": "key", "priority": 1})
	x.begin(ctx, q, storage.TransactionEnqueue, storage.Claimed{})(true)
	x.do(x.now.ListIncoming(ctx, storage.IncomingFilter{Queue: q.Name, Limit: 10}))
	x.do(x.now.QueueStats(ctx, q.ID, storage.CountOptions{}))
	keys := storage.IncomingFilter{Keys: []storage.OrderingKey{{Queue: q.Name, QueueID: q.ID, Name: "key"}}, Limit: 10}
	x.do(x.now.Ingest(ctx, storage.IngestParams{Rows: keys, MaxPayloadBytes: 1 << 20}))

	// While one call has locked the first rows, another must look past them.
	for range 4 {
		x.enqueueSQL(ctx, q.Name, map[string]any{"ordering_key": "key"})
	}
	x.before("enqueue_keys", func() {
		for range 3 {
			x.ingest(ctx, 1, "")
		}
	})
	x.ingest(ctx, 100, "")
	x.ingest(ctx, 100, "")
}

func (x *exercise) marks(ctx context.Context, q storage.Queue) {
	x.enqueue(ctx, q, plain(4)...)
	c := x.claim(ctx, x.now, q, 4)
	end := x.begin(ctx, q, storage.TransactionComplete, c[3])
	x.before("lease_lock", func() { end(false) })
	x.renew(ctx, c[3], storage.Checkpoint{}, storage.ItemApplied)
	end(false)
	for i, name := range []string{storage.TransactionComplete, storage.TransactionRetry, storage.TransactionDeadLetter} {
		x.begin(ctx, q, name, c[i])(true)
		x.begin(ctx, q, storage.TransactionOutcome, c[i])(true)
	}
	x.expect("dead messages", len(x.list(ctx, q, storage.StateDead)), 1)
	for range 4 {
		x.do(x.now.ApplyMarks(ctx, storage.ApplyMarksParams{Limit: 1}))
	}
}

func (x *exercise) operator(ctx context.Context, q storage.Queue) {
	for i := range 8 {
		key := strconv.Itoa(i)
		x.enqueue(ctx, q, storage.NewMessage{IdempotencyKey: key, OrderingKey: key})
	}
	c := x.claim(ctx, x.now, q, 5)
	x.settle(ctx, c[0], storage.ActionComplete)
	x.settle(ctx, c[1], storage.ActionDeadLetter)
	x.do(x.now.Revoke(ctx, storage.RevokeParams{Ref: c[2].Message.Ref, ClaimTime: c[2].Message.ClaimTime}))
	x.do(x.now.Cancel(ctx, c[3].Message.Ref))
	x.do(x.now.CancelMessages(ctx, storage.CancelParams{QueueID: q.ID, Messages: x.list(ctx, q, storage.StateProcessing)}))
	x.settle(ctx, c[3], storage.ActionRetry)
	x.list(ctx, q, storage.StateCancelled)
	x.do(x.now.ListMessages(ctx, storage.ListMessagesParams{QueueID: q.ID, OrderingKey: "5", Limit: 10}))
	x.do(x.now.Reschedule(ctx, storage.RescheduleParams{QueueID: q.ID, Messages: x.list(ctx, q, storage.StatePending)}))
	for _, state := range []storage.State{storage.StatePending, storage.StateCompleted, storage.StateDead} {
		x.do(x.now.Purge(ctx, storage.PurgeParams{QueueID: q.ID, Messages: x.list(ctx, q, state)}))
	}
}

// backlog has more messages than a listing looks up by id.
func (x *exercise) backlog(ctx context.Context, q storage.Queue) {
	const size = 501
	for page := range 10 {
		x.enqueue(ctx, q, plain(size)...)
		imported := make([]storage.Imported, size+1)
		for i := range imported {
			m := prepared(q, storage.NewMessage{IdempotencyKey: strconv.Itoa(page*len(imported) + i)})
			imported[i] = storage.Imported{NewMessage: m, State: storage.StateCompleted, Attempt: 1}
		}
		imported[0].State = storage.StateDead
		imported[0].DeadReason = storage.DeadReasonRejected
		x.do(x.now.Import(ctx, storage.ImportParams{Messages: imported}))
	}
	for _, oldestFirst := range []bool{false, true} {
		for _, state := range []storage.State{storage.StatePending, storage.StateCompleted, storage.StateDead} {
			x.do(x.now.ListMessages(ctx, storage.ListMessagesParams{
				QueueID: q.ID, States: []storage.State{state}, OldestFirst: oldestFirst, Limit: 2, Preview: true, PayloadContains: "payload",
			}))
		}
	}
	x.do(x.now.QueueStats(ctx, q.ID, storage.CountOptions{Completed: true, Limit: 5}))
	x.do(x.now.DeleteQueue(ctx, q.Name, true))
}

func (x *exercise) expiry(ctx context.Context, q storage.Queue) {
	x.enqueue(ctx, q, storage.NewMessage{}, storage.NewMessage{MaxAttempts: 1}, storage.NewMessage{MaxAttempts: 1}, storage.NewMessage{GroupKey: "group"})
	c := x.claim(ctx, x.now, q, 4)
	x.expect("reclaimed", x.claim(ctx, x.later, q, 1)[0].Reclaimed, true)
	x.renew(ctx, c[0], storage.Checkpoint{}, storage.ItemLost)
	x.do(x.later.Sweep(ctx, storage.SweepParams{Refs: []storage.Ref{c[1].Message.Ref}, Limit: 10}))
	x.do(x.later.Sweep(ctx, storage.SweepParams{Limit: 100}))
	for _, claim := range c {
		x.unclaim(ctx, claim, storage.ClaimID{})
	}
	// To x.now, the clock has been set back since x.later wrote its times.
	x.do(x.now.CorrectTimes(ctx, storage.CorrectTimesParams{Limit: 1000}))
}

func (x *exercise) retention(ctx context.Context, q storage.Queue) {
	reused := prepared(q, storage.NewMessage{IdempotencyKey: "reused"})
	x.enqueue(ctx, q, reused, storage.NewMessage{IdempotencyKey: "completed"}, storage.NewMessage{IdempotencyKey: "dead"})
	x.do(x.now.Cancel(ctx, x.enqueue(ctx, q, storage.NewMessage{})[0]))
	c := x.claim(ctx, x.now, q, 3)
	x.settle(ctx, c[0], storage.ActionComplete)
	x.settle(ctx, c[1], storage.ActionComplete)
	x.settle(ctx, c[2], storage.ActionDeadLetter)
	x.do(x.later.Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{reused}}))
	for range 3 {
		x.do(x.later.Retain(ctx, storage.RetainParams{Limit: 1000}))
	}
}

func (x *exercise) deletion(ctx context.Context, q storage.Queue) {
	x.do(x.now.DeleteQueue(ctx, q.Name, false))
	queues, err := x.now.ListQueues(ctx, "", 100)
	x.check(err)
	for _, other := range queues {
		x.do(x.now.DeleteQueue(ctx, other.Name, true))
	}
	for more := true; more && x.err == nil; {
		more, err = x.later.ClearDeleted(ctx, 1000)
		x.check(err)
	}
	x.sweepKeys(ctx, x.later)
}
