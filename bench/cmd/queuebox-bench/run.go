package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/host"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/report"
)

// runCmd holds the flags of the run command.
type runCmd struct {
	Measures   []string      `help:"Measures to run (default all): production, production-latency, pool-4, pool-16, pool-64, pool-256, transactions, transactions-latency, throughput, payload-4k, ordering." placeholder:"NAME"`
	Contenders []string      `help:"Run only the contenders whose names start with one of these prefixes." placeholder:"PREFIX"`
	Window     time.Duration `help:"Length of each measurement window (default 3s; 10s for a small team; 60s in the production profile)." placeholder:"DURATION"`
	Warmup     time.Duration `help:"Unmeasured warm-up before each window (default 1s; 2s for a small team and in the production profile)." placeholder:"DURATION"`
	Rounds     int           `help:"Number of windows per contender." default:"3"`
	Backlog    int           `help:"Number of messages enqueued before the first window." default:"100000"`
	Quick      bool          `help:"Run a short smoke test. Its figures are not meaningful."`

	ServerBinary string `help:"Server to measure, instead of one built from --source." placeholder:"PATH"`
	Source       string `help:"Clone to build the server from (default: the current one)." placeholder:"DIR"`

	Profiles string `help:"Directory in which to save the CPU profiles and most expensive statements of each contender's last window." type:"existingdir" placeholder:"DIR"`

	JSON string `help:"JSON report to update. Measures that are not run are kept." default:"queuebox-bench.json" placeholder:"PATH"`
}

// reportCmd prints a saved report.
type reportCmd struct {
	JSON string `arg:"" type:"existingfile" help:"JSON report to print."`
}

func (c *reportCmd) Run() error {
	r, err := report.Load(c.JSON)
	if err != nil {
		return err
	}
	return r.Table(os.Stdout)
}

// smoke applies the settings of --quick.
func (c *runCmd) smoke() {
	c.Window = time.Second
	c.Warmup = time.Second
	c.Rounds = 1
	c.Backlog = 2000
	// A smoke test must not overwrite real results.
	if _, err := os.Stat(c.JSON); err == nil {
		c.JSON = ""
	}
}

func (c *runCmd) Run(ctx context.Context) error {
	if c.Quick {
		c.smoke()
	}
	if c.Rounds < 1 {
		return errors.New("--rounds must be positive")
	}

	plan, err := c.plan()
	if err != nil {
		return err
	}
	r, err := report.Load(c.JSON)
	if err != nil {
		return err
	}

	s, err := openSession(ctx, c.ServerBinary, c.Source, os.Stderr)
	if err != nil {
		return err
	}
	s.node.offline = c.Quick
	s.profiles = c.Profiles
	defer s.close()

	for _, m := range plan {
		taken, err := c.withDefaults(&m).take(ctx, s, &m)
		if err != nil {
			return fmt.Errorf("%s: %w", m.name, err)
		}

		// Save the report after each scenario, in case the run is interrupted.
		r.Put(*taken, order())
		if c.JSON == "" {
			continue
		}
		if err := r.Save(c.JSON); err != nil {
			return err
		}
	}

	if c.Quick {
		s.logf("smoke test finished; its figures are not meaningful")
	}
	return errors.Join(r.Table(os.Stdout), errors.Join(s.failures...))
}

// withDefaults returns a copy of c in which the timing flags that were not given have m's defaults.
func (c *runCmd) withDefaults(m *measure) *runCmd {
	window := 3 * time.Second
	warmup := time.Second
	if m.profile != nil {
		window = time.Minute
		warmup = 2 * time.Second
		if m.profile.SmallTeam() {
			window = 10 * time.Second
		}
	}
	out := *c
	if c.Quick && m.profile != nil {
		// The production workload spends an extra second waiting for its last retry. To keep
		// --quick fast, shorten the warm-up and the measurement.
		out.Window = c.Window / 4
		out.Warmup = c.Warmup / 4
		return &out
	}
	out.Window = cmp.Or(c.Window, window)
	out.Warmup = cmp.Or(c.Warmup, warmup)
	return &out
}

func order() []string {
	all := measures()
	names := make([]string, 0, len(all))
	for _, m := range all {
		names = append(names, m.name)
	}
	return names
}

// commandLine returns the command line for the report, without machine-specific paths.
func commandLine() string {
	line := []string{"queuebox-bench"}
	for _, a := range os.Args[1:] {
		if !strings.ContainsRune(a, filepath.Separator) {
			line = append(line, a)
		}
	}
	return strings.Join(line, " ")
}

// plan returns the benchmark scenarios that the flags select, each with only the selected queue
// configurations.
func (c *runCmd) plan() ([]measure, error) {
	for _, name := range c.Measures {
		if !slices.Contains(order(), name) {
			return nil, fmt.Errorf("unknown measure %q; choose from %s", name, strings.Join(order(), ", "))
		}
	}
	var out []measure
	for _, m := range measures() {
		if len(c.Measures) > 0 && !slices.Contains(c.Measures, m.name) {
			continue
		}
		m.contenders = slices.DeleteFunc(m.contenders, func(x contender) bool {
			return (c.Quick && !x.quick) || (len(c.Contenders) > 0 && !slices.ContainsFunc(c.Contenders, func(p string) bool { return strings.HasPrefix(x.name, p) }))
		})
		if len(m.contenders) > 0 {
			out = append(out, m)
		}
	}
	if len(out) == 0 {
		return nil, errors.New("no contender matches the selection; check --contenders and --measures")
	}
	return out, nil
}

// running holds a contender's state while a benchmark scenario runs.
type running struct {
	contender

	system   system
	instance instance
	command  []string
	result   *report.Contender
}

// take runs benchmark scenario m. It prepares all contenders and then measures each of them once
// per round.
func (c *runCmd) take(ctx context.Context, s *session, m *measure) (*report.Measure, error) {
	s.logf("%s: %d contenders, %d rounds of %s", m.title, len(m.contenders), c.Rounds, c.Window)

	overrides := host.PostponedCheckpoints()
	bodies := drive.Bodies
	if m.profile != nil {
		overrides, bodies = nil, drive.OrderBodies
		if m.profile.SmallTeam() {
			bodies = "JSON"
		}
	}
	if err := s.postgres.Override(ctx, overrides); err != nil {
		return nil, err
	}

	out := &report.Measure{
		Name: m.name, Title: m.title, Taken: time.Now().UTC().Truncate(time.Second),
		Revision: s.revision, Machine: s.machine, Postgres: s.postgres.Version, Settings: append(host.Settings(), overrides...),
		Window: c.Window.Seconds(), Rounds: c.Rounds, Payload: m.payload, Backlog: c.backlogFor(m),
		Bodies: bodies, Workload: m.workload, Command: commandLine(), Warmup: c.Warmup.Seconds(), Quick: c.Quick,
	}

	out.Contenders = make([]report.Contender, len(m.contenders))
	all := make([]*running, 0, len(m.contenders))
	systems := s.systems()
	for i, x := range m.contenders {
		result := &out.Contenders[i]
		result.Name = x.name
		result.Title = x.title
		result.Settings = x.settings
		r := &running{contender: x, system: systems[x.system], result: result}
		if r.system == nil {
			return nil, fmt.Errorf("%s has no system %q", x.name, x.system)
		}
		r.instance.database = strings.ReplaceAll(m.name+"_"+x.name, "-", "_")

		if err := r.system.missing(ctx); err != nil {
			s.skip(r, err.Error())
			continue
		}
		result.Version = r.system.version(ctx)
		r.command = s.command(r.system)

		if m.profile != nil { // c.once prepares a new database every round
			all = append(all, r)
			continue
		}
		if err := c.prepare(ctx, s, m, r); err != nil {
			if err := s.fail(ctx, r, err); err != nil {
				return nil, err
			}
		}
		all = append(all, r)
	}

	for round := range c.Rounds {
		for i := range all {
			r := all[turn(i, round, len(all))]
			if r.result.Skipped != "" {
				continue
			}
			if err := c.once(ctx, s, m, r, round+1); err != nil {
				if err := s.fail(ctx, r, err); err != nil {
					return nil, err
				}
			}
		}
	}

	return out, nil
}

// turn returns the index of the configuration to measure at step i of a round with n
// configurations. Odd rounds run in reverse order. With a fixed order, the autovacuum work that one
// configuration leaves behind would always slow down the same successor.
func turn(i, round, n int) int {
	if round%2 == 1 {
		return n - 1 - i
	}
	return i
}

// skip records and prints why a contender cannot run.
func (s *session) skip(r *running, reason string) {
	r.result.Skipped = reason
	s.logf("  SKIPPED %s: %s", r.title, reason)
}

// fail excludes r from further measurements and saves err to be reported at the end. It returns nil
// so that the benchmark continues. If ctx is done, fail returns the error instead of saving it.
func (s *session) fail(ctx context.Context, r *running, err error) error {
	err = fmt.Errorf("%s: %w", r.title, err)
	if ctx.Err() != nil {
		return err
	}
	s.failures = append(s.failures, err)
	s.logf("  FAILED %v", err)
	r.result.Skipped = "it failed: " + err.Error()
	r.result.Windows = nil
	return nil
}

// prepare creates the database and schema and enqueues the backlog.
func (c *runCmd) prepare(ctx context.Context, s *session, m *measure, r *running) error {
	if err := r.system.prepare(ctx, &r.instance); err != nil {
		return err
	}
	backlog := c.backlogFor(m)
	if backlog == 0 {
		return nil
	}
	s.logf("  %s: filling %d messages", r.title, backlog)
	spec := c.spec(s, m, r)
	spec.Do = drive.Fill
	spec.Count = backlog
	_, err := c.runClient(ctx, s, spec, r)
	return err
}

// backlogFor returns the number of messages to enqueue before scenario m starts.
func (c *runCmd) backlogFor(m *measure) int {
	if m.profile != nil {
		return 0
	}
	if m.backlog > 0 {
		return min(m.backlog, c.Backlog)
	}
	return c.Backlog
}

func (c *runCmd) spec(s *session, m *measure, r *running) drive.Spec {
	return drive.Spec{
		Load: r.load, Do: drive.Cycle, Queue: "bench", Payload: m.payload, Keys: r.keys, Rate: r.rate,
		Warmup: c.Warmup, Window: c.Window, Database: s.databaseURL(&r.instance),
	}
}

// runClient starts r's queue server, runs one load generator process against it and stops the
// server.
func (c *runCmd) runClient(ctx context.Context, s *session, spec drive.Spec, r *running) (*report.Window, error) {
	defer r.system.stop(&r.instance) // start can fail after it has started a process
	if err := r.system.start(ctx, &r.instance); err != nil {
		return nil, err
	}
	spec.Server = r.instance.address
	return s.window(ctx, r.command, spec, &r.instance)
}

// once measures contender r for one round and appends the result to r.result.
func (c *runCmd) once(ctx context.Context, s *session, m *measure, r *running, round int) error {
	var (
		w   *report.Window
		err error
	)
	if m.profile != nil {
		err = s.deploy(ctx, r, *m.profile, func(profile *drive.Profile) (err error) {
			spec := c.spec(s, m, r)
			spec.Profile = profile
			w, err = s.runProduction(ctx, r, spec)
			return err
		})
	} else {
		w, err = c.runClient(ctx, s, c.spec(s, m, r), r)
	}
	if err != nil {
		return err
	}
	if w == nil {
		return errors.New("the client exited without a result")
	}
	w.Round = round
	r.result.Windows = append(r.result.Windows, *w)
	s.logf("  round %d  %-48s %10s messages/s", round, r.title, report.Number(w.Rate(), 0))
	return nil
}
