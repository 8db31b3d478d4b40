package main

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"time"

	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/drive"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/host"
	"github.com/queuebox/queuebox/bench/cmd/queuebox-bench/report"
	"github.com/queuebox/queuebox/bench/internal/procfs"
)

const (
	// productionDelay is the network latency that a proxy simulates in front of PostgreSQL. The
	// loopback interface and the proxy's own work bring the round trip to about 1 ms.
	productionDelay = 800 * time.Microsecond
	// productionRate is the number of messages per second in the "production-latency" scenario.
	// Even the slowest of the compared queues sustains this rate on two cores.
	productionRate    = 100
	productionPayload = 2048

	queueboxTotals = "SELECT count(*), count(*) FILTER (WHERE attempt > 1) FROM queuebox.completed"
	riverTotals    = "SELECT count(*), count(*) FILTER (WHERE attempt > 1) FROM river_job WHERE state = 'completed'"
)

func productionProfile() *drive.Profile {
	p := &drive.Profile{
		Instances: 2, Handlers: 100, Producers: 128, Backlog: 2000,
		FailOneIn: 20, RetryDelay: time.Second, // pg-boss accepts retry delays only in whole seconds
		Orders: drive.Orders(productionPayload),
	}
	for i := range 20 {
		p.Queues = append(p.Queues, fmt.Sprint("orders-", i))
	}
	return p
}

// productionMeasure returns the benchmark scenario that runs the production workload at rate
// messages per second. If rate is zero, the scenario measures the highest sustained throughput.
func productionMeasure(name, title string, rate int) measure {
	p := productionProfile()
	load := fmt.Sprintf("%d producers enqueue in a closed loop and pause while %d messages await their first attempt.", p.Producers, p.Backlog)
	riverFetch, bossFetch := "FetchCooldown 100 ms (the default)", "polling every 0.5 s (the minimum)"
	if rate > 0 {
		load = fmt.Sprintf("Producers enqueue %d messages/s in an open loop.", rate)
		riverFetch, bossFetch = "FetchCooldown 1 ms (the minimum)", "LISTEN/NOTIFY on"
	}

	return measure{
		name: name, title: title, payload: productionPayload, profile: p,
		workload: fmt.Sprintf("One process runs %d application instances. Each instance enqueues to and consumes %d queues, with up to %d messages in progress per queue. "+
			"Every message is enqueued singly with a random idempotency key. One in %d fails once and is retried after %s. %s "+
			"Each window starts on a new database after a checkpoint, with PostgreSQL's default checkpoint settings. "+
			"The benchmark computes messages/s by counting the completed messages in the database. After each window, it drains the queues and checks that the database holds one completed message per enqueued key. "+
			"A proxy in front of PostgreSQL simulates network latency. The table shows the proxy's CPU time separately.",
			p.Instances, len(p.Queues), p.Handlers, p.FailOneIn, p.RetryDelay, load),
		contenders: []contender{
			{
				name: "queuebox", title: "QueueBox Go Worker", system: "queuebox", load: "queuebox", rate: rate, quick: true,
				settings: "one replica per instance; typed queues with the JSON codec; default client and server settings",
				totals:   queueboxTotals,
			},
			{
				name: "queuebox-tls", title: "QueueBox Go Worker, TLS and a token", system: "queuebox", load: "queuebox", rate: rate, secure: true, quick: rate == 0,
				settings: "as above, with TLS between clients and replicas, and one token with the roles producer and worker",
				totals:   queueboxTotals,
			},
			{
				name: "river", title: "River", system: "river", load: "river", rate: rate, quick: rate == 0,
				settings: "Insert, unique by queue and key; pool of 20 per instance; " + riverFetch,
				totals:   riverTotals,
			},
			{
				name: "pg-boss", title: "pg-boss", system: "pgboss-production", load: "pg-boss", rate: rate, quick: rate == 0,
				settings: "send with the key as job id; pool of 20 per instance; work with batchSize 100, burstWhenBatchFull and perJobResults; " + bossFetch,
				totals:   "SELECT count(*), count(*) FILTER (WHERE retry_count > 0) FROM pgboss.job WHERE state = 'completed' AND name LIKE 'orders-%'",
			},
			{
				name: "bullmq", title: "BullMQ on PostgreSQL", system: "bullmq-production", load: "bullmq", rate: rate, quick: rate == 0,
				settings: "add with the key as job id; per instance, a pool of 10 for producers and one of 10 for workers, plus a LISTEN connection per worker; concurrency 5",
				totals:   "SELECT count(*), count(*) FILTER (WHERE attempts_made > 1) FROM bullmq.job WHERE state = 'completed'",
			},
		},
	}
}

// deploy gives r a new database, its replicas and any proxy, and calls use with a copy of profile
// that names the replicas. It drops the database afterwards, so that vacuuming its tables cannot slow down
// the next queue under test.
func (s *session) deploy(ctx context.Context, r *running, profile drive.Profile, use func(*drive.Profile) error) error {
	i := &r.instance
	if err := r.system.prepare(ctx, i); err != nil {
		return err
	}
	defer func() { _ = s.postgres.Exec(ctx, "postgres", "DROP DATABASE "+i.database+" WITH (FORCE)") }()

	if !profile.SmallTeam() {
		if err := s.startProxy(ctx, i); err != nil {
			return err
		}
		defer i.proxy.Stop(syscall.SIGTERM, 5*time.Second)
	}

	profile.Prefetch = r.prefetch
	if r.secure {
		c, err := s.newCredentials(ctx)
		if err != nil {
			return err
		}
		i.credentials = c
		profile.CAFile = c.certFile
		profile.TokenFile = c.tokenFile
	}

	i.replicas = make([]instance, profile.Instances)
	for n := range i.replicas {
		replica := &i.replicas[n]
		replica.database = i.database
		replica.proxyAddress = i.proxyAddress
		replica.credentials = i.credentials
		replica.retention = profile.Retention
		defer r.system.stop(replica)
		if err := r.system.start(ctx, replica); err != nil {
			return err
		}
		profile.Servers = append(profile.Servers, replica.address)
	}

	return use(&profile)
}

// runProduction runs the production workload on r, which must be deployed, for one measurement window.
func (s *session) runProduction(ctx context.Context, r *running, spec drive.Spec) (*report.Window, error) {
	i := &r.instance
	i.totals = r.totals
	roundTrip, err := host.RoundTrip(ctx, s.databaseURL(i))
	if err != nil {
		return nil, err
	}
	if err := s.postgres.Exec(ctx, "postgres", "CHECKPOINT"); err != nil {
		return nil, err
	}
	w, err := s.window(ctx, r.command, spec, i)
	if err != nil {
		return nil, err
	}
	if w == nil || w.Verified.Messages == 0 {
		return nil, errors.New("the client exited before its messages were verified")
	}
	w.RoundTrip = roundTrip.Seconds()
	for _, replica := range i.replicas {
		// Ignore errors. PeakResident fails if the queue under test has no server process or the
		// operating system has no /proc.
		if peak, err := procfs.PeakResident(replica.serverID()); err == nil {
			w.ServerPeak = max(w.ServerPeak, peak)
		}
	}
	return w, nil
}

// startProxy starts the process that adds latency between i and PostgreSQL.
func (s *session) startProxy(ctx context.Context, i *instance) (err error) {
	if i.proxyAddress, err = host.FreeAddress(ctx); err != nil {
		return err
	}
	cmd := exec.Command(s.self, "delay", i.proxyAddress, s.postgres.Address(), productionDelay.String())
	// Limit the proxy to one thread, which saves the CPU time that threads spend waking each other.
	cmd.Env = append(os.Environ(), "GOMAXPROCS=1")
	if i.proxy, err = host.Start("delay proxy", cmd); err != nil {
		return err
	}
	if err = i.proxy.WaitUntil(ctx, func(ctx context.Context) bool { return host.Listening(ctx, i.proxyAddress) }); err != nil {
		i.proxy.Stop(syscall.SIGKILL, 0)
	}
	return err
}

// databaseURL returns the URL of i's database, through its proxy if it has one.
func (s *session) databaseURL(i *instance) string {
	url := s.postgres.URL(i.database)
	if i.proxyAddress == "" {
		return url
	}
	return strings.Replace(url, s.postgres.Address(), i.proxyAddress, 1)
}

// completed counts the completed messages in i's database, and those among them that were retried.
// It returns zeros unless i runs the production workload.
func (s *session) completed(ctx context.Context, i *instance) (t drive.Totals, err error) {
	if i.totals != "" {
		err = s.postgres.Query(ctx, i.database, i.totals, &t.Messages, &t.Retried)
	}
	return t, err
}

// verify checks that the numbers of completed and retried messages in i's database equal the totals
// that the load generator reported.
func (s *session) verify(ctx context.Context, i *instance, client drive.Totals) error {
	stored, err := s.completed(ctx, i)
	if err == nil && stored != client {
		err = fmt.Errorf("the client enqueued %d messages and retried %d, but the database has %d completed and %d retried",
			client.Messages, client.Retried, stored.Messages, stored.Retried)
	}
	return err
}
