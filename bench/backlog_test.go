package bench

import (
	"context"
	"flag"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"go.mongodb.org/mongo-driver/v2/bson"
	"golang.org/x/sync/errgroup"
	"google.golang.org/protobuf/types/known/timestamppb"

	"github.com/queuebox/queuebox/bench/internal/procfs"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
)

var (
	backlogEngines = flag.String("engines", "", "engines of BenchmarkBacklog (default postgres,sqlite,mysql,mongodb)")
	backlogShapes  = flag.String("shapes", "", "shapes of BenchmarkBacklog (default plain,delayed,ordered,grouped)")
	backlogSizes   = flag.String("sizes", "", "messages of BenchmarkBacklog (default 10000,100000,1000000; the last is 10000000 for plain on postgres)")
	backlogIdle    = flag.Duration("idle", 10*time.Second, "time for which BenchmarkBacklog measures idling")
)

const (
	backlogBatch   = 1000
	backlogCallers = 4
	// The drain ends after drainMessages or drainTime, whichever comes first.
	drainMessages, drainTime = 20_000, 5 * time.Second
	// timerProbes timers expire within one second, so that their median does not depend on the
	// phase of a background job. A timer counts as lost after timerLimit.
	timerProbes, timerLimit = 10, 30 * time.Second
)

// backlogDatabase is a database on a server of its own.
type backlogDatabase struct {
	url string
	pid int // zero for SQLite, which runs in the replica
	// settle, if set, does the work that a fill leaves behind, so that it does not count as idling.
	settle func()
}

type backlogEngine struct {
	name  string
	start func(*testing.B) backlogDatabase
}

func allBacklogEngines() []backlogEngine {
	return []backlogEngine{
		{e2e.EnginePostgres, startBacklogPostgres},
		{e2e.EngineSQLite, startBacklogSQLite},
		{e2e.EngineMySQL, startBacklogMariaDB},
		{e2e.EngineMongoDB, startBacklogMongoDB},
	}
}

func startBacklogPostgres(b *testing.B) backlogDatabase {
	b.Helper()
	p := dbserver.StartPostgres(b, dbserver.Options{Settings: map[string]string{"shared_buffers": "1GB", "max_wal_size": "2GB"}})
	settle := func() {
		p.Exec("VACUUM ANALYZE")
		p.Exec("CHECKPOINT")
	}
	return backlogDatabase{url: p.URL("postgres"), pid: p.Pid(), settle: settle}
}

func startBacklogSQLite(b *testing.B) backlogDatabase {
	b.Helper()
	return backlogDatabase{url: e2e.SQLite(b).URL}
}

func startBacklogMariaDB(b *testing.B) backlogDatabase {
	b.Helper()
	m := dbserver.StartMariaDB(b, dbserver.Options{Settings: map[string]string{"innodb_buffer_pool_size": "1G", "innodb_log_file_size": "1G"}})
	return backlogDatabase{url: m.CreateDatabase("bench"), pid: m.Pid()}
}

func startBacklogMongoDB(b *testing.B) backlogDatabase {
	b.Helper()
	set := dbserver.StartMongoReplicaSet(b, 1, dbserver.Options{})
	node := set.Primary()
	settle := func() { node.Admin(bson.D{{Key: "fsync", Value: 1}}) }
	return backlogDatabase{url: set.URL("bench"), pid: node.Pid(), settle: settle}
}

// backlogShape says why the messages of a backlog wait.
type backlogShape struct {
	name  string
	delay time.Duration
	// perKey and perGroup are the numbers of consecutive messages that share an ordering key or a
	// group, so that keys and groups grow with the backlog.
	perKey, perGroup int
	// inFlight is the limit of each group.
	inFlight int32
}

func allBacklogShapes() []backlogShape {
	return []backlogShape{
		{name: "plain"},
		{name: "delayed", delay: 24 * time.Hour},
		{name: "ordered", perKey: 10},
		{name: "grouped", perGroup: 100, inFlight: 8},
	}
}

func (s backlogShape) message(n int) *queueboxv1.EnqueueRequest {
	m := &queueboxv1.EnqueueRequest{Queue: queueName, Payload: payload, DelayMs: s.delay.Milliseconds()}
	if s.perKey > 0 {
		m.OrderingKey = strconv.Itoa(n / s.perKey)
	}
	if s.perGroup > 0 {
		m.GroupKey = strconv.Itoa(n / s.perGroup)
	}
	return m
}

// BenchmarkBacklog grows one queue through several sizes, for each engine and shape, and prints a
// table of what the backlog costs. Run it with make bench-backlog.
func BenchmarkBacklog(b *testing.B) {
	engines := chosen(b, *backlogEngines, allBacklogEngines(), func(e backlogEngine) string { return e.name })
	shapes := chosen(b, *backlogShapes, allBacklogShapes(), func(s backlogShape) string { return s.name })
	results := newTable(b, "Engine", "Shape", "Messages", "First depth: error", "First depth: ms", "Ms per count",
		"Timer delay, s", "Idle CPU: database / server", "Drained/s", "Peak server MB")
	for _, engine := range engines {
		for _, shape := range shapes {
			b.Run(fmt.Sprintf("engine=%s/shape=%s", engine.name, shape.name), func(b *testing.B) {
				growBacklog(b, results, engine, shape)
			})
		}
	}
}

func sizesOf(b *testing.B, engine backlogEngine, shape backlogShape) []int {
	b.Helper()
	switch {
	case *backlogSizes != "":
		return numbers(b, *backlogSizes)
	case engine.name == e2e.EnginePostgres && shape.name == "plain":
		return []int{10_000, 100_000, 10_000_000}
	default:
		return []int{10_000, 100_000, 1_000_000}
	}
}

// backlog is a queue that nobody consumes, with its replica and database.
type backlog struct {
	db      backlogDatabase
	server  *e2e.Server
	client  *e2e.Client
	results *table
	// enqueued counts all messages so far, and waiting those that have not been drained.
	enqueued, waiting int
}

func growBacklog(b *testing.B, results *table, engine backlogEngine, shape backlogShape) {
	b.Helper()
	sizes := sizesOf(b, engine, shape)
	q := &backlog{db: engine.start(b), results: results}
	q.server = e2e.Start(b, e2e.Options{Storage: q.db.url, Args: []string{"--auto-migrate"}})
	q.client = q.server.Client(b)
	settings := &queueboxv1.Queue{Queue: queueName}
	if shape.inFlight > 0 {
		settings.MaxInFlightPerGroup = new(shape.inFlight)
	}
	_, err := q.client.Admin.CreateQueue(b.Context(), &queueboxv1.CreateQueueRequest{Queue: settings})
	require.NoError(b, err)
	for i, size := range sizes {
		results.progress("%s, %s: filling to %d", engine.name, shape.name, size)
		// Give the replica an answer that it could repeat, and that is old even if the fill is short.
		q.depth(b)
		time.Sleep(time.Second)
		q.fill(b, shape, size-q.waiting)
		began := time.Now()
		depth := q.depth(b)
		answered := time.Since(began)
		row := []string{
			engine.name, shape.name, strconv.Itoa(size), fmt.Sprintf("%+.1f%%", 100*float64(depth-size)/float64(size)),
			decimal(answered.Seconds()*1000, 1), decimal(q.countSeconds(b)*1000, 1),
		}
		// The sizes in between serve only to compare the cost of the depth.
		if i == 0 || i == len(sizes)-1 {
			row = append(row, q.timerDelay(b), q.idleCPU(b), decimal(q.drainRate(b, shape), 0), q.peakMemory(b))
		}
		results.add(row...)
	}
	b.ReportMetric(0, "ns/op")
}

// fill enqueues n more messages.
func (q *backlog) fill(b *testing.B, shape backlogShape, n int) {
	b.Helper()
	group, ctx := errgroup.WithContext(b.Context())
	group.SetLimit(backlogCallers)
	reported := time.Now()
	for n > 0 && ctx.Err() == nil {
		req := &queueboxv1.BatchEnqueueRequest{}
		for range min(n, backlogBatch) {
			req.Requests = append(req.Requests, shape.message(q.enqueued))
			q.enqueued++
			q.waiting++
			n--
		}
		group.Go(func() error {
			_, err := q.client.BatchEnqueue(ctx, req)
			return err
		})
		if time.Since(reported) > 15*time.Second {
			q.results.progress("  %d messages", q.waiting)
			reported = time.Now()
		}
	}
	require.NoError(b, group.Wait())
}

// depth returns the number of waiting messages that GetQueueStats reports.
func (q *backlog) depth(b *testing.B) int {
	b.Helper()
	stats, err := q.client.Admin.GetQueueStats(b.Context(), &queueboxv1.GetQueueStatsRequest{Queue: queueName})
	require.NoError(b, err)
	return int(stats.GetReadyCount() + stats.GetDelayedCount() + stats.GetBlockedCount())
}

// countSeconds asks for the depth until the replica has counted again, and returns the mean
// duration of its storage calls that count. The backlog must be the only queue.
func (q *backlog) countSeconds(b *testing.B) float64 {
	b.Helper()
	const atLeast, atMost = 3 * time.Second, 10 * time.Minute
	callsBefore, secondsBefore := q.counts(b)
	for began := time.Now(); time.Since(began) < atMost; {
		time.Sleep(time.Second)
		q.depth(b)
		calls, seconds := q.counts(b)
		if calls > callsBefore && time.Since(began) >= atLeast {
			return (seconds - secondsBefore) / (calls - callsBefore)
		}
	}
	b.Fatalf("queuebox_storage_seconds shows no count within %v", atMost)
	return 0
}

// counts returns the number and total duration of the replica's storage calls that count messages.
// It reads both in one scrape, because a scrape can start a count.
func (q *backlog) counts(b *testing.B) (calls, seconds float64) {
	b.Helper()
	code, body := q.server.Get(b, "/metrics")
	require.Equal(b, http.StatusOK, code)
	for line := range strings.Lines(body) {
		series, text, found := strings.Cut(line, `Stats"} `)
		if !found {
			continue
		}
		value, err := strconv.ParseFloat(strings.TrimSpace(text), 64)
		require.NoError(b, err)
		switch name, _, _ := strings.Cut(series, "{"); name {
		case "queuebox_storage_seconds_count":
			calls += value
		case "queuebox_storage_seconds_sum":
			seconds += value
		}
	}
	return calls, seconds
}

// timerDelay returns the median delay of timers in other queues, in seconds.
func (q *backlog) timerDelay(b *testing.B) string {
	b.Helper()
	queues := make([]string, timerProbes)
	for i := range queues {
		queues[i] = fmt.Sprintf("timer-%d-%d", q.enqueued, i)
		_, err := q.client.Admin.CreateQueue(b.Context(), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{Queue: queues[i]}})
		require.NoError(b, err)
	}
	delays := make([]float64, timerProbes)
	group, ctx := errgroup.WithContext(b.Context())
	first := time.Now().Add(2 * time.Second)
	for i, queue := range queues {
		group.Go(func() error {
			delay, err := q.probeTimer(ctx, queue, first.Add(time.Duration(i)*time.Second/timerProbes))
			delays[i] = delay.Seconds()
			return err
		})
	}
	require.NoError(b, group.Wait())
	for _, queue := range queues {
		_, err := q.client.Admin.DeleteQueue(b.Context(), &queueboxv1.DeleteQueueRequest{Queue: queue, Force: true})
		require.NoError(b, err)
	}
	if median(delays) >= timerLimit.Seconds() {
		return "over " + decimal(timerLimit.Seconds(), 0)
	}
	return decimal(median(delays), 2)
}

// probeTimer enqueues two messages with one ordering key, of which the first expires. It returns
// the time from that expiry to the delivery of the second, or at least timerLimit.
func (q *backlog) probeTimer(ctx context.Context, queue string, expiry time.Time) (time.Duration, error) {
	out, err := q.client.BatchEnqueue(ctx, &queueboxv1.BatchEnqueueRequest{Requests: []*queueboxv1.EnqueueRequest{
		{Queue: queue, OrderingKey: "key", ExpireTime: timestamppb.New(expiry)},
		{Queue: queue, OrderingKey: "key"},
	}})
	if err != nil {
		return 0, err
	}
	// An earlier claim would receive the first message. The margin covers the database's rounding.
	time.Sleep(time.Until(expiry) + 2*time.Millisecond)
	for time.Since(expiry) < timerLimit {
		got, err := q.client.Claim(ctx, &queueboxv1.ClaimRequest{Queue: queue, MaxMessages: 1, WaitMs: 10_000})
		if err != nil {
			return 0, err
		}
		if len(got.GetMessages()) == 0 {
			continue
		}
		if got.GetMessages()[0].GetMessage().GetMessageId() != out.GetResponses()[1].GetMessageId() {
			return 0, fmt.Errorf("queue %s delivered the expired message", queue)
		}
		break
	}
	return time.Since(expiry), nil
}

// idleCPU returns the share of one core that the database and the replica use without callers.
func (q *backlog) idleCPU(b *testing.B) string {
	b.Helper()
	if q.db.settle != nil {
		q.db.settle()
	}
	pids := slices.DeleteFunc([]int{q.db.pid, q.server.Pid()}, func(pid int) bool { return pid == 0 })
	var before []float64
	for _, pid := range pids {
		before = append(before, cpuSeconds(b, pid))
	}
	time.Sleep(*backlogIdle)
	var shares []string
	for i, pid := range pids {
		used := cpuSeconds(b, pid) - before[i]
		shares = append(shares, decimal(100*used/backlogIdle.Seconds(), 1)+"%")
	}
	return strings.Join(shares, " / ")
}

// drainRate claims and completes part of the backlog, and returns the messages per second. A
// delayed backlog is not due, so it first receives as many messages that are about to be.
func (q *backlog) drainRate(b *testing.B, shape backlogShape) float64 {
	b.Helper()
	sample := min(drainMessages, (q.waiting+1)/2)
	if shape.delay > 0 {
		shape.delay = time.Second
		q.fill(b, shape, sample)
		time.Sleep(shape.delay)
	}
	var drained atomic.Int64
	worker := grpcCycler{c: q.client}
	group, ctx := errgroup.WithContext(b.Context())
	began := time.Now()
	for i := range backlogCallers {
		group.Go(func() error {
			// Each caller has its own part, so that none waits for messages that do not exist.
			for left := (sample + i) / backlogCallers; left > 0 && time.Since(began) < drainTime; {
				got, err := worker.claim(ctx, min(left, backlogBatch))
				if err == nil && got.size() > 0 {
					err = got.complete(ctx)
				}
				if err != nil {
					return err
				}
				left -= got.size()
				drained.Add(int64(got.size()))
			}
			return nil
		})
	}
	require.NoError(b, group.Wait())
	q.waiting -= int(drained.Load())
	return float64(drained.Load()) / time.Since(began).Seconds()
}

// peakMemory returns the replica's highest resident memory so far, in MB.
func (q *backlog) peakMemory(b *testing.B) string {
	b.Helper()
	peak, err := procfs.PeakResident(q.server.Pid())
	require.NoError(b, err)
	return decimal(peak/1e6, 0)
}
