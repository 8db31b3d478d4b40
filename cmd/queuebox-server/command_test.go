package main

import (
	"bytes"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/alecthomas/kong"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/cmd/queuebox-server/ops"
	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

// requireOneLine checks that text is a single line prefixed with the program name.
func requireOneLine(t *testing.T, text string) {
	t.Helper()
	require.True(t, strings.HasPrefix(text, "queuebox-server: "), text)
	require.Equal(t, 1, strings.Count(text, "\n"), text)
	require.True(t, strings.HasSuffix(text, "\n"), text)
}

func TestUsageErrors(t *testing.T) {
	secret := filepath.Join(t.TempDir(), "storage")
	require.NoError(t, os.WriteFile(secret, []byte("sqlite://x.db"), 0o600))
	tests := []struct {
		name    string
		args    []string
		environ []string
		want    string
	}{
		{name: "unknown command", args: []string{"sevre"}, want: `unknown command "sevre"; the closest match is "serve"`},
		{name: "unknown command with a subcommand", args: []string{"queue", "list"}, want: `the closest match is "queues"`},
		{name: "subcommand without its command", args: []string{"stats", "jobs"}, want: `did you mean "queues stats"?`},
		{name: "unknown flag", args: []string{"--stroage=x"}, want: `did you mean "--storage"?`},
		{name: "flag of another command", args: []string{"migrate", "--max-wait=1s"}, want: "unknown flag --max-wait"},
		{name: "unknown variable", environ: []string{"QUEUEBOX_STROAGE=x"}, want: "closest match is QUEUEBOX_STORAGE"},
		{name: "unknown variable at migrate", args: []string{"migrate"}, environ: []string{"QUEUEBOX_STROAGE=x"}, want: "closest match is QUEUEBOX_STORAGE"},
		{name: "non-loopback listen address", args: []string{"--listen=0.0.0.0:0"}, want: "pass --insecure"},
		{name: "value out of range", args: []string{"--max-wait=1h"}, want: "max-wait: want"},
		{name: "secret in two places", args: []string{"--storage=sqlite://y.db", "--storage-file=" + secret}, want: "use only one"},
		{name: "secret in two places at migrate", args: []string{"migrate", "--storage=sqlite://y.db", "--storage-file=" + secret}, want: "use only one"},
		{name: "missing subcommand", args: []string{"queues"}, want: "(see queuebox-server queues --help)"},
		{name: "missing argument", args: []string{"messages", "get", "jobs"}, want: "(see queuebox-server messages get --help)"},
		{name: "unknown subcommand flag", args: []string{"queues", "update", "jobs", "--max-atempts=3"}, want: "(see queuebox-server queues update --help)"},
		{name: "flag before the command", args: []string{"--server=before.example:1", "queues", "list"}, want: "before.example"},
		{name: "flags around the command", args: []string{"-o", "json", "--no-server-tls", "queues", "--server", "around.example:1", "list"}, want: "around.example"},
		{name: "flag value that names a command", args: []string{"--max-wait", "version"}, want: `got "version"`},
		{name: "days in a flag", args: []string{"--max-wait=1d"}, want: "got 24h"},
		{name: "days in a variable", environ: []string{"QUEUEBOX_MAX_WAIT=2d"}, want: "got 48h"},
		{name: "unknown variable in an admin command", args: []string{"queues", "list"}, environ: []string{"QUEUEBOX_SEVER=x:1"}, want: "closest match is QUEUEBOX_SERVER"},
		{name: "remote server without TLS", args: []string{"queues", "list"}, environ: []string{"QUEUEBOX_SERVER=db.example.com:7420"}, want: "pass --server-tls"},
		{name: "purge without a filter", args: []string{"purge", "jobs", "--yes"}, want: "specify a filter"},
		{name: "non-UTF-8 payload", args: []string{"enqueue", "jobs", "--payload=\xff"}, want: "is not valid UTF-8; for a binary payload, use --payload-file"},
		{name: "non-UTF-8 queue name", args: []string{"purge", "jobs\xff", "--state=dead", "--yes"}, want: "argument 2 is not valid UTF-8"},
		{name: "unknown format", args: []string{"queues", "list", "-o", "yaml"}, want: `must be one of "table","json"`},
		{name: "unknown shell", args: []string{"completion", "tcsh"}, want: `must be one of "bash","zsh","fish"`},
		{name: "invalid healthcheck address", args: []string{"healthcheck", "--listen=7420"}, want: "want HOST:PORT"},
	}
	for _, tt := range tests {
		t.Run(tt.name, func(t *testing.T) {
			t.Chdir(t.TempDir())
			var stdout, stderr bytes.Buffer
			require.Equal(t, exitUsage, run(tt.args, tt.environ, &stdout, &stderr))
			requireOneLine(t, stderr.String())
			require.Contains(t, stderr.String(), tt.want)
			require.Empty(t, stdout.String())
			left, err := os.ReadDir(".")
			require.NoError(t, err)
			require.Empty(t, left, "a usage error must not create files")
		})
	}
}

func TestVersion(t *testing.T) {
	for _, word := range []string{"version", "--version"} {
		var stdout, stderr bytes.Buffer
		// The version command must work even if the configuration is invalid.
		require.Zero(t, run([]string{word}, []string{"QUEUEBOX_NONSENSE=1"}, &stdout, &stderr), stderr.String())
		require.Regexp(t, `^queuebox-server \S+ \(go1\.\d+\S*, \w+/\w+\)\n$`, stdout.String())
	}
}

func TestCommand_HealthcheckWithoutServer(t *testing.T) {
	const address = "127.0.0.1:1"
	var stdout, stderr bytes.Buffer
	require.Equal(t, exitFailure, run([]string{"healthcheck", "--listen", address}, nil, &stdout, &stderr))
	requireOneLine(t, stderr.String())
	require.Contains(t, stderr.String(), "healthcheck "+address)
}

func TestCommand_AdminCommandWithoutServer(t *testing.T) {
	const address = "127.0.0.1:1"
	var stdout, stderr bytes.Buffer
	require.Equal(t, exitFailure, run([]string{"queues", "list"}, []string{"QUEUEBOX_SERVER=" + address}, &stdout, &stderr))
	requireOneLine(t, stderr.String())
	require.Contains(t, stderr.String(), "cannot connect to "+address)
	require.Contains(t, stderr.String(), "set --server HOST:PORT or QUEUEBOX_SERVER")
	require.Empty(t, stdout.String())
}

// In a container, the server and the admin commands share an environment. Each must accept the
// other's variables.
func TestCommand_ServerAndAdminCommandsShareEnvironment(t *testing.T) {
	t.Chdir(t.TempDir())
	var stdout, stderr bytes.Buffer
	require.Zero(t, run([]string{"migrate"}, []string{"QUEUEBOX_SERVER=127.0.0.1:1", "QUEUEBOX_SERVER_TLS=true"}, &stdout, &stderr), stderr.String())
	stderr.Reset()
	// Admin commands do not read the server's configuration file.
	require.Equal(t, exitFailure, run([]string{"queues", "list"}, []string{"QUEUEBOX_LISTEN=:1", "QUEUEBOX_CONFIG=/nowhere", "QUEUEBOX_SERVER=127.0.0.1:1"}, &stdout, &stderr))
	require.Contains(t, stderr.String(), "cannot connect to 127.0.0.1:1")
}

func TestDialAddress(t *testing.T) {
	for listen, want := range map[string]string{
		"127.0.0.1:7420": "127.0.0.1:7420", "0.0.0.0:1": "127.0.0.1:1", ":1": "127.0.0.1:1", "[::]:1": "[::1]:1", "example.org:1": "example.org:1",
	} {
		got, err := dialAddress(listen)
		require.NoError(t, err)
		require.Equal(t, want, got)
	}
}

func TestCommand_StorageErrorsHaveRemedyAndHidePassword(t *testing.T) {
	const postgres = "postgres://u:hunter2@db/q"
	tests := []struct {
		url  string
		err  error
		want string
	}{
		{postgres, fmt.Errorf("connect %s: refused: %w", postgres, storage.ErrUnavailable), "check that the database is running and that --storage is correct"},
		{"mysql://u:hunter2@db/q", fmt.Errorf("%w: %w", storage.ErrUnavailable, denied{}), "denied; do this"},
		{"mysql://u:hunter2@db/q", fmt.Errorf("%w: %w", storage.ErrSchema, denied{}), "denied; do this"},
		{postgres, fmt.Errorf("fsync is off: %w", storage.ErrUnsafeDurability), "pass --allow-unsafe-durability"},
		{postgres, fmt.Errorf("version 1, want 2: %w", storage.ErrSchema), "run: queuebox-server migrate"},
		{"sqlite://other.db", fmt.Errorf("not a QueueBox database: %w", storage.ErrSchema), "use another file"},
		{"sqlite:///nowhere/q.db", errors.New("unable to open database file"), "check that the directory /nowhere exists"},
		{"sqlite:///./q.db", errors.New("unable to open database file"), "if the path is relative, write sqlite://./q.db"},
	}
	for _, tt := range tests {
		err := explainStorage(tt.url, serveSchemaHint(tt.url, tt.err), tt.err)
		require.ErrorIs(t, err, tt.err)
		require.ErrorContains(t, err, tt.want)
		require.NotContains(t, printed(tt.url, err.Error()), "hunter2")
		if errors.As(tt.err, new(denied)) {
			require.True(t, strings.HasSuffix(err.Error(), tt.want), "no other advice follows: %v", err)
		}
	}
}

// The denied type is a storage error whose text already tells the operator what to do.
type denied struct{}

func (denied) Error() string  { return "denied; do this" }
func (denied) Advice() string { return "do this" }

func TestCommand_InvalidURLIsUsageError(t *testing.T) {
	t.Chdir(t.TempDir())
	for _, tt := range []struct {
		args []string
		want string
	}{
		{[]string{"--storage=foo.db"}, "for the SQLite file write sqlite://foo.db\n"},
		{[]string{"migrate", "--storage=foo.db"}, "for the SQLite file write sqlite://foo.db\n"},
		{[]string{"--storage=sqlite://a%zz.db"}, "as %25"},
		{[]string{"--storage=postgres://u:hunter2%@db/q"}, "must be percent-encoded"},
		{[]string{"--storage=oracle://u:hunter2@db/q"}, "is not one of sqlite, postgres"},
		{[]string{"--listen-url=oracle://u:hunter2@db/q"}, "listen-url"},
		{[]string{"--storage", "--insecure"}, "--storage needs a value (see queuebox-server serve --help)"},
		{[]string{"--listen=127.0.0.1:99999"}, "want a port from 0 to 65535"},
	} {
		var stdout, stderr bytes.Buffer
		require.Equal(t, exitUsage, run(tt.args, nil, &stdout, &stderr), stderr.String())
		requireOneLine(t, stderr.String())
		require.Contains(t, stderr.String(), tt.want)
		require.NotContains(t, stderr.String(), "hunter2")
	}
}

func TestHelp(t *testing.T) {
	for _, tt := range []struct {
		args []string
		want string
	}{
		{[]string{"--help"}, "For a command's options, run: queuebox-server serve --help"},
		{[]string{"help"}, "For a command's options, run: queuebox-server serve --help"},
		{[]string{"help", "serve"}, "--max-wait=DURATION"},
		{[]string{"serve", "--help"}, "--max-wait=DURATION"},
		{[]string{"serve", "--help"}, "(default 127.0.0.1:7420, $QUEUEBOX_LISTEN)"},
		{[]string{"help", "migrate"}, "--storage=URL"},
	} {
		var stdout, stderr bytes.Buffer
		require.Zero(t, run(tt.args, nil, &stdout, &stderr))
		require.Contains(t, strings.Join(strings.Fields(stdout.String()), " "), tt.want) // ignore line wrapping
		require.Empty(t, stderr.String())
	}
}

// Operators search the troubleshooting guide for error text, so each quoted message must match a
// real one.
func TestCommand_TroubleshootingGuideQuotesRealErrors(t *testing.T) {
	page, err := os.ReadFile("../../docs/guides/troubleshoot.md")
	require.NoError(t, err)
	t.Chdir(t.TempDir())
	_, err = backends.Migrate(t.Context(), storage.Config{URL: "sqlite://newer.db"})
	require.NoError(t, err)
	db, err := sql.Open("sqlite", "newer.db")
	require.NoError(t, err)
	_, err = db.ExecContext(t.Context(), "INSERT INTO queuebox_version VALUES (999, 'newer')")
	require.NoError(t, err)
	_, newer := backends.Open(t.Context(), storage.Config{URL: "sqlite://newer.db"})
	require.Error(t, newer)
	_, err = db.ExecContext(t.Context(), "UPDATE queuebox_version SET checksum = 'other'")
	require.NoError(t, errors.Join(err, db.Close()))
	_, other := backends.Open(t.Context(), storage.Config{URL: "sqlite://newer.db"})
	require.Error(t, other)
	const url = "postgres://u@db/q"
	messages := []string{
		explainListen("listen", "127.0.0.1:1", syscall.EADDRINUSE).Error(),
		explainStorage("sqlite://q.db", "", storage.ErrUnavailable).Error(),
		explainStorage(url, "", storage.ErrUnavailable).Error(),
		explainStorage(url, serveSchemaHint(url, storage.ErrNoSchema), storage.ErrNoSchema).Error(),
		waitingForDatabase,
		newer.Error(),
		other.Error(),
		explainStorage(url, "", storage.ErrUnsafeDurability).Error(),
	}
	for _, args := range [][]string{{"--listen=:1"}, {"--stroage=x"}, {"--storage"}, {"--max-wait=1h"}, {"--storage=q.db"}} {
		var out, text bytes.Buffer
		require.Equal(t, exitUsage, run(args, nil, &out, &text))
		messages = append(messages, text.String())
	}
	var out, text bytes.Buffer
	require.Equal(t, exitUsage, run(nil, []string{"QUEUEBOX_STROAGE=x"}, &out, &text))
	messages = append(messages, text.String())

	_, table, _ := strings.Cut(string(page), "| Message | What to do |")
	table, _, _ = strings.Cut(table, "\n\n")
	rows := regexp.MustCompile("(?m)^\\| `([^`]+)` \\|").FindAllStringSubmatch(table, -1)
	require.Len(t, rows, 13, "add the new row's error to this test")
	for _, row := range rows {
		parts := strings.Split(row[1], "…")
		for i := range parts {
			parts[i] = regexp.QuoteMeta(strings.TrimSpace(parts[i]))
		}
		pattern := regexp.MustCompile(strings.Join(parts, ".*"))
		require.True(t, slices.ContainsFunc(messages, pattern.MatchString), "no error matches %q", row[1])
	}
}

func TestCommand_ListenErrorsHaveRemedy(t *testing.T) {
	require.ErrorContains(t, explainListen("listen", "127.0.0.1:80", syscall.EACCES), "choose a port above 1023 with --listen")
	require.ErrorContains(t, explainListen("metrics-listen", "127.0.0.1:1", syscall.EADDRINUSE), "choose another --metrics-listen")
	other := errors.New("no such host")
	require.ErrorIs(t, explainListen("listen", "nowhere:1", other), other)
}

func TestCommand_PrintErrorJoinsLines(t *testing.T) {
	var stderr bytes.Buffer
	require.Equal(t, 1, printError(&stderr, errors.New("connect:\n\tfirst\r\n\tsecond"), 1))
	require.Equal(t, "queuebox-server: connect: first second\n", stderr.String())
}

func TestBanner(t *testing.T) {
	b := &banner{
		version:      "v1.2.3",
		storage:      "postgres://u:***@db/q",
		capabilities: storage.Capabilities{Name: "postgres", Version: "17.2", Durability: "survives a crash of the machine"},
		grpc:         "127.0.0.1:7420",
		http:         "127.0.0.1:7422",
		console:      true,
		metrics:      "127.0.0.1:7421",
		settings:     []config.Setting{{Name: "listen", Value: "127.0.0.1:7420", Source: config.FromFlag}, {Name: "max-wait", Value: "3s", Source: config.FromEnv}},
	}
	var text bytes.Buffer
	require.NoError(t, b.write(&text, slog.New(slog.DiscardHandler), "text"))
	require.Equal(t, `QueueBox v1.2.3
  storage     postgres://u:***@db/q
  database    postgres 17.2
  durability  survives a crash of the machine
  gRPC        127.0.0.1:7420  (plaintext, loopback only)
  HTTP        http://127.0.0.1:7422/  (console and JSON API)
  metrics     http://127.0.0.1:7421/metrics, /livez, /readyz
  settings    max-wait=3s (environment)
  try         grpcurl -plaintext -d '{"queue":"hello","payload":"aGVsbG8="}' 127.0.0.1:7420 queuebox.v1.ProducerService/Enqueue
`, text.String())

	b.security.Insecure, b.metrics, b.settings = true, "", nil
	text.Reset()
	require.NoError(t, b.write(&text, slog.New(slog.DiscardHandler), "text"))
	require.Contains(t, text.String(), "NO authentication")
	require.Contains(t, text.String(), "metrics     off\n")
	require.NotContains(t, text.String(), "settings")

	var record bytes.Buffer
	logger := newLogger(&record, config.LogOptions{LogLevel: "info", LogFormat: "json"})
	require.NoError(t, b.write(failingWriter{}, logger, "json"), "JSON logging must not print the text banner")
	var fields map[string]any
	require.NoError(t, json.Unmarshal(record.Bytes(), &fields))
	require.Equal(t, "started", fields["msg"])
	require.Equal(t, "postgres://u:***@db/q", fields["storage"])
}

type failingWriter struct{}

func (failingWriter) Write([]byte) (int, error) { return 0, io.ErrClosedPipe }

// The flag defaults must match server.DefaultConfig, which embedding programs use.
func TestCommand_FlagDefaultsMatchServerDefaults(t *testing.T) {
	var c serveCmd
	parser, err := kong.New(&c, ops.Limits())
	require.NoError(t, err)
	_, err = parser.Parse(nil)
	require.NoError(t, err)
	want := server.DefaultConfig()
	got := c.serverConfig(nil, want.Logger)
	require.NotNil(t, got.Registry)
	got.Registry, got.Version, got.AuditLogger = want.Registry, want.Version, nil
	require.Equal(t, want, got)
}

func TestLogLevel(t *testing.T) {
	var text bytes.Buffer
	logger := newLogger(&text, config.LogOptions{LogLevel: "warn", LogFormat: "text"})
	logger.Info("quiet")
	logger.Warn("loud")
	require.NotContains(t, text.String(), "quiet")
	require.Contains(t, text.String(), "loud")
	new(serveCmd).serverConfig(nil, logger).AuditLogger.Info("audit")
	require.Contains(t, text.String(), "audit", "the audit log ignores the level")
}

func TestCommand_BannerPrintsIPv4ForWildcard(t *testing.T) {
	require.Equal(t, "127.0.0.1:7422", reachable("[::]:7422"))
	require.Equal(t, "[::1]:7422", reachable("[::1]:7422"))
}
