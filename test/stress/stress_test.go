package stress

import (
	"database/sql"
	"flag"
	"fmt"
	"os"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/need"
)

var (
	length = flag.Duration("stress", 12*time.Second, "how long the load runs on each engine")
	seed   = flag.Uint64("stress-seed", 0, "random seed; 0 chooses one")
)

func TestMain(m *testing.M) {
	flag.Parse()
	os.Exit(e2e.Main(m))
}

// Workload parameters.
const (
	claimers  = 6
	streamers = 3
	producers = 3
	keyCount  = 50
	lease     = time.Second
	// maxPending limits the number of unfinished messages, so that the test can scan them all every
	// 10 ms.
	maxPending = 1500
	// stuckAfter is how long the test waits after the load ends before it checks for stuck
	// messages. By then, every message must be settled, claimable, delayed or waiting behind the
	// one unblocked message of its ordering key (O9).
	stuckAfter = 5 * time.Second
	drainLimit = 2 * time.Minute
)

// One queue for each ordering mode: SKIP_DEAD and BLOCK_ON_DEAD (O7).
const (
	skipQueue  = "stress-skip"
	blockQueue = "stress-block"
)

// TestStress runs the workload on every engine. `make torture` passes the -stress flag to run it
// for longer.
func TestStress(t *testing.T) {
	need.Slow(t, "random load with server crashes")
	for _, e := range e2e.Engines() {
		t.Run(e.Name, func(t *testing.T) { stress(t, e.NewDatabase(t)) })
	}
}

func stress(t *testing.T, db *e2e.Database) {
	t.Helper()
	r := &run{t: t, engine: db.Engine, seed: *seed}
	if r.seed == 0 {
		r.seed = uint64(time.Now().UnixNano())
	}
	t.Logf("seed %d", r.seed)
	for range db.Servers {
		s := db.Start(t, "--queue-min-lease=100ms")
		r.servers = append(r.servers, s)
		r.clients = append(r.clients, s.Client(t))
	}
	r.createQueues()
	r.db = db.Open(t)
	r.db.SetMaxOpenConns(4)
	before := r.deadlocks()

	started := time.Now()
	r.load(*length)
	r.checkNotStuck()
	r.drain()
	r.stopAll()
	finals := r.finals()
	finals.deadlocks = r.deadlocks() - before
	problems, more := r.history.Check()
	t.Logf("%s, %v of load: %s", db.Name, length.Round(time.Second), r.history.Counts())
	t.Logf("%d follow-up ids received; %d Work streams", r.followUpsMade.Load(), r.streams.Load())
	t.Logf("%d server kills, %d samples, %d abandoned claims, %d claim replays; drained %v after the load ended",
		r.kills.Load(), r.samples.Load(), r.abandoned.Load(), r.replays.Load(), r.drained.Round(time.Millisecond))
	t.Logf("final state: %d completed, %d dead, %d cancelled, %d live; %d deadlocks; %d violations; took %v",
		finals.completed, finals.dead, finals.cancelled, finals.live, finals.deadlocks, len(problems)+more, time.Since(started).Round(time.Second))
	for _, p := range problems {
		t.Error(p)
	}
	if more > 0 {
		t.Errorf("and %d more", more)
	}
	require.Zero(t, finals.live, "messages left")
	if !r.sql().serverWide || *length > time.Minute { // a long run has the database server to itself, so all deadlocks are its own
		limit := 0
		if per := r.sql().messagesPerDeadlock; per > 0 {
			limit = (finals.completed + finals.cancelled + finals.dead) / per
		}
		require.LessOrEqual(t, finals.deadlocks, limit, "deadlocks")
	}
	require.Positive(t, r.samples.Load())
	require.Positive(t, r.streams.Load())
	require.Positive(t, finals.completed)
	if *length > time.Minute {
		// Verify that the run exercised the failure paths.
		require.Positive(t, r.kills.Load())
		require.Positive(t, r.replays.Load())
		require.Positive(t, finals.cancelled)
	}
}

func (r *run) createQueues() {
	r.t.Helper()
	ids := map[string]int64{}
	for name, mode := range map[string]queueboxv1.OrderingMode{
		skipQueue:  queueboxv1.OrderingMode_ORDERING_MODE_SKIP_DEAD,
		blockQueue: queueboxv1.OrderingMode_ORDERING_MODE_BLOCK_ON_DEAD,
	} {
		_, err := r.clients[0].Admin.CreateQueue(r.t.Context(), &queueboxv1.CreateQueueRequest{Queue: &queueboxv1.Queue{
			Queue: name, OrderingMode: mode, MaxAttempts: 4,
			MinLeaseMs: 100, MaxLeaseMs: 60_000, DefaultLeaseMs: lease.Milliseconds(),
			RetryPolicy:          &queueboxv1.RetryPolicy{MinBackoffMs: 10, MaxBackoffMs: 200, Multiplier: 2, Jitter: 0.5},
			CompletedRetentionMs: (24 * time.Hour).Milliseconds(),
		}})
		require.NoError(r.t, err)
		out, err := r.clients[0].Enqueue(r.t.Context(), &queueboxv1.EnqueueRequest{Queue: name})
		require.NoError(r.t, err)
		ids[name] = refOf(r.t, out.GetMessageId()).QueueID
	}
	r.queueIDs = ids
	r.history = NewHistory(ids[blockQueue])
}

// load starts the workload, runs the producers for duration d and returns. The workers keep
// running.
func (r *run) load(d time.Duration) {
	end := time.Now().Add(d)
	r.produce.until(end)
	r.disturb.until(end)
	r.work.until(end.Add(stuckAfter + drainLimit + time.Minute))
	var load sync.WaitGroup
	for i := range producers {
		load.Go(func() { r.producer(i) })
	}
	load.Go(r.canceller)
	load.Go(r.killer)
	for i := range claimers {
		r.workers.Go(func() { r.claimer(i) })
	}
	for i := range streamers {
		r.workers.Go(func() { r.streamer(i) })
	}
	r.workers.Go(r.redriver)
	r.workers.Go(r.sampler)
	load.Wait()
	r.ended = time.Now()
}

// checkNotStuck checks that no message is permanently unclaimable five seconds after the load ended
// (O9).
func (r *run) checkNotStuck() {
	time.Sleep(time.Until(r.ended.Add(stuckAfter)))
	for _, line := range r.query(r.sql().stuck) {
		r.history.Fail("O9", "%v after the load: %s", stuckAfter, line)
	}
}

// drain waits until the workers have finished every message.
func (r *run) drain() {
	r.draining.Store(true)
	for end := time.Now().Add(drainLimit); ; time.Sleep(50 * time.Millisecond) {
		live := r.query(r.sql().countLive)
		if len(live) == 1 && live[0] == "0" {
			break
		}
		if time.Now().After(end) {
			r.history.Fail("O9", "%v after the load: %v messages are live", time.Since(r.ended).Round(time.Second), live)
			for _, line := range r.query(r.sql().listLive) {
				r.t.Log("left: " + line)
			}
			break
		}
	}
	r.drained = time.Since(r.ended)
}

func (r *run) stopAll() {
	r.work.stop()
	r.workers.Wait()
}

type finals struct{ completed, dead, cancelled, live, deadlocks int }

// finals counts messages by final state and checks that each acknowledged message is stored exactly
// once (D3, D4).
func (r *run) finals() finals {
	var f finals
	where := map[[2]int64][]string{}
	rows, err := r.db.QueryContext(r.t.Context(), r.sql().finalStates)
	require.NoError(r.t, err)
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var (
			queueID                  int64
			created, position, state int64
			finish                   float64
		)
		require.NoError(r.t, rows.Scan(&queueID, &created, &position, &state, &finish))
		at := time.UnixMicro(int64(finish * 1e6))
		ref := storage.Ref{QueueID: queueID, Position: position, Created: created}
		name := map[int64]string{0: "live", 1: "live", 3: "live", 2: "completed", 4: "dead", 5: "cancelled"}[state]
		where[[2]int64{queueID, position}] = append(where[[2]int64{queueID, position}], name)
		switch name {
		case "completed":
			f.completed++
		case "dead":
			f.dead++
			r.history.SeenDead(ref, at)
		case "cancelled":
			f.cancelled++
			r.history.SeenDead(ref, at)
		default:
			f.live++
		}
	}
	require.NoError(r.t, rows.Err())
	for _, ref := range r.history.Acknowledged() {
		got := where[[2]int64{ref.QueueID, ref.Position}]
		switch {
		case len(got) == 0:
			r.history.Fail("E10", "%v was acknowledged but is missing", ref)
		case len(got) > 1:
			r.history.Fail("S1", "%v is stored %d times: %v", ref, len(got), got)
		case r.history.Completed(ref) && got[0] != "completed":
			r.history.Fail("S3", "%v has an acknowledged completion but is %s", ref, got[0])
		}
	}
	return f
}

// deadlocks returns the database's cumulative deadlock count.
func (r *run) deadlocks() int {
	text := r.sql().deadlocks
	if text == "" {
		return 0
	}
	// PostgreSQL updates its statistics with a delay.
	time.Sleep(1500 * time.Millisecond)
	var n int
	require.NoError(r.t, r.db.QueryRowContext(r.t.Context(), text).Scan(&n))
	return n
}

// query runs a query and returns each row as a string.
func (r *run) query(text string) []string {
	rows, err := r.db.QueryContext(r.t.Context(), text)
	if err != nil {
		r.history.Fail("query", "%v", err)
		return nil
	}
	defer func() { _ = rows.Close() }()
	names, _ := rows.Columns()
	var out []string
	for rows.Next() {
		values, into := make([]sql.NullString, len(names)), make([]any, len(names))
		for i := range values {
			into[i] = &values[i]
		}
		if err := rows.Scan(into...); err != nil {
			r.history.Fail("query", "%v", err)
			return out
		}
		line := ""
		for i, v := range values {
			if i > 0 {
				line += " "
			}
			line += v.String
		}
		out = append(out, line)
	}
	if err := rows.Err(); err != nil {
		r.history.Fail("query", "%v", err)
	}
	return out
}

// sampler checks every 10 ms that no ordering key has two unblocked messages or two unexpired
// leases (O1).
func (r *run) sampler() {
	tick := time.NewTicker(10 * time.Millisecond)
	defer tick.Stop()
	for !r.work.over() {
		for _, line := range r.query(r.sql().conflicts) {
			r.history.Fail("O1", "seen in the database: %s", line)
		}
		r.samples.Add(1)
		<-tick.C
	}
}

func describe(err error) string { return fmt.Sprint(err) }
