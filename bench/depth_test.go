package bench

import (
	"database/sql"
	"testing"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/e2e"
)

// depth is one case of BenchmarkClaimDepth. It fills a queue with messages that cannot be claimed,
// which must not slow down claims of other messages (C12, O8).
type depth struct {
	name string
	fill func(b *testing.B, d *fixture)
	// useCursor makes each claim skip the unclaimable rows with a scan cursor, as a server would.
	useCursor bool
}

// fixture is a store with one queue.
type fixture struct {
	db    *e2e.Database
	conn  *sql.DB
	store storage.Store
	queue int64
	// lastEnqueueTime is the database time of the latest call to fixture.enqueue.
	lastEnqueueTime time.Time
}

func depths() []depth {
	return []depth{
		{name: "empty", fill: func(*testing.B, *fixture) {}},
		{name: "delayed-300k", fill: func(b *testing.B, d *fixture) {
			b.Helper()
			d.enqueue(b, 300_000, storage.NewMessage{Delay: time.Hour, Priority: 5})
		}},
		{name: "one-key-200k", fill: func(b *testing.B, d *fixture) {
			b.Helper()
			// Claim the first message of the ordering key, so that all the others stay blocked
			// behind it. They have a higher priority than the messages that the benchmark claims.
			d.enqueue(b, 200_000, storage.NewMessage{OrderingKey: "one", Priority: 5})
			d.lease(b, 1)
		}},
		{name: "settled-1M", fill: fillCompleted},
		{name: "leased-100k", fill: fillLeased},
		{name: "leased-100k-cursor", fill: fillLeased, useCursor: true},
	}
}

func fillLeased(b *testing.B, d *fixture) {
	b.Helper()
	d.enqueue(b, 100_000, storage.NewMessage{})
	d.lease(b, 100_000)
}

// fillCompleted inserts a million completed messages with SQL, because enqueuing, claiming and
// completing that many would take too long.
func fillCompleted(b *testing.B, d *fixture) {
	b.Helper()
	d.enqueue(b, 1, storage.NewMessage{})
	d.claim(b, nil)
	columns := `queue_id, finish_time, create_time, ready_time, token, priority, attempt, max_attempts, payload_bytes, content_type, payload`
	text := `INSERT INTO queuebox.completed (position, ` + columns + `)
		SELECT -g * 2, ` + columns + ` FROM queuebox.completed, generate_series(1, 1000000) g`
	if d.db.Name == e2e.EngineSQLite {
		columns += `, worker_id, last_error, reason_code, idempotency_key, ordering_key`
		text = `WITH RECURSIVE g (n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM g WHERE n < 1000000)
			INSERT INTO completed (id, ` + columns + `) SELECT -n, ` + columns + ` FROM completed, g`
	}
	d.exec(b, text)
}

func (d *fixture) exec(b *testing.B, text string) {
	b.Helper()
	if _, err := d.conn.ExecContext(b.Context(), text); err != nil {
		b.Fatal(err)
	}
}

func (d *fixture) enqueue(b *testing.B, n int, m storage.NewMessage) {
	b.Helper()
	m.QueueID, m.Payload, m.WireBytes = d.queue, payload, 300
	for n > 0 {
		p := storage.EnqueueParams{Messages: make([]storage.NewMessage, min(n, 1000))}
		for i := range p.Messages {
			p.Messages[i] = m
		}
		out, err := d.store.Enqueue(b.Context(), p)
		if err != nil {
			b.Fatal(err)
		}
		d.lastEnqueueTime = out.Now
		n -= len(p.Messages)
	}
}

// lease claims n messages with a ten-hour lease.
func (d *fixture) lease(b *testing.B, n int) {
	b.Helper()
	for n > 0 {
		out, err := d.store.Claim(b.Context(), storage.ClaimParams{QueueID: d.queue, Calls: []storage.ClaimCall{{Max: min(n, 1000), Lease: 10 * time.Hour}}})
		if err != nil {
			b.Fatal(err)
		}
		if len(out.Calls[0].Messages) == 0 {
			b.Fatalf("%d messages are left to lease, and nothing is ready", n)
		}
		n -= len(out.Calls[0].Messages)
	}
}

// claim claims and completes one message, and returns the claim's latency.
func (d *fixture) claim(b *testing.B, cursor []storage.ScanCursor) time.Duration {
	b.Helper()
	start := time.Now()
	out, err := d.store.Claim(b.Context(), storage.ClaimParams{
		QueueID: d.queue, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Minute}}, ScanFrom: cursor,
	})
	took := time.Since(start)
	if err != nil {
		b.Fatal(err)
	}
	if len(out.Calls[0].Messages) != 1 {
		b.Fatal("the ready message was not found")
	}
	if err := (storeBatch{d.store, out.Calls[0].Messages}).complete(b.Context()); err != nil {
		b.Fatal(err)
	}
	return took
}

// BenchmarkClaimDepth claims one ready message from a queue full of unclaimable ones, with
// up-to-date planner statistics. On PostgreSQL it also reports the rows and buffers read per claim.
func BenchmarkClaimDepth(b *testing.B) {
	for _, engine := range []string{e2e.EngineSQLite, e2e.EnginePostgres} {
		b.Run("engine="+engine, func(all *testing.B) {
			for _, c := range depths() {
				var d *fixture // set up on first use, because filling the database is slow
				all.Run("depth="+c.name, func(b *testing.B) {
					if d == nil {
						d = newFixture(all, engine) // owned by the parent benchmark, so it survives reruns with a larger b.N
						c.fill(b, d)
						if engine == e2e.EnginePostgres {
							d.exec(b, `VACUUM ANALYZE`)
						} else {
							d.exec(b, `ANALYZE`)
						}
					}
					d.measure(b, c.useCursor)
				})
			}
		})
	}
}

func newFixture(b *testing.B, engine string) *fixture {
	b.Helper()
	d := &fixture{db: open(b, engine)}
	d.store, d.queue = openQueue(b, d.db, 4, 24*time.Hour)
	d.conn = d.db.Open(b)
	return d
}

func (d *fixture) measure(b *testing.B, useCursor bool) {
	b.Helper()
	var cursor []storage.ScanCursor
	if useCursor {
		cursor = []storage.ScanCursor{{Priority: 0, ReadyTime: d.lastEnqueueTime.Add(d.store.Capabilities().ClockTick)}}
	}
	var all []time.Duration
	var before reads
	const warm = 20
	for i := range b.N + warm {
		if i == warm {
			before = d.reads(b)
			b.ResetTimer()
		}
		b.StopTimer()
		if _, err := d.store.Enqueue(b.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: d.queue, Payload: payload, WireBytes: 300}}}); err != nil {
			b.Fatal(err)
		}
		b.StartTimer()
		took := d.claim(b, cursor)
		if i >= warm {
			all = append(all, took)
		}
	}
	b.StopTimer()
	b.ReportMetric(float64(e2e.Percentile(all, 0.5).Microseconds())/1000, "claim-p50-ms")
	b.ReportMetric(float64(e2e.Percentile(all, 0.99).Microseconds())/1000, "claim-p99-ms")
	if d.db.Name == e2e.EnginePostgres {
		after := d.reads(b)
		b.ReportMetric((after.buffers-before.buffers)/float64(b.N), "buffers/claim")
		b.ReportMetric((after.rows-before.rows)/float64(b.N), "rows/claim")
	}
	b.ReportMetric(0, "ns/op") // hide ns/op, which would include the time to complete the message
}

// reads holds the total number of buffers and rows that claim statements have read.
type reads struct{ buffers, rows float64 }

func (d *fixture) reads(b *testing.B) reads {
	b.Helper()
	if d.db.Name != e2e.EnginePostgres {
		return reads{}
	}
	d.exec(b, `CREATE EXTENSION IF NOT EXISTS pg_stat_statements`)
	// Wait for idle sessions to flush their statistics.
	time.Sleep(1200 * time.Millisecond)
	var r reads
	err := d.conn.QueryRowContext(b.Context(), `SELECT
		(SELECT coalesce(sum(shared_blks_hit + shared_blks_read), 0) FROM pg_stat_statements
			WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
			  AND query LIKE '%due AS MATERIALIZED%'),
		(SELECT sum(idx_tup_read) FROM pg_stat_user_indexes WHERE schemaname = 'queuebox'
			AND indexrelname IN ('message_ready', 'message_delayed'))
		+ (SELECT sum(seq_tup_read) FROM pg_stat_user_tables WHERE schemaname = 'queuebox' AND relname = 'message')`).Scan(&r.buffers, &r.rows)
	if err != nil {
		b.Fatal(err)
	}
	return r
}
