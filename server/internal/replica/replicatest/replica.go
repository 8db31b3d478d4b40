// Package replicatest runs a replica on SQLite for the tests of its parts.
package replicatest

import (
	"database/sql/driver"
	"path/filepath"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	driversqlite "modernc.org/sqlite"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// Replica is a replica under test. It embeds the parts that serve requests, so that a test can call
// their methods directly.
type Replica struct {
	*replica.Replica
	*broker.Broker
	*admin.Admin
	*schedule.Scheduler
	*diagnosis.Diagnoser

	Options options.Options
	T       *testing.T
	// Store injects faults into the replica's storage calls.
	Store *faults.Store
	// Path is the path of the SQLite file. Attach does not set it.
	Path string

	started sync.Once
	running sync.WaitGroup
}

// Attach returns a replica that uses store and stops when the test ends. It runs no background work
// until Start is called.
func Attach(t *testing.T, store storage.Store, configure ...func(*options.Options)) *Replica {
	t.Helper()
	return AttachBehind(t, replica.Transport{}, store, configure...)
}

// AttachBehind is like Attach for a replica that the given transport serves.
func AttachBehind(t *testing.T, transport replica.Transport, store storage.Store, configure ...func(*options.Options)) *Replica {
	t.Helper()
	h := &Replica{T: t, Store: faults.Wrap(store), Options: options.Default()}
	h.Options.Store = h.Store
	for _, f := range configure {
		f(&h.Options)
	}
	r, err := replica.New(h.Options, transport)
	require.NoError(t, err)
	h.Replica = r
	h.Broker = r.Broker
	h.Admin = r.Admin
	h.Scheduler = r.Scheduler
	h.Diagnoser = r.Diagnoser
	// The test's context has ended by now, so Run only stops a replica that was never started.
	t.Cleanup(func() {
		h.Start()
		h.running.Wait()
	})
	return h
}

// Start runs the replica's background work until the test ends, and returns h.
func (h *Replica) Start() *Replica {
	h.started.Do(func() {
		h.running.Go(func() { h.Replica.Run(h.T.Context()) })
	})
	return h
}

// New returns a running replica on a new SQLite file. Its queues allow leases of a millisecond.
func New(t *testing.T, configure ...func(*options.Options)) *Replica {
	t.Helper()
	return NewBehind(t, replica.Transport{}, configure...)
}

// NewBehind is like New for a replica that the given transport serves.
func NewBehind(t *testing.T, transport replica.Transport, configure ...func(*options.Options)) *Replica {
	t.Helper()
	path := filepath.Join(t.TempDir(), "q.db")
	shortLeases := func(o *options.Options) { o.QueueDefaults.MinLease = time.Millisecond }
	h := AttachBehind(t, transport, open(t, sqlite.Config{Path: path}), slices.Insert(configure, 0, shortLeases)...)
	h.Path = path
	return h.Start()
}

func open(t *testing.T, cfg sqlite.Config) storage.Store {
	t.Helper()
	store, err := sqlite.Open(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	return store
}

// errBubbleNow is the result of registering the SQL function bubble_now.
var errBubbleNow = driversqlite.RegisterScalarFunction("bubble_now", 0, func(*driversqlite.FunctionContext, []driver.Value) (driver.Value, error) {
	return time.Now().UnixMicro(), nil
})

// VirtualStore opens a new SQLite file whose clock is the virtual one of testing/synctest.
func VirtualStore(t *testing.T) storage.Store {
	t.Helper()
	return openVirtual(t, filepath.Join(t.TempDir(), "q.db"))
}

func openVirtual(t *testing.T, path string) storage.Store {
	t.Helper()
	require.NoError(t, errBubbleNow)
	return open(t, sqlite.Config{Path: path, ClockExpr: "bubble_now()"})
}

// Eventually waits until ok returns true.
func (h *Replica) Eventually(what string, ok func() bool) {
	h.T.Helper()
	require.Eventually(h.T, ok, 30*time.Second, time.Millisecond, what)
}

// RequireReason checks that err is an API error with the given reason, and returns it.
func RequireReason(t *testing.T, err error, want api.Reason) *api.Error {
	t.Helper()
	var e *api.Error
	require.ErrorAs(t, err, &e)
	require.Equal(t, want, e.Reason, "%v", err)
	return e
}

// Principal returns a Caller with the given name and grants.
func (h *Replica) Principal(name string, grants ...string) access.Caller {
	h.T.Helper()
	p := &auth.Principal{Name: name, Grants: make([]auth.Grant, len(grants))}
	for i, g := range grants {
		require.NoError(h.T, p.Grants[i].UnmarshalText([]byte(g)))
	}
	return access.Caller{Principal: p}
}

// ErrorOf returns the second of two results.
func ErrorOf[T any](_ T, err error) error { return err }

// Simulate runs test in virtual time. The replica runs no background work, so only the test's calls
// query SQLite.
func Simulate(t *testing.T, configure func(*options.Options), test func(*testing.T, *Replica)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "q.db")
		h := Attach(t, open(t, sqlite.Config{Path: path}), configure)
		h.Path = path
		test(t, h)
	})
}

// WithReplicas runs test with two running replicas named "a" and "b". They share a database and a
// virtual clock.
func WithReplicas(t *testing.T, test func(t *testing.T, a, b *Replica)) {
	t.Helper()
	WithIdleReplicas(t, func(t *testing.T, a, b *Replica) {
		test(t, a.Start(), b.Start())
	})
}

// WithIdleReplicas is like WithReplicas, but a replica runs no background work until it is started.
func WithIdleReplicas(t *testing.T, test func(t *testing.T, a, b *Replica)) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "q.db")
		store := openVirtual(t, path)
		attach := func(name string) *Replica {
			h := Attach(t, store, func(o *options.Options) { o.Replica = name })
			h.Path = path
			return h
		}
		test(t, attach("a"), attach("b"))
	})
}

// Pass lets virtual time pass, and waits until the replicas are idle.
func Pass(seconds int) {
	time.Sleep(time.Duration(seconds) * time.Second)
	synctest.Wait()
}

// LongWaits makes waits and leases outlast the test.
func LongWaits(c *options.Options) {
	c.MaxWait = time.Hour
	c.QueueDefaults.DefaultLease = time.Hour
}
