// Package dbserver runs database servers, PgBouncer and message brokers that belong to one test. The
// test can configure, stop, kill and restart them. Use package testdb if an empty database on a
// shared server is enough.
//
// Servers listen on 127.0.0.1 and are removed when the test ends. Databases require no password. A
// test that starts a server is skipped under "go test -short". If the server program is not
// installed, [need.Missing] skips or fails the test. Methods report errors by failing the test, so
// call them from the test's goroutine.
package dbserver

import (
	"context"
	"database/sql"
	"fmt"
	"maps"
	"math/rand/v2"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// timeout limits each wait for a server. It is long because RabbitMQ can take minutes to start on a
// busy machine.
const timeout = 5 * time.Minute

// Options configures a server. The zero value selects a small server with durable commits.
type Options struct {
	// Settings overrides configuration parameters. Values are unquoted: {"max_connections": "20"}.
	Settings map[string]string
	// BinDir is the directory that contains the server program. If it is empty, the function that
	// starts the server looks for an installed program.
	BinDir string
	// FakeClock runs the server under libfaketime, which [Server.SetClockOffset] requires.
	FakeClock bool
}

// Server manages one server process. Types such as [Postgres] and [Broker] embed it.
type Server struct {
	// Options is read by each call to Start. Its Settings map is never nil.
	Options
	// Port stays the same across restarts.
	Port int
	// Dir is a temporary directory that the server's operating system user owns.
	Dir string
	// DataDir is the data directory, inside Dir.
	DataDir string

	t      testing.TB
	engine engine
	cmd    *exec.Cmd // nil while the server is stopped
	exited chan struct{}
	// preload is the path of an optional shared library to list before libfaketime in LD_PRELOAD.
	preload string
}

// engine holds the operations that differ between kinds of server.
type engine interface {
	// command returns the command that runs the server in the foreground.
	command() *exec.Cmd
	// signals returns the signals for a clean shutdown and for an immediate exit.
	signals() (clean, immediate syscall.Signal)
}

// sqlEngine is an engine that accepts SQL statements.
type sqlEngine interface {
	// open returns a superuser connection pool.
	open() *sql.DB
}

func newServer(t testing.TB, e engine, o Options) *Server {
	t.Helper()
	need.Slow(t, "starts a database server")
	if runtime.GOOS != "linux" {
		need.Missing(t, "linux", "private database servers run only on Linux")
	}
	root := tempRoot()
	if _, ok := e.(*MongoDB); ok {
		root = os.TempDir() // MongoDB's oplogs can grow too large for a memory file system.
	}
	dir, err := os.MkdirTemp(root, "queuebox-dbserver.") //nolint:usetesting // The server user cannot access t.TempDir.
	require.NoError(t, err)
	o.Settings = merge(o.Settings)
	s := &Server{Options: o, Port: ReservePort(t), Dir: dir, DataDir: filepath.Join(dir, "data"), t: t, engine: e}
	t.Cleanup(func() {
		_, immediate := e.signals()
		s.stop(immediate)
		require.NoError(t, os.RemoveAll(dir))
	})
	require.NoError(t, chown(dir))
	s.writeFile(s.clockFile(), "+0\n")
	return s
}

// merge returns the union of the maps. Later maps take precedence.
func merge(settings ...map[string]string) map[string]string {
	all := map[string]string{}
	for _, m := range settings {
		maps.Copy(all, m)
	}
	return all
}

// ReservePort returns a TCP port of 127.0.0.1 that other tests will not use until this test ends.
// The port is below the ephemeral range, so no outgoing connection can take it during a restart.
func ReservePort(t testing.TB) int {
	t.Helper()
	for range 1000 {
		port := 10000 + rand.IntN(10000)
		// The UDP port with the same number serves as a lock between test processes.
		lock, err := net.ListenPacket("udp", address(port))
		if err != nil {
			continue
		}
		t.Cleanup(func() { _ = lock.Close() })
		// Test the port by connecting instead of listening. A process forked at the same moment
		// could inherit a listener and keep the port in use.
		conn, err := net.Dial("tcp", address(port))
		if err != nil {
			return port
		}
		_ = conn.Close()
	}
	t.Fatal("no free port between 10000 and 19999")
	return 0
}

func address(port int) string { return "127.0.0.1:" + strconv.Itoa(port) }

// Addr returns the server's address as "host:port".
func (s *Server) Addr() string { return address(s.Port) }

// Command returns a command that runs in Dir as the server's operating system user. It looks for
// the program in BinDir and then on PATH.
func (s *Server) Command(program string, args ...string) *exec.Cmd {
	if path, err := exec.LookPath(filepath.Join(s.BinDir, program)); err == nil {
		program = path
	}
	cmd := exec.Command(program, args...)
	_, immediate := s.engine.signals()
	cmd.Dir, cmd.SysProcAttr = s.Dir, processAttributes(immediate)
	return cmd
}

// Run runs [Server.Command] and returns the combined output. The program must succeed.
func (s *Server) Run(program string, args ...string) string {
	s.t.Helper()
	out, err := s.Command(program, args...).CombinedOutput()
	require.NoError(s.t, err, "%s: %s", program, out)
	return string(out)
}

// Start starts a stopped server and waits until it accepts connections.
func (s *Server) Start() {
	s.t.Helper()
	s.launch()()
}

// launch starts the server. The returned function waits until the server accepts connections.
func (s *Server) launch() (wait func()) {
	s.t.Helper()
	require.Nil(s.t, s.cmd, "the server is already running")
	cmd, exited := s.engine.command(), make(chan struct{})
	if s.FakeClock {
		cmd.Env = append(cmd.Environ(), "LD_PRELOAD="+s.preload+" "+libfaketime(s.t), "FAKETIME_TIMESTAMP_FILE="+s.clockFile(),
			"FAKETIME_NO_CACHE=1", "FAKETIME_DONT_FAKE_MONOTONIC=1", "FAKETIME_DISABLE_SHM=1", "NO_FAKE_STAT=1")
	}
	log, err := os.OpenFile(filepath.Join(s.Dir, "server.log"), os.O_CREATE|os.O_WRONLY|os.O_APPEND, 0o644)
	require.NoError(s.t, err)
	defer func() { _ = log.Close() }()
	cmd.Stdout, cmd.Stderr = log, log
	logged := len(s.Log())
	require.NoError(s.t, cmd.Start())
	s.cmd, s.exited = cmd, exited
	go func() {
		_ = cmd.Wait()
		close(exited)
	}()
	return func() {
		s.t.Helper()
		s.waitFor("a connection", func() bool { return s.ready(logged) })
	}
}

// ready reports whether the server accepts connections. It ignores the first logOffset bytes of the
// log, which were written before the latest start.
func (s *Server) ready(logOffset int) bool {
	switch e := s.engine.(type) {
	case *Broker:
		return strings.Contains(s.Log()[logOffset:], e.readyText)
	case *MongoDB:
		return strings.Contains(s.Log()[logOffset:], "Waiting for connections")
	}
	return s.withDB(func(ctx context.Context, db *sql.DB) error {
		conn, err := db.Conn(ctx)
		if err != nil {
			return err
		}
		return conn.Close()
	}) == nil
}

// waitFor polls done until it returns true. It fails the test if the server exits or timeout
// elapses first.
func (s *Server) waitFor(what string, done func() bool) {
	s.t.Helper()
	for deadline := time.After(timeout); !done(); {
		select {
		case <-s.exited:
			s.t.Fatalf("the server exited while the test waited for %s:\n%s", what, s.Log())
		case <-deadline:
			s.t.Fatalf("timed out waiting for %s:\n%s", what, s.Log())
		case <-time.After(25 * time.Millisecond):
		}
	}
}

// Stop disconnects all clients and shuts the server down cleanly, if it is running. A [PgBouncer] is
// killed instead.
func (s *Server) Stop() {
	clean, _ := s.engine.signals()
	s.stop(clean)
}

// Kill sends SIGKILL to every process of the server, if it is running, and waits for them to exit.
func (s *Server) Kill() { s.stop(syscall.SIGKILL) }

// Pid returns the id of the main process of a running server.
func (s *Server) Pid() int { return s.cmd.Process.Pid }

// Running reports whether the server has been started and not stopped or killed since.
func (s *Server) Running() bool { return s.cmd != nil }

// Restart stops the server cleanly and starts it again.
func (s *Server) Restart() {
	s.t.Helper()
	s.Stop()
	s.Start()
}

func (s *Server) stop(signal syscall.Signal) {
	if s.cmd == nil {
		return
	}
	if signal == syscall.SIGKILL {
		killTree(s.cmd.Process)
	} else {
		_ = s.cmd.Process.Signal(signal)
	}
	select {
	case <-s.exited:
	case <-time.After(timeout):
		s.t.Errorf("the server did not exit after signal %d:\n%s", signal, s.Log())
		killTree(s.cmd.Process)
	}
	removeSharedMemory(s.cmd.Process.Pid, s.DataDir)
	s.cmd = nil
}

// Log returns everything that the server has logged.
func (s *Server) Log() string {
	text, _ := os.ReadFile(filepath.Join(s.Dir, "server.log"))
	return string(text)
}

// Exec runs a statement as the superuser. It connects to the database "postgres" on PostgreSQL,
// "mysql" on MySQL and MariaDB, and "pgbouncer" (the admin console) on PgBouncer.
func (s *Server) Exec(statement string) {
	s.t.Helper()
	require.NoError(s.t, s.withDB(func(ctx context.Context, db *sql.DB) error {
		_, err := db.ExecContext(ctx, statement)
		return err
	}), statement)
}

// Query is like Exec for a query that returns one value. It returns that value as text.
func (s *Server) Query(query string) (value string) {
	s.t.Helper()
	require.NoError(s.t, s.withDB(func(ctx context.Context, db *sql.DB) error {
		return db.QueryRowContext(ctx, query).Scan(&value)
	}), query)
	return value
}

func (s *Server) withDB(do func(context.Context, *sql.DB) error) error {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	db := s.engine.(sqlEngine).open()
	defer func() { _ = db.Close() }()
	return do(ctx, db)
}

// SetClockOffset steps the server's wall clock to the real time plus offset. The step takes effect
// immediately and survives restarts. The monotonic clock is unaffected.
func (s *Server) SetClockOffset(offset time.Duration) {
	s.t.Helper()
	require.True(s.t, s.FakeClock, "SetClockOffset requires Options.FakeClock")
	// Replace the file atomically, because the server reads it on every clock call.
	s.writeFile(s.clockFile()+".new", fmt.Sprintf("%+.3f\n", offset.Seconds()))
	require.NoError(s.t, os.Rename(s.clockFile()+".new", s.clockFile()))
}

func (s *Server) clockFile() string { return filepath.Join(s.Dir, "clock") }

// writeFile writes a file that the server's operating system user owns.
func (s *Server) writeFile(path, text string) {
	s.t.Helper()
	require.NoError(s.t, os.WriteFile(path, []byte(text), 0o600))
	require.NoError(s.t, chown(path))
}

// libfaketime returns the path of the thread-safe build of the library.
func libfaketime(t testing.TB) string {
	t.Helper()
	for _, dir := range []string{"/usr/lib/*", "/usr/lib*", "/usr/local/lib"} {
		if found, _ := filepath.Glob(dir + "/faketime/libfaketimeMT.so.1"); len(found) > 0 {
			return found[0]
		}
	}
	need.Missing(t, "libfaketime", "install the libfaketime package")
	return ""
}
