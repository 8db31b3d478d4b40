package bench

import (
	"fmt"
	"os"
	"regexp"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/e2e"
)

// BenchmarkAging compares a PostgreSQL database with a year of history to one with a day of history
// (D16). It alternates between them and reports year/day ratios of median call latency and of the
// private memory of the database session. Run it on Linux with a local server and -benchtime=1x.
func BenchmarkAging(b *testing.B) {
	const rounds = 2000
	day, year := newAged(b, 1), newAged(b, 365)
	for i := range rounds * b.N {
		day.cycle(b, i)
		year.cycle(b, i)
	}
	for name, took := range day.took {
		first, last := e2e.Percentile(took, 0.5), e2e.Percentile(year.took[name], 0.5)
		b.Logf("%s: %v on the first day, %v after a year", name, first, last)
		b.ReportMetric(float64(last)/float64(first), name+"-ratio")
	}
	first, last := day.sessionKB(b), year.sessionKB(b)
	b.Logf("session memory: %.0f kB on the first day, %.0f kB after a year", first, last)
	b.ReportMetric(last/first, "memory-ratio")
	b.ReportMetric(0, "ns/op")
}

// aged is a database with simulated history. Its store has a single session.
type aged struct {
	fixture

	took map[string][]time.Duration
}

// newAged simulates queues that retain messages for a year, a month and an hour. Each has completed
// one message per minute, with an idempotency key, and has retried every tenth message.
func newAged(b *testing.B, days int) *aged {
	b.Helper()
	d := &aged{fixture: fixture{db: open(b, e2e.EnginePostgres)}, took: map[string][]time.Duration{}}
	d.store, d.queue = openQueue(b, d.db, 1, 365*24*time.Hour)
	d.conn = d.db.Open(b)
	for _, keep := range []time.Duration{30 * 24 * time.Hour, time.Hour} {
		_, err := d.store.CreateQueue(b.Context(), keep.String(), storage.QueueSettings{CompletedRetention: keep}, 0)
		require.NoError(b, err)
	}
	// Include up to a week of expired rows, so that retention has work.
	d.exec(b, fmt.Sprintf(`WITH m AS (
			INSERT INTO queuebox.completed (queue_id, position, finish_time, create_time, ready_time, token, priority,
				attempt, max_attempts, payload_bytes, content_type, payload, idempotency_key)
			SELECT q.queue_id, nextval('queuebox.message_position'), t, t, t, md5(t::text)::uuid, 0,
				1, 20, 100, '', repeat('x', 100)::bytea, md5(t::text)
			FROM queuebox.queue q, generate_series(
				now() - least(interval '%d days', q.completed_retention_us * interval '1 microsecond' + interval '7 days'),
				now(), interval '1 minute') t
			RETURNING queue_id, position, finish_time, idempotency_key
		), k AS (
			INSERT INTO queuebox.idempotency_key (queue_id, key, position, create_time, content_hash)
			SELECT queue_id, idempotency_key, position, finish_time, sha256('') FROM m
		)
		INSERT INTO queuebox.settlement (queue_id, position, token, settle_time, action, outcome, dead_reason)
		SELECT queue_id, position, gen_random_uuid(), finish_time, 2, 2, 0 FROM m WHERE position %% 20 = 0`, days))
	for more := true; more; {
		res, err := d.store.Retain(b.Context(), storage.RetainParams{Limit: 1000})
		require.NoError(b, err)
		more = res.More
	}
	d.exec(b, "VACUUM ANALYZE")
	return d
}

// cycle takes one message through every measured call.
func (d *aged) cycle(b *testing.B, round int) {
	b.Helper()
	ctx, began := b.Context(), time.Now()
	lap := func(name string, err error) {
		d.took[name] = append(d.took[name], time.Since(began))
		require.NoError(b, err)
		began = time.Now()
	}
	// The multiplier spreads the keys over the index.
	key := fmt.Sprintf("%08x", uint32(round)*2654435761)
	enqueue := storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: d.queue, Payload: payload, IdempotencyKey: key}}}
	_, err := d.store.Enqueue(ctx, enqueue)
	lap("keyed-enqueue", err)
	claimed, err := d.store.Claim(ctx, storage.ClaimParams{QueueID: d.queue, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Minute}}})
	lap("claim", err)
	m := claimed.Calls[0].Messages[0]
	complete := storage.SettleParams{Items: []storage.Settlement{{Ref: m.Message.Ref, Token: m.Token, Action: storage.ActionComplete}}}
	_, err = d.store.Settle(ctx, complete)
	lap("complete", err)
	repeated, err := d.store.Settle(ctx, complete)
	lap("repeated-complete", err)
	duplicate, err := d.store.Enqueue(ctx, enqueue)
	lap("duplicate-enqueue", err)
	_, err = d.store.GetMessage(ctx, m.Message.Ref, true)
	lap("get-message", err)
	require.Equal(b, storage.ItemAlreadySettled, repeated.Items[0].Status)
	require.Equal(b, storage.EnqueueDuplicate, duplicate.Items[0].Status)
}

// sessionKB returns the private memory of the store's PostgreSQL process.
func (d *aged) sessionKB(b *testing.B) float64 {
	b.Helper()
	pids := e2e.Rows(b, d.conn, "SELECT pid FROM pg_stat_activity WHERE datname = current_database() AND application_name = 'queuebox'")
	require.Len(b, pids, 1)
	status, err := os.ReadFile("/proc/" + pids[0] + "/status")
	if err != nil {
		b.Skipf("cannot read the memory of the database session: %v", err)
	}
	kb, err := strconv.ParseFloat(string(regexp.MustCompile(`RssAnon:\s*(\d+)`).FindSubmatch(status)[1]), 64)
	require.NoError(b, err)
	return kb
}
