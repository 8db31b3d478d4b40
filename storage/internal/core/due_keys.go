package core

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// keysPerQueue is the minimum number of keys that a changed queue counts as against the limit
	// of a call, because reading even an empty queue has a cost.
	keysPerQueue = 20
	// A group can have thousands of members to park or admit. The batches of keys therefore start
	// small, and double up to maxKeyBatch while they contain no such group.
	firstKeyBatch, maxKeyBatch = 16, 100
)

// HeadWait limits how long SweepKeys waits before it examines an ordering key again, when an
// earlier message should become the key's head but the current head is still leased. The earlier
// message can take over once that lease ends. Waiting until the stored end of the lease could take
// too long, because a renewal can shorten the lease without locking the key or changing its wake
// time.
const HeadWait = time.Second

// WokenKeys is the result of [KeyDriver.Woken].
type WokenKeys struct {
	Now time.Time
	// Keys holds the ids of keys whose wake time has passed, and of their queues, the earliest first.
	Keys []QueueKey
	// First is the wake time of the first of Keys, if there are any.
	First time.Time
	// Next is the earliest wake time after Now, or zero if there is none.
	Next time.Time
	// HasChangedQueue reports whether ChangedQueues would return a queue.
	HasChangedQueue bool
}

// WakeRound ends a series of calls that each read a full batch of woken keys, once they have passed
// the keys that were due when it began. A key whose message is locked is woken again by every
// repair, so enough such keys would otherwise keep the caller repeating them without a pause.
//
// The zero value is ready to use.
type WakeRound struct {
	mu    sync.Mutex
	began time.Time // zero between rounds
}

// Continues reports whether another call should follow one that read its keys at the database time
// now. full is set if they filled the batch, and first is the earliest of their wake times.
func (r *WakeRound) Continues(now, first time.Time, full bool) bool {
	r.mu.Lock()
	defer r.mu.Unlock()

	r.began = Earlier(r.began, now)
	if full && !first.After(r.began) {
		return true
	}
	r.began = time.Time{}
	return false
}

// ChangedQueue is a queue whose settings have yet to be applied to its keys after the name After.
type ChangedQueue struct {
	QueueID, Version int64
	After            string
}

// QueueKey is a row of ordering_key.
type QueueKey struct {
	KeyID, QueueID int64
	Name           string
	// Blocked is set if the row names a dead letter.
	Blocked bool
}

// RepairedKeys is the result of [KeyDriver.Repair].
type RepairedKeys struct {
	Locked int
	// Ready lists the queues in which a message became claimable.
	Ready []int64
	// More is set if [GroupPlan.More] is true for any of the keys.
	More bool
	// NextWake is the earliest wake time that the keys now have, or zero.
	NextWake time.Time
}

// KeyDriver holds the steps of [DueKeys] that depend on the database. Only Repair locks keys.
type KeyDriver interface {
	// Woken returns up to limit keys. It is all that a call runs if nothing is due.
	Woken(ctx context.Context, limit int) (WokenKeys, error)
	// WokenByQueue returns at least one woken key of each queue that has any, and divides limit
	// evenly among those queues.
	WokenByQueue(ctx context.Context, now time.Time, limit int) ([]QueueKey, error)
	// ClaimedGroups returns those of the groups that exist, and have a rate or are in a changed
	// queue.
	ClaimedGroups(ctx context.Context, groups []Key) ([]QueueKey, error)
	// ChangedQueues returns all changed queues.
	ChangedQueues(ctx context.Context) ([]ChangedQueue, error)
	// NextKeys returns up to limit keys of q that follow q.After, in order of name.
	NextKeys(ctx context.Context, q ChangedQueue, limit int) ([]QueueKey, error)
	// Advance stores q.After unless the queue's version has changed. An empty name means that the
	// queue's keys are all done.
	Advance(ctx context.Context, q ChangedQueue) error
	// OutdatedGroups returns the groups among ids that need a change.
	OutdatedGroups(ctx context.Context, ids []int64) ([]int64, error)
	// Repair locks the keys that it can, clears their wake times, and updates them as any other
	// transaction does.
	Repair(ctx context.Context, ids []int64) (RepairedKeys, error)
}

// DueKeys does the part of SweepKeys that is due, for backends that store a row for each key. Work
// reaches it in three ways:
//
//   - A transaction that leaves work undone, or for later, sets the key's wake time.
//   - A change of settings marks the queue as changed, in the same transaction.
//   - The server reports the groups from which it has claimed.
//
// The zero value is ready to use.
type DueKeys struct {
	lastChanged atomic.Int64 // the changed queue that had the last turn
	round       WakeRound
}

// Sweep repairs the keys whose wake time has passed, the groups in p.Claimed, and the keys of
// changed queues. It returns an error other than a [storage.StepError] only if it has done nothing.
func (d *DueKeys) Sweep(ctx context.Context, driver KeyDriver, p storage.SweepKeysParams) (storage.SweepKeysResult, error) {
	s := keySweep{driver: driver, limit: max(p.Limit, 1)}
	woken, err := driver.Woken(ctx, s.limit)
	if err != nil {
		return s.out, err
	}
	s.out.Now = woken.Now
	s.out.NextWake = woken.Next

	errs := []error{
		keysError(0, s.repairWoken(ctx, woken, &d.round)),
		keysError(0, s.repairClaimed(ctx, p.Claimed)),
	}
	if woken.HasChangedQueue {
		errs = append(errs, s.applyChanges(ctx, &d.lastChanged))
	}
	return s.out, errors.Join(errs...)
}

func keysError(queueID int64, err error) error {
	if err == nil {
		return nil
	}
	return &storage.StepError{Step: "keys", QueueID: queueID, Err: err}
}

// keySweep is one call of [DueKeys.Sweep].
type keySweep struct {
	driver KeyDriver
	limit  int
	out    storage.SweepKeysResult
}

// keyBatches divides keys into the batches of one transaction each.
func keyBatches(keys []QueueKey) (batches [][]QueueKey) {
	for size := firstKeyBatch; len(keys) > 0; size = min(2*size, maxKeyBatch) {
		n := min(size, len(keys))
		batches = append(batches, keys[:n])
		keys = keys[n:]
	}
	return batches
}

func (s *keySweep) repair(ctx context.Context, ids []int64) (RepairedKeys, error) {
	if len(ids) == 0 {
		return RepairedKeys{}, nil
	}

	res, err := s.driver.Repair(ctx, ids)
	s.out.Ready = Union(s.out.Ready, res.Ready...)
	s.out.More = s.out.More || res.More
	s.out.NextWake = Earlier(s.out.NextWake, res.NextWake)
	return res, err
}

func (s *keySweep) repairWoken(ctx context.Context, woken WokenKeys, round *WakeRound) error {
	keys := woken.Keys
	full := len(keys) == s.limit
	continues := round.Continues(woken.Now, woken.First, full)
	if full {
		// The earliest keys may all belong to one queue, so add keys from every queue.
		others, err := s.driver.WokenByQueue(ctx, s.out.Now, s.limit)
		if err != nil {
			return err
		}
		keys = append(keys, others...)
	}

	for _, batch := range keyBatches(inTurns(keys)) {
		res, err := s.repair(ctx, Map(batch, func(k QueueKey) int64 { return k.KeyID }))
		if err != nil {
			return err
		}
		if res.More {
			return nil
		}
		s.out.More = s.out.More || (continues && res.Locked > 0)
	}
	return nil
}

// inTurns returns the distinct keys: the first of each queue, then the second of each, and so on.
func inTurns(keys []QueueKey) (distinct []QueueKey) {
	turn := map[int64]int{} // by key, starting at 1
	count := map[int64]int{}
	for _, k := range keys {
		if turn[k.KeyID] == 0 {
			count[k.QueueID]++
			turn[k.KeyID] = count[k.QueueID]
			distinct = append(distinct, k)
		}
	}

	slices.SortStableFunc(distinct, func(a, b QueueKey) int { return cmp.Compare(turn[a.KeyID], turn[b.KeyID]) })
	return distinct
}

// repairOutdated repairs the blocked keys and outdated groups among keys. It reports whether it
// could lock them all, and whether a group has more work.
func (s *keySweep) repairOutdated(ctx context.Context, keys []QueueKey) (all, more bool, err error) {
	var groups, blocked []int64
	for _, k := range keys {
		if storage.IsGroup(k.Name) {
			groups = append(groups, k.KeyID)
		} else if k.Blocked {
			blocked = append(blocked, k.KeyID)
		}
	}

	if len(groups) > 0 {
		if groups, err = s.driver.OutdatedGroups(ctx, groups); err != nil {
			return false, false, err
		}
	}

	res, err := s.repair(ctx, slices.Concat(groups, blocked))
	return err == nil && res.Locked == len(groups)+len(blocked), res.More, err
}

func (s *keySweep) repairClaimed(ctx context.Context, claimed []storage.GroupRef) error {
	if len(claimed) == 0 {
		return nil
	}

	keys, err := s.driver.ClaimedGroups(ctx, Map(claimed, func(g storage.GroupRef) Key {
		return Key{QueueID: g.QueueID, Name: storage.GroupPrefix + g.Name}
	}))
	if err != nil {
		s.out.Retry = claimed
		return err
	}

	more := false
	for _, batch := range keyBatches(keys) {
		all := false
		if err == nil && !more {
			all, more, err = s.repairOutdated(ctx, batch)
		}
		if all {
			continue
		}

		for _, k := range batch {
			name := strings.TrimPrefix(k.Name, storage.GroupPrefix)
			s.out.Retry = append(s.out.Retry, storage.GroupRef{QueueID: k.QueueID, Name: name})
		}
	}
	return err
}

// applyChanges examines about s.limit keys of the changed queues, starting after the queue last.
func (s *keySweep) applyChanges(ctx context.Context, last *atomic.Int64) error {
	queues, err := s.driver.ChangedQueues(ctx)
	if err != nil {
		return keysError(0, err)
	}

	slices.SortFunc(queues, func(a, b ChangedQueue) int { return cmp.Compare(a.QueueID, b.QueueID) })
	first := max(slices.IndexFunc(queues, func(q ChangedQueue) bool { return q.QueueID > last.Load() }), 0)

	var (
		errs []error
		done int
	)
	for _, q := range slices.Concat(queues[first:], queues[:first]) {
		if done >= s.limit || ctx.Err() != nil {
			s.out.More = true
			break
		}

		last.Store(q.QueueID)
		n, err := s.applyChange(ctx, q)
		done += n
		errs = append(errs, keysError(q.QueueID, err))
	}
	return errors.Join(errs...)
}

// applyChange examines the next keys of a changed queue, and returns what that counts against the
// call's limit.
func (s *keySweep) applyChange(ctx context.Context, q ChangedQueue) (int, error) {
	keys, err := s.driver.NextKeys(ctx, q, s.limit)
	if err != nil {
		return 0, err
	}

	var (
		n    int
		more bool
	)
	all := true
	for _, batch := range keyBatches(keys) {
		all, more, err = s.repairOutdated(ctx, batch)
		if all {
			n += len(batch)
			q.After = batch[len(batch)-1].Name
		}
		if !all || more {
			break
		}
	}
	if n == 0 && !all {
		return 0, err // a later call starts at the same key
	}

	if n == len(keys) && n < s.limit {
		q.After = ""
	}
	if err := errors.Join(err, s.driver.Advance(ctx, q)); err != nil {
		return 0, err
	}

	s.out.More = s.out.More || q.After != ""
	if more {
		return s.limit, nil
	}
	return max(n, keysPerQueue), nil
}
