package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/report"
)

const pgBoss = "pg-boss"

// sdksCmd holds the flags of the sdks command.
type sdksCmd struct {
	Workers      []string `help:"Workers to measure (default all): ${enum}." enum:"go,java,typescript,pg-boss,python,python-asyncio" default:"go,java,typescript,pg-boss,python,python-asyncio" placeholder:"NAME"`
	Backlog      int      `help:"Number of messages per worker and round." default:"100000"`
	Rounds       int      `help:"Number of rounds after the warm-up round." default:"5"`
	Concurrency  int      `help:"Number of messages that a worker handles at a time." default:"256"`
	PgBossLoops  int      `help:"Number of pg-boss polling loops. Each fetches batches of --concurrency jobs." default:"2"`
	ServerBinary string   `help:"Server to measure, instead of one built from this clone." placeholder:"PATH"`
}

func (c *sdksCmd) Validate() error {
	if c.Backlog < 2 || min(c.Rounds, c.Concurrency, c.PgBossLoops) < 1 {
		return errors.New("--backlog must be at least 2; --rounds, --concurrency and --pg-boss-loops must be at least 1")
	}
	return nil
}

func (c *sdksCmd) Run(ctx context.Context) error {
	source, err := sourceDir("")
	if err != nil {
		return err
	}
	s, err := openSession(ctx, c.ServerBinary, source, os.Stderr)
	if err != nil {
		return err
	}
	defer s.close()
	// Installing pg-boss also installs a pinned Node.js. Do it before building the workers, so that
	// the TypeScript worker runs on the same Node.js version as pg-boss.
	if slices.Contains(c.Workers, pgBoss) {
		if err := s.node.install(ctx); err != nil {
			return err
		}
	}
	var workers []*sdkWorker
	results := make([]report.Contender, len(c.Workers))
	for i, name := range c.Workers {
		s.logf("building the %s worker", name)
		command, err := c.build(ctx, s, source, name)
		if err != nil {
			return err
		}
		w := &sdkWorker{session: s, name: name, backlog: c.Backlog}
		defer w.stop()
		if err := w.start(ctx, append(command, strconv.Itoa(c.Concurrency), strconv.Itoa(c.Backlog))); err != nil {
			return fmt.Errorf("%s: %w", name, err)
		}
		workers, results[i].Name = append(workers, w), name
	}
	s.logf("round 0 is the warm-up; each round has %d messages per worker", c.Backlog)
	for round := range c.Rounds + 1 {
		for position := range workers {
			i := turn(position, round, len(workers))
			w, err := workers[i].round(ctx, round)
			if err != nil {
				return fmt.Errorf("%s: %w", c.Workers[i], err)
			}
			results[i].Windows = append(results[i].Windows, *w)
			s.logf("  round %d of %d  %-15s %7s messages/s  %4.0f MiB resident", round, c.Rounds, c.Workers[i], report.Number(w.Rate(), 0), w.Resident/(1<<20))
		}
	}
	_, err = fmt.Fprintf(os.Stdout, "\nRevision `%s`, %s, PostgreSQL %s, concurrency %d.\nEach worker completed %d messages after a warm-up of %d. Rates and CPU times are medians of the rounds.\n\n%s",
		s.revision, s.machine, s.postgres.Version, c.Concurrency, c.Rounds*c.Backlog, c.Backlog, report.SDKTables(results))
	return err
}

// build installs the named worker's SDK, compiles the worker and returns its command line.
func (c *sdksCmd) build(ctx context.Context, s *session, source, name string) ([]string, error) {
	programs := filepath.Join(source, "bench/cmd/queuebox-bench/workers")
	switch name {
	case pgBoss:
		return []string{s.node.node(), "--expose-gc", filepath.Join(s.node.dir, "pgboss-worker.mjs"), strconv.Itoa(c.PgBossLoops)}, nil
	case "go":
		binary := filepath.Join(s.dir, "noop")
		return []string{binary}, execute(ctx, "go", "build", "-C", programs, "-o", binary, ".")
	}
	lang, _, _ := strings.Cut(name, "-")
	sdk := filepath.Join(source, ".tools/sdk", lang)
	if err := execute(ctx, filepath.Join(source, "scripts/install-sdk"), lang, sdk); err != nil {
		return nil, err
	}
	switch lang {
	case "java":
		classpath := sdk + "/lib/*:" + s.dir
		return []string{"java", "-Xmx256m", "-cp", classpath, "Noop"}, execute(ctx, "javac", "-cp", classpath, "-d", s.dir, programs+"/Noop.java")
	case "typescript":
		// Copy the script into the SDK directory, because Node.js resolves imports relative to the
		// script.
		return []string{s.node.node(), "--expose-gc", sdk + "/noop.mjs"}, execute(ctx, "cp", programs+"/noop.mjs", sdk)
	default:
		return []string{sdk + "/venv/bin/python", programs + "/noop.py", name}, nil
	}
}

// execute runs a program. If the program fails, the error includes its output.
func execute(ctx context.Context, program string, args ...string) error {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Cancel = func() error { return cmd.Process.Signal(syscall.SIGTERM) } // unlike SIGKILL, lets the program clean up
	if out, err := cmd.CombinedOutput(); err != nil {
		return fmt.Errorf("%s: %w\n%s", cmd, err, out)
	}
	return nil
}
