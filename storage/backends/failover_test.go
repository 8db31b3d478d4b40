package backends_test

import (
	"context"
	"errors"
	"fmt"
	"net/url"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// serverPair is two private database servers with the same migrated database.
type serverPair struct {
	url         string // the database on the first server, for a user who is not an administrator
	first, next *dbserver.Server
	setReadOnly func(on bool) // applies to the first server
	limitUser   string        // SQL that limits the user to %d connections
}

func TestFailover_Postgres(t *testing.T) {
	first := dbserver.StartPostgres(t, dbserver.Options{})
	first.Exec("CREATE ROLE app LOGIN")
	first.Exec("CREATE DATABASE q OWNER app")
	p := serverPair{url: migrateAsApp(t, first.URL("q")), first: first.Server, limitUser: "ALTER ROLE app CONNECTION LIMIT %d"}
	p.url += "&connect_timeout=60" // a burst of logins is slow on a busy machine
	p.next = first.Clone(t).Server
	p.next.Start()
	p.setReadOnly = func(on bool) {
		first.Exec(fmt.Sprint("ALTER SYSTEM SET default_transaction_read_only = ", on))
		first.Exec("SELECT pg_reload_conf()")
		poll(t, "the setting is reloaded", func() bool { return first.Query("SHOW transaction_read_only") == "on" == on })
	}

	t.Run("the listener and the pool move to the URL's next host", func(t *testing.T) {
		s := openStore(t, "postgres://app@"+first.Addr()+","+p.next.Addr()+"/q?sslmode=disable")
		notices := make(chan storage.Notice, 10_000)
		var wg sync.WaitGroup
		t.Cleanup(wg.Wait)
		wg.Go(func() {
			assert.NoError(t, s.Listen(t.Context(), func(n storage.Notice) { notices <- n }, func(bool) {}))
		})
		receives := func(sender uint64) func() bool {
			return func() bool {
				_ = s.Notify(t.Context(), storage.Notice{Sender: sender})
				return len(notices) > 0 && (<-notices).Sender == sender
			}
		}
		poll(t, "the listener connects", receives(1))
		p.setReadOnly(true)
		defer p.setReadOnly(false)
		poll(t, "the pool moves", func() bool {
			return s.Ready(t.Context()) == nil && p.next.Query("SELECT count(*) FROM pg_stat_activity WHERE usename = 'app'") != "0"
		})
		require.NoError(t, createQueue(t.Context(), s))
		poll(t, "the listener moves", receives(2))
	})

	p.run(t)

	t.Run("no synchronous standby", func(t *testing.T) {
		s := openStore(t, "postgres://app@"+p.next.Addr()+"/q?sslmode=disable")
		p.next.Exec("ALTER SYSTEM SET synchronous_standby_names = 'absent'")
		p.next.Exec("SELECT pg_reload_conf()")
		awaitNotReady(t, s, storage.ErrReadOnly, "synchronous standby")
		p.next.Exec("CHECKPOINT") // the checkpointer activates the setting
		result := make(chan error, 1)
		go func() { result <- createQueue(t.Context(), s) }()
		poll(t, "the commit waits", func() bool {
			return p.next.Query("SELECT count(pg_cancel_backend(pid)) FROM pg_stat_activity WHERE wait_event = 'SyncRep' AND usename = 'app'") != "0"
		})
		require.ErrorIs(t, <-result, storage.ErrOutcomeUnknown, "a commit that no standby has must not be acknowledged")
	})
}

func TestFailover_MariaDB(t *testing.T) {
	first := dbserver.StartMariaDB(t, dbserver.Options{})
	first.Exec("CREATE USER app@'127.0.0.1'")
	first.Exec("GRANT ALL ON q.* TO app@'127.0.0.1'")
	p := serverPair{url: migrateAsApp(t, first.URL("q")), first: first.Server, limitUser: "ALTER USER app@'127.0.0.1' WITH MAX_USER_CONNECTIONS %d"}
	p.next = first.Clone(t).Server
	p.next.Start()
	p.setReadOnly = func(on bool) { first.Exec(fmt.Sprint("SET GLOBAL read_only = ", on)) }
	p.run(t)
}

func (p serverPair) run(t *testing.T) {
	t.Helper()
	t.Run("switchover", func(t *testing.T) {
		endpoint, through := proxy.ForURL(t, p.url)
		idle, writing := openStore(t, through), openStore(t, through)
		p.setReadOnly(true)
		defer p.setReadOnly(false)
		awaitNotReady(t, idle, storage.ErrReadOnly, "read-only")
		requireCause(t, createQueue(t.Context(), writing), storage.ErrReadOnly, "read-only")
		_, err := idle.ListQueues(t.Context(), "", 1)
		require.NoError(t, err, "reads must continue")

		endpoint.Retarget(p.next.Addr())
		poll(t, "the idle store is ready", func() bool { return idle.Ready(t.Context()) == nil })
		poll(t, "writes resume without a call to Ready", func() bool { return createQueue(t.Context(), writing) == nil })
	})

	t.Run("silent primary", func(t *testing.T) {
		network, through := proxy.ForURL(t, p.url)
		endpoint, through := proxy.ForURL(t, through)
		s := openStore(t, through)
		network.Delay(20 * time.Millisecond)
		poll(t, "the pool is full", func() bool { burst(t, s); return endpoint.Open() >= poolSize })
		network.BlackHole(true)
		defer network.Close()
		endpoint.Retarget(p.next.Addr())
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		_ = s.Ready(ctx)
		// The store must discard all stale connections at once to meet this deadline. It is too
		// short for them to time out one by one.
		ctx, cancel = context.WithTimeout(t.Context(), 50*time.Second)
		defer cancel()
		poll(t, "a write succeeds", func() bool {
			err := createQueue(ctx, s) // may run before the pool has discarded its connections
			require.NoError(t, ctx.Err(), "last error: %v", err)
			return err == nil
		})
	})

	t.Run("connection limit", func(t *testing.T) {
		// MariaDB counts only the connections that were opened while a limit was set.
		p.first.Exec(fmt.Sprintf(p.limitUser, 1000))
		endpoint, through := proxy.ForURL(t, p.url)
		s := openStore(t, through)
		endpoint.Delay(5 * time.Millisecond)
		p.first.Exec(fmt.Sprintf(p.limitUser, 1))
		burst(t, s)
		require.NoError(t, s.Ready(t.Context()))

		p.first.Exec(fmt.Sprintf(p.limitUser, 1000))
		openStore(t, p.url) // holds the only permitted connection
		p.first.Exec(fmt.Sprintf(p.limitUser, 1))
		endpoint.Cut()
		awaitNotReady(t, s, storage.ErrConnectionLimit, "--max-conns")

		p.first.Exec(fmt.Sprintf(p.limitUser, 1000))
		poll(t, "the pool grows again", func() bool { burst(t, s); return endpoint.Open() > 2 })
	})
}

const poolSize = 25

func openStore(t *testing.T, raw string) storage.Store {
	t.Helper()
	s, err := backends.Open(t.Context(), storage.Config{URL: raw, MaxConns: poolSize})
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })
	return s
}

// migrateAsApp migrates a database as the user app and returns that user's URL.
func migrateAsApp(t *testing.T, raw string) string {
	t.Helper()
	u, err := url.Parse(raw)
	require.NoError(t, err)
	u.User = url.User("app")
	_, err = backends.Migrate(t.Context(), storage.Config{URL: u.String()})
	require.NoError(t, err)
	return u.String()
}

// burst makes enough concurrent calls to fill the pool. All of them must succeed.
func burst(t *testing.T, s storage.Store) {
	t.Helper()
	var wg sync.WaitGroup
	for range poolSize {
		wg.Go(func() {
			_, err := s.Now(t.Context())
			assert.NoError(t, err)
		})
	}
	wg.Wait()
}

func createQueue(ctx context.Context, s storage.Store) error {
	_, err := s.CreateQueue(ctx, fmt.Sprint("q", time.Now().UnixNano()), storage.QueueSettings{
		DefaultLease: time.Minute, MinLease: time.Second, MaxLease: time.Hour, MaxAttempts: 1,
		Retry: storage.RetryPolicy{Min: time.Second, Max: time.Hour, Multiplier: 2}, Ordering: storage.OrderingSkipDead,
		CompletedRetention: time.Hour,
	}, 0)
	return err
}

// awaitNotReady waits until Ready reports the given cause. Earlier calls may succeed or report a
// lost connection.
func awaitNotReady(t *testing.T, s storage.Store, sentinel error, text string) {
	t.Helper()
	var err error
	poll(t, "Ready reports "+sentinel.Error(), func() bool {
		err = s.Ready(t.Context())
		return errors.Is(err, sentinel)
	})
	requireCause(t, err, sentinel, text)
}

func requireCause(t *testing.T, err, sentinel error, text string) {
	t.Helper()
	require.ErrorIs(t, err, sentinel)
	var cause *storage.CauseError
	require.ErrorAs(t, err, &cause)
	require.Contains(t, cause.Cause, text)
}

func poll(t *testing.T, what string, done func() bool) {
	t.Helper()
	for start := time.Now(); !done(); time.Sleep(20 * time.Millisecond) {
		require.Less(t, time.Since(start), time.Minute, "timed out waiting until %s", what)
	}
}
