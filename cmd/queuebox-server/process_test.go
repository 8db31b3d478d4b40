package main

import (
	"bufio"
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"encoding/hex"
	"encoding/json"
	"errors"
	"io"
	"log/slog"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// hangTimeout is how long a test waits before it assumes that an operation has hung.
const hangTimeout = 30 * time.Second

// asSignalHelper names an environment variable. If it is set, the test binary imitates a server
// whose graceful shutdown never finishes.
const asSignalHelper = "QUEUEBOX_TEST_SIGNAL_HELPER"

func TestMain(m *testing.M) {
	if os.Getenv(asSignalHelper) != "" {
		ctx, _ := untilSignal(slog.New(slog.NewTextHandler(os.Stderr, nil)))
		_, _ = os.Stdout.WriteString("waiting\n")
		<-ctx.Done()
		_, _ = os.Stdout.WriteString("draining\n")
		select {}
	}
	os.Exit(e2e.MainWithoutRace(m))
}

// process is a child process and its captured output.
type process struct {
	cmd    *exec.Cmd
	stdout *bufio.Reader
	stderr *lockedBuffer
	exited chan error
}

type lockedBuffer struct {
	mu sync.Mutex
	b  strings.Builder
}

func (l *lockedBuffer) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.Write(p)
}

func (l *lockedBuffer) String() string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.b.String()
}

// start runs a program in dir, replacing any inherited QUEUEBOX_ variables with environ.
func start(t *testing.T, dir, path string, args, environ []string) *process {
	t.Helper()
	cmd := exec.Command(path, args...)
	cmd.Dir = dir
	for _, entry := range os.Environ() {
		if !strings.HasPrefix(entry, "QUEUEBOX_") {
			cmd.Env = append(cmd.Env, entry)
		}
	}
	cmd.Env = append(cmd.Env, environ...)
	p := &process{cmd: cmd, stderr: &lockedBuffer{}, exited: make(chan error, 1)}
	// Avoid StdoutPipe, which Wait may close before the test has read it.
	reader, writer, err := os.Pipe()
	require.NoError(t, err)
	cmd.Stdout, cmd.Stderr = writer, p.stderr
	p.stdout = bufio.NewReader(reader)
	require.NoError(t, cmd.Start())
	require.NoError(t, writer.Close())
	go func() { p.exited <- cmd.Wait() }()
	t.Cleanup(func() {
		_ = cmd.Process.Kill()
		_ = reader.Close()
	})
	return p
}

// line returns the next line of standard output.
func (p *process) line(t *testing.T) string {
	t.Helper()
	type result struct {
		text string
		err  error
	}
	got := make(chan result, 1)
	go func() {
		text, err := p.stdout.ReadString('\n')
		got <- result{text, err}
	}()
	select {
	case r := <-got:
		require.NoError(t, r.err, "the program ended: %s", p.stderr)
		return strings.TrimSuffix(r.text, "\n")
	case <-time.After(hangTimeout):
		require.FailNow(t, "timed out waiting for output", p.stderr.String())
		return ""
	}
}

// wait returns the exit code.
func (p *process) wait(t *testing.T) int {
	t.Helper()
	select {
	case err := <-p.exited:
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			return exit.ExitCode()
		}
		require.NoError(t, err)
		return 0
	case <-time.After(hangTimeout):
		require.FailNow(t, "timed out waiting for the process to exit", p.stderr.String())
		return -1
	}
}

// readBanner returns the startup banner and the addresses in it.
func (p *process) readBanner(t *testing.T) (text, grpc, metrics string) {
	t.Helper()
	var lines []string
	for {
		line := p.line(t)
		lines = append(lines, line)
		if strings.HasPrefix(strings.TrimSpace(line), "try") {
			break
		}
	}
	text = strings.Join(lines, "\n")
	find := func(pattern string) string {
		match := regexp.MustCompile(pattern).FindStringSubmatch(text)
		require.Len(t, match, 2, text)
		return match[1]
	}
	return text, find(`gRPC +(\S+)`), find(`metrics +http://([^/]+)/`)
}

// anyPort holds environment variables that make the server listen on free ports, because the
// default ports may be in use.
var anyPort = []string{"QUEUEBOX_LISTEN=127.0.0.1:0", "QUEUEBOX_HTTP_LISTEN=127.0.0.1:0", "QUEUEBOX_METRICS_LISTEN=127.0.0.1:0"}

func TestProcess_ServerWithoutFlags(t *testing.T) {
	dir := t.TempDir()
	p := start(t, dir, e2e.Binary(t), nil, anyPort)
	text, grpc, metrics := p.readBanner(t)
	require.Contains(t, text, "sqlite://queuebox.db")
	require.Contains(t, text, "durability")
	require.FileExists(t, filepath.Join(dir, "queuebox.db"))

	require.Eventually(t, func() bool {
		code, _ := get(t, "http://"+metrics+"/readyz")
		return code == http.StatusOK
	}, hangTimeout, 10*time.Millisecond)
	code, _ := get(t, "http://"+metrics+"/livez")
	require.Equal(t, http.StatusOK, code)
	code, page := get(t, "http://"+metrics+"/metrics")
	require.Equal(t, http.StatusOK, code)
	require.Contains(t, page, "\nqueuebox_")
	require.Contains(t, page, "\ngo_goroutines ")

	check := start(t, dir, e2e.Binary(t), []string{"healthcheck"}, []string{"QUEUEBOX_LISTEN=" + grpc})
	require.Zero(t, check.wait(t), check.stderr)

	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.Zero(t, p.wait(t), p.stderr)
	require.Contains(t, p.stderr.String(), "stopping")
	require.Contains(t, p.stderr.String(), "msg=stopped")

	check = start(t, dir, e2e.Binary(t), []string{"healthcheck"}, []string{"QUEUEBOX_LISTEN=" + grpc})
	require.Equal(t, exitFailure, check.wait(t), "healthcheck must fail after the server stops")
}

func TestProcess_DefaultHTTPAddressInUse(t *testing.T) {
	if taken, err := net.Listen("tcp", "127.0.0.1:7422"); err == nil {
		defer func() { _ = taken.Close() }()
	} else {
		t.Skip("the test cannot hold the default HTTP address:", err)
	}
	p := start(t, t.TempDir(), e2e.Binary(t), nil, []string{"QUEUEBOX_LISTEN=127.0.0.1:0", "QUEUEBOX_METRICS_LISTEN=127.0.0.1:0"})
	text, _, _ := p.readBanner(t)
	require.Contains(t, text, "HTTP        off")
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.Zero(t, p.wait(t), p.stderr)
	require.Regexp(t, "starting without the HTTP API.*choose another --http-listen", p.stderr.String())
}

func TestProcess_InterruptStopsWatch(t *testing.T) {
	server := start(t, t.TempDir(), e2e.Binary(t), []string{"serve", "--metrics-listen=off"}, anyPort[:2])
	var grpc string
	for grpc == "" {
		if line := strings.Fields(server.line(t)); len(line) > 1 && line[0] == "gRPC" {
			grpc = line[1]
		}
	}
	environ := []string{"QUEUEBOX_SERVER=" + grpc}
	created := start(t, t.TempDir(), e2e.Binary(t), []string{"queues", "create", "jobs"}, environ)
	require.Zero(t, created.wait(t), created.stderr)
	watch := start(t, t.TempDir(), e2e.Binary(t), []string{"watch", "--every=10ms", "-o", "json"}, environ)
	require.Contains(t, watch.line(t), `{"queue":"jobs","readyCount":"0"`)
	require.NoError(t, watch.cmd.Process.Signal(os.Interrupt))
	require.Zero(t, watch.wait(t), watch.stderr)
	require.Empty(t, watch.stderr.String())
	require.NoError(t, server.cmd.Process.Signal(syscall.SIGTERM))
	require.Zero(t, server.wait(t), server.stderr)
}

func get(t *testing.T, url string) (int, string) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), hangTimeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, http.NoBody)
	require.NoError(t, err)
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer func() { require.NoError(t, resp.Body.Close()) }()
	body, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	return resp.StatusCode, string(body)
}

func TestProcess_ProfilesOnlyOnDebugListener(t *testing.T) {
	p := start(t, t.TempDir(), e2e.Binary(t), []string{"serve", "--debug-listen=127.0.0.1:0"}, anyPort)
	var metrics string
	for metrics == "" {
		if line := strings.Fields(p.line(t)); len(line) > 1 && line[0] == "metrics" {
			metrics, _, _ = strings.Cut(strings.TrimPrefix(line[1], "http://"), "/")
		}
	}
	messages := regexp.MustCompile(`serving pprof profiles.* listen=(\S+)`)
	require.Eventually(t, func() bool { return messages.MatchString(p.stderr.String()) }, hangTimeout, 10*time.Millisecond)
	debug := messages.FindStringSubmatch(p.stderr.String())[1]
	for _, profile := range []string{"heap", "goroutine", "mutex", "block", "allocs"} {
		code, body := get(t, "http://"+debug+"/debug/pprof/"+profile+"?debug=1")
		require.Equal(t, http.StatusOK, code, profile)
		require.NotEmpty(t, body)
	}
	code, _ := get(t, "http://"+debug+"/debug/pprof/cmdline")
	require.Equal(t, http.StatusNotFound, code, "the command line may hold a password")
	code, _ = get(t, "http://"+metrics+"/debug/pprof/heap")
	require.Equal(t, http.StatusNotFound, code)
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.Zero(t, p.wait(t), p.stderr)
}

func TestProcess_EveryLoopbackListenerChecksTheHost(t *testing.T) {
	dir, metrics, debug, inbox := t.TempDir(), e2e.FreeAddr(t), e2e.FreeAddr(t), e2e.FreeAddr(t)
	config := filepath.Join(dir, "queuebox.yaml")
	require.NoError(t, os.WriteFile(config, []byte("sources: {hook: {queue: q, http: {verify: {scheme: none}}}}"), 0o600))
	p := start(t, dir, e2e.Binary(t), []string{
		"serve", "--config", config, "--http-hosts=proxy.example", "--listen=127.0.0.1:0", "--http-listen=off",
		"--metrics-listen", metrics, "--debug-listen", debug, "--inbox-listen", inbox,
	}, nil)
	p.line(t) // the listeners are bound before the banner is written
	for _, url := range []string{metrics + "/metrics", debug + "/debug/pprof/", inbox + "/inbox/hook"} {
		for host, refused := range map[string]bool{"evil.example": true, "proxy.example": false, "localhost": false} {
			req, err := http.NewRequestWithContext(t.Context(), http.MethodGet, "http://"+url, nil)
			require.NoError(t, err)
			req.Host, req.Close = host, true
			resp, err := http.DefaultClient.Do(req)
			require.NoError(t, err)
			require.NoError(t, resp.Body.Close())
			require.Equal(t, refused, resp.StatusCode == http.StatusForbidden, "%s as %s", url, host)
		}
	}
}

func TestInbox_AcceptsSignedWebhooksThroughALocalProxy(t *testing.T) {
	dir, inbox := t.TempDir(), e2e.FreeAddr(t)
	config := writeConfig(t, filepath.Join(dir, "queuebox.yaml"), "sources: {hook: {queue: q, http: {verify: {scheme: github, secrets: [{env: SECRET}]}}}}")
	const secret, body = "a-secret-of-more-than-32-characters", "{}"
	p := start(t, dir, e2e.Binary(t), []string{"serve", "--config", config, "--inbox-listen", inbox}, append([]string{"SECRET=" + secret}, anyPort...))
	p.readBanner(t)
	for key, want := range map[string]int{secret: http.StatusAccepted, "a guess": http.StatusUnauthorized} {
		mac := hmac.New(sha256.New, []byte(key))
		mac.Write([]byte(body))
		req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+inbox+"/inbox/hook", strings.NewReader(body))
		require.NoError(t, err)
		req.Host, req.Close = "hooks.example.com", true
		req.Header.Set("X-GitHub-Delivery", "1")
		req.Header.Set("X-Hub-Signature-256", "sha256="+hex.EncodeToString(mac.Sum(nil)))
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		require.NoError(t, resp.Body.Close())
		require.Equal(t, want, resp.StatusCode)
	}
}

func TestProcess_InterruptDrainsServer(t *testing.T) {
	p := start(t, t.TempDir(), e2e.Binary(t), []string{"serve"}, anyPort)
	p.readBanner(t)
	require.NoError(t, p.cmd.Process.Signal(os.Interrupt))
	require.Zero(t, p.wait(t), p.stderr)
}

func TestJSONLogFormat(t *testing.T) {
	p := start(t, t.TempDir(), e2e.Binary(t), []string{"--log-format=json", "--metrics-listen=off"}, anyPort[:2])
	require.Eventually(t, func() bool { return strings.Contains(p.stderr.String(), `"started"`) }, hangTimeout, 10*time.Millisecond)
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.Zero(t, p.wait(t), p.stderr)
	rest, err := io.ReadAll(p.stdout)
	require.NoError(t, err)
	require.Empty(t, rest)
	for line := range strings.Lines(p.stderr.String()) {
		require.True(t, json.Valid([]byte(line)), line)
	}
}

func TestProcess_SecondSignalSkipsDrain(t *testing.T) {
	self, err := os.Executable()
	require.NoError(t, err)
	p := start(t, t.TempDir(), self, nil, []string{asSignalHelper + "=1"})
	require.Equal(t, "waiting", p.line(t))
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.Equal(t, "draining", p.line(t))
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.Equal(t, exitFailure, p.wait(t))
	require.Contains(t, p.stderr.String(), "exiting without waiting for the drain")
}

func TestStartupErrors(t *testing.T) {
	taken, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	defer func() { require.NoError(t, taken.Close()) }()
	file := filepath.Join(t.TempDir(), "file")
	require.NoError(t, os.WriteFile(file, nil, 0o600))

	tests := []struct {
		name string
		args []string
		want string
		code int // defaults to exitFailure
	}{
		{name: "port in use", args: []string{"--listen", taken.Addr().String()}, want: "stop that process or choose another --listen"},
		{name: "HTTP port in use", args: []string{"--http-listen", taken.Addr().String()}, want: "choose another --http-listen"},
		{name: "metrics port in use", args: []string{"--metrics-listen", taken.Addr().String()}, want: "choose another --metrics-listen"},
		{name: "missing directory", args: []string{"--storage=sqlite:///nowhere/queuebox.db"}, want: "check that the directory /nowhere exists"},
		{name: "directory that is a file", args: []string{"--storage=sqlite://" + file + "/queuebox.db"}, want: "check that the directory " + file + " exists"},
		{name: "unsupported engine", args: []string{"--storage=oracle://u:hunter2@db/q"}, want: "is not one of sqlite, postgres", code: exitUsage},
		{name: "not a URL", args: []string{"--storage=host=db password=hunter2"}, want: "is not one of sqlite, postgres", code: exitUsage},
		{name: "path without a scheme", args: []string{"--storage=foo.db"}, want: "for the SQLite file write sqlite://", code: exitUsage},
		{name: "port out of range", args: []string{"--listen=127.0.0.1:9999999"}, want: "0 to 65535", code: exitUsage},
		{name: "flag without a value", args: []string{"--max-wait"}, want: "needs a value (see queuebox-server serve --help)", code: exitUsage},
		{name: "value out of range", args: []string{"--queue-min-lease=1m"}, want: "flag --queue-min-lease", code: exitUsage},
		{name: "database in memory", args: []string{"--storage=sqlite://:memory:"}, want: "in-memory databases are not durable", code: exitUsage},
		{name: "migrate with an unreachable database", args: []string{"migrate", "--storage=postgres://u:hunter2@127.0.0.1:1/q"}, want: "check that the database is running"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			environ := anyPort
			if tt.args[0] == "migrate" {
				environ = nil
			}
			p := start(t, t.TempDir(), e2e.Binary(t), tt.args, environ)
			require.Equal(t, max(tt.code, exitFailure), p.wait(t))
			last := p.stderr.String()
			// Skip log records, such as connection retries, that precede the error.
			if i := strings.Index(last, "queuebox-server: "); i > 0 {
				last = last[i:]
			}
			requireOneLine(t, last)
			require.Contains(t, last, tt.want)
			require.NotContains(t, p.stderr.String(), "hunter2")
		})
	}
}

// Interrupting a slow connection attempt must not be reported as a database outage.
func TestProcess_SignalInterruptsDatabaseConnect(t *testing.T) {
	for _, tt := range []struct {
		command, want string
		code          int
	}{
		{"serve", "interrupted while connecting to the database", 0},
		{"migrate", "queuebox-server: migration interrupted; run it again", exitFailure},
	} {
		t.Run(tt.command, func(t *testing.T) {
			silent, err := net.Listen("tcp", "127.0.0.1:0")
			require.NoError(t, err)
			defer func() { require.NoError(t, silent.Close()) }()
			environ := []string{"QUEUEBOX_STORAGE=postgres://u:hunter2@" + silent.Addr().String() + "/q?connect_timeout=300"}
			if tt.command == "serve" {
				environ = append(environ, anyPort...)
			}
			p := start(t, t.TempDir(), e2e.Binary(t), []string{tt.command}, environ)
			conn, err := silent.Accept()
			require.NoError(t, err)
			defer func() { _ = conn.Close() }()
			require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
			require.Equal(t, tt.code, p.wait(t), p.stderr)
			require.Contains(t, p.stderr.String(), tt.want)
			require.NotContains(t, p.stderr.String(), "check that the database is running")
			require.NotContains(t, p.stderr.String(), "hunter2")
		})
	}
}

func TestMigrateTwice(t *testing.T) {
	dir := t.TempDir()
	first := start(t, dir, e2e.Binary(t), []string{"migrate"}, nil)
	require.Zero(t, first.wait(t), first.stderr)
	require.Regexp(t, `^sqlite://queuebox\.db: schema version 0 -> [1-9]\d*$`, first.line(t))
	second := start(t, dir, e2e.Binary(t), []string{"migrate"}, nil)
	require.Zero(t, second.wait(t), second.stderr)
	require.Regexp(t, `^sqlite://queuebox\.db: schema version [1-9]\d*, nothing to do$`, second.line(t))
}

// On an empty database, the server must refuse to start and suggest the migrate command. It must
// start once that command has run.
func TestProcess_ServerRequiresMigration(t *testing.T) {
	for engine, database := range map[string]func(testing.TB) string{
		"postgres": testdb.Postgres, "mysql": testdb.MySQL, "mssql": testdb.MSSQL,
	} {
		t.Run(engine, func(t *testing.T) { migratedOnRequest(t, engine, database(t)) })
	}
}

func migratedOnRequest(t *testing.T, engine, url string) {
	t.Helper()
	secret := filepath.Join(t.TempDir(), "storage")
	require.NoError(t, os.WriteFile(secret, []byte(url+"\n"), 0o600))
	environ := append([]string{"QUEUEBOX_STORAGE_FILE=" + secret}, anyPort...)

	refused := start(t, t.TempDir(), e2e.Binary(t), nil, environ)
	require.Equal(t, exitFailure, refused.wait(t), refused.stderr)
	require.Contains(t, refused.stderr.String(), "queuebox-server migrate")
	requireOneLine(t, refused.stderr.String())

	migrated := start(t, t.TempDir(), e2e.Binary(t), []string{"migrate"}, environ[:1])
	require.Zero(t, migrated.wait(t), migrated.stderr)
	require.Contains(t, migrated.line(t), "schema version 0 -> ")

	p := start(t, t.TempDir(), e2e.Binary(t), nil, environ)
	text, _, _ := p.readBanner(t)
	require.Contains(t, text, "database    "+engine+" ")
	require.NoError(t, p.cmd.Process.Signal(syscall.SIGTERM))
	require.Zero(t, p.wait(t), p.stderr)
}
