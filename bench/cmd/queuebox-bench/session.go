package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"strings"
	"time"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/host"
)

// session holds the resources shared by all measurements of a benchmark run.
type session struct {
	dir      string
	self     string
	server   string
	revision string
	machine  string
	postgres *host.Postgres
	counters *host.Counters
	progress io.Writer
	begun    time.Time
	node     *nodePeers
	// profiles is the directory for the profiles of each window, or empty.
	profiles string
	// failures holds the error of each queue configuration that failed to run.
	failures []error
}

// openSession starts PostgreSQL and, if server is empty, builds queuebox-server from source. The
// database files and the built binary go in a temporary directory, which session.close removes.
func openSession(ctx context.Context, server, source string, progress io.Writer) (_ *session, err error) {
	s := &session{progress: progress, begun: time.Now(), machine: machine()}
	s.node = &nodePeers{session: s}
	defer func() {
		if err != nil {
			s.close()
		}
	}()

	if s.self, err = os.Executable(); err != nil {
		return nil, fmt.Errorf("locate queuebox-bench executable: %w", err)
	}
	if s.dir, err = os.MkdirTemp("", "queuebox-bench-"); err != nil {
		return nil, fmt.Errorf("temporary directory: %w", err)
	}

	source, err = sourceDir(source)
	if err != nil && server == "" {
		return nil, err
	}
	s.revision = revision(ctx, source)
	s.server = server
	if server == "" {
		s.logf("building the server in %s", source)
		if s.server, err = buildServer(ctx, source, s.dir); err != nil {
			return nil, err
		}
	}

	if s.postgres, err = host.StartPostgres(ctx, s.dir); err != nil {
		return nil, err
	}
	if err = s.postgres.Override(ctx, host.PostponedCheckpoints()); err != nil {
		return nil, err
	}
	s.logf("PostgreSQL %s on %s", s.postgres.Version, s.machine)

	s.counters, err = host.NewCounters(ctx, s.postgres)
	return s, err
}

func (s *session) close() {
	if s.counters != nil {
		s.counters.Close(context.Background())
	}
	if s.postgres != nil {
		s.postgres.Stop()
	}
	if s.dir != "" {
		_ = os.RemoveAll(s.dir)
	}
}

// logf prints a progress message.
func (s *session) logf(format string, args ...any) {
	_, _ = fmt.Fprintf(s.progress, "%5.0fs  "+format+"\n", append([]any{time.Since(s.begun).Seconds()}, args...)...)
}

// sourceDir returns its argument if that is not empty. Otherwise it searches upward from the
// working directory for the repository root.
func sourceDir(named string) (string, error) {
	if named != "" {
		return named, nil
	}
	dir, err := os.Getwd()
	if err != nil {
		return "", fmt.Errorf("working directory: %w", err)
	}
	for ; ; dir = filepath.Dir(dir) {
		text, err := os.ReadFile(filepath.Join(dir, "go.mod"))
		if err == nil && strings.Contains("\n"+string(text), "\nmodule github.com/queuebox/queuebox\n") {
			return dir, nil
		}
		if dir == filepath.Dir(dir) {
			return "", errors.New("not inside a QueueBox clone; pass --source or --server-binary")
		}
	}
}

// revision returns the output of git describe for the directory source. It returns a placeholder if
// source is empty or git fails.
func revision(ctx context.Context, source string) string {
	if source == "" {
		return "of --server-binary"
	}
	out, err := exec.CommandContext(ctx, "git", "-C", source, "describe", "--tags", "--match=v[0-9]*", "--always", "--dirty").Output()
	if err != nil {
		return "unknown"
	}
	return strings.TrimSpace(string(out))
}

// machine describes the CPU and operating system.
func machine() string {
	name := runtime.GOARCH
	if text, err := os.ReadFile("/proc/cpuinfo"); err == nil {
		for line := range strings.Lines(string(text)) {
			if key, value, ok := strings.Cut(line, ":"); ok && strings.TrimSpace(key) == "model name" {
				name = strings.TrimSpace(value)
				break
			}
		}
	}
	return fmt.Sprintf("%d cores, %s, %s", runtime.NumCPU(), name, runtime.GOOS)
}

// moduleVersion returns the name and version of a linked module.
func moduleVersion(path string) string {
	name := path[strings.LastIndexByte(path, '/')+1:]
	info, ok := debug.ReadBuildInfo()
	if !ok {
		return name
	}
	for _, m := range info.Deps {
		if m.Path == path {
			return name + " " + m.Version
		}
	}
	return name
}

// command returns the command line of a system's load generator. The caller must append a
// JSON-encoded drive.Spec as the last argument.
func (s *session) command(of system) []string {
	if f, ok := of.(external); ok {
		return f.command()
	}
	return []string{s.self, "drive"}
}
