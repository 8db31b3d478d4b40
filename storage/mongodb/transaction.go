package mongodb

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"time"

	"go.mongodb.org/mongo-driver/v2/mongo"
	"go.mongodb.org/mongo-driver/v2/mongo/options"
	"go.mongodb.org/mongo-driver/v2/mongo/readconcern"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	// retryTimeout limits how long a transaction is retried. It is long enough for killAbandoned to
	// release a lock left by a replica that crashed.
	retryTimeout = abandonedAfter + 2*time.Second
	// maxUpdateBytes limits the total payload size of a batch of messages that a transaction updates.
	// MongoDB copies each updated document into its cache, and aborts a transaction that fills the
	// cache.
	maxUpdateBytes = 16 << 20
	// commitRetries is the maximum number of times that a commit is sent, including the first. A
	// commit is sent again only if its outcome is unknown.
	commitRetries = 3
	// For silentPeriod after a shard has failed to respond, awaitShards divides its timeout by
	// silentDivisor. Its callers also serve messages that do not need that shard.
	silentPeriod  = 10 * time.Second
	silentDivisor = 20
)

var (
	errQueueLocked = fmt.Errorf("%w: another transaction is writing to the queue", storage.ErrLocked)
	errShardDown   = fmt.Errorf("%w: a shard did not respond", storage.ErrUnavailable)
	// errScopeGrew ends an attempt that has added to its [scope].
	errScopeGrew  = errors.New("the transaction needs another queue or shard")
	errLeaseEnded = errors.New("a lease ended during the transaction")
	// errRollback is returned by a transaction's callback to roll back. Store.run then returns nil.
	errRollback = errors.New("rollback")
)

// scope is what a transaction must reach. It only grows from one attempt to the next.
type scope struct {
	// queues lists the queues to lock. The first supplies tx.now.
	queues []int64
	// allShards is set if the transaction reads from every shard.
	allShards bool
	// skipping is set if the transaction can leave a locked message of the first queue to a later
	// call. The store remembers such messages, so that the later call need not find them again.
	skipping bool
}

// tx is one attempt at a transaction that has locked one or more queues. Each retry uses a new tx.
type tx struct {
	ctx   context.Context //nolint:containedctx // it carries the driver's session
	store *Store
	scope *scope
	// queues holds the locked queues, including deleted ones. now is the database time at which the
	// first queue passed to transact was locked.
	queues map[int64]*queue
	now    time.Time

	// messages holds the messages that this attempt has loaded or created. The order field lists the
	// same messages in the order in which they were added to the map.
	messages map[id[int64]]*message
	order    []*message
	// locked holds the messages that an application's transaction has locked. It is filled after a
	// write conflict or by stillLocked, and is shared by all attempts at this transaction.
	locked map[id[int64]]bool
	// written lists the existing messages that this attempt has tried to write.
	written []id[int64]
	changed int // messages inserted, updated or deleted

	// checks lists messages that flush must lock without changing them, in order to detect a
	// concurrent write. writes holds additional writes for flush to send.
	checks []*message
	writes []mongo.WriteModel
	// keys holds the ordering keys for which flush must choose the next message to deliver. ready
	// lists the queues in which a message became deliverable, such as an ordering key's next message.
	keys  map[core.Key]bool
	ready []int64
	// groups and batches hold the changes that the final flush applies. It finds those to messages
	// itself. If recountsGroups is set, it also counts the admitted members.
	groups         core.GroupChanges
	batches        core.BatchChanges
	recountsGroups bool
	// records holds the batches that this attempt has read. due lists those that can release a
	// callback after the commit.
	records map[core.Key]*core.Batch
	due     []core.Key
	// refused holds the results of hasRefused.
	refused map[int64]bool
	// nextWake is the earliest time at which the transaction leaves work for SweepKeys, or zero.
	nextWake time.Time
	// changedBytes estimates the size of the stored messages for which mayChange returned true.
	changedBytes int64
	// more is set if the transaction has handled a full batch of keys or members, and left the rest to
	// SweepKeys.
	more bool
	// delayed lists the ordering keys for which an older message cannot yet become the next to be
	// delivered, because an application's transaction has locked the key's current next message.
	delayed []string
	// repairs holds the ordering keys whose [repair] documents tx.repair will delete. A key is
	// removed from the map if its next message to deliver still cannot be chosen.
	repairs map[core.Key]bool
	// fences maps a queue id to the earliest expiry time among the leases that tx.fence has accepted
	// in that queue. checkFences fails the attempt if that time has been reached.
	fences map[int64]time.Time
	// commit is set if the transaction must commit rather than roll back. A transaction that has
	// written must commit. So must one whose result depends on another transaction's write, because
	// committing waits until that write is durable (E10).
	commit bool
}

// write runs fn in a transaction that has locked the given queue. It returns
// storage.ErrQueueNotFound if the queue does not exist.
func (s *Store) write(ctx context.Context, op string, id int64, fn func(*tx, *queue) error) error {
	return s.transact(ctx, op, []int64{id}, withQueue(id, fn))
}

// writeSkipping is like write with scope.skipping.
func (s *Store) writeSkipping(ctx context.Context, op string, id int64, fn func(*tx, *queue) error) error {
	_, err := s.transactIn(ctx, op, scope{queues: []int64{id}, skipping: true}, withQueue(id, fn))
	return err
}

// withQueue returns a transaction callback that passes the locked queue to fn.
func withQueue(id int64, fn func(*tx, *queue) error) func(*tx) error {
	return func(t *tx) error {
		if !t.queues[id].exists() {
			return storage.ErrQueueNotFound
		}
		return fn(t, t.queues[id])
	}
}

// transact locks the queues, runs fn and commits any changes. After a conflict, transact runs fn
// again, so fn must reset any results left by an earlier attempt.
func (s *Store) transact(ctx context.Context, op string, queues []int64, fn func(*tx) error) error {
	_, err := s.transactIn(ctx, op, scope{queues: queues}, fn)
	return err
}

// transactIn is like transact, and returns the last attempt. It starts again whenever the scope has
// grown. After the commit, it releases the callbacks that the transaction has made due.
func (s *Store) transactIn(ctx context.Context, op string, sc scope, fn func(*tx) error) (last *tx, err error) {
	for again := true; again; again = errors.Is(err, errScopeGrew) {
		last, err = s.runInTurn(ctx, &sc, fn)
	}
	if err != nil {
		return nil, classify(op, err)
	}
	// The release has a transaction of its own because it needs all shards. If it fails, SweepKeys
	// repeats it and reports the error.
	var released storage.SweepKeysResult
	_ = s.examineBatches(ctx, last.due, &released)
	last.ready = core.Union(last.ready, released.Ready...)
	last.nextWake = core.Earlier(last.nextWake, released.NextWake)
	return last, nil
}

// requireQueues returns errScopeGrew unless the transaction has locked the queues. Locking one now
// would break the order of locks, and could wait for a shard that is down.
func (t *tx) requireQueues(ids []int64) error {
	all := core.Union(slices.Clip(t.scope.queues), ids...)
	if len(all) == len(t.scope.queues) {
		return nil
	}
	t.scope.queues = all
	return errScopeGrew
}

// requireAllShards returns errScopeGrew unless every shard responded before the transaction began.
func (t *tx) requireAllShards() error {
	if !t.store.sharded || t.scope.allShards {
		return nil
	}
	t.scope.allShards = true
	return errScopeGrew
}

// runInTurn waits for the shards and the queues' turns, and runs a transaction.
func (s *Store) runInTurn(ctx context.Context, sc *scope, fn func(*tx) error) (*tx, error) {
	if err := s.awaitShards(ctx, sc); err != nil {
		return nil, err
	}
	unlock, err := s.turns.take(ctx, sc.queues)
	if err != nil {
		return nil, err
	}
	defer unlock()
	if !sc.skipping {
		return s.runWithRetries(ctx, sc, map[id[int64]]bool{}, fn)
	}
	locked, err := s.stillLocked(ctx, sc.queues)
	if err != nil {
		return nil, err
	}
	last, err := s.runWithRetries(ctx, sc, locked, fn)
	if len(locked) == 0 {
		s.skipped.Delete(sc.queues[0])
	} else {
		s.skipped.Store(sc.queues[0], locked)
	}
	return last, err
}

// runWithRetries runs a transaction until it succeeds or fails permanently, and returns the last
// attempt. It adds the messages that it finds locked to the locked map. The caller must hold the
// queues' turns.
func (s *Store) runWithRetries(ctx context.Context, sc *scope, locked map[id[int64]]bool, fn func(*tx) error) (t *tx, err error) {
	conflicts := int64(0)
	queues := sc.queues
	err = s.retry(ctx, func() error {
		t = &tx{scope: sc, locked: locked}
		err := s.run(ctx, t, queues, fn)
		if errors.Is(err, errQueueLocked) {
			conflicts++
		} else if err == nil && conflicts > 0 && t.changed > 1 { // a lone request gains nothing by a pause
			s.noteConflicts(queues[0], conflicts)
		}
		if hasCode(err, codeWriteConflict) && len(t.written) > 0 {
			if err := s.findLocked(ctx, queues, t.written, locked); err != nil {
				return err
			}
		}
		return err
	})
	return t, err
}

// awaitShards waits for a response from every shard in the scope. Without this check, a transaction
// could keep one queue locked while it waits for another shard that is down.
func (s *Store) awaitShards(ctx context.Context, sc *scope) error {
	if !s.sharded || (!sc.allShards && slices.Min(sc.queues) == slices.Max(sc.queues)) {
		return nil
	}
	needed := []int64{catalogID}
	probe := tasks(taskQueue, 1)
	if !sc.allShards {
		needed = sc.queues
		probe = query{index: indexID, filter: byQueueIDs(needed), limit: len(needed) + 1}
	}
	timeout := s.shardTimeout
	if slices.ContainsFunc(needed, s.isSilent) {
		timeout /= silentDivisor
	}
	found, complete, err := searchWithin[queue](ctx, s, probe, timeout)
	if err != nil || complete {
		return err
	}
	for _, id := range needed {
		responded := slices.ContainsFunc(found, func(q *queue) bool { return q.Queue == id })
		if !responded && timeout == s.shardTimeout {
			s.silent.Store(id, true)
			time.AfterFunc(silentPeriod, func() { s.silent.Delete(id) })
		}
	}
	return errShardDown
}

func (s *Store) isSilent(queue int64) bool {
	_, silent := s.silent.Load(queue)
	return silent
}

// retry calls run until it succeeds or fails permanently. It stops after retryTimeout.
func (s *Store) retry(ctx context.Context, run func() error) (err error) {
	began := time.Now() //nolint:forbidigo // Measures a local duration.
	for range (retry.Policy{Delay: 2 * time.Millisecond, MaxDelay: 8 * time.Millisecond, JitterPercent: 75}).Attempts(ctx) {
		err = run()
		waiting := errors.Is(err, errQueueLocked)
		if (!waiting && !errors.Is(err, errLeaseEnded) && !hasLabel(err, labelTransient)) || time.Since(began) > s.retryTimeout {
			return err
		}
		if waiting && time.Since(began) > time.Second {
			s.killAbandoned(ctx)
		}
	}
	return errors.Join(err, ctx.Err())
}

// run runs a transaction once.
func (s *Store) run(ctx context.Context, t *tx, queues []int64, fn func(*tx) error) (err error) {
	session, err := s.client.StartSession()
	if err != nil {
		return err
	}
	defer func() {
		// End the session even if ctx is canceled. EndSession rolls back an open transaction, which
		// would otherwise keep its locks for a minute.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), core.LockTimeout)
		defer cancel()
		if len(t.queues) == 0 && errors.Is(err, errQueueLocked) {
			cancel() // MongoDB has rolled back already, so keep the driver from sending an abort
		}
		session.EndSession(ctx)
	}()

	if err := session.StartTransaction(options.Transaction().SetReadConcern(readconcern.Snapshot())); err != nil {
		return err
	}
	t.begin(mongo.NewSessionContext(ctx, session), s)

	for _, id := range slices.Compact(slices.Sorted(slices.Values(queues))) {
		if err := t.lock(id); err != nil {
			return err
		}
	}
	if q := t.queues[queues[0]]; q != nil {
		t.now = q.Now
	}

	if err = fn(t); err == nil {
		err = t.flush(true)
	}
	switch {
	case errors.Is(err, errRollback):
		return nil
	case err != nil || !t.commit:
		return err
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return commit(ctx, session)
}

func (t *tx) begin(ctx context.Context, s *Store) {
	t.ctx = ctx
	t.store = s
	t.keys = map[core.Key]bool{}
	t.records = map[core.Key]*core.Batch{}
	t.refused = map[int64]bool{}
	t.queues = map[int64]*queue{}
	t.messages = map[id[int64]]*message{}
	t.fences = map[int64]time.Time{}
}

// lock locks a queue and reads its document and its shard's clock.
func (t *tx) lock(id int64) error {
	q := new(queue)
	// Increment a counter to force a write, which takes the lock. $currentDate alone would write
	// nothing if the queue was last locked in the same millisecond.
	err := t.store.collection.FindOneAndUpdate(t.ctx, doc("queue", id, "_id", queueID(id)),
		append(setNow(), doc("$inc", doc("locks", int64(1)))...),
		options.FindOneAndUpdate().SetHint(indexID).SetReturnDocument(options.After)).Decode(q)
	switch {
	case errors.Is(err, mongo.ErrNoDocuments):
		return nil
	case hasCode(err, codeWriteConflict):
		return errQueueLocked
	case err != nil:
		return err
	}
	q.Now = t.store.clock(q.Now)
	q.Latest = core.Later(q.Latest, q.Now)
	t.queues[id] = q
	return nil
}

// commit commits the session's transaction. If the outcome is unknown, it repeats only the commit,
// which MongoDB makes idempotent (D8).
func commit(ctx context.Context, session *mongo.Session) (err error) {
	for range commitRetries {
		if err = session.CommitTransaction(ctx); !hasLabel(err, labelUnknownCommit) || ctx.Err() != nil {
			break
		}
	}
	if err == nil || hasLabel(err, labelTransient) {
		return err
	}
	return fmt.Errorf("mongodb: commit: %w: %w", storage.ErrOutcomeUnknown, describe(err))
}

// findLocked finds which of the messages in ids another transaction has locked, and adds them to
// the locked map. A write conflict error does not say which document caused it. findLocked
// therefore bisects ids, trying to lock each part in a transaction that it then rolls back.
func (s *Store) findLocked(ctx context.Context, queues []int64, ids []id[int64], locked map[id[int64]]bool) error {
	conflict := false
	err := s.retry(ctx, func() error {
		return s.run(ctx, &tx{scope: &scope{queues: queues}}, queues, func(t *tx) error {
			_, err := s.collection.BulkWrite(t.ctx, touch(ids))
			if conflict = hasCode(err, codeWriteConflict); conflict || err == nil {
				return errRollback
			}
			return err
		})
	})
	switch {
	case err != nil || !conflict:
		return err
	case len(ids) == 1:
		locked[ids[0]] = true
		return nil
	}
	if err := s.findLocked(ctx, queues, ids[:len(ids)/2], locked); err != nil {
		return err
	}
	return s.findLocked(ctx, queues, ids[len(ids)/2:], locked)
}

// stillLocked returns the locked messages that the queue's last claim or sweep skipped, unless a
// random one of them is free. A dead client's transactions stay open for over a minute, and finding
// their messages again would take two transactions for each.
func (s *Store) stillLocked(ctx context.Context, queues []int64) (map[id[int64]]bool, error) {
	found := map[id[int64]]bool{}
	value, _ := s.skipped.Load(queues[0])
	if skipped, _ := value.(map[id[int64]]bool); len(skipped) > 0 {
		if err := s.findLocked(ctx, queues, slices.Collect(maps.Keys(skipped))[:1], found); err != nil || len(found) > 0 {
			return skipped, err
		}
	}
	return found, nil
}

// touch returns writes that lock the messages and leave them unchanged (S1).
func touch(ids []id[int64]) (writes []mongo.WriteModel) {
	groups := map[int64][]id[int64]{}
	for _, id := range ids {
		groups[id.Queue] = append(groups[id.Queue], id)
	}
	for _, queue := range slices.Sorted(maps.Keys(groups)) {
		for _, operator := range []string{"$set", "$unset"} {
			writes = append(writes, updateAll(queue, groups[queue], doc(operator, doc("lock", true))))
		}
	}
	return writes
}

// track registers m, which was just read from the database, with the transaction and returns m. If
// the transaction already has a copy of the message, track returns that copy instead.
func (t *tx) track(m *message) *message {
	if known := t.messages[m.ID]; known != nil {
		if known.Payload == nil {
			known.Payload = m.Payload
		}
		return known
	}
	stored := *m
	m.stored = &stored
	m.loaded = &stored
	t.add(m)
	return m
}

func (t *tx) add(m *message) {
	t.messages[m.ID] = m
	t.order = append(t.order, m)
}

// load reads the listed messages of one queue into the transaction.
func (t *tx) load(queue int64, refs []storage.Ref, payload bool) error {
	refs = slices.DeleteFunc(slices.Clone(refs), func(r storage.Ref) bool { return !payload && t.messages[messageID(r)] != nil })
	found, err := findIDs[message](t.ctx, t.store, queue, core.Map(refs, messageID), payload)
	for _, m := range found {
		t.track(m)
	}
	return err
}

// unlocked returns a message that the transaction has loaded. It returns nil if the message does
// not exist or an application's transaction has locked it.
func (t *tx) unlocked(ref storage.Ref) *message {
	if t.locked[messageID(ref)] {
		return nil
	}
	return t.messages[messageID(ref)]
}

// mayChange reports whether the transaction can change m as a side effect of its work. It cannot if
// m is locked, or if such changes have reached maxUpdateBytes.
func (t *tx) mayChange(m *message) bool {
	const overhead = 4 << 10 // also limits the number of small messages
	if m.loaded == nil {
		return true
	}
	if t.locked[m.ID] || t.full() {
		return false
	}
	t.changedBytes += m.PayloadBytes + overhead
	return true
}

// full reports whether the transaction's side effects have reached maxUpdateBytes.
func (t *tx) full() bool { return t.changedBytes >= maxUpdateBytes }

// fence reports whether m's lease is live, and schedules one of two checks for flush:
//   - If the lease is live, flush checks it again just before the commit, and fails if the lease
//     has ended by then (S13).
//   - Otherwise, flush locks m to detect an uncommitted change by an application's transaction.
func (t *tx) fence(m *message) bool {
	// Fence: the first check of the lease, at the time when the transaction locked the queue.
	if !m.leased(t.now) {
		t.checks = append(t.checks, m)
		return false
	}
	t.fences[m.Queue] = core.Earlier(t.fences[m.Queue], m.LeaseEnd)
	return true
}

// step says what scan does after visiting a document.
type step int

const (
	take step = iota // the document leaves the scanned index range; continue
	pass             // the document stays in the scanned index range; continue
	stop             // the document stays in the scanned index range; end the scan
)

// scan calls visit, in order, for the documents that the [span] e covers. The result end is false
// if visit returned stop. The first query reads up to q.limit documents, and the limit doubles for
// each later query.
//
// If e.First equals e.Last, as in a span of one priority, the documents are sorted by due time
// alone. In that case scan advances the start time e.From for as long as visit returns take, so
// that later scans skip the index entries of removed documents.
func scan[T any](t *tx, e *span, q query, due func(*T) time.Time, visit func(*T) step) (end bool, err error) {
	advance, last := e.First == e.Last, take
	for int64(q.skip) < e.Count {
		// Asking for no more documents than exist keeps the scan from reading past the span.
		q.limit = int(min(int64(q.limit), e.Count-int64(q.skip)))
		n := 0
		err := each(t.ctx, t.store, q, func(d *T) bool {
			n++
			if advance {
				e.From = due(d)
			}
			last = visit(d)
			advance = advance && last == take
			return last != stop
		})
		if err != nil || last == stop || n < q.limit {
			return last != stop, err
		}
		q.skip += q.limit
		q.limit *= 2
	}
	return true, nil
}

// scanMessages is like scan, but adds each message to the transaction before it calls visit. It
// skips messages that an application's transaction has locked.
func (t *tx) scanMessages(e *span, q query, visit func(*message) step) (end bool, err error) {
	return scan(t, e, q, func(m *message) time.Time { return m.Due }, func(m *message) step {
		if t.locked[m.ID] {
			return pass
		}
		return visit(t.track(m))
	})
}
