package bench

import (
	"cmp"
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	"github.com/queuebox/queuebox/bench/internal/procfs"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
)

const (
	// envBaseline names the environment variable that holds the path of another queuebox-server
	// executable, for BenchmarkBaseline.
	envBaseline = "QUEUEBOX_BENCH_BASELINE"
	// envHeldDuration names the environment variable that sets the length of BenchmarkOldSnapshot.
	envHeldDuration = "QUEUEBOX_BENCH_HELD"
	// windowLength is how long one workload runs before the other takes its turn.
	windowLength = time.Second
)

// workload describes callers that each enqueue, claim and complete batches in a closed loop.
type workload struct {
	batch, callers int
	// Callers are spread evenly over the queues and replicas. Zero means one.
	queues, replicas int
	// payloadBytes is the size of a random payload. Zero selects the package's payload.
	payloadBytes int
	// keys adds idempotency keys and claim ids.
	keys bool
	// ordered adds ordering keys, and enqueueOnly leaves out the claims and completions.
	ordered, enqueueOnly bool
	// groups, if nonzero, spreads the messages over that many groups, each limited to perGroup.
	groups   int
	perGroup int32
	// batchKey, if set, makes every message a member of that batch, for which a callback waits.
	batchKey string
	// backlog is the number of messages that always wait in the first queue, a multiple of 1,000.
	backlog int
	// maxInFlight, if nonzero, is the in-flight limit of every queue.
	maxInFlight int32
	// engine and binary, if set, override the benchmark's engine and server executable.
	engine, binary string
	// rawSQL replaces QueueBox with rawCycler.
	rawSQL bool
}

// comparison is a workload and the reference that its throughput is divided by.
type comparison struct {
	name                string
	engines             []string
	measured, reference workload
}

func comparisons() []comparison {
	const sqlite, postgres, mysql = e2e.EngineSQLite, e2e.EnginePostgres, e2e.EngineMySQL
	unary, hundreds := workload{batch: 1, callers: 128}, workload{batch: 100, callers: 8}
	backlogged := workload{batch: 100, callers: 8, replicas: 2, backlog: 100_000}
	oneBatch := backlogged
	oneBatch.batchKey = "batch"
	// Eight callers never wait for a slot, so only the cost of a member differs.
	fewSlots := workload{batch: 1, callers: 8, groups: 1, perGroup: 8, backlog: 10_000}
	manySlots := fewSlots
	manySlots.perGroup = 2000
	return []comparison{
		{"ordered", []string{postgres}, workload{batch: 100, callers: 8, ordered: true}, hundreds},
		{"grouped", []string{postgres}, workload{batch: 100, callers: 8, groups: 1000, perGroup: 8}, hundreds},
		{"batch", []string{postgres}, oneBatch, backlogged},
		{"slots", []string{postgres}, manySlots, fewSlots},
		{"keys", []string{postgres, sqlite}, workload{batch: 100, callers: 8, keys: true}, hundreds},
		{"queues", []string{postgres, mysql}, workload{batch: 1, callers: 128, queues: 128}, unary},
		{"replicas", []string{postgres, mysql}, workload{batch: 1, callers: 128, replicas: 3}, unary},
		{"limit", []string{postgres}, workload{batch: 100, callers: 8, maxInFlight: 10_000}, hundreds},
		{"thousands", []string{mysql}, workload{batch: 1000, callers: 4}, workload{batch: 1000, callers: 4, engine: postgres}},
		{
			"payload",
			[]string{postgres},
			workload{batch: 100, callers: 8, payloadBytes: 8 << 10},
			workload{batch: 100, callers: 8, payloadBytes: 8 << 10, rawSQL: true},
		},
	}
}

// BenchmarkShapes measures what each kind of key, many queues, replicas, limits and large payloads
// cost. An iteration is one window of the workload and one of its reference. Use -benchtime 10x.
func BenchmarkShapes(b *testing.B) {
	for _, c := range comparisons() {
		for _, engine := range c.engines {
			b.Run(fmt.Sprintf("shape=%s/engine=%s", c.name, engine), func(b *testing.B) {
				compare(b, engine, c.measured, c.reference)
			})
		}
	}
}

// BenchmarkBaseline compares this commit with the server in QUEUEBOX_BENCH_BASELINE, on the
// workloads of BenchmarkCycle and BenchmarkShapes, and on enqueues with ordering keys.
func BenchmarkBaseline(b *testing.B) {
	binary := os.Getenv(envBaseline)
	if binary == "" {
		b.Skipf("set %s to the path of another queuebox-server", envBaseline)
	}
	run := func(name string, w workload, engines ...string) {
		old := w
		old.binary = binary
		for _, engine := range engines {
			b.Run(fmt.Sprintf("shape=%s/engine=%s", name, engine), func(b *testing.B) { compare(b, engine, w, old) })
		}
	}
	for _, s := range shapes {
		run(fmt.Sprintf("%dx%d", s.batch, s.callers), workload{batch: s.batch, callers: s.callers},
			e2e.EngineSQLite, e2e.EnginePostgres, e2e.EngineMySQL)
	}
	for _, callers := range []int{1, 64} {
		run(fmt.Sprintf("ordered-enqueue-1x%d", callers), workload{batch: 1, callers: callers, ordered: true, enqueueOnly: true},
			e2e.EnginePostgres, e2e.EngineMySQL)
	}
	for _, c := range comparisons() {
		run(c.name, c.measured, c.engines...)
	}
}

// compare runs two workloads in alternating windows, each on its own database. It reports the
// median, lowest and highest ratio of their throughput. On PostgreSQL, it measures WAL in one more
// window, whose most expensive statements it logs with -v.
func compare(b *testing.B, engine string, measured, reference workload) {
	b.Helper()
	loads := []workload{measured, reference}
	var dbs [2]*e2e.Database
	var callers [2][]cycler
	var servers [2][]*e2e.Server
	for i, w := range loads {
		dbs[i] = e2e.EngineNamed(cmp.Or(w.engine, engine)).NewUnmigrated(b)
		callers[i], servers[i] = w.start(b, dbs[i])
		runWindow(b, callers[i], w.batch, windowLength) // warm up
	}
	var rates [2][]float64
	var ratios []float64
	for order := []int{0, 1}; b.Loop(); slices.Reverse(order) {
		for _, i := range order {
			rates[i] = append(rates[i], runWindow(b, callers[i], loads[i].batch, windowLength).rate)
		}
		ratios = append(ratios, rates[0][len(ratios)]/rates[1][len(ratios)])
	}
	for i, db := range dbs {
		if db.Name != e2e.EnginePostgres {
			continue
		}
		var w window
		before := walPosition(b, db)
		profile := profileStatements(b, db, func() { w = runWindow(b, callers[i], loads[i].batch, windowLength) })
		b.ReportMetric((walPosition(b, db)-before)/float64(w.messages), []string{"wal-B/msg", "reference-wal-B/msg"}[i])
		if testing.Verbose() {
			b.Logf("%+v, %.0f messages/s:\n%s", loads[i], w.rate, strings.Join(profile, "\n"))
		}
	}
	reportPeakMemory(b, servers[0])
	b.ReportMetric(median(ratios), "ratio")
	b.ReportMetric(slices.Min(ratios), "ratio-min")
	b.ReportMetric(slices.Max(ratios), "ratio-max")
	b.ReportMetric(median(rates[0]), "msg/s")
	b.ReportMetric(median(rates[1]), "reference-msg/s")
	b.ReportMetric(0, "ns/op")
}

// reportPeakMemory reports the highest resident memory of any replica, where the system tells it.
func reportPeakMemory(b *testing.B, servers []*e2e.Server) {
	b.Helper()
	var highest float64
	for _, s := range servers {
		peak, err := procfs.PeakResident(s.Pid())
		if err != nil {
			return
		}
		highest = max(highest, peak)
	}
	b.ReportMetric(highest/1e6, "peak-MB")
}

func median(v []float64) float64 { return slices.Sorted(slices.Values(v))[len(v)/2] }

// walPosition returns the number of WAL bytes that db's PostgreSQL server has written.
func walPosition(b *testing.B, db *e2e.Database) (bytes float64) {
	b.Helper()
	require.NoError(b, db.Open(b).QueryRowContext(b.Context(), `SELECT (pg_current_wal_lsn() - '0/0')::float8`).Scan(&bytes))
	return bytes
}

// start starts the workload's replicas on db and returns its callers and the replicas.
func (w workload) start(b *testing.B, db *e2e.Database) ([]cycler, []*e2e.Server) {
	b.Helper()
	var body []byte
	if w.payloadBytes > 0 {
		body = make([]byte, w.payloadBytes)
		_, _ = rand.Read(body)
	}
	if w.rawSQL {
		return slices.Repeat([]cycler{newRawCycler(b, db, w.callers, body)}, w.callers), nil
	}
	// The server migrates the database itself, because a baseline may have another schema.
	servers := make([]*e2e.Server, max(w.replicas, 1))
	for i := range servers {
		servers[i] = e2e.Start(b, e2e.Options{Storage: db.URL, Binary: w.binary, Args: []string{"--auto-migrate"}})
	}
	conns := make([]*e2e.Client, 4*len(servers))
	for i := range conns {
		conns[i] = servers[i%len(servers)].Client(b)
	}
	if w.maxInFlight > 0 || w.perGroup > 0 {
		for i := range max(w.queues, 1) {
			_, err := conns[0].Admin.CreateQueue(b.Context(), &queueboxv1.CreateQueueRequest{
				Queue: &queueboxv1.Queue{Queue: fmt.Sprint(queueName, i), MaxInFlight: new(w.maxInFlight), MaxInFlightPerGroup: new(w.perGroup)},
			})
			require.NoError(b, err)
		}
	}
	callers := make([]cycler, w.callers)
	for i := range callers {
		callers[i] = grpcCycler{
			c:           conns[i%len(conns)],
			queue:       fmt.Sprint(queueName, i%max(w.queues, 1)),
			payload:     body,
			keys:        w.keys,
			ordered:     w.ordered,
			groups:      w.groups,
			batchKey:    w.batchKey,
			enqueueOnly: w.enqueueOnly,
		}
	}
	for range w.backlog / 1000 {
		require.NoError(b, callers[0].enqueue(b.Context(), 1000))
	}
	if w.batchKey != "" {
		_, err := conns[0].Enqueue(b.Context(), &queueboxv1.EnqueueRequest{Queue: fmt.Sprint(queueName, 0), AfterBatch: w.batchKey})
		require.NoError(b, err)
	}
	return callers, servers
}

// window is the result of runWindow.
type window struct {
	messages int
	rate     float64       // messages per second
	cycle    time.Duration // median time to enqueue, claim and complete a batch
}

// runWindow makes every caller enqueue, claim and complete batches for the given time.
func runWindow(b *testing.B, callers []cycler, size int, length time.Duration) window {
	b.Helper()
	var cycles timings
	group, ctx := errgroup.WithContext(b.Context())
	began := time.Now()
	for _, c := range callers {
		group.Go(func() (err error) {
			for err == nil && time.Since(began) < length {
				err = cycles.time(func() error { return cycleBatch(ctx, c, size) })
			}
			return err
		})
	}
	require.NoError(b, group.Wait())
	messages := len(cycles.all) * size
	return window{messages, float64(messages) / time.Since(began).Seconds(), e2e.Percentile(cycles.all, 0.5)}
}

func cycleBatch(ctx context.Context, c cycler, size int) error {
	err := c.enqueue(ctx, size)
	if g, ok := c.(grpcCycler); ok && g.enqueueOnly {
		return err
	}
	for left := size; left > 0 && err == nil; {
		var got batch
		if got, err = c.claim(ctx, left); err == nil && got.size() > 0 {
			left -= got.size()
			err = got.complete(ctx)
		}
	}
	return err
}

// BenchmarkIdle counts the PostgreSQL statements of a replica that has one empty queue and no
// callers. After a pause of 31 seconds, an iteration takes 30 seconds.
func BenchmarkIdle(b *testing.B) {
	db := open(b, e2e.EnginePostgres)
	require.NoError(b, cycleBatch(b.Context(), overGRPC(b, db)(0), 1))
	time.Sleep(31 * time.Second) // until the replica no longer lists the caller as a worker
	total, each := e2e.CountStatements(b, db).During(b, func() {
		for b.Loop() {
			time.Sleep(30 * time.Second)
		}
	})
	for _, query := range slices.Sorted(maps.Keys(each)) {
		b.Logf("%5d  %s", each[query], query)
	}
	b.ReportMetric(float64(total)/b.Elapsed().Seconds(), "stmts/s")
	b.ReportMetric(0, "ns/op")
}

// BenchmarkOldSnapshot runs four unary callers while a transaction holds a snapshot, which keeps
// PostgreSQL from removing old row versions. It compares their median cycle time in the last three
// seconds with that in the first three. QUEUEBOX_BENCH_HELD sets the duration (default 30s).
func BenchmarkOldSnapshot(b *testing.B) {
	const sample = 3 * time.Second
	length, err := time.ParseDuration(cmp.Or(os.Getenv(envHeldDuration), "30s"))
	require.NoError(b, err, envHeldDuration)
	db := open(b, e2e.EnginePostgres)
	callers := slices.Repeat([]cycler{overGRPC(b, db)(0)}, 4)
	runWindow(b, callers, 1, windowLength) // warm up
	holdSnapshot(b, db)
	first := runWindow(b, callers, 1, sample)
	runWindow(b, callers, 1, length-2*sample)
	var last window
	profile := profileStatements(b, db, func() { last = runWindow(b, callers, 1, sample) })
	b.Log("\n" + strings.Join(profile, "\n"))
	b.ReportMetric(float64(last.cycle)/float64(first.cycle), "last/first")
	b.ReportMetric(first.cycle.Seconds()*1000, "first-ms")
	b.ReportMetric(last.cycle.Seconds()*1000, "last-ms")
	b.ReportMetric(0, "ns/op")
}

// holdSnapshot opens a transaction that keeps its snapshot until b ends.
func holdSnapshot(b *testing.B, db *e2e.Database) {
	b.Helper()
	tx, err := db.Open(b).BeginTx(b.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
	require.NoError(b, err)
	_, err = tx.ExecContext(b.Context(), `SELECT count(*) FROM pg_class`)
	require.NoError(b, err)
}

// profileStatements calls do and describes the statements on which PostgreSQL spent the most time.
func profileStatements(b *testing.B, db *e2e.Database, do func()) []string {
	b.Helper()
	conn := db.Open(b)
	_, err := conn.ExecContext(b.Context(), `CREATE EXTENSION IF NOT EXISTS pg_stat_statements; SELECT pg_stat_statements_reset()`)
	require.NoError(b, err)
	do()
	return e2e.Rows(b, conn, `SELECT format('%s calls, %s ms, %s buffers: %s', calls, round(mean_exec_time::numeric, 2),
		(shared_blks_hit + shared_blks_read) / calls, left(regexp_replace(query, '\s+', ' ', 'g'), 70))
		FROM pg_stat_statements WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
		AND query NOT ILIKE '%pg_stat%' AND calls > 0 ORDER BY total_exec_time DESC LIMIT 8`)
}
