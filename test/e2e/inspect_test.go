package e2e

import (
	"database/sql"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"
)

// inspector reads and damages a database without going through QueueBox.
type inspector interface {
	// dump returns the database contents as text, so that a test can assert that nothing changed.
	dump() string
	// live counts the messages that have not finished.
	live() int
	completed() []completedMessage
	// completedWithKeys returns the completed messages that have ordering keys, each key in order.
	// It requires an engine that supports startAudit.
	completedWithKeys() []keyedMessage
	// setSchemaVersion records that the schema has the given version, until restore is called.
	setSchemaVersion(version int) (restore func())
	// dropIndex drops the index on the heads of ordering keys and returns its name.
	dropIndex() string
	// killSessions terminates the database sessions of the replicas. SQLite has none.
	killSessions()
	// startAudit starts to record the updates of messages. It returns nil if the engine cannot.
	startAudit() audit
	// breakEnqueue makes the database reject new messages.
	breakEnqueue()
}

type completedMessage struct {
	idempotencyKey, payload string
	attempt                 int32
	token                   string // in hex
}

type keyedMessage struct {
	orderingKey, idempotencyKey string
	finish                      int64 // milliseconds since 1970
}

func inspect(t *testing.T, db *Database) inspector {
	t.Helper()
	if db.UsesSQL {
		return sqlInspector{t: t, db: db, conn: db.Open(t)}
	}
	return inspectMongoDB(t, db)
}

type sqlInspector struct {
	t    *testing.T
	db   *Database
	conn *sql.DB
}

func (i sqlInspector) dump() string {
	var out strings.Builder
	for _, table := range Rows(i.t, i.conn, i.db.listTablesSQL) {
		query := "SELECT * FROM " + table
		if strings.HasSuffix(table, "shared_record") {
			query += " WHERE kind NOT LIKE 'history-%'" // the history of earlier calls is written at any time
		}
		rows := Rows(i.t, i.conn, query)
		slices.Sort(rows)
		fmt.Fprintf(&out, "%s (%d)\n", table, len(rows))
		for _, r := range rows {
			out.WriteString("  " + r + "\n")
		}
	}
	return out.String()
}

func (i sqlInspector) live() int {
	n, err := strconv.Atoi(Rows(i.t, i.conn, "SELECT count(*) FROM "+i.db.Table("message"))[0])
	require.NoError(i.t, err)
	return n
}

func (i sqlInspector) completed() (all []completedMessage) {
	rows, err := i.conn.QueryContext(i.t.Context(), i.db.SQL(i.t, map[string]string{
		EngineSQLite:   `SELECT idempotency_key, payload, attempt, lower(hex(token)) FROM completed`,
		EnginePostgres: `SELECT idempotency_key, payload, attempt, replace(token::text, '-', '') FROM queuebox.completed`,
		EngineMySQL:    `SELECT idempotency_key, payload, attempt, lower(hex(token)) FROM completed`,
		EngineMSSQL:    `SELECT CAST(idempotency_key AS varchar(255)), payload, attempt, lower(replace(CONVERT(char(36), token), '-', '')) FROM queuebox.completed`,
	}))
	require.NoError(i.t, err)
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var (
			m            completedMessage
			key, payload sql.NullString
		)
		require.NoError(i.t, rows.Scan(&key, &payload, &m.attempt, &m.token))
		m.idempotencyKey, m.payload = key.String, payload.String
		all = append(all, m)
	}
	require.NoError(i.t, rows.Err())
	return all
}

func (i sqlInspector) completedWithKeys() (all []keyedMessage) {
	query := i.db.SQL(i.t, map[string]string{
		EngineSQLite: `SELECT ordering_key, idempotency_key, finish_time / 1000 FROM completed WHERE ordering_key <> '' ORDER BY ordering_key, id`,
		EnginePostgres: `SELECT ordering_key, idempotency_key, floor(extract(epoch FROM finish_time) * 1000)::bigint FROM queuebox.completed
			WHERE ordering_key IS NOT NULL ORDER BY ordering_key, position`,
		EngineMySQL: `SELECT ordering_key, idempotency_key, timestampdiff(MICROSECOND, '1970-01-01', finish_time) DIV 1000 FROM completed
			WHERE ordering_key <> '' ORDER BY ordering_key, id`,
	})
	rows, err := i.conn.QueryContext(i.t.Context(), query)
	require.NoError(i.t, err)
	defer func() { _ = rows.Close() }()
	for rows.Next() {
		var m keyedMessage
		require.NoError(i.t, rows.Scan(&m.orderingKey, &m.idempotencyKey, &m.finish))
		all = append(all, m)
	}
	require.NoError(i.t, rows.Err())
	return all
}

func (i sqlInspector) setSchemaVersion(version int) (restore func()) {
	table := i.db.Table("queuebox_version")
	i.exec(fmt.Sprintf("INSERT INTO %s VALUES (%d, 'newer')", table, version))
	return func() { i.exec(fmt.Sprintf("DELETE FROM %s WHERE version_id = %d", table, version)) }
}

func (i sqlInspector) killSessions() { i.db.killSessions(i.t, i.conn) }

func (i sqlInspector) dropIndex() string {
	const name = "message_head"
	drop := "DROP INDEX " + i.db.Table(name)
	if i.db.Name == EngineMySQL || i.db.Name == EngineMSSQL {
		drop = "DROP INDEX " + name + " ON " + i.db.Table("message")
	}
	eventually(i.t, "drop the index", func() bool { _, err := i.conn.ExecContext(i.t.Context(), drop); return err == nil })
	return name
}

func (i sqlInspector) breakEnqueue() {
	// SQL Server cannot drop a column that has a default or an index.
	i.exec("ALTER TABLE " + i.db.Table("message") + " DROP COLUMN wire_bytes")
}

func (i sqlInspector) exec(statement string) {
	_, err := i.conn.ExecContext(i.t.Context(), statement)
	require.NoError(i.t, err, statement)
}
