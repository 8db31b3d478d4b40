package mysql_test

import (
	"bytes"
	"context"
	"net"
	"net/url"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// privateServer is a MariaDB server dedicated to one test, which can configure, stop and kill it.
type privateServer struct {
	dir  string
	port int
	cmd  *exec.Cmd
	done chan struct{}
}

// newPrivateServer creates the data directory for a MariaDB server but does not start the server.
// It requires the MariaDB binaries.
func newPrivateServer(t *testing.T) *privateServer {
	t.Helper()
	bin := os.Getenv("QUEUEBOX_TEST_MARIADBD")
	if bin == "" {
		need.Missing(t, "mariadbd", "set QUEUEBOX_TEST_MARIADBD or use scripts/with-mariadb")
	}
	install, err := exec.LookPath("mariadb-install-db")
	require.NoError(t, err)
	dir, err := os.MkdirTemp("", "queuebox-mariadb.") //nolint:usetesting // The server's OS user cannot access t.TempDir.
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, os.RemoveAll(dir)) })
	p := &privateServer{dir: dir}
	if os.Geteuid() == 0 {
		u, err := user.Lookup("mysql")
		require.NoError(t, err)
		uid, err := strconv.Atoi(u.Uid)
		require.NoError(t, err)
		gid, err := strconv.Atoi(u.Gid)
		require.NoError(t, err)
		require.NoError(t, os.Chown(dir, uid, gid))
	}
	out, err := exec.CommandContext(t.Context(), install, "--no-defaults", "--user="+p.user(t), "--datadir="+filepath.Join(dir, "data"),
		"--tmpdir="+dir, "--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve").CombinedOutput()
	require.NoError(t, err, string(out))
	return p
}

func (p *privateServer) user(t *testing.T) string {
	t.Helper()
	if os.Geteuid() == 0 {
		return "mysql"
	}
	u, err := user.Current()
	require.NoError(t, err)
	return u.Username
}

// start starts the server. A restart reuses the port.
func (p *privateServer) start(t *testing.T, options ...string) {
	t.Helper()
	if p.port == 0 {
		lis, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
		require.NoError(t, err)
		p.port = lis.Addr().(*net.TCPAddr).Port
		require.NoError(t, lis.Close())
	}
	args := append([]string{
		"--no-defaults", "--user=" + p.user(t), "--datadir=" + filepath.Join(p.dir, "data"), "--bind-address=127.0.0.1",
		"--port=" + strconv.Itoa(p.port), "--socket=" + filepath.Join(p.dir, "socket"), "--pid-file=" + filepath.Join(p.dir, "pid"),
		"--tmpdir=" + p.dir, "--skip-name-resolve", "--innodb-buffer-pool-size=32M", "--innodb-log-file-size=16M", "--performance-schema=OFF",
	}, options...)
	log, err := os.Create(filepath.Join(p.dir, "server.log"))
	require.NoError(t, err)
	p.cmd = exec.CommandContext(context.WithoutCancel(t.Context()), os.Getenv("QUEUEBOX_TEST_MARIADBD"), args...)
	p.cmd.Stdout, p.cmd.Stderr = log, log
	require.NoError(t, p.cmd.Start())
	require.NoError(t, log.Close())
	done := make(chan struct{})
	p.done = done
	go func(cmd *exec.Cmd) {
		defer close(done)
		_ = cmd.Wait() // An error is expected after SIGKILL.
	}(p.cmd)
	t.Cleanup(func() { p.stop(syscall.SIGKILL) })
	db := connectServer(t, p.url("mysql"))
	require.Eventually(t, func() bool {
		select {
		case <-done:
			text, _ := os.ReadFile(filepath.Join(p.dir, "server.log"))
			require.FailNow(t, "the server exited during startup", string(text))
		default:
		}
		return db.PingContext(t.Context()) == nil
	}, time.Minute, 20*time.Millisecond, "the server did not become ready")
	require.NoError(t, db.Close())
}

// stop signals the server and waits for it to exit.
func (p *privateServer) stop(how syscall.Signal) {
	_ = p.cmd.Process.Signal(how)
	<-p.done
}

func (p *privateServer) url(database string) string {
	u := url.URL{
		Scheme: "mysql", User: url.User("root"), Host: net.JoinHostPort("127.0.0.1", strconv.Itoa(p.port)), Path: "/" + database, RawQuery: "tls=false",
	}
	return u.String()
}

// setGlobal runs SET GLOBAL with the given assignment.
func (p *privateServer) setGlobal(t *testing.T, text string) {
	t.Helper()
	db := connectServer(t, p.url("mysql"))
	_, err := db.ExecContext(t.Context(), "SET GLOBAL "+text)
	require.NoError(t, err)
	require.NoError(t, db.Close())
}

// Open's checks must recognize the values that a real server reports (D9).
func TestD9RealServerSettings(t *testing.T) {
	t.Parallel()
	p := newPrivateServer(t)
	p.start(t, "--log-bin=binlog", "--server-id=1", "--sync-binlog=1", "--binlog-format=ROW")
	c := mysql.Config{URL: p.url("queuebox"), Migrate: true}
	require.Contains(t, open(t, c).Capabilities().Durability, "durable")
	for _, s := range []struct{ set, back, name string }{
		{"innodb_flush_log_at_trx_commit = 2", "innodb_flush_log_at_trx_commit = 1", "innodb_flush_log_at_trx_commit is 2"},
		{"sync_binlog = 0", "sync_binlog = 1", "sync_binlog is 0"},
	} {
		p.setGlobal(t, s.set)
		_, err := mysql.Open(t.Context(), c)
		require.ErrorIs(t, err, storage.ErrUnsafeDurability)
		require.ErrorContains(t, err, s.name)
		unsafe := c
		unsafe.AllowUnsafeDurability = true
		require.Contains(t, open(t, unsafe).Capabilities().Durability, "UNSAFE")
		p.setGlobal(t, s.back)
	}
	for _, s := range []struct{ set, back, want string }{
		{"read_only = ON", "read_only = OFF", "read_only is ON"},
		{"binlog_format = 'STATEMENT'", "binlog_format = 'MIXED'", "binlog_format is STATEMENT"},
		{"max_allowed_packet = 1048576", "max_allowed_packet = 16777216", "max_allowed_packet is 1048576"},
	} {
		p.setGlobal(t, s.set)
		_, err := mysql.Open(t.Context(), mysql.Config{URL: c.URL})
		require.ErrorContains(t, err, s.want)
		p.setGlobal(t, s.back)
	}
	open(t, c)
	p.stop(syscall.SIGTERM)
	p.start(t, "--sysdate-is-now", "--skip-innodb-doublewrite")
	_, err := mysql.Open(t.Context(), mysql.Config{URL: c.URL, AllowUnsafeDurability: true})
	require.ErrorContains(t, err, "sysdate-is-now")
	p.stop(syscall.SIGTERM)
	p.start(t, "--skip-innodb-doublewrite")
	_, err = mysql.Open(t.Context(), mysql.Config{URL: c.URL})
	require.ErrorIs(t, err, storage.ErrUnsafeDurability)
	require.ErrorContains(t, err, "innodb_doublewrite is OFF")
}

// The store works even if the server's default session settings are unsuitable, because it
// overrides them (D1).
func TestD1OverridesServerDefaults(t *testing.T) {
	t.Parallel()
	p := newPrivateServer(t)
	p.start(t, "--transaction-isolation=SERIALIZABLE", "--sql-mode=ANSI_QUOTES,PIPES_AS_CONCAT,NO_BACKSLASH_ESCAPES,NO_AUTO_VALUE_ON_ZERO",
		"--default-time-zone=+05:45", "--autocommit=0", "--completion-type=CHAIN", "--auto-increment-increment=7", "--auto-increment-offset=3",
		"--character-set-server=latin1", "--collation-server=latin1_german2_ci", "--skip-character-set-client-handshake",
		"--default-storage-engine=Aria", "--innodb-default-row-format=compact", "--innodb-rollback-on-timeout=ON",
		"--innodb-lock-wait-timeout=50", "--transaction-read-only=1", "--innodb-autoinc-lock-mode=2",
		"--log-bin=binlog", "--server-id=1", "--sync-binlog=1", "--binlog-format=MIXED", "--lower-case-table-names=1",
		"--init-connect=SET sql_select_limit = 1, unique_checks = 0, sql_safe_updates = 1")
	// init-connect does not apply to superusers, so the store below uses a restricted account.
	_, _, err := mysql.Migrate(t.Context(), mysql.Config{URL: p.url("queuebox")})
	require.NoError(t, err)
	var engine string
	require.NoError(t, connectServer(t, p.url("queuebox")).QueryRowContext(t.Context(),
		"SELECT engine FROM information_schema.tables WHERE table_schema = 'queuebox' AND table_name = 'queuebox_version'").Scan(&engine))
	require.Equal(t, "InnoDB", engine, "goose's table must use InnoDB too")
	s := open(t, mysql.Config{URL: createAccount(t, p.url("queuebox"), grants)})
	before := time.Now().Add(-time.Minute)
	now, err := s.Now(t.Context())
	require.NoError(t, err)
	require.WithinRange(t, now, before, before.Add(2*time.Minute))
	smokeTest(t, s, "defaults")
	claimConcurrently(t, s, "level")
}

// A payload or result of MaxPayload bytes round-trips even if every byte needs escaping (E8, C13).
func TestE8LargestPayload(t *testing.T) {
	t.Parallel()
	p := newPrivateServer(t)
	p.start(t) // with the default max_allowed_packet
	s := open(t, mysql.Config{URL: p.url("queuebox"), Migrate: true})
	limit := s.Capabilities().MaxPayload
	require.Greater(t, limit, int64(7<<20))
	q := queue(t, s, "large")
	payload := bytes.Repeat([]byte("'"), int(limit))
	enqueue(t, s, q.ID, 1, func(_ int, m *storage.NewMessage) { m.Payload = payload })
	claimed := claim(t, s, q.ID, 1, time.Hour)
	require.True(t, bytes.Equal(payload, claimed[0].Message.Payload))
	done := completions(claimed)
	done[0].Result = payload
	require.Equal(t, storage.ItemApplied, settle(t, s, done...)[0].Status)
	got, err := s.GetMessage(t.Context(), claimed[0].Message.Ref, true)
	require.NoError(t, err)
	require.True(t, bytes.Equal(payload, got.Result))
}

// A global statement timeout must not interrupt a settlement that is waiting for a lock (D1, S13).
func TestD1S13IgnoresGlobalStatementTimeout(t *testing.T) {
	t.Parallel()
	p := newPrivateServer(t)
	p.start(t)
	c := mysql.Config{URL: p.url("queuebox"), Migrate: true}
	_, _, err := mysql.Migrate(t.Context(), c)
	require.NoError(t, err)
	holder, err := connectServer(t, c.URL).Conn(t.Context()) // connect before setting the timeout
	require.NoError(t, err)
	defer func() { require.NoError(t, holder.Close()) }()
	p.setGlobal(t, "max_statement_time = 0.2")
	s := open(t, mysql.Config{URL: c.URL})
	q := queue(t, s, "limited")
	enqueue(t, s, q.ID, 1)
	claimed := claim(t, s, q.ID, 1, time.Hour)
	for _, text := range []string{"START TRANSACTION", "UPDATE queuebox.message SET worker_id = worker_id"} {
		_, err = holder.ExecContext(t.Context(), text)
		require.NoError(t, err)
	}
	released := make(chan error, 1)
	time.AfterFunc(700*time.Millisecond, func() {
		_, err := holder.ExecContext(context.WithoutCancel(t.Context()), "ROLLBACK")
		released <- err
	})
	require.Equal(t, storage.ItemApplied, settle(t, s, completions(claimed)...)[0].Status)
	require.NoError(t, <-released)
}

// Messages and leases survive a database crash, and the store reconnects (D3, E10).
func TestD3E10CrashRecovery(t *testing.T) {
	t.Parallel()
	p := newPrivateServer(t)
	p.start(t)
	s := open(t, mysql.Config{URL: p.url("queuebox"), Migrate: true})
	q := queue(t, s, "killed")
	items := enqueue(t, s, q.ID, 3)
	claimed := claim(t, s, q.ID, 1, time.Hour)
	p.stop(syscall.SIGKILL)
	_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
	require.ErrorIs(t, err, storage.ErrUnavailable, "the outcome is known because nothing was sent")
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrUnavailable)
	p.start(t)
	require.Eventually(t, func() bool { return s.Ready(t.Context()) == nil }, hangTimeout, pollEvery)
	require.Equal(t, storage.ItemApplied, settle(t, s, completions(claimed)...)[0].Status)
	again := claim(t, s, q.ID, 10, time.Hour)
	require.Len(t, again, 2)
	require.Equal(t, items[1].Ref, again[0].Message.Ref)
	smokeTest(t, s, "after")
}

// A payload that exceeds the packet size only when escaped is still accepted. A larger one fails
// with an error that names max_allowed_packet.
func TestMaxAllowedPacket(t *testing.T) {
	t.Parallel()
	p := newPrivateServer(t)
	p.start(t, "--max-allowed-packet=16M", "--innodb-log-file-size=96M")
	s := open(t, mysql.Config{URL: p.url("queuebox"), Migrate: true})
	q := queue(t, s, "large")
	for name, change := range map[string]func(m *storage.NewMessage){
		"plain": func(*storage.NewMessage) {},
		"keyed": func(m *storage.NewMessage) { m.IdempotencyKey, m.OrderingKey = "key", "key" },
	} {
		whole := bytes.Repeat([]byte{'\'', 0, '\\', '"', 0xff, '\n', 0x1a, 'x'}, 9<<20/8)
		m := storage.NewMessage{QueueID: q.ID, Payload: whole, WireBytes: int64(len(whole))}
		change(&m)
		_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m}})
		require.NoError(t, err, name)
		claimed := claim(t, s, q.ID, 1, time.Hour)
		require.Len(t, claimed, 1)
		require.True(t, bytes.Equal(whole, claimed[0].Message.Payload), name)
		st := completions(claimed)
		st[0].Result = whole[:7<<20] // sent in hexadecimal
		require.Equal(t, storage.ItemApplied, settle(t, s, st...)[0].Status)
		kept, err := s.GetMessage(t.Context(), claimed[0].Message.Ref, true)
		require.NoError(t, err)
		require.True(t, bytes.Equal(st[0].Result, kept.Result), name)

		m.Payload = make([]byte, 17<<20)
		if m.IdempotencyKey != "" {
			m.IdempotencyKey = "another"
		}
		_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m}})
		require.ErrorContains(t, err, "max_allowed_packet", name)
		require.NotErrorIs(t, err, storage.ErrUnavailable, "the error must not be retryable")
		require.NotErrorIs(t, err, storage.ErrOutcomeUnknown)
		require.Empty(t, claim(t, s, q.ID, 1, time.Hour))
	}
	// These results fit in a packet individually, but not together.
	enqueue(t, s, q.ID, 6)
	all := completions(claim(t, s, q.ID, 6, time.Hour))
	for i := range all {
		all[i].Result = bytes.Repeat([]byte{byte(i)}, 3<<20)
	}
	for i, item := range settle(t, s, all...) {
		require.Equal(t, storage.ItemApplied, item.Status)
		kept, err := s.GetMessage(t.Context(), all[i].Ref, true)
		require.NoError(t, err)
		require.True(t, bytes.Equal(all[i].Result, kept.Result))
	}
}
