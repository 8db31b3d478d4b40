package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/queuebox/queuebox/storage"
)

// IngestDriver holds the operations of a backend from which [Ingest], [ResolveRefused] and
// [DiscardIncoming] are built. Each takes listed rows in Seq order, and ignores those that another
// replica has already processed.
type IngestDriver interface {
	ListIncoming(ctx context.Context, f storage.IncomingFilter) ([]storage.Incoming, error)
	// ListByQueue returns the first waiting rows of the queues whose names sort after the given one,
	// in the order of queue and Seq.
	ListByQueue(ctx context.Context, after string, limit int) ([]storage.Incoming, error)
	CreateQueue(ctx context.Context, name string, s storage.QueueSettings, maxQueues int) (storage.Queue, error)

	// MoveIncoming turns rows into messages in one transaction, with their ordering keys locked. It
	// may leave rows that are locked, and then sets Left. If ListIncoming can miss a committed row,
	// MoveIncoming MUST check under the key's lock that no earlier row is waiting. It fails with
	// [InvalidRowError] if the content of a row can never be stored, or its batch refuses it.
	MoveIncoming(ctx context.Context, rows []storage.Incoming) (Moved, error)

	// RefuseIncoming marks waiting rows of one queue as refused, and returns how many it marked. If
	// their QueueID is 0, it MUST do so only while the queue does not exist, excluding a concurrent
	// CreateQueue, which would otherwise miss the rows.
	RefuseIncoming(ctx context.Context, rows []storage.Incoming, reason string) (int, error)

	// ResolveIncoming deletes rows or makes refused rows wait again, and returns how many it
	// changed. It skips a row that was refused when listed and no longer is.
	ResolveIncoming(ctx context.Context, rows []storage.Incoming, discard bool) (int, error)
}

// KeyLister is implemented by an [IngestDriver] whose ordering keys have locks of their own. It lets
// Ingest reach the rows of a queue that are behind those of a locked key.
type KeyLister interface {
	// ListWithoutKey returns the oldest waiting rows of a queue that were enqueued without a key.
	ListWithoutKey(ctx context.Context, queue string, limit int) ([]storage.Incoming, error)
	// ListByKey returns a queue's first waiting rows whose keys sort after the given one, in the
	// order of key and Seq.
	ListByKey(ctx context.Context, queue, after string, limit int) ([]storage.Incoming, error)
}

// Moved is the result of [IngestDriver.MoveIncoming].
type Moved struct {
	storage.IngestResult

	// Locked lists keys whose rows were left because another transaction holds the key's lock.
	Locked []Key
}

// InvalidRowError reports that the content of a row in a batch cannot be stored.
type InvalidRowError struct {
	// Reason is shown to operators. It MUST NOT contain the row's values.
	Reason string
}

func (e *InvalidRowError) Error() string { return e.Reason }

const (
	// ingestRows limits the rows of one MoveIncoming transaction.
	ingestRows = 500
	// keyPages limits the pages that a queue's turn reads in search of a key that is not locked.
	keyPages = 4
	// RetriedOnCreate is the number of refused rows that CreateQueue retries. The limit keeps its
	// transaction short. An operator can retry the rest.
	RetriedOnCreate = 10_000
)

// IngestTurns holds what a store remembers between calls of [Ingest].
type IngestTurns struct {
	queues Turns[string]
	// keys maps a queue's name to the key after which ingester.passLockedKeys resumes.
	keys sync.Map
}

// Ingest implements [storage.ClientTx.Ingest] (E12, E15, O10).
func Ingest(ctx context.Context, d IngestDriver, turns *IngestTurns, p storage.IngestParams) (storage.IngestResult, error) {
	p.Rows.Limit = max(p.Rows.Limit, 1)
	in := ingester{d: d, p: p, turns: turns, locked: map[Key]bool{}, failed: map[int64]bool{}}
	l := line[string, storage.Incoming]{
		limit:   p.Rows.Limit,
		list:    func(turn Turn[string]) ([]storage.Incoming, error) { return in.list(ctx, turn) },
		queue:   func(r storage.Incoming) string { return r.Queue },
		process: func(rows []storage.Incoming, crowded bool) (bool, error) { return in.process(ctx, rows, crowded) },
	}

	var (
		unread bool
		err    error
	)
	if p.Rows.Queue == "" && len(p.Rows.Keys) == 0 {
		_, unread, err = l.serve(ctx, &turns.queues)
	} else {
		unread, err = in.ingestSelected(ctx)
	}

	unread = unread || in.deferred
	in.out.More = unread && in.done() > 0 && !stopsJob(err)
	in.out.Left = in.out.Left || unread
	return in.out, err
}

// ingester holds the state of one Ingest call.
type ingester struct {
	d     IngestDriver
	p     storage.IngestParams
	turns *IngestTurns
	out   storage.IngestResult
	// errs holds the errors of the current page.
	errs []error
	// stopped holds the ordering keys of the current page's rows that were left. Their later rows
	// must wait too.
	stopped map[Key]bool
	// Later pages of the call do not wait again for these keys, or for the lock that creates queues.
	locked         map[Key]bool
	creationLocked bool
	// failed holds the queues whose rows failed for a reason other than a lock.
	failed map[int64]bool
	// deferred reports that rows were left for the next call because of their size.
	deferred bool
}

// done returns the number of rows that no longer wait.
func (in *ingester) done() int {
	return in.out.Inserted + in.out.Duplicates + in.out.Reused + in.out.Refused
}

// ingestSelected ingests one page of the rows that a request waits for, and reports whether more
// may match its filter.
func (in *ingester) ingestSelected(ctx context.Context) (unread bool, err error) {
	rows, err := in.list(ctx, Turn[string]{})
	if err != nil {
		return true, err
	}
	_, err = in.process(ctx, rows, false)
	return len(rows) >= in.p.Rows.Limit, err
}

// list starts a page. It returns the page's rows, after creating their missing queues.
func (in *ingester) list(ctx context.Context, turn Turn[string]) ([]storage.Incoming, error) {
	in.errs = nil
	in.stopped = map[Key]bool{}
	read := func() ([]storage.Incoming, error) {
		if turn.ByQueue {
			return in.d.ListByQueue(ctx, turn.After, in.p.Rows.Limit)
		}
		return in.d.ListIncoming(ctx, in.p.Rows)
	}

	rows, err := read()
	if err != nil {
		return rows, err
	}
	if in.creationLocked {
		return rows, nil
	}

	// Create the rows' own queues first, and then the home queues of their batches.
	changed := in.createQueues(ctx, rows, ownQueue())
	if changed {
		// List again, because creating a queue retries its refused rows, which come first.
		if rows, err = read(); err != nil {
			return rows, err
		}
	}

	refused := in.out.Refused
	if !in.creationLocked && (in.createQueues(ctx, rows, homeQueue()) || in.out.Refused > refused) {
		// A refused row that stayed on the page would hold up its ordering key.
		changed = true
		rows, err = read()
	}

	in.out.Left = in.out.Left || (changed && slices.ContainsFunc(rows, lacksQueue))
	return rows, err
}

// process ingests a page, and reports whether the call has made progress. If one queue fills the
// page and most of its rows cannot move, process also tries the rows behind them.
func (in *ingester) process(ctx context.Context, rows []storage.Incoming, crowded bool) (progress bool, err error) {
	in.movePage(ctx, rows)

	lister, hasKeyLocks := in.d.(KeyLister)
	mostlyStuck := len(in.stopped) > 0 && 2*in.done() < len(rows)
	if hasKeyLocks && crowded && mostlyStuck && in.worthTrying(rows[0]) {
		err = in.passLockedKeys(ctx, lister, rows[0].Queue)
		in.errs = append(in.errs, err)
	}
	return in.done() > 0, errors.Join(in.errs...)
}

// worthTrying reports whether the queue of r exists, and neither it nor the database has failed.
func (in *ingester) worthTrying(r storage.Incoming) bool {
	return r.QueueID != 0 && !in.failed[r.QueueID] && !slices.ContainsFunc(in.errs, stopsJob)
}

// passLockedKeys serves a queue whose oldest page consists mostly of rows that cannot move. It reads
// the queue's rows by key, so that each key gets at most one page, and resumes in the next turn.
// Every page starts with the first waiting row of each of its keys, which keeps their order (O10).
func (in *ingester) passLockedKeys(ctx context.Context, lister KeyLister, queue string) error {
	limit := in.p.Rows.Limit
	rows, err := lister.ListWithoutKey(ctx, queue, limit)
	if err != nil {
		return err
	}
	clear(in.stopped)
	in.movePage(ctx, rows)

	saved, _ := in.turns.keys.LoadAndDelete(queue)
	after, _ := saved.(string)
	for range keyPages {
		rows, err = lister.ListByKey(ctx, queue, after, limit)
		if err != nil {
			return err
		}
		if len(rows) < limit {
			in.movePage(ctx, rows)
			return nil
		}

		rows, after = trimPage(rows, func(r storage.Incoming) string { return r.OrderingKey })
		before := in.done()
		in.movePage(ctx, rows)
		if in.done() > before {
			break
		}
	}

	in.turns.keys.Store(queue, after)
	return nil
}

// movePage ingests listed rows. Large payloads end a queue's turn before the end of its page.
func (in *ingester) movePage(ctx context.Context, rows []storage.Incoming) {
	rows = in.admit(ctx, rows)
	slices.SortStableFunc(rows, func(a, b storage.Incoming) int { return cmp.Compare(a.Seq, b.Seq) })

	// Rows without an ordering key go first and separately, so that a locked key cannot delay them.
	unordered, ordered := partition(rows, func(r storage.Incoming) bool { return r.OrderingKey == "" })
	for _, part := range [][]storage.Incoming{unordered, ordered} {
		moved := map[int64]int64{} // bytes by queue
		for batch := range Batches(part, ingestRows, func(r *storage.Incoming) int64 { return r.PayloadBytes }) {
			now, later := partition(batch, func(r storage.Incoming) bool { return moved[r.QueueID] < TxBytes })
			in.deferred = in.deferred || len(later) > 0

			before := in.done()
			in.move(ctx, now)
			if in.done() == before {
				continue // rows that cannot move would otherwise use up every turn of their queue
			}
			for _, r := range now {
				if !in.stopped[keyOf(r)] {
					moved[r.QueueID] += r.PayloadBytes
				}
			}
		}
	}
}

// neededQueue is one of the queues that a row needs.
type neededQueue struct {
	// role is how a refusal refers to the queue.
	role string
	// missing returns the queue's name, and reports whether it must be created.
	missing func(storage.Incoming) (string, bool)
}

func ownQueue() neededQueue {
	return neededQueue{role: "queue", missing: func(r storage.Incoming) (string, bool) { return r.Queue, r.QueueID == 0 }}
}

func homeQueue() neededQueue {
	return neededQueue{role: "batch queue", missing: func(r storage.Incoming) (string, bool) {
		return r.Batch.Queue, r.QueueID != 0 && lacksQueue(r)
	}}
}

func lacksQueue(r storage.Incoming) bool {
	lacksHomeQueue := r.Batch.Key != "" && r.Batch.QueueID == 0 && !r.BatchInherited
	return r.QueueID == 0 || lacksHomeQueue
}

// createQueues creates the missing queues of rows, or refuses their rows. It reports whether a
// queue now exists that did not when the rows were listed.
func (in *ingester) createQueues(ctx context.Context, rows []storage.Incoming, needed neededQueue) (found bool) {
	missing, _ := partition(rows, func(r storage.Incoming) bool {
		_, absent := needed.missing(r)
		return absent && in.invalid(r) == ""
	})

	for len(missing) > 0 {
		name, _ := needed.missing(missing[0])
		var own []storage.Incoming
		own, missing = partition(missing, func(r storage.Incoming) bool {
			other, _ := needed.missing(r)
			return other == name && r.Queue == missing[0].Queue
		})

		if in.p.NewQueue == nil {
			in.refuse(ctx, own, "the "+needed.role+" does not exist, and the server does not create queues; create it")
			continue
		}

		switch q, err := in.d.CreateQueue(ctx, name, *in.p.NewQueue, in.p.MaxQueues); {
		case err == nil:
			in.out.Created = append(in.out.Created, q)
			found = true
		case errors.Is(err, storage.ErrQueueExists):
			found = true
		case errors.Is(err, storage.ErrQueueLimit):
			in.refuse(ctx, own, fmt.Sprintf("the %s does not exist, and the limit of %d queues is reached; delete a queue or raise --max-queues", needed.role, in.p.MaxQueues))
		case errors.Is(err, storage.ErrLocked):
			// All creations take one lock. Waiting for it once per queue would use up the call's time
			// before the rows of existing queues are moved.
			in.creationLocked = true
			in.leave(append(own, missing...), err)
			return found
		default:
			in.leave(own, err)
		}
	}
	return found
}

// invalid returns why r may not become a message, or "".
func (in *ingester) invalid(r storage.Incoming) string {
	if in.p.Validate == nil {
		return ""
	}
	return in.p.Validate(r)
}

// refuseInvalid refuses the invalid rows and returns the others. Rows with the same queue and reason
// share a transaction, so that a flood of them costs no more than valid rows would.
func (in *ingester) refuseInvalid(ctx context.Context, rows []storage.Incoming) []storage.Incoming {
	type cause struct{ queue, reason string }
	valid := make([]storage.Incoming, 0, len(rows))
	invalid := map[cause][]storage.Incoming{}
	for _, r := range rows {
		c := cause{queue: r.Queue, reason: in.invalid(r)}
		if c.reason == "" {
			valid = append(valid, r)
		} else {
			invalid[c] = append(invalid[c], r)
		}
	}

	for c, own := range invalid {
		in.refuse(ctx, own, c.reason)
	}
	return valid
}

// admit returns the rows that are valid, have a queue and are not too large. It refuses those that
// are invalid or too large.
func (in *ingester) admit(ctx context.Context, rows []storage.Incoming) (admitted []storage.Incoming) {
	rows = in.refuseInvalid(ctx, rows)
	for i, r := range rows {
		if r.BatchInherited && r.Batch.QueueID == 0 {
			r.Batch = storage.BatchRef{} // it was deleted with its home queue (F8)
		}
		switch {
		case r.QueueID == 0:
		case lacksQueue(r):
			in.leave(rows[i:i+1], nil) // the later rows of its ordering key must wait too
		case r.PayloadBytes > in.p.MaxPayloadBytes && !r.Replaced:
			in.refuse(ctx, rows[i:i+1], fmt.Sprintf(
				"the payload has %d bytes, and the server accepts at most %d; raise --max-payload-bytes", r.PayloadBytes, in.p.MaxPayloadBytes))
		default:
			admitted = append(admitted, r)
		}
	}
	return admitted
}

func (in *ingester) refuse(ctx context.Context, rows []storage.Incoming, reason string) {
	n, err := in.d.RefuseIncoming(ctx, rows, reason)
	in.out.Refused += n
	if n < len(rows) {
		in.leave(rows, err)
	}
}

// leave records that rows, of which there is at least one, may still be waiting. err may be nil.
func (in *ingester) leave(rows []storage.Incoming, err error) {
	in.out.Left = true
	if errors.Is(err, storage.ErrLocked) || !affectsAllQueues(err) {
		err = stepError("ingest", rows[0].QueueID, err)
	}
	in.errs = append(in.errs, err)

	for _, r := range rows {
		if r.OrderingKey != "" {
			in.stopped[keyOf(r)] = true
		}
	}
}

// move ingests a batch. If that fails, it splits the batch, so that the failure stays with the
// queue, key or row that caused it.
func (in *ingester) move(ctx context.Context, batch []storage.Incoming) {
	held, batch := partition(batch, func(r storage.Incoming) bool { return in.stopped[keyOf(r)] || in.locked[keyOf(r)] })
	if len(held) > 0 {
		in.leave(held, nil)
	}
	if len(batch) == 0 {
		return
	}

	res, err := in.d.MoveIncoming(ctx, batch)
	first := batch[0]
	half := len(batch) / 2
	invalid, isInvalid := errors.AsType[*InvalidRowError](err)
	var a, b []storage.Incoming
	switch {
	case err == nil:
		AddIngested(&in.out, res.IngestResult)
		for _, k := range res.Locked {
			in.locked[k] = true
		}
		if res.Left {
			in.leave(batch, nil)
		}
		return
	case errors.Is(err, storage.ErrQueueNotFound):
		in.leave(batch, nil) // a queue was deleted, which the next call will see
		return
	case isInvalid && half == 0:
		in.refuse(ctx, batch, invalid.Reason)
		return
	case isInvalid:
		a = batch[:half]
		b = batch[half:]
	case errors.Is(err, storage.ErrLocked) && ctx.Err() == nil:
		a, b = splitByKey(batch)
	case ctx.Err() == nil && !affectsAllQueues(err):
		a, b = partition(batch, func(r storage.Incoming) bool { return r.QueueID == first.QueueID })
		in.failed[first.QueueID] = len(b) == 0
	}

	if len(b) == 0 {
		in.leave(batch, err)
		return
	}
	in.move(ctx, a)
	in.move(ctx, b)
}

// splitByKey divides rows in two without separating the rows of an ordering key or, if they have
// none, those with the same group and batch, which would all wait for the same lock. The second part
// is empty if that is impossible. Either all rows have an ordering key or none has.
func splitByKey(rows []storage.Incoming) (a, b []storage.Incoming) {
	type lock struct {
		key   Key
		group string
		batch storage.BatchRef
	}

	keyed := func(r storage.Incoming) bool { return r.OrderingKey != "" || r.GroupKey != "" || r.Batch.Key != "" }
	if !slices.ContainsFunc(rows, keyed) {
		half := (len(rows) + 1) / 2
		return rows[:half], rows[half:]
	}

	index := map[lock]int{}
	return partition(rows, func(r storage.Incoming) bool {
		l := lock{key: keyOf(r)}
		if r.OrderingKey == "" {
			l.group = r.GroupKey
			l.batch = r.Batch
		}
		if _, ok := index[l]; !ok {
			index[l] = len(index)
		}
		return index[l]%2 == 0
	})
}

func keyOf(r storage.Incoming) Key { return Key{QueueID: r.QueueID, Name: r.OrderingKey} }

func partition[T any](items []T, matches func(T) bool) (yes, no []T) {
	for _, item := range items {
		if matches(item) {
			yes = append(yes, item)
		} else {
			no = append(no, item)
		}
	}
	return yes, no
}

// ResolveRefused implements [storage.ClientTx.ResolveRefused].
func ResolveRefused(ctx context.Context, d IngestDriver, p storage.RefusedParams) (out storage.RefusedResult, err error) {
	rows, err := d.ListIncoming(ctx, p.Rows)
	if err != nil {
		return out, err
	}
	if len(rows) == 0 {
		return out, nil
	}

	if len(rows) >= p.Rows.Limit {
		out.Next = rows[len(rows)-1].Seq
	}
	out.Count, err = d.ResolveIncoming(ctx, rows, p.Discard)
	return out, err
}

// DiscardIncoming deletes a queue's committed rows, waiting or refused. A forced DeleteQueue calls
// it first, because Ingest would otherwise create the queue again for those rows.
func DiscardIncoming(ctx context.Context, d IngestDriver, queue string) error {
	for _, refused := range []bool{false, true} {
		p := storage.RefusedParams{Rows: storage.IncomingFilter{Queue: queue, Refused: refused, Limit: 2000}, Discard: true}
		for more := true; more; more = p.Rows.After != 0 {
			res, err := ResolveRefused(ctx, d, p)
			if err != nil {
				return err
			}
			p.Rows.After = res.Next
		}
	}
	return nil
}
