package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"slices"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/host"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/report"
	"github.com/queuebox/queuebox/bench/internal/procfs"
)

// steadyCmd holds the flags of the steady command.
type steadyCmd struct {
	Contenders  []string      `help:"Systems to run, one after the other." enum:"queuebox,river" default:"queuebox,river"`
	PeakWindow  time.Duration `help:"Length of the measurement of the peak." default:"1m"`
	Share       float64       `help:"Load as a share of the peak." default:"0.7"`
	Rate        int           `help:"Messages per second, instead of --share. Use it to repeat an earlier run's load." placeholder:"N"`
	Duration    time.Duration `help:"Length of the run." default:"40m"`
	Interval    time.Duration `help:"Time between samples." default:"10s"`
	Retention   time.Duration `help:"How long completed messages are kept. QueueBox needs at least 10m." default:"10m"`
	Delayed     int           `help:"Number of delayed messages to enqueue before the run." default:"1000000"`
	SnapshotAt  time.Duration `help:"Time at which the reporting transaction starts." default:"20m"`
	SnapshotFor time.Duration `help:"Length of the reporting transaction." default:"5m"`

	ServerBinary string `help:"Server to measure, instead of one built from --source." placeholder:"PATH"`
	Source       string `help:"Clone to build the server from (default: the current one)." placeholder:"DIR"`

	JSON   string `help:"Report to update. Other systems' runs are kept. The chart has the same name, with the extension .svg." default:"steady.json" placeholder:"PATH"`
	Redraw bool   `help:"Run nothing; draw the chart and print the summary of the saved report."`
}

func (c *steadyCmd) Run(ctx context.Context) error {
	if c.Interval <= 0 || c.Retention <= 0 {
		return errors.New("--interval and --retention must be positive")
	}
	saved, err := report.LoadSteady(c.JSON)
	if err != nil {
		return err
	}
	// Saving now also finds an unwritable path before the run.
	if err := saved.Save(c.JSON); err != nil || c.Redraw {
		return errors.Join(err, saved.Summary(os.Stdout))
	}
	s, err := openSession(ctx, c.ServerBinary, c.Source, os.Stderr)
	if err != nil {
		return err
	}
	defer s.close()
	for _, name := range c.Contenders {
		if err := c.take(ctx, s, name, saved); err != nil {
			return errors.Join(fmt.Errorf("%s: %w", name, err), saved.Summary(os.Stdout))
		}
	}
	return saved.Summary(os.Stdout)
}

// take measures the named contender's peak, and then its steady state on a new database.
func (c *steadyCmd) take(ctx context.Context, s *session, name string, saved *report.Steady) error {
	m := productionMeasure("peak", "Production profile: peak", 0)
	m.contenders = slices.DeleteFunc(m.contenders, func(x contender) bool { return x.name != name })
	peak, err := (&runCmd{Window: c.PeakWindow, Warmup: min(2*time.Second, c.PeakWindow), Rounds: 1}).take(ctx, s, &m)
	if err = errors.Join(err, errors.Join(s.failures...)); err != nil {
		return err
	}

	r := &running{contender: m.contenders[0], instance: instance{database: "steady_" + name}}
	r.system = s.systems()[r.contender.system]
	r.command = s.command(r.system)
	rate := peak.Contenders[0].Windows[0].Rate()
	run := &report.SteadyRun{
		Name: name, PeakRate: rate, Peak: peak, Rate: cmp.Or(c.Rate, max(1, int(c.Share*rate))), Delayed: c.Delayed,
		Duration: c.Duration.Seconds(), Retention: c.Retention.Seconds(), SnapshotAt: c.SnapshotAt.Seconds(), SnapshotFor: c.SnapshotFor.Seconds(),
	}

	m.profile.Retention = c.Retention
	return s.deploy(ctx, r, *m.profile, func(profile *drive.Profile) error {
		s.logf("%s: enqueuing %d delayed messages", r.title, c.Delayed)
		spec := drive.Spec{Load: r.load, Do: drive.Fill, Count: c.Delayed, Database: s.databaseURL(&r.instance), Profile: profile}
		if err := follow(ctx, r.command, spec, 30*time.Minute, func(*host.Process, drive.Event) error { return nil }); err != nil {
			return err
		}

		if err := s.postgres.Exec(ctx, "postgres", "CHECKPOINT"); err != nil {
			return err
		}

		s.logf("%s: %d messages/s for %s", r.title, run.Rate, c.Duration)
		spec.Do = drive.Steady
		spec.Rate = run.Rate
		spec.Window = c.Interval
		return c.watch(ctx, s, r, spec, func(sample *report.Sample) error {
			run.Samples = append(run.Samples, *sample)
			saved.Put(run)
			return saved.Save(c.JSON)
		})
	})
}

// watch runs the load and the reporting transaction, and calls record with each sample.
func (c *steadyCmd) watch(ctx context.Context, s *session, r *running, spec drive.Spec, record func(*report.Sample) error) error {
	reporting, err := pgx.Connect(ctx, s.postgres.URL(r.instance.database)+"&application_name=reporting")
	if err != nil {
		return fmt.Errorf("connect to PostgreSQL: %w", err)
	}
	defer func() { _ = reporting.Close(context.WithoutCancel(ctx)) }()

	var at time.Duration
	held := false
	finished := errors.New("finished")
	err = follow(ctx, r.command, spec, c.Duration+c.Interval+5*time.Minute, func(client *host.Process, e drive.Event) error {
		at += c.Interval
		sample := report.NewSample(at, e)
		if err := s.inspect(ctx, &r.instance, client, sample); err != nil {
			return err
		}
		s.logf("  %6s  %s %s", at, sample, e.Error)
		if err := record(sample); err != nil {
			return err
		}

		if at >= c.Duration {
			return finished
		}

		if hold := at >= c.SnapshotAt && at < c.SnapshotAt+c.SnapshotFor; hold != held {
			held = hold
			sql := "COMMIT"
			if hold {
				sql = "BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY; SELECT count(*) FROM pg_class"
			}
			if _, err := reporting.Exec(ctx, sql); err != nil {
				return fmt.Errorf("reporting transaction: %w", err)
			}
		}
		return nil
	})
	if errors.Is(err, finished) {
		return nil
	}
	return cmp.Or(err, errors.New("the client exited before the run ended"))
}

// sizesQuery reads only catalogs and statistics, so its cost does not grow with the tables.
const sizesQuery = `
	SELECT round(sum(pg_table_size(relid)) / 1e6, 1), round(sum(pg_indexes_size(relid)) / 1e6, 1), sum(n_dead_tup)::bigint,
	       EXISTS (SELECT FROM pg_stat_activity WHERE application_name = 'reporting' AND backend_xmin IS NOT NULL),
	       (SELECT jsonb_object_agg(name, round(pg_table_size(id) / 1e6))
	        FROM (SELECT relid, relname FROM pg_stat_user_tables
	              UNION ALL SELECT indexrelid, indexrelname FROM pg_stat_user_indexes) r (id, name)
	        WHERE pg_table_size(id) >= 1e6)
	FROM pg_stat_user_tables`

// inspect adds the sizes of i's tables and processes to sample. It fails if a replica has exited.
func (s *session) inspect(ctx context.Context, i *instance, client *host.Process, sample *report.Sample) error {
	for _, replica := range i.replicas {
		if replica.process == nil {
			continue
		}
		resident, err := procfs.Resident(replica.process.ID())
		if err != nil {
			replica.process.Stop(syscall.SIGKILL, 0)
			return errors.Join(err, replica.process.Err())
		}
		sample.Server = max(sample.Server, math.Round(resident/1e6))
	}
	resident, err := procfs.Resident(client.ID())
	if err != nil {
		return err
	}
	sample.Client = math.Round(resident / 1e6)
	return s.postgres.Query(ctx, i.database, sizesQuery, &sample.Tables, &sample.Indexes, &sample.DeadRows, &sample.Snapshot, &sample.Relations)
}
