package coalesce

import (
	"container/list"
	"context"
	"errors"
	"fmt"
	"runtime"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/share"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
)

var (
	errClosed       = error(&storage.CauseError{Err: storage.ErrUnavailable, Cause: "the QueueBox server is shutting down; nothing changed; retry the request"})
	errQueueTimeout = fmt.Errorf("%w: timed out waiting for earlier requests to finish", storage.ErrUnavailable)
)

// flowKey identifies a flow: the calls from one client connection to one queue. A lane takes calls
// from its principals in round-robin order, and likewise from each principal's flows.
type flowKey struct {
	owner string // set by lane.do
	queue int64
	conn  any
}

// weight is the size of a call, a batch or a backlog.
type weight struct {
	items int
	bytes int64
}

func (w weight) plus(o weight) weight { return weight{w.items + o.items, w.bytes + o.bytes} }
func (w weight) within(o weight) bool { return w.items <= o.items && w.bytes <= o.bytes }

// disposition is what the lane must do with a call after its batch has run.
type disposition int8

const (
	done      disposition = iota // the call has its result
	rerun                        // the call had no effect; batch it again
	rerunLast                    // like rerun, but in a separate batch that runs afterward
	locked                       // another transaction's lock blocks the call; return storage.ErrLocked
)

// lockPolicy controls how a statement handles locks held by other transactions.
type lockPolicy struct {
	timeout    storage.LockWait // zero uses the backend's default
	findLocked bool             // report which idempotency or ordering keys are locked
}

// runFunc executes calls as one batch and stores the results in them. It returns a disposition
// for each call, or nil if all are done.
type runFunc[C any] func(ctx context.Context, calls []C, p lockPolicy) ([]disposition, error)

type laneConfig[C any] struct {
	name string
	// concurrency limits the batches that run at once. A limit of 1 produces the largest batches.
	// If a batch holds only one call, the limit applies to each principal.
	concurrency int
	// perQueue gives each queue its own batches, and applies the concurrency limit to each queue.
	perQueue bool
	pacer    storage.Pacer // if set, it may delay each batch
	// maxBatch limits the size of a batch, and maxQueued the total size of the queued calls. A call
	// larger than maxBatch runs as a batch of its own.
	maxBatch, maxQueued weight
	// timeout limits each statement and, separately, the time that a call may be queued.
	timeout   time.Duration
	now       func() time.Time
	run       runFunc[C]
	recovered func(p any) error
	refused   func(ctx context.Context, limit string)
	metrics   Metrics
}

// lane batches concurrent calls of one kind. On an idle lane, a call runs immediately on the
// caller's goroutine. Calls that arrive in the meantime form the next batch. The lane waits for a
// batch to fill only if it has a pacer.
type lane[C any] struct {
	laneConfig[C]

	base      context.Context //nolint:containedctx // a batch must outlive any one of its callers
	work      sync.WaitGroup
	isolating atomic.Bool

	mu     sync.Mutex
	closed bool
	groups map[flowKey]*group
	flows  map[flowKey]*flow
	queued weight
	calls  int // number of queued calls
	// conns and owners hold the total size of each connection's and principal's queued calls.
	conns  map[flowKey]weight
	owners map[string]weight
}

// group holds the waiting calls that may share a batch, divided into flows (one per connection and
// queue). A lane has one group per queue if perQueue is set, and one per principal if it does not
// combine calls. The lane deletes a group when the group's last batch ends.
type group struct {
	id      flowKey
	running int
	order   list.List // *turn values; the front one is served next
	turns   map[string]*turn
}

// turn holds one principal's flows in a group. The lane deletes it when it becomes empty.
type turn struct {
	flows list.List     // *flow values; the front one is served next
	elem  *list.Element // this turn's element in group.order
}

// flow holds the waiting calls from one client connection to one queue, in arrival order. The lane
// deletes a flow when it becomes empty.
type flow struct {
	tickets list.List
	group   *group
	elem    *list.Element // this flow's element in turn.flows
}

// ticket holds a call submitted to a lane and the channel on which its caller awaits the result.
type ticket[C any] struct {
	call     C
	user     gate.User
	key      flowKey
	size     weight
	queuedAt time.Time
	elem     *list.Element // this ticket's element in flow.tickets; nil once dequeued
	result   chan error
}

func newLane[C any](base context.Context, cfg laneConfig[C]) *lane[C] {
	return &lane[C]{
		laneConfig: cfg, base: base, groups: map[flowKey]*group{}, flows: map[flowKey]*flow{},
		conns: map[flowKey]weight{}, owners: map[string]weight{},
	}
}

// do runs call in a batch. If ctx ends while the call is still queued, the call is withdrawn. Once
// its batch has started, do waits for the batch regardless, so that the caller learns the outcome.
func (l *lane[C]) do(ctx context.Context, key flowKey, size weight, call C) error {
	user := gate.From(ctx)
	key.owner = user.Owner()
	t := &ticket[C]{call: call, user: user, key: key, size: size, result: make(chan error, 1)}

	l.mu.Lock()
	switch g := l.groupOf(key); {
	case l.closed:
		l.mu.Unlock()
		return errClosed
	case g.running < l.concurrency && g.order.Len() == 0:
		l.groups[g.id] = g
		g.running++
		l.work.Add(1)
		if l.paced() {
			l.push(g, t)
			l.mu.Unlock()
			go l.serve(g)
			break
		}
		l.mu.Unlock()
		l.execute([]*ticket[C]{t}, time.Time{})
		l.handOff(g)
	case !l.admits(key, size):
		l.mu.Unlock()
		l.metrics.Rejected(l.name)
		if l.refused != nil {
			l.refused(ctx, "batches")
		}
		return api.ErrLaneFull
	default:
		l.push(g, t)
		l.mu.Unlock()
	}

	select {
	case err := <-t.result:
		return err
	case <-ctx.Done():
	}

	l.mu.Lock()
	if t.elem != nil {
		l.remove(t)
		t.result <- context.Cause(ctx)
	}
	l.mu.Unlock()
	return <-t.result
}

// doAlone runs call immediately, bypassing the lane's queue and concurrency limit.
func (l *lane[C]) doAlone(u gate.User, call C, p lockPolicy) error {
	l.mu.Lock()
	if l.closed {
		l.mu.Unlock()
		return errClosed
	}
	l.work.Add(1)
	l.mu.Unlock()
	defer l.work.Done()

	dispositions, err := l.runStatement(u, []C{call}, p)
	if dispositions != nil && dispositions[0] != done {
		return storage.ErrLocked
	}
	return err
}

// admits reports whether the lane has room to queue a call. Principals share the lane's capacity,
// and a principal's connections share its room by the same rule. A connection with nothing queued
// may add a call of any size if there is any room. l.mu must be held.
func (l *lane[C]) admits(key flowKey, size weight) bool {
	owner := l.owners[key.owner]
	conn := l.conns[flowKey{owner: key.owner, conn: key.conn}]
	items := share.Room(key.owner, int64(owner.items), int64(l.maxQueued.items-l.queued.items))
	bytes := share.Room(key.owner, owner.bytes, l.maxQueued.bytes-l.queued.bytes)

	if conn.items == 0 {
		return items > 0 && bytes > 0
	}
	return share.Fits("connection", int64(conn.items), items, int64(size.items)) && share.Fits("connection", conn.bytes, bytes, size.bytes)
}

// groupOf returns the group to which key belongs. If l.groups has no such group, it returns a new
// one without adding it to the map. l.mu must be held.
func (l *lane[C]) groupOf(key flowKey) *group {
	var id flowKey
	if l.perQueue {
		id.queue = key.queue
	}
	if l.maxBatch.items == 1 {
		id.owner = key.owner
	}

	if g := l.groups[id]; g != nil {
		return g
	}
	return &group{id: id, turns: map[string]*turn{}}
}

// stop records that one of the goroutines running g's batches has finished, and deletes g if that
// goroutine was the last. l.mu must be held.
func (l *lane[C]) stop(g *group) {
	g.running--
	if g.running == 0 {
		delete(l.groups, g.id)
	}
}

// push queues t. l.mu must be held.
func (l *lane[C]) push(g *group, t *ticket[C]) {
	f := l.flows[t.key]
	if f == nil {
		u := g.turns[t.key.owner]
		if u == nil {
			u = &turn{}
			g.turns[t.key.owner] = u
			u.elem = g.order.PushBack(u)
		}
		f = &flow{group: g}
		f.elem = u.flows.PushBack(f)
		l.flows[t.key] = f
	}

	t.queuedAt = l.now()
	t.elem = f.tickets.PushBack(t)
	l.account(t, 1)
}

// remove dequeues t. l.mu must be held.
func (l *lane[C]) remove(t *ticket[C]) {
	f := l.flows[t.key]
	f.tickets.Remove(t.elem)
	t.elem = nil
	l.account(t, -1)

	if f.tickets.Len() == 0 {
		u := f.group.turns[t.key.owner]
		u.flows.Remove(f.elem)
		if u.flows.Len() == 0 {
			f.group.order.Remove(u.elem)
			delete(f.group.turns, t.key.owner)
		}
		delete(l.flows, t.key)
	}
}

func (l *lane[C]) account(t *ticket[C], sign int) {
	delta := weight{sign * t.size.items, int64(sign) * t.size.bytes}
	l.queued = l.queued.plus(delta)
	l.calls += sign
	addWeight(l.conns, flowKey{owner: t.key.owner, conn: t.key.conn}, delta)
	addWeight(l.owners, t.key.owner, delta)
}

func addWeight[K comparable](m map[K]weight, key K, delta weight) {
	if sum := m[key].plus(delta); sum == (weight{}) {
		delete(m, key)
	} else {
		m[key] = sum
	}
}

// next dequeues the calls for g's next batch. For fairness, it visits the principals in turn and
// takes about maxBatch.items/10 items from each one's next flow. If no calls are waiting, it
// decrements g.running and returns nil.
func (l *lane[C]) next(g *group) []*ticket[C] {
	l.mu.Lock()
	defer l.mu.Unlock()

	var batch []*ticket[C]
	var size weight
	quantum := max(1, l.maxBatch.items/10)
	now := l.now()
	for g.order.Len() > 0 {
		u := g.order.Front().Value.(*turn)
		f := u.flows.Front().Value.(*flow)
		for limit := size.items + quantum; f.tickets.Len() > 0 && size.items < limit; {
			t := f.tickets.Front().Value.(*ticket[C])
			switch {
			case now.Sub(t.queuedAt) > l.timeout:
				t.result <- errQueueTimeout
			case len(batch) > 0 && !size.plus(t.size).within(l.maxBatch):
				return batch
			default:
				batch = append(batch, t)
				size = size.plus(t.size)
			}

			// Move the flow and its principal to the back after every call, because the loop returns
			// as soon as a call does not fit. A flow of large calls would otherwise start every batch.
			u.flows.MoveToBack(f.elem)
			g.order.MoveToBack(u.elem)
			l.remove(t)
		}
	}

	if len(batch) == 0 {
		l.stop(g)
	}
	return batch
}

// handOff is called after a call has run on its caller's goroutine. If other calls were queued in
// the meantime, it starts a goroutine to run them, so that the caller can return. Otherwise it
// decrements the count of running batches.
func (l *lane[C]) handOff(g *group) {
	l.mu.Lock()
	defer l.mu.Unlock()
	if g.order.Len() > 0 {
		go l.serve(g)
		return
	}
	l.stop(g)
	l.work.Done()
}

// serve runs batches until g has no waiting calls.
func (l *lane[C]) serve(g *group) {
	defer l.work.Done()
	for {
		if l.paced() && l.hasWaiting(g) {
			l.pacer.Pace(l.base, g.id.queue)
		}
		runtime.Gosched() // let runnable callers queue first, which makes the batch larger
		batch := l.next(g)
		if len(batch) == 0 {
			return
		}
		l.execute(batch, time.Time{})
	}
}

// paced reports whether the lane may delay a batch to let more calls join it.
func (l *lane[C]) paced() bool { return l.pacer != nil && l.maxBatch.items > 1 }

func (l *lane[C]) hasWaiting(g *group) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return g.order.Len() > 0
}

// execute runs a batch and sends each call its result. If the batch times out on a lock, execute
// bisects it to separate the blocked calls from the rest (E6). isolateBy is the deadline for that
// bisection, or zero if no lock timeout has occurred yet.
func (l *lane[C]) execute(batch []*ticket[C], isolateBy time.Time) {
	calls := make([]C, len(batch))
	items := 0
	for i, t := range batch {
		calls[i] = t.call
		items += t.size.items
	}
	l.metrics.Batched(l.name, len(calls), items)

	policy := lockPolicy{timeout: batchLockTimeout}
	if !isolateBy.IsZero() {
		policy = lockPolicy{timeout: shortLockTimeout, findLocked: true}
	}

	// A lane with a single group needs few connections and serves all principals, so its statements
	// are charged to the server. Other lanes can run a statement for each of a principal's queues
	// or calls, so theirs are charged to the principal of the first call.
	var user gate.User
	if l.perQueue || l.maxBatch.items == 1 {
		user = batch[0].user
	}

	dispositions, err := l.runStatement(user, calls, policy)
	timedOut := errors.Is(err, storage.ErrLocked)
	switch {
	case dispositions != nil:
		l.route(batch, dispositions, isolateBy)
	case len(batch) == 1 || !splittable(err):
		complete(batch, err)
	case timedOut && isolateBy.IsZero():
		l.isolate(batch)
	case timedOut && l.now().After(isolateBy):
		complete(batch, err)
	default:
		l.bisect(batch, isolateBy)
	}
}

func (l *lane[C]) bisect(batch []*ticket[C], isolateBy time.Time) {
	l.metrics.Split(l.name)
	l.execute(batch[:len(batch)/2], isolateBy)
	l.execute(batch[len(batch)/2:], isolateBy)
}

// isolate finds the blocked calls in a batch that timed out on a lock, by rerunning each half
// separately. It normally does so in a new goroutine, so that later calls are not delayed. To limit
// the database connections in use, a lane has only one such goroutine. If one is already running,
// isolate does the work before it returns.
func (l *lane[C]) isolate(batch []*ticket[C]) {
	deadline := l.now().Add(isolateTimeout)
	if l.isolating.Swap(true) {
		l.bisect(batch, deadline)
		return
	}
	l.work.Go(func() {
		defer l.isolating.Store(false)
		l.bisect(batch, deadline)
	})
}

// splittable reports whether a batch that failed with err can be split and rerun. The error must
// prove that the batch was rolled back, or else a rerun could apply calls twice (D8). It must also
// be an error that a single call can cause, or else both halves would fail again.
func splittable(err error) bool {
	return errors.Is(err, storage.ErrRefused) || errors.Is(err, storage.ErrLocked) || errors.Is(err, storage.ErrQueueNotFound)
}

// route returns a result to each call in the batch or reruns the call, as dispositions specifies.
func (l *lane[C]) route(batch []*ticket[C], dispositions []disposition, isolateBy time.Time) {
	var groups [locked + 1][]*ticket[C]
	for i, d := range dispositions {
		groups[d] = append(groups[d], batch[i])
	}

	complete(groups[done], nil)
	complete(groups[locked], storage.ErrLocked)

	for _, group := range groups[rerun : rerunLast+1] {
		if len(group) == len(batch) {
			complete(group, errors.New("batch: the database call completed none of the requests in the batch"))
		} else if len(group) > 0 {
			l.execute(group, isolateBy)
		}
	}
}

func complete[C any](batch []*ticket[C], err error) {
	for _, t := range batch {
		t.result <- err
	}
}

// runStatement calls l.run with the lane's timeout and converts a panic to an error.
func (l *lane[C]) runStatement(u gate.User, calls []C, p lockPolicy) (_ []disposition, err error) {
	ctx, cancel := context.WithTimeout(gate.With(l.base, u), l.timeout)
	defer cancel()
	defer func() {
		if v := recover(); v != nil {
			err = l.recovered(v)
		}
	}()
	return l.run(ctx, calls, p)
}

func (l *lane[C]) queuedItems() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.queued.items
}

func (l *lane[C]) queuedCalls() int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.calls
}

// close fails queued calls and rejects new ones. It does not stop running batches;
// Batcher.Close stops them by cancelling the context l.base.
func (l *lane[C]) close() {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.closed = true
	for _, f := range l.flows {
		for f.tickets.Len() > 0 {
			t := f.tickets.Front().Value.(*ticket[C])
			l.remove(t)
			t.result <- errClosed
		}
	}
}

func (l *lane[C]) wait() { l.work.Wait() }
