// Package coalesce combines concurrent enqueue, settle and renew calls into shared statements, because
// database cost depends more on statements and commits than on rows.
//
// Each kind of call waits in its own in-memory queue, called a lane. Calls that may lock an
// ordering key or idempotency key have separate lanes, so that waiting for such a lock does not
// delay other calls. A call that is blocked by another transaction's lock leaves its batch and
// waits separately. See docs/internals/batching.md.
package coalesce

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	maxBatchItems  = 1000
	maxBatchBytes  = 4 << 20
	maxQueuedItems = 20_000
	maxQueuedBytes = 64 << 20

	// batchLockTimeout is how long a batch waits for an ordering key or idempotency key that
	// another transaction has locked. QueueBox's own transactions normally release their locks
	// within this time.
	batchLockTimeout = 200 * time.Millisecond
	// A batch that times out on a lock is repeatedly split in half and rerun to find the blocked
	// calls. isolateTimeout is the approximate time limit for that search, and shortLockTimeout is
	// the lock timeout of each rerun.
	isolateTimeout   = 300 * time.Millisecond
	shortLockTimeout = 20 * time.Millisecond
	// defaultLockTimeout is the lock timeout that storage backends use if storage.LockWait is zero.
	defaultLockTimeout = 2 * time.Second

	// maxLockWaits limits a principal's connections that wait for a locked ordering key or
	// idempotency key. If the backend sets Capabilities.BatchPerQueue, each queue has its own limit.
	maxLockWaits = 4
	// followUpConcurrency limits a principal's concurrent settle calls that also enqueue follow-up
	// messages. These calls are not batched, because each completion needs its own transaction.
	followUpConcurrency = 4
	// unbatchedConcurrency limits the concurrent statements for each kind of call if batching is
	// disabled. The connection pool is usually the tighter limit.
	unbatchedConcurrency = 64
)

// Store is the part of storage.Store that a Batcher uses.
type Store interface {
	Capabilities() storage.Capabilities
	Enqueue(ctx context.Context, p storage.EnqueueParams) (storage.EnqueueResult, error)
	Settle(ctx context.Context, p storage.SettleParams) (storage.SettleResult, error)
	Renew(ctx context.Context, p storage.RenewParams) (storage.RenewResult, error)
}

// Metrics receives batching events. The lane argument names the in-memory queue that handled the
// call; [LaneNames] lists the possible values.
type Metrics interface {
	// Batched records a statement and its size.
	Batched(lane string, calls, items int)
	// Rejected records a call that failed with ErrLaneFull.
	Rejected(lane string)
	// Split records a batch that is rerun to isolate a failing or blocked call.
	Split(lane string)
}

// Config configures a Batcher. All fields except Disabled and Refused are required.
type Config struct {
	Store Store
	// Disabled limits each batch to one call.
	Disabled bool
	// StatementTimeout limits each statement, regardless of its callers' deadlines.
	StatementTimeout time.Duration
	// Precede is called before ms are stored. It stores the messages that must come before them, or
	// fails with storage.ErrLocked if it cannot do so within the timeout.
	Precede func(ctx context.Context, ms []storage.NewMessage, timeout time.Duration) error
	// Enqueued, Settled and Renewed are called once per committed batch, before the calls in that
	// batch return. They must not block.
	Enqueued func(ms []storage.NewMessage, res storage.EnqueueResult)
	Settled  func(res storage.SettleResult, took time.Duration)
	Renewed  func(res storage.RenewResult)
	// Refused, if set, is called with the context of a call that fails with ErrLaneFull.
	Refused func(ctx context.Context, limit string)
	// Recovered converts a panic in the store or a callback to an error.
	Recovered func(p any) error
	Metrics   Metrics
	// Now is the local clock.
	Now func() time.Time
}

// Batcher batches storage writes. The conn argument of its methods is a comparable value that
// identifies the client connection. Each batch is divided among the principals of the calls'
// contexts (see [gate.From]), and then among each principal's connections.
type Batcher struct {
	cfg    Config
	caps   storage.Capabilities
	cancel context.CancelFunc
	lanes  map[string]anyLane

	enqueue, enqueueKeyed, enqueueIdempotent *lane[*enqueueCall]
	settle                                   [settleKinds]*lane[*settleCall]
	renew                                    *lane[*renewCall]
	// lockWait runs the calls that left their batch because another transaction has locked their
	// ordering key or idempotency key. Each call runs in its own statement, and maxLockWaits limits
	// how many run at a time.
	//
	// Renewals bypass lockWait, as do settlements that have no ordering key and no follow-up
	// messages. Only a lock on a message row can block these calls, and the backend already limits
	// how many statements wait for row locks.
	lockWait   *lane[func() error]
	lockedKeys lockedKeys
}

type anyLane interface {
	queuedItems() int
	close()
	wait()
}

// LaneNames returns the names of all lanes, for use as metric labels. A lane is the in-memory queue
// in which calls of one kind wait to be batched.
func LaneNames() []string {
	return []string{
		"enqueue", "enqueue_keyed", "enqueue_idempotent",
		"settle", "settle_keyed", "settle_follow_ups",
		"renew", "lock_wait",
	}
}

// New returns a Batcher whose statements are cancelled when ctx is done or Close is called.
func New(ctx context.Context, cfg Config) *Batcher {
	b := &Batcher{cfg: cfg, caps: cfg.Store.Capabilities(), lanes: map[string]anyLane{}, lockedKeys: lockedKeys{now: cfg.Now}}
	ctx, b.cancel = context.WithCancel(ctx)

	concurrency := 1
	items := maxBatchItems
	if cfg.Disabled {
		concurrency = unbatchedConcurrency
		items = 1
	}

	b.enqueue = addLane(ctx, b, "enqueue", concurrency, items, b.runEnqueue)
	b.enqueueKeyed = addLane(ctx, b, "enqueue_keyed", concurrency, items, b.runEnqueue)
	b.enqueueIdempotent = addLane(ctx, b, "enqueue_idempotent", concurrency, items, b.runEnqueue)
	b.settle[plain] = addLane(ctx, b, "settle", concurrency, items, b.runSettle)
	b.settle[keyed] = addLane(ctx, b, "settle_keyed", concurrency, items, b.runSettle)
	b.settle[withFollowUps] = addLane(ctx, b, "settle_follow_ups", followUpConcurrency, 1, b.runSettle)
	b.renew = addLane(ctx, b, "renew", concurrency, items, b.runRenew)
	b.lockWait = addLane(ctx, b, "lock_wait", maxLockWaits, 1,
		func(_ context.Context, calls []func() error, _ lockPolicy) ([]disposition, error) {
			return nil, calls[0]()
		})
	return b
}

func addLane[C any](ctx context.Context, b *Batcher, name string, concurrency, items int, run runFunc[C]) *lane[C] {
	l := newLane(ctx, laneConfig[C]{
		name: name, concurrency: concurrency, refused: b.cfg.Refused, perQueue: b.caps.BatchPerQueue, pacer: b.caps.Pacer, run: run,
		maxBatch: weight{items, maxBatchBytes}, maxQueued: weight{maxQueuedItems, maxQueuedBytes},
		timeout: b.cfg.StatementTimeout, now: b.cfg.Now, recovered: b.cfg.Recovered, metrics: b.cfg.Metrics,
	})
	b.lanes[name] = l
	return l
}

// Waiting invokes the callback once for every lane (see [LaneNames]), with the lane's name and
// the number of items waiting in it.
func (b *Batcher) Waiting(each func(lane string, items int)) {
	for name, l := range b.lanes {
		each(name, l.queuedItems())
	}
}

// Close fails queued calls, cancels running statements and waits for them to return.
func (b *Batcher) Close() {
	for _, l := range b.lanes {
		l.close()
	}
	b.cancel()
	for _, l := range b.lanes {
		l.wait()
	}
}
