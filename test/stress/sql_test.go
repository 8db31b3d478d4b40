package stress

import (
	"context"
	"database/sql"
	"fmt"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/e2e"
)

// dialects holds each engine's expressions for the database clock and for a claim token as bytes.
var dialects = map[string]struct{ now, token string }{
	e2e.EnginePostgres: {"clock_timestamp()", "uuid_send(token)"},
	e2e.EngineSQLite:   {"unixepoch('subsec') * 1000000", "token"},
	e2e.EngineMySQL:    {"sysdate(6)", "token"},
	// Tokens are needed only after a rewind, and no schedule rewinds SQL Server.
	e2e.EngineMSSQL: {"sysutcdatetime()", "NULL"},
}

// connect opens a pool on a database, bypassing all proxies.
func (r *run) connect(url string) *sql.DB {
	db := (&e2e.Database{Engine: r.engine, URL: url}).Open(r.t)
	// Each producer may hold one connection while it waits for another.
	db.SetMaxOpenConns(producerCount + 1)
	db.SetMaxIdleConns(producerCount + 1)
	return db
}

// readRows reads every message without using QueueBox. It uses one statement, so that the result is
// consistent.
func (r *run) readRows(db *sql.DB) []Row {
	ctx, cancel := context.WithTimeout(r.t.Context(), hangTimeout)
	defer cancel()
	rows, err := db.QueryContext(ctx, fmt.Sprintf(`SELECT q.name, m.payload, m.state, m.token FROM (
		SELECT queue_id, payload, state, %[2]s AS token FROM %[1]smessage
		UNION ALL SELECT queue_id, payload, 2, NULL FROM %[1]scompleted
		UNION ALL SELECT queue_id, payload, state, NULL FROM %[1]sdead
	) m JOIN %[1]squeue q ON q.queue_id = m.queue_id
	UNION ALL SELECT queue, payload, 0, NULL FROM %[1]sincoming`, r.engine.Schema, dialects[r.engine.Name].token))
	require.NoError(r.t, err)
	defer func() { _ = rows.Close() }()
	var all []Row
	for rows.Next() {
		var row Row
		var token []byte
		require.NoError(r.t, rows.Scan(&row.Queue, &row.Payload, &row.State, &token))
		if len(token) > 0 {
			row.Token = wireid.Token(storage.Token(token))
		}
		all = append(all, row)
	}
	require.NoError(r.t, rows.Err())
	return all
}

// observe adds the current content of the database to the history.
func (r *run) observe() {
	start := r.history.Now()
	rows := r.readRows(r.db.Load())
	r.history.Observe(Snapshot{Span{start, r.history.Now()}, rows})
}

// sample checks in the database that no ordering key has two heads or two live leases (O1), and that
// no group exceeds its limit (G1). This also covers claims whose response was lost.
func (r *run) sample(ctx context.Context, _ *actor) {
	start := r.history.Now()
	admitted, err := r.countAdmitted(ctx)
	if err != nil || r.history.RewoundSince(start) {
		return
	}
	r.count(samples, 1)
	for key, n := range admitted {
		if !storage.IsGroup(key) {
			r.history.Fail(OverlappingLease, "at %v, ordering key %q had %d heads or live leases (O1)", start, key, n)
		} else if n > groupLimit {
			r.history.Fail(GroupExceeded, "at %v, group %q had %d admitted members or live leases (G1)", start, key, n)
		}
	}
}

// countAdmitted counts the messages that are leased or not parked, for each stored key with several.
func (r *run) countAdmitted(ctx context.Context) (map[string]int, error) {
	admitted := "m.stage < 2"
	// Setting the clock back makes the expired lease of a parked message look live (D20).
	if !r.has(clockStep) {
		admitted += " OR m.state = 1 AND m.lease_end > " + dialects[r.engine.Name].now
	}
	rows, err := r.db.Load().QueryContext(ctx, fmt.Sprintf(`SELECT k.name, count(*)
		FROM %[1]smessage m JOIN %[1]sordering_key k ON k.key_id = m.key_id
		WHERE %[2]s
		GROUP BY k.key_id, k.name HAVING count(*) > 1`, r.engine.Schema, admitted))
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	counts := map[string]int{}
	for rows.Next() {
		var key string
		var n int
		if err := rows.Scan(&key, &n); err != nil {
			return nil, err
		}
		counts[key] = n
	}
	return counts, rows.Err()
}
