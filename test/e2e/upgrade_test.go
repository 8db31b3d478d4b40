package e2e

import (
	"context"
	"crypto/tls"
	"database/sql"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/resolver"
	"google.golang.org/grpc/resolver/manual"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/rawworker"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// Three replicas follow docs/guides/upgrade.md and change their certificate under load. Every
// message must complete on its first attempt. On PostgreSQL and MySQL, they have 20 connections, a
// backlog, and applications that enqueue by SQL.
func TestUpgrade_RollingUpgradeAndCertificateRotation(t *testing.T) { //nolint:tparallel // its load would slow down other tests
	need.Slow(t, "builds a second server")
	next := buildNextRelease(t)
	runOnEngines(t, enginesWhere(func(e *Engine) bool { return e.Servers > 1 }), func(t *testing.T, db *Database) {
		admin := db
		rehearsed := db.Name == EnginePostgres || db.Name == EngineMySQL
		maxConns, backlog := "--max-conns=0", 0
		if rehearsed {
			maxConns, backlog = "--max-conns=5", upgradeBacklog
			admin, db = newSmallDatabase(t, db.Engine)
		}
		ca := testcert.NewCA(t)
		cert, authFile := ca.Issue(t, "127.0.0.1"), filepath.Join(t.TempDir(), "auth.yaml")
		grant, err := auth.ParseGrant("admin:*")
		require.NoError(t, err)
		token, err := authn.CreateToken(authFile, "app", []auth.Grant{grant}, time.Time{})
		require.NoError(t, err)
		var replicas []*Server
		for range 3 {
			replicas = append(replicas, db.Start(t, "--drain-timeout=30s", maxConns,
				"--tls-cert", cert.CertFile, "--tls-key", cert.KeyFile, "--auth-file", authFile))
		}
		load := startUpgradeLoad(t, replicas, queuebox.WithCAFile(ca.CertFile), queuebox.WithToken(queuebox.StaticToken(token)))
		if rehearsed {
			load.startApplications(t, admin)
		}
		load.requireProgress(t)

		cert.Rotate(t, ca.Issue(t, "127.0.0.1", "rotated.test"))
		dialer := tls.Dialer{Config: ca.ClientConfig()}
		dialer.Config.ServerName, dialer.Config.NextProtos = "rotated.test", []string{"h2"}
		for _, s := range replicas {
			require.Eventually(t, func() bool {
				conn, err := dialer.DialContext(t.Context(), "tcp", s.Addr)
				return err == nil && conn.Close() == nil
			}, time.Minute, 100*time.Millisecond, "the replica still presents the old certificate")
		}

		stored := inspect(t, admin)
		switch {
		case rehearsed:
			rehearseMigration(t, admin, db.URL, next, load)
		case db.UsesSQL:
			killBlockedMigration(t, admin, db.URL, next, load)
			startMigration(t, next, db.URL).wait(t)
		default:
			stored.setSchemaVersion(99) // a new field needs no other change
		}

		restart := func(s *Server, binary string) {
			load.requireProgress(t)
			s.Signal(syscall.SIGTERM)
			code, err := s.ExitCode(hangTimeout)
			require.NoError(t, err)
			require.Zero(t, code)
			s.opts.Binary = binary
			s.Restart()
		}
		for _, s := range replicas {
			restart(s, next)
		}
		// A rollback runs the old release, and possibly its migration job, on the new schema.
		text, code := Run(t, nil, "migrate", "--storage", db.URL)
		require.Zero(t, code, text)
		require.Contains(t, text, "schema version 99, nothing to do")
		restart(replicas[0], Binary(t))
		load.requireProgress(t)

		load.stopProducers()
		eventually(t, "all messages finish", func() bool {
			time.Sleep(50 * time.Millisecond)
			return load.handled.Load() >= load.sent.Load() && stored.live() == backlog
		})
		attempts := map[int32]int64{}
		for _, m := range stored.completed() {
			attempts[m.attempt]++
		}
		require.Equal(t, map[int32]int64{1: load.sent.Load()}, attempts, "completed messages by attempt")
		require.Equal(t, load.sent.Load(), load.handled.Load(), "handler runs")
		t.Logf("%d messages", load.sent.Load())
	})
}

// killBlockedMigration runs the migration while a long transaction uses the second table that it
// alters. It checks that messages still complete, and then kills the half-finished migration.
func killBlockedMigration(t *testing.T, db *Database, url, binary string, load *upgradeLoad) {
	t.Helper()
	conn := db.Open(t)
	tx, err := conn.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	require.NoError(t, err)
	defer func() { _ = tx.Rollback() }()
	_, err = tx.ExecContext(t.Context(), "DELETE FROM "+db.Table("completed")+" WHERE queue_id = 0")
	require.NoError(t, err)

	m := startMigration(t, binary, url)
	require.Eventually(t, func() bool {
		_, err := conn.ExecContext(t.Context(), "SELECT next_release FROM "+db.Table("queue"))
		return err == nil && strings.Contains(m.log.String(), "waiting for a table lock")
	}, time.Minute, 50*time.Millisecond, "%s", &m.log)
	load.requireProgress(t)
	m.kill(t)
}

// upgradeLoad counts the messages of the producers and workers that run during an upgrade.
type upgradeLoad struct {
	sent, handled atomic.Int64
	producers     sync.WaitGroup
	stopped       atomic.Bool
}

func (l *upgradeLoad) stopProducers() {
	l.stopped.Store(true)
	l.producers.Wait()
}

// produce calls enqueue with the number of each new message, until the producers stop.
func (l *upgradeLoad) produce(t *testing.T, enqueue func(n int64) error) {
	t.Helper()
	t.Cleanup(l.stopProducers)
	l.producers.Go(func() {
		for tick := time.Tick(10 * time.Millisecond); !l.stopped.Load(); <-tick {
			if l.sent.Load()-l.handled.Load() > 200 {
				continue // limit the backlog on a slow machine
			}
			if !assert.NoError(t, enqueue(l.sent.Add(1))) {
				return
			}
		}
	})
}

// startUpgradeLoad starts one client per replica, each with a producer and two workers.
// A client connects to another replica when its own stops.
func startUpgradeLoad(t *testing.T, replicas []*Server, options ...queuebox.Option) *upgradeLoad {
	t.Helper()
	l := &upgradeLoad{}
	for i := range replicas {
		var state resolver.State
		for j := range replicas {
			state.Addresses = append(state.Addresses, resolver.Address{Addr: replicas[(i+j)%len(replicas)].Addr})
		}
		addresses := manual.NewBuilderWithScheme("replicas")
		addresses.InitialState(state)
		c, err := queuebox.Dial("replicas:///127.0.0.1", append(options, queuebox.WithRequestTimeout(time.Minute), queuebox.WithDialOptions(grpc.WithResolvers(addresses)))...)
		require.NoError(t, err)
		var workers sync.WaitGroup
		t.Cleanup(func() { l.stopProducers(); workers.Wait(); _ = c.Close() })
		for range 2 {
			w := queuebox.NewWorker(c, queuebox.WorkerConfig{Concurrency: 8, Lease: 5 * time.Minute})
			workers.Go(func() {
				assert.NoError(t, rawworker.Run(t.Context(), w, "q", func(context.Context, *queuebox.Handle) error {
					time.Sleep(50 * time.Millisecond) // hold claims while replicas stop
					l.handled.Add(1)
					return nil
				}))
			})
		}
		l.produce(t, func(n int64) error {
			m := queuebox.NewMessage{IdempotencyKey: strconv.FormatInt(n, 10)}
			if n%2 == 0 {
				m.OrderingKey = strconv.FormatInt(n%100, 10)
			}
			_, err := c.Enqueue(t.Context(), "q", m)
			return err
		})
	}
	return l
}

// requireProgress waits for more handler runs than the workers have slots, which shows that both
// claims and completions succeed.
func (l *upgradeLoad) requireProgress(t *testing.T) {
	t.Helper()
	want := l.handled.Load() + 150
	require.Eventually(t, func() bool { return l.handled.Load() >= want }, time.Minute, 10*time.Millisecond, "the workers are stalled")
}
