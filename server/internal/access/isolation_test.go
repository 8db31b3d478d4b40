package access_test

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

	"github.com/queuebox/queuebox/internal/intercept"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/store/gate"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// tenants is a broker with a hostile principal "a", which owns the queues a*, and a principal "b".
type tenants struct {
	*replicatest.Replica
	a, b  access.Caller
	audit string // the path of the audit log
	// unblock is closed when the test ends.
	unblock chan struct{}
	calls   sync.WaitGroup
}

func newTenants(t *testing.T, configure ...func(*options.Options)) *tenants {
	t.Helper()
	h := &tenants{audit: filepath.Join(t.TempDir(), "audit"), unblock: make(chan struct{})}
	log, err := os.Create(h.audit)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, log.Close()) })
	h.Replica = replicatest.New(t, append(configure, replicatest.LongWaits, func(c *options.Options) { c.AuditLogger = slog.New(slog.NewTextHandler(log, nil)) })...)
	t.Cleanup(func() {
		close(h.unblock)
		h.calls.Wait()
	})
	h.DB.Gate.Wait = time.Hour
	h.a, h.b = h.Principal("a", "admin:a*", "observer:b"), h.Principal("b", "admin:b")
	h.claimed(h.b, storage.NewMessage{Queue: "b"})
	return h
}

// claimed enqueues a message and claims it.
func (h *tenants) claimed(c access.Caller, m storage.NewMessage) api.ClaimRef {
	h.T.Helper()
	_, err := h.EnqueueOne(h.T.Context(), c, m)
	require.NoError(h.T, err)
	res, err := h.Claim(h.T.Context(), c, broker.ClaimRequest{Queue: m.Queue, Wait: time.Minute})
	require.NoError(h.T, err)
	require.Len(h.T, res.Messages, 1)
	return api.RefOf(res.Messages[0])
}

// flood starts n calls as principal "a", each on its own connection, and returns their errors.
func (h *tenants) flood(n int, call func(ctx context.Context, c access.Caller, i int) error) <-chan error {
	errs := make(chan error, n)
	for i := range n {
		h.calls.Go(func() { errs <- call(h.T.Context(), access.Caller{Principal: h.a.Principal, FairnessKey: i}, i) })
	}
	return errs
}

// block makes the next n calls of a storage method wait until the test ends. It returns a function
// that waits until they all have begun.
func (h *tenants) block(method faults.Method, n int) (await func()) {
	var begun sync.WaitGroup
	begun.Add(n)
	h.Store.Inject(method, faults.Fault{Times: n, OnCall: func() {
		begun.Done()
		<-h.unblock
	}})
	return begun.Wait
}

// refuseAtOnce stops calls from waiting for their share.
func (h *tenants) refuseAtOnce() {
	h.Eventually("the probe that follows the first claim has its connection", func() bool { return h.Store.Calls(faults.ProbeReady) > 0 })
	h.DB.Gate.Wait = 0
}

// requireRefused expects n errors, and that the log and the metric attribute them to "a".
func (h *tenants) requireRefused(errs <-chan error, n int, reason api.Reason, limit string) {
	h.T.Helper()
	for range n {
		_ = requireEnds(h.T, errs, reason)
	}
	log, err := os.ReadFile(h.audit)
	require.NoError(h.T, err)
	require.Equal(h.T, n, int(h.Scrape()["principal_refusals_total "+limit+" a"]), "%s", log)
	require.Regexp(h.T, `outcome=limited principal=a .*`+limit, string(log))
}

// requireOtherWorks checks that "b" can enqueue, claim, renew and settle, and that the broker is ready.
func (h *tenants) requireOtherWorks(followUps ...storage.NewMessage) {
	h.T.Helper()
	ctx := h.T.Context()
	h.Catalog.Forget("b")
	claim := h.claimed(h.b, storage.NewMessage{Queue: "b"})
	h.Catalog.Forget("b")
	renewed, err := h.Renew(ctx, h.b, "b", []broker.Renewal{{Claim: claim}})
	require.NoError(h.T, err)
	require.NoError(h.T, renewed.Items[0].Err)
	_, _, err = h.SettleOne(ctx, h.b, broker.Settlement{Queue: "b", Claim: claim, Action: storage.ActionComplete, FollowUps: followUps})
	require.NoError(h.T, err)
	require.NoError(h.T, h.DB.Check(ctx))
}

func (h *tenants) list(ctx context.Context, c access.Caller, _ int) error {
	_, _, err := h.ListMessages(ctx, c, admin.ListRequest{Queue: "a"})
	return err
}

func TestIsolation_ScansLeaveConnectionsForOthers(t *testing.T) {
	h := newTenants(t)
	require.NoError(t, replicatest.ErrorOf(h.EnqueueOne(t.Context(), h.a, storage.NewMessage{Queue: "a"})))
	await := h.block(faults.ListMessages, 3)
	h.flood(3, h.list)
	await()
	h.refuseAtOnce()
	scans := []func(context.Context, access.Caller) error{
		func(ctx context.Context, c access.Caller) error { return h.list(ctx, c, 0) },
		func(ctx context.Context, c access.Caller) error {
			return replicatest.ErrorOf(h.QueueStats(ctx, c, "a"))
		},
		func(ctx context.Context, c access.Caller) error {
			return replicatest.ErrorOf(h.Purge(ctx, c, admin.BulkRequest{Queue: "a", DryRun: true, Filter: api.Filter{States: []storage.State{storage.StateDead}}, All: true}))
		},
	}
	errs := make(chan error, len(scans))
	for _, scan := range scans {
		errs <- scan(t.Context(), h.a)
	}
	h.requireRefused(errs, len(scans), api.ReasonPrincipalLimit, "database_connections")
	h.DB.Gate.Wait = time.Hour
	h.requireOtherWorks()
	_, _, err := h.ListMessages(t.Context(), h.b, admin.ListRequest{Queue: "b"})
	require.NoError(t, err)
	h.claimed(h.a, storage.NewMessage{Queue: "a"})
}

func TestIsolation_SlowSearchesDoNotHoldUpTheirPrincipalsExplanation(t *testing.T) {
	h := newTenants(t)
	h.claimed(h.a, storage.NewMessage{Queue: "a"})
	h.claimed(h.a, storage.NewMessage{Queue: "a2"})
	await := h.block(faults.ListMessages, 2)
	h.flood(2, h.list)
	await()
	require.NoError(t, replicatest.ErrorOf(h.ExplainQueue(t.Context(), h.a, "a2")))
}

func TestIsolation_BlockedLookupIsNotSharedWithAnotherPrincipal(t *testing.T) {
	h := newTenants(t)
	await := h.block(faults.GetQueue, 1)
	h.flood(1, func(ctx context.Context, c access.Caller, _ int) error {
		return replicatest.ErrorOf(h.QueueStats(ctx, c, "b"))
	})
	await()
	h.claimed(h.b, storage.NewMessage{Queue: "b"}) // the lookup that "a" began is still running
	// Three more calls complete the share of "a".
	var full sync.WaitGroup
	full.Add(3)
	h.flood(3, func(ctx context.Context, _ access.Caller, _ int) error {
		ctx = gate.With(ctx, gate.User{Principal: h.a.Principal, Class: gate.General})
		return h.DB.Gate.Do(ctx, storeop.GetMessage, func() error {
			full.Done()
			<-h.unblock
			return nil
		})
	})
	full.Wait()
	h.refuseAtOnce()
	errs := h.flood(20, func(ctx context.Context, c access.Caller, i int) error {
		return replicatest.ErrorOf(h.EnqueueOne(ctx, c, storage.NewMessage{Queue: fmt.Sprint("a", i)}))
	})
	h.requireRefused(errs, 20, api.ReasonPrincipalLimit, "database_connections")
	h.DB.Gate.Wait = time.Hour
	h.requireOtherWorks()
}

func TestIsolation_FollowUpsLeaveTheirLaneToOthers(t *testing.T) {
	h := newTenants(t)
	var claims []api.ClaimRef
	for range 10 {
		claims = append(claims, h.claimed(h.a, storage.NewMessage{Queue: "a"}))
	}
	await := h.block(faults.Settle, 4)
	h.flood(len(claims), func(ctx context.Context, c access.Caller, i int) error {
		_, _, err := h.SettleOne(ctx, c, broker.Settlement{Queue: "a", Claim: claims[i], Action: storage.ActionComplete, FollowUps: []storage.NewMessage{{Queue: "a"}}})
		return err
	})
	await()
	h.requireOtherWorks(storage.NewMessage{Queue: "b"})
}

func TestIsolation_LockWaitsLeaveTheirLaneToOthers(t *testing.T) {
	h := newTenants(t)
	h.claimed(h.a, storage.NewMessage{Queue: "a"})
	// Each enqueue finds a lock in its batch. The retries of "a" then block.
	lockedOnce := func(blocks bool) {
		h.Store.Inject(faults.Enqueue, faults.Fault{Times: 1, Err: storage.ErrLocked, OnCall: func() {
			if blocks {
				h.Store.Inject(faults.Enqueue, faults.Fault{Times: 1, OnCall: func() { <-h.unblock }})
			}
		}})
	}
	for i := range 6 {
		before := h.Store.Calls(faults.Enqueue)
		lockedOnce(true)
		h.flood(1, func(ctx context.Context, c access.Caller, _ int) error {
			return replicatest.ErrorOf(h.EnqueueOne(ctx, c, storage.NewMessage{Queue: "a"}))
		})
		h.Eventually("the enqueue waits for the lock or for its turn", func() bool {
			return h.Store.Calls(faults.Enqueue) == before+2 || i >= 4 && h.queued("lock_wait") == i-3
		})
	}
	require.Equal(t, 2, h.queued("lock_wait"))
	lockedOnce(false)
	h.requireOtherWorks()
}

func (h *tenants) queued(lane string) int { return int(h.Scrape()["batch_waiting "+lane]) }

func TestIsolation_FullBatchQueueRefusesOnlyItsPrincipal(t *testing.T) {
	h := newTenants(t)
	h.claimed(h.a, storage.NewMessage{Queue: "a"})
	enqueue := func(ctx context.Context, c access.Caller, _ int) error {
		return replicatest.ErrorOf(h.Enqueue(ctx, c, slices.Repeat([]storage.NewMessage{{Queue: "a", OrderingKey: "k"}}, api.MaxBatchItems)))
	}
	await := h.block(faults.Enqueue, 1)
	h.flood(1, enqueue)
	await()
	h.requireRefused(h.flood(20, enqueue), 10, api.ReasonOverloaded, "batches")
	h.requireOtherWorks()
	h.calls.Go(func() { _, _ = h.EnqueueOne(t.Context(), h.b, storage.NewMessage{Queue: "b", OrderingKey: "k"}) })
	h.Eventually("the lane accepts the other principal", func() bool { return h.queued("enqueue_keyed") == 10*api.MaxBatchItems+1 })
}

func TestIsolation_WaitersAndStreamsLeaveRoomForOthers(t *testing.T) {
	h := newTenants(t, func(c *options.Options) { c.MaxWaiters, c.PrincipalLimits.Streams = 8, 2 })
	h.claimed(h.a, storage.NewMessage{Queue: "a"})
	errs := h.flood(8, func(ctx context.Context, c access.Caller, _ int) error {
		return replicatest.ErrorOf(h.Claim(ctx, c, broker.ClaimRequest{Queue: "a", Wait: time.Hour}))
	})
	h.requireRefused(errs, 4, api.ReasonOverloaded, "waiters")
	for i := range 2 {
		h.OpenPipe(access.Caller{Principal: h.a.Principal, FairnessKey: i}).RoundTrip(&broker.HeartbeatRequest{Sequence: 1})
	}
	h.requireRefused(h.OpenPipe(h.a).Result, 1, api.ReasonPrincipalLimit, "streams")
	h.requireOtherWorks()
	h.OpenPipe(h.b).RoundTrip(&broker.HeartbeatRequest{Sequence: 1})
}

func TestIsolation_ConfiguredLimitOverridesTheShareOfWaiters(t *testing.T) {
	for name, test := range map[string]struct {
		own, defaults auth.Limits
		want          int
	}{
		"own limit":     {own: auth.Limits{Waiters: 7}, want: 7},
		"default limit": {defaults: auth.Limits{Waiters: 6}, want: 6},
		"no limit":      {own: auth.Limits{Waiters: auth.Unlimited}, want: 8},
	} {
		t.Run(name, func(t *testing.T) {
			h := newTenants(t, func(c *options.Options) { c.MaxWaiters, c.PrincipalLimits = 8, test.defaults })
			h.a.Principal.Limits = test.own
			h.claimed(h.a, storage.NewMessage{Queue: "a"})
			errs := h.flood(test.want+1, func(ctx context.Context, c access.Caller, _ int) error {
				return replicatest.ErrorOf(h.Claim(ctx, c, broker.ClaimRequest{Queue: "a", Wait: time.Hour}))
			})
			require.Error(t, <-errs)
			h.Eventually("the other claims wait", func() bool { return h.WaitingClaims() == test.want })
		})
	}
}

func TestIsolation_StreamMemoryLeavesRoomForOthers(t *testing.T) {
	h := newTenants(t, func(c *options.Options) { c.MaxStreamBytes = 8 << 20 })
	large := func(queue string) *broker.HeartbeatRequest {
		return &broker.HeartbeatRequest{Sequence: 1, Queue: queue, Renewals: make([]broker.Renewal, api.MaxBatchItems)} // counts as 1 MB
	}
	// The streams of "a" never read their responses.
	for i := range 4 {
		p := h.OpenPipe(access.Caller{Principal: h.a.Principal, FairnessKey: i})
		p.Requests <- large("a")
		h.Eventually("the response is waiting", func() bool { return p.Sends.Load() == 1 })
	}
	over := h.OpenPipe(h.a)
	over.Requests <- large("a")
	h.requireRefused(over.Result, 1, api.ReasonOverloaded, "stream_memory")
	h.requireOtherWorks()
	require.Len(t, h.OpenPipe(h.b).RoundTrip(large("b")).Renewed.Items, api.MaxBatchItems)
}

// The calls of "a" wait for real locks, so each of them occupies one of the pool's connections.
func TestIsolation_SmallPostgresPool(t *testing.T) {
	url, ctx := testdb.Postgres(t), t.Context()
	store, err := postgres.Open(ctx, postgres.Config{URL: url, Migrate: true, MaxConns: 5})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	db, err := sql.Open("pgx", url)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, db.Close()) })
	var slow storage.EnqueueParams
	h := newTenants(t, func(c *options.Options) {
		c.Store = intercept.Wrap(store, func(_ context.Context, op storeop.Op, call func() error) error {
			if op == storeop.ListMessages {
				_, _ = store.Enqueue(ctx, slow) // stands for a slow scan
			}
			return call()
		})
	})
	h.claimed(h.a, storage.NewMessage{Queue: "a", OrderingKey: "k"})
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
	h.Eventually("the scans hold their connections", func() bool { return blocked() >= 2 })
	h.requireOtherWorks(storage.NewMessage{Queue: "b"})
	require.NoError(t, replicatest.ErrorOf(h.QueueStats(ctx, h.b, "b")))
	require.Equal(t, 2, blocked())
}

// A principal could otherwise fill its share of connections to keep a new queue from being counted.
func TestIsolation_RecordingACreatorNeedsNoneOfItsShare(t *testing.T) {
	charged := make(chan string, 1)
	h := replicatest.New(t, func(c *options.Options) {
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
	require.NoError(t, h.Send(h.Principal("a", "producer:a"), "a", 1))
	require.Empty(t, <-charged)
}
