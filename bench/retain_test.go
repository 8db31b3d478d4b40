package bench

import (
	"sync"
	"testing"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/e2e"
)

// BenchmarkRetain deletes 500,000 dead and 500,000 completed messages while one caller keeps
// enqueuing, claiming and completing.
//
// The "lock-ms" metric is the duration of the longest statement, which D6 limits to 100 ms. The
// "cycle-p99" metrics are the caller's latency before and during the deletion.
func BenchmarkRetain(b *testing.B) {
	for _, engine := range []string{e2e.EngineSQLite, e2e.EnginePostgres} {
		b.Run("engine="+engine, func(b *testing.B) {
			for range b.N {
				b.StopTimer()
				retain(b, newFixture(b, engine))
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

func retain(b *testing.B, d *fixture) {
	b.Helper()
	insertExpired(b, d)
	cycle := func() time.Duration {
		start := time.Now()
		d.enqueue(b, 1, storage.NewMessage{})
		d.claim(b, nil)
		return time.Since(start)
	}
	var before, during []time.Duration
	for range 300 {
		before = append(before, cycle())
	}
	var wg sync.WaitGroup
	stop := make(chan struct{})
	wg.Go(func() {
		for {
			select {
			case <-stop:
				return
			default:
				during = append(during, cycle())
			}
		}
	})
	if engine := d.db.Name; engine == e2e.EnginePostgres {
		d.exec(b, `CREATE EXTENSION IF NOT EXISTS pg_stat_statements; SELECT pg_stat_statements_reset()`)
	}
	var calls []time.Duration
	deleted := 0
	b.StartTimer()
	for more := true; more; {
		start := time.Now()
		out, err := d.store.Retain(b.Context(), storage.RetainParams{Limit: 1000})
		calls = append(calls, time.Since(start))
		if err != nil {
			b.Fatal(err)
		}
		deleted, more = deleted+out.Deleted, out.More
	}
	b.StopTimer()
	close(stop)
	wg.Wait()
	if deleted < 1_000_000 {
		b.Fatalf("only %d rows were removed", deleted)
	}
	milli := func(t time.Duration) float64 { return float64(t.Microseconds()) / 1000 }
	longest := milli(e2e.Percentile(calls, 1)) // on SQLite, no transaction is longer than its Retain call
	if d.db.Name == e2e.EnginePostgres {
		if err := d.conn.QueryRowContext(b.Context(), `SELECT max(max_exec_time) FROM pg_stat_statements
			WHERE dbid = (SELECT oid FROM pg_database WHERE datname = current_database())
			  AND query LIKE '%AS fits%'`).Scan(&longest); err != nil {
			b.Fatal(err)
		}
	}
	b.ReportMetric(longest, "lock-ms")
	b.ReportMetric(float64(deleted)/b.Elapsed().Seconds(), "rows/s")
	b.ReportMetric(milli(e2e.Percentile(before, 0.99)), "cycle-p99-before-ms")
	b.ReportMetric(milli(e2e.Percentile(during, 0.99)), "cycle-p99-during-ms")
}

// insertExpired inserts finished messages that are past their retention.
func insertExpired(b *testing.B, d *fixture) {
	b.Helper()
	q, err := d.store.GetQueue(b.Context(), queueName)
	if err != nil {
		b.Fatal(err)
	}
	set := q.QueueSettings
	set.CompletedRetention, set.DeadRetention = time.Hour, time.Hour
	if _, err := d.store.UpdateQueue(b.Context(), queueName, set, 0); err != nil {
		b.Fatal(err)
	}
	d.enqueue(b, 1, storage.NewMessage{})
	d.claim(b, nil)
	completed := `queue_id, create_time, ready_time, token, priority, attempt, max_attempts, payload_bytes, content_type, payload`
	dead := `queue_id, create_time, ready_time, token, priority, attempt, max_attempts, payload_bytes, content_type, payload`
	if d.db.Name == e2e.EngineSQLite {
		text := `, worker_id, last_error, reason_code, idempotency_key, ordering_key`
		from := ` FROM (SELECT * FROM completed LIMIT 1), (WITH RECURSIVE g (n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM g WHERE n < 500000) SELECT n FROM g)`
		d.exec(b, `INSERT INTO dead (id, finish_time, state, action, dead_reason, wire_bytes, `+dead+text+`)
			SELECT -n, finish_time - 86400000, 4, 3, 1, 300, `+dead+text+from)
		d.exec(b, `INSERT INTO completed (id, finish_time, `+completed+text+`)
			SELECT -n - 500000, finish_time - 86400000, `+completed+text+from)
		return
	}
	d.exec(b, `INSERT INTO queuebox.dead (position, finish_time, state, action, dead_reason, wire_bytes, `+dead+`)
		SELECT -2 * g, finish_time - interval '1 day', 4, 3, 1, 300, `+dead+` FROM (SELECT * FROM queuebox.completed LIMIT 1) c, generate_series(1, 500000) g`)
	d.exec(b, `INSERT INTO queuebox.completed (position, finish_time, `+completed+`)
		SELECT -2 * g, finish_time - interval '1 day', `+completed+` FROM (SELECT * FROM queuebox.completed LIMIT 1) c, generate_series(500001, 1000000) g`)
	d.exec(b, `VACUUM ANALYZE`)
}
