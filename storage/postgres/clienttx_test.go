package postgres_test

import (
	"context"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// clientSessions provides the sessions in which the conformance suite runs client transactions.
func (d *database) clientSessions() *storagetest.ClientSessions {
	sqlstate := func(err error, codes ...string) bool {
		pg, ok := errors.AsType[*pgconn.PgError](err)
		if !ok {
			return false
		}
		return slices.Contains(codes, pg.Code)
	}
	return &storagetest.ClientSessions{
		Levels: []string{"READ COMMITTED", "REPEATABLE READ", "SERIALIZABLE"},
		Begin: func(t require.TestingT, level string) storagetest.ClientSession {
			conn, err := pgx.Connect(context.Background(), d.url)
			require.NoError(t, err)
			tx, err := conn.BeginTx(context.Background(), pgx.TxOptions{IsoLevel: pgx.TxIsoLevel(level)})
			require.NoError(t, err)
			return &clientSession{conn: conn, tx: tx}
		},
		Autocommit: func(_ require.TestingT, text string, args ...any) error {
			d.mu.Lock()
			defer d.mu.Unlock()
			_, err := d.conn.Exec(context.Background(), text, args...)
			return err
		},
		Conflict:  func(err error) bool { return sqlstate(err, "40001", "40P01") },
		ClaimLost: func(err error) bool { return sqlstate(err, "QB001") },
		Refused: func(err error) bool {
			return sqlstate(err, "23514", "23502", "22P02", "22P05", "22021", "22023", "22001")
		},
	}
}

// clientSession is an application's open transaction.
type clientSession struct {
	conn *pgx.Conn
	tx   pgx.Tx
}

func (s *clientSession) Query(sql string, args ...any) ([][]string, error) {
	rows, err := s.tx.Query(context.Background(), sql, args...)
	if err != nil {
		return nil, err
	}
	return pgx.CollectRows(rows, func(r pgx.CollectableRow) ([]string, error) {
		values, err := r.Values()
		if err != nil {
			return nil, err
		}
		out := make([]string, len(values))
		for i, v := range values {
			switch v := v.(type) {
			case nil:
			case time.Time:
				out[i] = v.UTC().Format(time.RFC3339Nano)
			default:
				out[i] = fmt.Sprint(v)
			}
		}
		return out, nil
	})
}

func (s *clientSession) Commit() error {
	defer func() { _ = s.conn.Close(context.Background()) }()
	return s.tx.Commit(context.Background())
}

func (s *clientSession) Rollback() error {
	defer func() { _ = s.conn.Close(context.Background()) }()
	return s.tx.Rollback(context.Background())
}

// Kill closes the connection without ending the transaction.
func (s *clientSession) Kill() { _ = s.conn.PgConn().Conn().Close() }

// statement returns the named client transaction statement for a queue.
func statement(t *testing.T, s storage.Store, q storage.Queue, name string) string {
	t.Helper()
	got, err := s.TransactionSQL(q.Name)
	require.NoError(t, err)
	for _, st := range got.Statements {
		if st.Name == name {
			return st.SQL
		}
	}
	require.Fail(t, "no statement "+name)
	return ""
}

func literal(s string) string { return "'" + s + "'" }

// Client transaction statements use index lookups under both the store's and the default planner
// settings, and the server's scans skip processed rows (E12).
//
// Rules: E12
func TestClientTx_Plans(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "plans")
	d.fill(t, q.ID, 20000, leasedShape)
	d.exec(t, `INSERT INTO queuebox.completed (queue_id, position, finish_time, create_time, ready_time, token, priority, attempt,
		max_attempts, payload_bytes, content_type, payload)
		SELECT queue_id, position + 10000000, now(), now(), now(), gen_random_uuid(), 0, 1, 1, 0, '', '' FROM queuebox.message`)
	d.exec(t, "VACUUM ANALYZE queuebox.message")
	d.exec(t, "VACUUM ANALYZE queuebox.completed")
	p := newPlanner(t, d)
	ref := d.lines(t, "SELECT position::text || ' ' || token::text FROM queuebox.message ORDER BY position LIMIT 1 OFFSET 777")[0]
	position, token, _ := strings.Cut(ref, " ")
	n, err := strconv.ParseInt(position, 10, 64)
	require.NoError(t, err)
	var raw storage.Token
	decoded, err := hex.DecodeString(strings.ReplaceAll(token, "-", ""))
	require.NoError(t, err)
	copy(raw[:], decoded)
	id, claim := literal(wireid.Message(storage.Ref{QueueID: q.ID, Position: n})), literal(wireid.Token(raw))
	client := &planner{conn: d.connect(t), statements: map[string]string{}}
	for _, session := range []*planner{p, client} {
		for name, args := range map[string][]string{
			storage.TransactionEnqueue:    {"'x'", "'t'", `'{"a":"b"}'`, "'k'", "'o'", "1", "NULL", "NULL", "NULL", "NULL"},
			storage.TransactionComplete:   {id, claim, "'result'"},
			storage.TransactionRetry:      {id, claim, "NULL", "'error'"},
			storage.TransactionDeadLetter: {id, claim, "'code'", "'error'"},
			storage.TransactionOutcome:    {id, claim},
		} {
			session.statements[name] = statement(t, d.store, q, name)
			session.explain(t, name, args...) // the first call reads the catalog to compile the function
			plan := session.explain(t, name, args...)
			t.Logf("%s: %d buffers", name, plan.buffers())
			require.LessOrEqual(t, plan.buffers(), 120, name)
		}
	}
	// Keep a REPEATABLE READ transaction open so that PostgreSQL retains the rows deleted below.
	// Scans that start at a later transaction id must skip those rows.
	holder := d.connect(t)
	_, err = holder.Exec(t.Context(), "BEGIN; SELECT pg_current_xact_id()")
	require.NoError(t, err)
	_, err = holder.Exec(t.Context(), "COMMIT; BEGIN ISOLATION LEVEL REPEATABLE READ; SELECT count(*) FROM queuebox.queue")
	require.NoError(t, err)
	const fillIncoming = `SELECT queuebox.enqueue('plans', 'x', ordering_key => nullif(g % 500, 0)::text) FROM generate_series(1, 5000) g`
	d.exec(t, fillIncoming)
	d.exec(t, fmt.Sprintf("INSERT INTO queuebox.marked (queue_id, position) SELECT %d, g FROM generate_series(1, 5000) g", q.ID))
	bound := d.lines(t, "SELECT pg_current_xact_id()::text")[0]
	d.exec(t, "DELETE FROM queuebox.incoming; DELETE FROM queuebox.marked")
	_, err = d.conn.Exec(t.Context(), "ANALYZE queuebox.incoming; ANALYZE queuebox.marked")
	require.NoError(t, err)
	// A scan never starts later than the oldest running transaction in the cluster, so wait for
	// older transactions to end.
	require.Eventually(t, func() bool {
		return d.lines(t, "SELECT (pg_snapshot_xmin(pg_current_snapshot()) >= '"+bound+"'::xid8)::text")[0] == "true"
	}, time.Minute, 20*time.Millisecond, "an older transaction is still running")
	for _, name := range []string{"ingest_scan", "mark_scan"} {
		whole, above := p.explain(t, name, "'0'", "1000"), p.explain(t, name, literal(bound), "1000")
		requireIndexPlan(t, name, above)
		t.Logf("%s: %d buffers from the start, %d from the bound", name, whole.buffers(), above.buffers())
		require.LessOrEqual(t, above.buffers(), 20, name)
	}
	_, err = holder.Exec(t.Context(), "ROLLBACK")
	require.NoError(t, err)
	// Check the plans of the statements that Ingest and ApplyMarks run.
	d.exec(t, "VACUUM queuebox.incoming")
	d.exec(t, fillIncoming)
	const batch = 50
	row := func(list string) []string {
		return strings.Split(d.lines(t, "SELECT string_agg(x, '|') FROM ("+list+" LIMIT 50) s")[0], "|")
	}
	names := func(table string) []string {
		xids := row("SELECT xid::text AS x FROM queuebox." + table)
		seqs := row("SELECT seq::text AS x FROM queuebox." + table)
		return []string{literal("{" + strings.Join(xids, ",") + "}"), literal("{" + strings.Join(seqs, ",") + "}")}
	}
	in := names("incoming")
	for name, args := range map[string][]string{
		"ingest_scan": {"'0'", "50"}, "ingest_lock": in, "incoming_retry": in, "incoming_discard": in,
		"ingest": slices.Concat(in, []string{
			literal("{" + strings.Join(row("SELECT (900000000 + 2 * g)::text AS x FROM generate_series(1, 50) g"), ",") + "}"),
			repeat(batch, "2"), repeat(batch, fmt.Sprint(q.ID)), "'{}'", "'{}'", "'{}'",
		}),
		"incoming_refuse":         slices.Concat(in, []string{"'reason'", "true"}),
		"incoming_by_key":         {"'{plans,plans}'", "'{7,none}'", "500"},
		"incoming_waiting":        {"'other'", "0", "''", "50", "'0'"},
		"ingest_scan_queues":      {"'0'", "50", "''"},
		"ingest_scan_keys":        {"'plans'", "'7'", "50"},
		"ingest_scan_without_key": {"'0'", "50", "'plans'"},
		"ingest_locked_keys":      {repeat(2, fmt.Sprint(q.ID)), "'{7,none}'"},
		"incoming_refused":        {"'plans'", "0", "''", "50"}, "incoming_count_refused": {"50"},
	} {
		plan := p.explain(t, name, args...)
		requireIndexPlan(t, name, plan)
		t.Logf("%s: %d buffers", name, plan.buffers())
		require.LessOrEqual(t, plan.buffers(), 40*batch, name)
		plan.walk(func(n planNode) {
			if n.Table == "incoming" {
				require.Less(t, n.FilterDropped, float64(batch), "%s reads other rows", name)
			}
		})
	}
	d.exec(t, `UPDATE queuebox.message SET state = 3, outcome = 1 + position / 2 % 3, mark_action = 1, settle_time = now(), mark_delay_us = 0
		WHERE position IN (SELECT position FROM queuebox.message ORDER BY position LIMIT 50)`)
	d.exec(t, "INSERT INTO queuebox.marked (queue_id, position) SELECT queue_id, position FROM queuebox.message WHERE state = 3")
	marks := names("marked")
	requireIndexPlan(t, "mark_scan_queues", p.explain(t, "mark_scan_queues", "'0'", "50", "0"))
	plan := p.explain(t, "mark_lock", marks...)
	requireIndexPlan(t, "mark_lock", plan)
	plan = p.explain(t, "finish", append(marks, repeat(batch, fmt.Sprint(q.ID)),
		literal("{"+strings.Join(row("SELECT position::text AS x FROM queuebox.marked"), ",")+"}"))...)
	requireIndexPlan(t, "finish", plan)
	t.Logf("finish: %d buffers", plan.buffers())
	require.LessOrEqual(t, plan.buffers(), 40*batch, "finish")
}

// A locked incoming row must not be overtaken by a later row with the same ordering key (O5).
//
// Rules: E12
func TestClientTx_LockedRowKeepsKeyOrder(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	for _, payload := range []string{"first", "second"} {
		d.exec(t, statement(t, d.store, q, storage.TransactionEnqueue), []byte(payload), nil, nil, nil, "key", nil, nil, nil, nil, nil)
	}
	other := d.connect(t)
	_, err := other.Exec(t.Context(), "BEGIN; SELECT 1 FROM queuebox.incoming WHERE payload = 'first' FOR UPDATE")
	require.NoError(t, err)
	res, err := d.store.Ingest(t.Context(), storagetest.IngestPage(10))
	require.Zero(t, res.Inserted)
	require.ErrorIs(t, err, storage.ErrLocked)
	_, err = other.Exec(t.Context(), "ROLLBACK")
	require.NoError(t, err)
	_, err = d.store.Ingest(t.Context(), storagetest.IngestPage(10))
	require.NoError(t, err)
	require.Equal(t, "first", string(claim(t, d.store, q.ID, 2, time.Minute)[0].Message.Payload))
}

// A row that the database rejects is refused once and blocks no other row (E15).
//
// Rules: E15
func TestClientTx_InvalidRowDoesNotBlockIngest(t *testing.T) {
	d := newDatabase(t, false)
	queue(t, d.store, "well")
	d.exec(t, "ALTER TABLE queuebox.message ADD CHECK (payload <> 'bad')")
	put := func(payload, key string) {
		d.exec(t, "SELECT queuebox.enqueue('well', $1::text, ordering_key => $2)", payload, key)
	}
	for _, key := range []string{"", "order"} {
		for range 3 {
			put("bad", key)
			put("good", key)
		}
	}
	res, err := d.store.Ingest(t.Context(), storagetest.IngestPage(100))
	require.NoError(t, err)
	require.Equal(t, [2]int{6, 6}, [2]int{res.Inserted, res.Refused})
	res, err = d.store.Ingest(t.Context(), storagetest.IngestPage(100))
	require.NoError(t, err)
	require.Equal(t, [2]int{0, 0}, [2]int{res.Inserted, res.Refused})
	require.Equal(t, []string{"6"}, d.lines(t, "SELECT count(*)::text FROM queuebox.incoming WHERE refusal LIKE '%23514%'"))
}

// A locked ordering key delays only its own messages, even if they fill several pages, and the rest of
// a batch stays together (E12).
//
// Rules: E12
func TestClientTx_IngestPassesLockedKey(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "q")
	enqueue(t, d.store, q.ID, 1, withKey("held"))
	d.exec(t, "SELECT queuebox.enqueue('q', 'x', ordering_key => 'held')")
	d.exec(t, "SELECT queuebox.enqueue('q', 'x', ordering_key => g::text) FROM generate_series(1, 63) g")
	holder := d.connect(t)
	_, err := holder.Exec(t.Context(), "BEGIN; SELECT 1 FROM queuebox.ordering_key WHERE name = 'held' FOR UPDATE")
	require.NoError(t, err)
	res, err := d.store.Ingest(t.Context(), storagetest.IngestPage(100))
	require.NoError(t, err)
	require.True(t, res.Left)
	require.Equal(t, 63, res.Inserted)
	require.Equal(t, []string{"2"}, d.lines(t, "SELECT count(DISTINCT xmin::text)::text FROM queuebox.message"), "the batch was split")

	d.exec(t, "SELECT queuebox.enqueue('q', 'x', ordering_key => 'held') FROM generate_series(1, 250)")
	d.exec(t, "SELECT queuebox.enqueue('q', 'x', ordering_key => k) FROM unnest(ARRAY['later', NULL]) k")
	res, err = d.store.Ingest(t.Context(), storagetest.IngestPage(100))
	require.NoError(t, err)
	require.Equal(t, 2, res.Inserted)
	_, err = holder.Exec(t.Context(), "ROLLBACK")
	require.NoError(t, err)
	res, err = d.store.Ingest(t.Context(), storagetest.IngestPage(500))
	require.NoError(t, err)
	require.Equal(t, 251, res.Inserted)
}

// Settling a message in a client transaction changes no indexed column, so PostgreSQL can use a
// heap-only tuple (HOT) update (E12).
//
// Rules: E12
func TestClientTx_MarkStaysHOT(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "hot")
	enqueue(t, d.store, q.ID, 300)
	claimed := claim(t, d.store, q.ID, 300, time.Minute)
	conn := d.connect(t)
	stats := func() (updates, hot int64) {
		// A session reports its statistics after a statement. Before PostgreSQL 15, which added this
		// function, it does so at most twice a second.
		_, _ = conn.Exec(t.Context(), "SELECT pg_stat_force_next_flush()")
		require.NoError(t, conn.QueryRow(t.Context(), `SELECT n_tup_upd, n_tup_hot_upd FROM pg_stat_user_tables
			WHERE schemaname = 'queuebox' AND relname = 'message'`).Scan(&updates, &hot))
		return updates, hot
	}
	before, hotBefore := stats()
	for _, c := range claimed {
		_, err := conn.Exec(t.Context(), statement(t, d.store, q, storage.TransactionComplete), wireid.Message(c.Message.Ref), wireid.Token(c.Token), nil)
		require.NoError(t, err)
	}
	var updates, hot int64
	require.Eventually(t, func() bool {
		updates, hot = stats()
		return updates-before >= 300
	}, 30*time.Second, 20*time.Millisecond)
	t.Logf("%d of %d marks are HOT", hot-hotBefore, updates-before)
	require.Greater(t, float64(hot-hotBefore), 0.9*float64(updates-before))
}
