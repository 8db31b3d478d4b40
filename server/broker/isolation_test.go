package broker

import (
	"context"
	"database/sql"
	"fmt"
	"log/slog"
	"os"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/reflect/protoregistry"

	_ "github.com/queuebox/queuebox/gen/queuebox/v1" // registers the services
	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

func TestA15EveryRPCHasAResourceClass(t *testing.T) {
	classified := map[string]bool{}
	for a, rule := range rules[1:] {
		require.NotZero(t, rule.class, "action %d (%s) has no resource class", a+1, rule.name)
		classified[rule.name] = true
	}
	actionOf := map[string]string{
		"BatchEnqueue": "Enqueue", "BatchRenew": "Renew", "BatchSettle": "Settle",
		"Complete": "Settle", "Retry": "Settle", "DeadLetter": "Settle", "Release": "Settle",
	}
	rpcs := 0
	protoregistry.GlobalFiles.RangeFilesByPackage("queuebox.v1", func(file protoreflect.FileDescriptor) bool {
		for i := range file.Services().Len() {
			methods := file.Services().Get(i).Methods()
			for k := range methods.Len() {
				name := string(methods.Get(k).Name())
				require.True(t, classified[name] || classified[actionOf[name]], "RPC %s has no action in rules, and so no resource class", name)
				rpcs++
			}
		}
		return true
	})
	require.NotZero(t, rpcs)
}

// tenants is a broker with a hostile principal "a", which owns the queues a*, and a principal "b".
type tenants struct {
	*harness
	a, b  Caller
	audit string // the path of the audit log
	// unblock is closed when the test ends.
	unblock chan struct{}
	calls   sync.WaitGroup
}

func newTenants(t *testing.T, configure ...func(*Config)) *tenants {
	t.Helper()
	h := &tenants{audit: filepath.Join(t.TempDir(), "audit"), unblock: make(chan struct{})}
	log, err := os.Create(h.audit)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, log.Close()) })
	h.harness = newHarness(t, append(configure, longWaits, func(c *Config) { c.AuditLogger = slog.New(slog.NewTextHandler(log, nil)) })...)
	t.Cleanup(func() {
		close(h.unblock)
		h.calls.Wait()
	})
	h.env.guard.gate.Wait = time.Hour
	h.a, h.b = h.principal("a", "admin:a*", "observer:b"), h.principal("b", "admin:b")
	h.claimed(h.b, NewMessage{Queue: "b"})
	return h
}

// claimed enqueues a message and claims it.
func (h *tenants) claimed(c Caller, m NewMessage) ClaimRef {
	h.t.Helper()
	_, err := h.EnqueueOne(h.t.Context(), c, m)
	require.NoError(h.t, err)
	res, err := h.Claim(h.t.Context(), c, ClaimRequest{Queue: m.Queue, Wait: time.Minute})
	require.NoError(h.t, err)
	require.Len(h.t, res.Messages, 1)
	return RefOf(res.Messages[0])
}

// flood starts n calls as principal "a", each on its own connection, and returns their errors.
func (h *tenants) flood(n int, call func(ctx context.Context, c Caller, i int) error) <-chan error {
	errs := make(chan error, n)
	for i := range n {
		h.calls.Go(func() { errs <- call(h.t.Context(), Caller{Principal: h.a.Principal, FairnessKey: i}, i) })
	}
	return errs
}

// block makes the next n calls of a storage method wait until the test ends. It returns a function
// that waits until they all have begun.
func (h *tenants) block(method faults.Method, n int) (await func()) {
	var begun sync.WaitGroup
	begun.Add(n)
	h.faults.Inject(method, faults.Fault{Times: n, OnCall: func() {
		begun.Done()
		<-h.unblock
	}})
	return begun.Wait
}

// refuseAtOnce stops calls from waiting for their share.
func (h *tenants) refuseAtOnce() {
	h.eventually("the probe that follows the first claim has its connection", func() bool { return h.faults.Calls(faults.ProbeReady) > 0 })
	h.env.guard.gate.Wait = 0
}

// requireRefused expects n errors, and that the log and the metric attribute them to "a".
func (h *tenants) requireRefused(errs <-chan error, n int, reason Reason, limit string) {
	h.t.Helper()
	for range n {
		_ = requireEnds(h.t, errs, reason)
	}
	log, err := os.ReadFile(h.audit)
	require.NoError(h.t, err)
	require.Equal(h.t, n, count(h.env.auditLog.refusals.WithLabelValues("a", limit)), "%s", log)
	require.Regexp(h.t, `outcome=limited principal=a .*`+limit, string(log))
}

// requireOtherWorks checks that "b" can enqueue, claim, renew and settle, and that the broker is ready.
func (h *tenants) requireOtherWorks(followUps ...NewMessage) {
	h.t.Helper()
	ctx := h.t.Context()
	h.env.catalog.byName.forget("b")
	claim := h.claimed(h.b, NewMessage{Queue: "b"})
	h.env.catalog.byName.forget("b")
	renewed, err := h.Renew(ctx, h.b, "b", []Renewal{{Claim: claim}})
	require.NoError(h.t, err)
	require.NoError(h.t, renewed.Items[0].Err)
	_, _, err = h.SettleOne(ctx, h.b, Settlement{Queue: "b", Claim: claim, Action: storage.ActionComplete, FollowUps: followUps})
	require.NoError(h.t, err)
	require.NoError(h.t, h.Ready(ctx))
}

func (h *tenants) list(ctx context.Context, c Caller, _ int) error {
	_, _, err := h.ListMessages(ctx, c, ListRequest{Queue: "a"})
	return err
}

func TestA15A16ScansLeaveConnectionsForOthers(t *testing.T) {
	h := newTenants(t)
	require.NoError(t, errorOf(h.EnqueueOne(t.Context(), h.a, NewMessage{Queue: "a"})))
	await := h.block(faults.ListMessages, 1)
	h.flood(1, h.list)
	await()
	h.refuseAtOnce()
	scans := []func(context.Context, Caller) error{
		func(ctx context.Context, c Caller) error { return h.list(ctx, c, 0) },
		func(ctx context.Context, c Caller) error { return errorOf(h.QueueStats(ctx, c, "a")) },
		func(ctx context.Context, c Caller) error {
			return errorOf(h.Purge(ctx, c, BulkRequest{Queue: "a", DryRun: true, Filter: Filter{States: []storage.State{storage.StateDead}}}))
		},
	}
	errs := make(chan error, len(scans))
	for _, scan := range scans {
		errs <- scan(t.Context(), h.a)
	}
	h.requireRefused(errs, len(scans), ReasonPrincipalLimit, "database_connections")
	h.env.guard.gate.Wait = time.Hour
	h.requireOtherWorks()
	_, _, err := h.ListMessages(t.Context(), h.b, ListRequest{Queue: "b"})
	require.NoError(t, err)
	h.claimed(h.a, NewMessage{Queue: "a"})
}

func TestA15BlockedLookupIsNotSharedWithAnotherPrincipal(t *testing.T) {
	h := newTenants(t)
	await := h.block(faults.GetQueue, 1)
	h.flood(1, func(ctx context.Context, c Caller, _ int) error { return errorOf(h.QueueStats(ctx, c, "b")) })
	await()
	h.claimed(h.b, NewMessage{Queue: "b"}) // the lookup that "a" began is still running
	h.refuseAtOnce()
	errs := h.flood(20, func(ctx context.Context, c Caller, i int) error {
		return errorOf(h.EnqueueOne(ctx, c, NewMessage{Queue: fmt.Sprint("a", i)}))
	})
	h.requireRefused(errs, 20, ReasonPrincipalLimit, "database_connections")
	h.env.guard.gate.Wait = time.Hour
	h.requireOtherWorks()
}

func TestA15FollowUpsLeaveTheirLaneToOthers(t *testing.T) {
	h := newTenants(t)
	var claims []ClaimRef
	for range 10 {
		claims = append(claims, h.claimed(h.a, NewMessage{Queue: "a"}))
	}
	await := h.block(faults.Settle, 4)
	h.flood(len(claims), func(ctx context.Context, c Caller, i int) error {
		_, _, err := h.SettleOne(ctx, c, Settlement{Queue: "a", Claim: claims[i], Action: storage.ActionComplete, FollowUps: []NewMessage{{Queue: "a"}}})
		return err
	})
	await()
	h.requireOtherWorks(NewMessage{Queue: "b"})
}

func TestA15LockWaitsLeaveTheirLaneToOthers(t *testing.T) {
	h := newTenants(t)
	h.claimed(h.a, NewMessage{Queue: "a"})
	// Each enqueue finds a lock in its batch. The retries of "a" then block.
	lockedOnce := func(blocks bool) {
		h.faults.Inject(faults.Enqueue, faults.Fault{Times: 1, Err: storage.ErrLocked, OnCall: func() {
			if blocks {
				h.faults.Inject(faults.Enqueue, faults.Fault{Times: 1, OnCall: func() { <-h.unblock }})
			}
		}})
	}
	for i := range 4 {
		before := h.faults.Calls(faults.Enqueue)
		lockedOnce(true)
		h.flood(1, func(ctx context.Context, c Caller, _ int) error {
			return errorOf(h.EnqueueOne(ctx, c, NewMessage{Queue: "a"}))
		})
		h.eventually("the enqueue waits for the lock or for its turn", func() bool {
			return h.faults.Calls(faults.Enqueue) == before+2 || i >= 2 && h.queued("lock_wait") == i-1
		})
	}
	require.Equal(t, 2, h.queued("lock_wait"))
	lockedOnce(false)
	h.requireOtherWorks()
}

func (h *tenants) queued(lane string) (items int) {
	h.Producer.batcher.Waiting(func(name string, n int) {
		if name == lane {
			items = n
		}
	})
	return items
}

func TestA15FullBatchQueueRefusesOnlyItsPrincipal(t *testing.T) {
	h := newTenants(t)
	h.claimed(h.a, NewMessage{Queue: "a"})
	enqueue := func(ctx context.Context, c Caller, _ int) error {
		return errorOf(h.Enqueue(ctx, c, slices.Repeat([]NewMessage{{Queue: "a", OrderingKey: "k"}}, MaxBatchItems)))
	}
	await := h.block(faults.Enqueue, 1)
	h.flood(1, enqueue)
	await()
	h.requireRefused(h.flood(20, enqueue), 10, ReasonTooManyWaiters, "batches")
	h.requireOtherWorks()
	h.calls.Go(func() { _, _ = h.EnqueueOne(t.Context(), h.b, NewMessage{Queue: "b", OrderingKey: "k"}) })
	h.eventually("the lane accepts the other principal", func() bool { return h.queued("enqueue_ordered") == 10*MaxBatchItems+1 })
}

func TestA15WaitersAndStreamsLeaveRoomForOthers(t *testing.T) {
	h := newTenants(t, func(c *Config) { c.MaxWaiters, c.PrincipalLimits.Streams = 8, 2 })
	h.claimed(h.a, NewMessage{Queue: "a"})
	errs := h.flood(8, func(ctx context.Context, c Caller, _ int) error {
		return errorOf(h.Claim(ctx, c, ClaimRequest{Queue: "a", Wait: time.Hour}))
	})
	h.requireRefused(errs, 4, ReasonTooManyWaiters, "waiters")
	for i := range 2 {
		openPipeAs(t, Caller{Principal: h.a.Principal, FairnessKey: i}, h.Heartbeat).roundTrip(&HeartbeatRequest{Sequence: 1})
	}
	h.requireRefused(openPipeAs(t, h.a, h.Heartbeat).result, 1, ReasonPrincipalLimit, "streams")
	h.requireOtherWorks()
	openPipeAs(t, h.b, h.Heartbeat).roundTrip(&HeartbeatRequest{Sequence: 1})
}

func TestA15StreamMemoryLeavesRoomForOthers(t *testing.T) {
	h := newTenants(t, func(c *Config) { c.MaxStreamBytes = 8 << 20 })
	large := func(queue string) *HeartbeatRequest {
		return &HeartbeatRequest{Sequence: 1, Queue: queue, Renewals: make([]Renewal, MaxBatchItems)} // counts as 1 MB
	}
	// The streams of "a" never read their responses.
	for i := range 4 {
		p := openPipeAs(t, Caller{Principal: h.a.Principal, FairnessKey: i}, h.Heartbeat)
		p.requests <- large("a")
		h.eventually("the response is waiting", func() bool { return p.sends.Load() == 1 })
	}
	over := openPipeAs(t, h.a, h.Heartbeat)
	over.requests <- large("a")
	h.requireRefused(over.result, 1, ReasonTooManyWaiters, "stream_memory")
	h.requireOtherWorks()
	require.Len(t, openPipeAs(t, h.b, h.Heartbeat).roundTrip(large("b")).Renewed.Items, MaxBatchItems)
}

// The calls of "a" wait for real locks, so each of them occupies one of the pool's connections.
func TestA15SmallPostgresPool(t *testing.T) {
	url, ctx := testdb.Postgres(t), t.Context()
	store, err := postgres.Open(ctx, postgres.Config{URL: url, Migrate: true, MaxConns: 5})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	db, err := sql.Open("pgx", url)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	var slow storage.EnqueueParams
	h := newTenants(t, func(c *Config) {
		c.Store = intercept.Wrap(store, func(_ context.Context, op storeop.Op, call func() error) error {
			if op == storeop.ListMessages {
				_, _ = store.Enqueue(ctx, slow) // stands for a slow scan
			}
			return call()
		})
	})
	h.claimed(h.a, NewMessage{Queue: "a", OrderingKey: "k"})
	q, err := h.GetQueue(ctx, h.a, "a")
	require.NoError(t, err)
	slow = storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, OrderingKey: "k"}}, LockWait: time.Minute}
	lock, err := db.BeginTx(ctx, nil)
	require.NoError(t, err)
	defer func() { require.NoError(t, lock.Rollback()) }()
	_, err = lock.ExecContext(ctx, "SELECT FROM queuebox.ordering_key FOR UPDATE")
	require.NoError(t, err)
	blocked := func() (n int) {
		require.NoError(t, db.QueryRowContext(ctx, "SELECT count(*) FROM pg_stat_activity WHERE datname = current_database() AND wait_event_type = 'Lock'").Scan(&n))
		return n
	}

	h.flood(20, h.list)
	h.eventually("a scan holds a connection", func() bool { return blocked() > 0 })
	h.requireOtherWorks(NewMessage{Queue: "b"})
	require.Equal(t, 1, blocked())
}

// A principal could otherwise fill its share of connections to keep a new queue from being counted.
func TestA17RecordingACreatorNeedsNoneOfItsShare(t *testing.T) {
	charged := make(chan string, 1)
	h := newHarness(t, func(c *Config) {
		c.MaxQueues = 10
		c.Store = intercept.Wrap(c.Store, func(ctx context.Context, op storeop.Op, call func() error) error {
			if op == storeop.PutRecord {
				select {
				case charged <- gate.From(ctx).Owner():
				default:
				}
			}
			return call()
		})
	})
	require.NoError(t, h.send(h.principal("a", "producer:a"), "a", 1))
	require.Empty(t, <-charged)
}
