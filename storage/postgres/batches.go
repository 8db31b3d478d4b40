package postgres

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	// maxReleased is the number of callbacks of a batch that one transaction releases.
	maxReleased = 1000
	// maxBatchesPerTx is the number of batches that one transaction examines.
	maxBatchesPerTx = 50
)

func batchKey(ref storage.BatchRef) core.Key { return core.Key{QueueID: ref.QueueID, Name: ref.Key} }

// batch is one batch as batch_read returns it.
type batch struct {
	core.Batch

	key      core.Key
	revision int64
	now      time.Time
	// incoming is the number of members in the incoming table, as far as they were counted.
	incoming int64
}

func (b *batch) hasRecord() bool { return !b.CreateTime.IsZero() }

type batchReadArgs struct {
	keyNamesArgs
	IncomingLimit  int64
	UncreatedQueue string
}

type batchRow struct {
	Ord                                    int
	Now, CreateTime, WakeTime              time.Time
	Unfinished, Completed, Dead, Cancelled int64
	Callbacks, Strict, Holds, Incoming     int64
	IsReleased, IsCancelled, IsAccepted    bool
	Queues                                 string
	Revision                               int64
}

func (r *batchRow) batch(key core.Key) (*batch, error) {
	b := &batch{key: key, revision: r.Revision, now: r.Now, incoming: r.Incoming}
	b.Batch = core.Batch{
		Batch: storage.Batch{
			Unfinished: r.Unfinished,
			Outcome:    storage.BatchOutcome{Completed: r.Completed, Dead: r.Dead, Cancelled: r.Cancelled},
			Callbacks:  r.Callbacks,
			Released:   r.IsReleased,
			Cancelled:  r.IsCancelled,
			Accepted:   r.IsAccepted,
			CreateTime: r.CreateTime,
		},
		Strict:   r.Strict,
		Holds:    r.Holds,
		WakeTime: r.WakeTime,
	}

	if r.Queues == "" {
		return b, nil
	}
	if err := json.Unmarshal([]byte(r.Queues), &b.Queues); err != nil {
		return b, fmt.Errorf("decode the queues of a batch: %w", err)
	}
	return b, nil
}

// readBatches returns a step that reads the batches whose home queues exist. See batch_read.
func (s *Store) readBatches(args batchReadArgs, into *[]*batch) step {
	reset := func() { *into = nil }
	return s.sql.BatchRead.each(args, reset, func(row *batchRow) error {
		b, err := row.batch(core.Key{QueueID: args.QueueIDs[row.Ord-1], Name: args.Names[row.Ord-1]})
		*into = append(*into, b)
		return err
	})
}

// lockBatches returns the steps, if any, that lock and read batches. The transaction must pass all
// of them to storeBatches, or roll back.
func (t *transaction) lockBatches(keys namedKeys, incomingLimit int64, into *[]*batch) []step {
	if len(keys) == 0 {
		return nil
	}
	args := batchReadArgs{keyNamesArgs: keys.args(), IncomingLimit: incomingLimit}
	return []step{t.sql.BatchLock.exec(args.keyNamesArgs), t.readBatches(args, into)}
}

type batchStoreArgs struct {
	keyNamesArgs
	Revisions                              []int64
	Unfinished, Completed, Dead, Cancelled []int64
	Callbacks, Strict, Holds               []int64
	CreateTimes, WakeTimes                 []*time.Time
	IsReleased, IsCancelled, IsAccepted    []bool
	Queues                                 []string
}

// storeBatches returns the steps, if any, that store locked batches, and delete those without a
// record.
func (t *transaction) storeBatches(batches []*batch) (steps []step) {
	var (
		a       batchStoreArgs
		removed namedKeys
	)
	for _, b := range batches {
		if !b.hasRecord() {
			removed = append(removed, b.key)
			continue
		}

		queues, _ := json.Marshal(b.Queues) // cannot fail for a map of integers
		a.QueueIDs = append(a.QueueIDs, b.key.QueueID)
		a.Names = append(a.Names, b.key.Name)
		a.Revisions = append(a.Revisions, b.revision)
		a.Unfinished = append(a.Unfinished, b.Unfinished)
		a.Completed = append(a.Completed, b.Outcome.Completed)
		a.Dead = append(a.Dead, b.Outcome.Dead)
		a.Cancelled = append(a.Cancelled, b.Outcome.Cancelled)
		a.Callbacks = append(a.Callbacks, b.Callbacks)
		a.Strict = append(a.Strict, b.Strict)
		a.Holds = append(a.Holds, b.Holds)
		a.CreateTimes = append(a.CreateTimes, nullTime(b.CreateTime))
		a.WakeTimes = append(a.WakeTimes, nullTime(b.WakeTime))
		a.IsReleased = append(a.IsReleased, b.Released)
		a.IsCancelled = append(a.IsCancelled, b.Cancelled)
		a.IsAccepted = append(a.IsAccepted, b.Accepted)
		a.Queues = append(a.Queues, string(queues))

		t.nextWake = core.Earlier(t.nextWake, b.WakeTime)
		if b.Due() {
			t.due = append(t.due, b.key)
		}
	}

	if len(a.Names) > 0 {
		steps = append(steps, t.sql.BatchStore.exec(a))
	}
	if len(removed) > 0 {
		steps = append(steps, t.sql.BatchRemove.exec(removed.args()))
	}
	return steps
}

// applyBatches returns the step that applies the transaction's changes to its locked batches. If
// they do not accept the new messages, the transaction must roll back.
func (t *transaction) applyBatches(batches []*batch) (store []step, accepted bool) {
	byKey := make(map[core.Key]*batch, len(batches))
	for _, b := range batches {
		byKey[b.key] = b
		if b.Strands(t.batches[b.key]) {
			put(&t.cancelled, b.key, true)
			t.rerun = true
		}
	}

	for position, m := range t.joining {
		if m.Batch.Key != "" {
			t.checkMember(position, m, byKey[batchKey(m.Batch)])
		}
		if b := byKey[core.Key{QueueID: m.QueueID, Name: m.AfterBatch}]; b != nil {
			known := b.hasRecord() || b.incoming > 0 || t.batches[b.key].Joins()
			t.refuse(position, b.Refusal(m, true, known))
		}
	}
	if t.err != nil || t.rerun || len(t.refused) > 0 {
		return nil, false
	}

	for _, b := range batches {
		if c := t.batches[b.key]; b.hasRecord() || c.Creates() {
			b.Apply(c, b.now)
		}
	}
	return t.storeBatches(batches), true
}

// checkMember decides whether a new message may join its batch b, which is nil without a home
// queue.
func (t *transaction) checkMember(position int64, m *storage.NewMessage, b *batch) {
	switch {
	case b == nil && m.BatchInherited:
	case b == nil:
		t.err = storage.ErrQueueNotFound
	case b.Cancelled && m.BatchInherited && !t.cancelled[b.key]:
		// It is too late in this run to cancel the message, which would change its key and its group.
		// A batch stays cancelled, so the next run can store the message as cancelled.
		put(&t.cancelled, b.key, true)
		t.rerun = true
	default:
		t.refuse(position, b.Refusal(m, false, true))
	}
}

func (t *transaction) refuse(position int64, status storage.EnqueueStatus) {
	if status != 0 && t.refused[position] == 0 {
		put(&t.refused, position, status)
	}
}

// inheritsCancellation reports whether m must be stored as cancelled.
func (t *transaction) inheritsCancellation(m *storage.NewMessage) bool {
	return m.BatchInherited && t.cancelled[batchKey(m.Batch)]
}

// examineBatches releases the due callbacks of batches, which must be in lock order, and deletes
// the records that have expired. A batch that stays locked does not hold up the others.
func (s *Store) examineBatches(ctx context.Context, keys []core.Key) (out core.RepairedKeys, _ error) {
	var errs []error
	for work := slices.Collect(slices.Chunk(keys, maxBatchesPerTx)); len(work) > 0; work = work[1:] {
		some := work[0]
		t, err := s.commit(ctx, "release callbacks", func(t *transaction) []step { return t.examine(some) })
		switch {
		case !errors.Is(err, storage.ErrLocked):
			errs = append(errs, err)
		case len(some) > 1:
			// Retry each half, to separate the locked batches from the others.
			work = append(work, some[:len(some)/2], some[len(some)/2:])
		}

		out.Ready = core.Union(out.Ready, t.ready...)
		out.More = out.More || t.more
		out.NextWake = core.Earlier(out.NextWake, t.nextWake)
		if err == nil {
			out.Locked += len(some) - t.stillDue
		}
	}
	return out, errors.Join(errs...)
}

type callbacksLockArgs struct {
	keyNamesArgs
	Limit int64
}

type callbackRow struct {
	Ord      int
	Position int64
	GroupKey *string
	Flow     string
}

// callback is a waiting callback that the transaction has locked.
type callback struct {
	position int64
	group    *string
	flow     storage.Flow
}

// examine returns the steps of one transaction of examineBatches. It locks the callbacks, their
// groups and the records, in that order.
func (t *transaction) examine(keys namedKeys) []step {
	var (
		batches []*batch
		groups  []*group
	)
	callbacks := map[core.Key][]*callback{}
	lock := t.sql.CallbacksLock.each(callbacksLockArgs{keyNamesArgs: keys.args(), Limit: maxReleased}, nil, func(row *callbackRow) error {
		key := keys[row.Ord-1]
		c := &callback{position: row.Position, flow: storage.DecodeFlow(row.Flow)}
		if row.GroupKey != nil {
			c.group = new(*row.GroupKey)
			t.groups.Note(key.QueueID, *c.group, false)
		}
		callbacks[key] = append(callbacks[key], c)
		return nil
	})

	admit := after(func() []step { return t.admit(groups) })
	release := after(func() []step {
		steps := t.release(batches, callbacks)
		if len(t.groups) == 0 {
			return steps
		}
		return slices.Concat(steps, t.readChangedGroups(&groups), []step{admit})
	})

	return append(setLockTimeout(sweepLockTimeout), lock.andThen(func() []step {
		return slices.Concat(t.lockGroups(), t.lockBatches(keys, 1, &batches), []step{release})
	}))
}

type callbacksReleaseArgs struct {
	refsArgs
	Flows []string
	Now   time.Time
}

// release returns the steps that do what is due for locked batches.
func (t *transaction) release(batches []*batch, callbacks map[core.Key][]*callback) []step {
	var args callbacksReleaseArgs
	for _, b := range batches {
		own := callbacks[b.key]
		if b.Examine(core.Map(own, func(c *callback) *storage.Flow { return &c.flow }), b.incoming > 0, b.now) {
			b.Batch = core.Batch{}
		}
		if b.Due() && !b.WakeTime.IsZero() {
			t.stillDue++
		}

		for _, c := range own {
			if c.flow.Waits() {
				continue
			}
			args.add(b.key.QueueID, c.position)
			args.Flows = append(args.Flows, c.flow.Encode())
			args.Now = b.now
			t.more = t.more || len(own) == maxReleased
			if c.group != nil {
				t.notePending(b.key.QueueID, *c.group, b.now)
			} else {
				t.ready = core.Union(t.ready, b.key.QueueID)
			}
		}
	}

	steps := t.storeBatches(batches)
	if len(args.Positions) > 0 {
		steps = append(steps, t.sql.CallbacksRelease.exec(args))
	}
	return steps
}

// sweepBatches examines the batches whose wake time has passed.
func (s keyDriver) sweepBatches(ctx context.Context, limit int, out *storage.SweepKeysResult) error {
	var keys []core.Key
	if err := s.read(ctx, "sweep keys", s.sql.BatchesWoken.all(s.wokenArgs(limit), &keys)); err != nil {
		return &storage.StepError{Step: "batches", Err: err}
	}

	res, err := s.examineBatches(ctx, core.SortKeys(keys))
	out.Ready = core.Union(out.Ready, res.Ready...)
	out.NextWake = core.Earlier(out.NextWake, res.NextWake)
	fullPage := len(keys) == limit
	out.More = out.More || res.More || (fullPage && res.Locked > 0)
	if err != nil {
		return &storage.StepError{Step: "batches", Err: err}
	}
	return nil
}

// GetBatch implements storage.Batches.
func (s *Store) GetBatch(ctx context.Context, ref storage.BatchRef) (storage.Batch, error) {
	var found []*batch
	args := batchReadArgs{keyNamesArgs: namedKeys{batchKey(ref)}.args(), IncomingLimit: storage.DefaultCountLimit, UncreatedQueue: ref.Queue}
	if err := s.read(ctx, "get batch", s.readBatches(args, &found)); err != nil {
		return storage.Batch{}, err
	}
	if !isKnown(found) {
		return storage.Batch{}, fmt.Errorf("postgres: get batch: %w", storage.ErrBatchNotFound)
	}
	return found[0].visible(), nil
}

// isKnown reports whether reading one batch has found a record or a member.
func isKnown(found []*batch) bool {
	return len(found) > 0 && (found[0].hasRecord() || found[0].incoming > 0)
}

// visible returns the batch with its members in the incoming table.
func (b *batch) visible() storage.Batch {
	out := b.Batch.Batch
	out.Unfinished += b.incoming
	return out
}

// DecideBatch implements storage.Batches.
func (s *Store) DecideBatch(ctx context.Context, ref storage.BatchRef, decision storage.BatchDecision) (storage.DecideBatchResult, error) {
	var found []*batch
	t, err := s.change(ctx, "decide batch", func(t *transaction) []step {
		return append(t.lockBatches(namedKeys{batchKey(ref)}, storage.DefaultCountLimit, &found), after(func() []step {
			if !isKnown(found) {
				return t.fail(storage.ErrBatchNotFound)
			}
			found[0].Decide(decision, found[0].now)
			return t.storeBatches(found)
		}))
	})
	if err != nil {
		return storage.DecideBatchResult{}, err
	}

	out := storage.DecideBatchResult{Batch: found[0].visible(), Ready: len(t.ready) > 0, Now: found[0].now}
	if len(t.due) == 0 {
		return out, nil
	}

	// Read the batch again, because its callbacks were released after the commit. The decision
	// stands even if this read fails, so the error is ignored.
	if released, err := s.GetBatch(ctx, ref); err == nil {
		out.Batch = released
	}
	return out, nil
}
