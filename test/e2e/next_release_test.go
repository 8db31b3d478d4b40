package e2e

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/json"
	"fmt"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

// This file holds the next release's migration, and the parts of the upgrade test that depend on the engine.

const (
	upgradeBacklog = 30_000
	// changedText is the new text of one of the enqueue routine's errors.
	changedText = "name a queue of the next release"
)

// buildNextRelease builds a server that has one more migration.
func buildNextRelease(t *testing.T) string {
	t.Helper()
	dir, replace := t.TempDir(), map[string]string{}
	for _, e := range []*Engine{postgresEngine, mysqlEngine, mssqlEngine} {
		path, err := filepath.Abs("../../storage/" + e.Name + "/migrations/00099_next.sql")
		require.NoError(t, err)
		replace[path] = filepath.Join(dir, e.Name+".sql")
		require.NoError(t, os.WriteFile(replace[path], []byte(nextMigration(t, e)), 0o600))
	}
	text, err := json.Marshal(map[string]any{"Replace": replace})
	require.NoError(t, err)
	overlay, binary := filepath.Join(dir, "overlay.json"), filepath.Join(dir, "queuebox-server")
	require.NoError(t, os.WriteFile(overlay, text, 0o600))
	require.NoError(t, compile(binary, "-overlay", overlay))
	return binary
}

// nextMigration adds columns and an index and changes the enqueue routine, by the rules of
// docs/internals/adding-an-rpc.md.
func nextMigration(t *testing.T, e *Engine) string {
	t.Helper()
	const begin, end = "-- +goose StatementBegin\n", "-- +goose StatementEnd\n"
	dialect := map[string]struct{ column, index, create, replace string }{
		EnginePostgres: {create: "CREATE FUNCTION queuebox.enqueue", replace: begin + "CREATE OR REPLACE FUNCTION queuebox.enqueue"},
		EngineMSSQL:    {create: "CREATE PROCEDURE queuebox.enqueue", replace: begin + "CREATE OR ALTER PROCEDURE queuebox.enqueue"},
		EngineMySQL: {
			column:  ", ALGORITHM=INSTANT",
			index:   " LOCK=NONE",
			create:  "CREATE PROCEDURE queuebox_append",
			replace: "DROP PROCEDURE IF EXISTS queuebox_append;\n" + begin + "CREATE PROCEDURE queuebox_append",
		},
	}[e.Name]
	var b strings.Builder
	for _, table := range []string{"queue", "completed", "message", "dead", "incoming"} {
		fmt.Fprintf(&b, "ALTER TABLE %s ADD next_release varchar(255)%s;\n", e.Table(table), dialect.column)
	}
	fmt.Fprintf(&b, "CREATE INDEX message_next ON %s (queue_id, next_release)%s;\n", e.Table("message"), dialect.index)

	first, err := os.ReadFile("../../storage/" + e.Name + "/migrations/00001_schema.sql")
	require.NoError(t, err)
	_, routine, found := strings.Cut(string(first), dialect.create)
	require.True(t, found)
	routine, _, _ = strings.Cut(routine, end)
	return b.String() + dialect.replace + strings.Replace(routine, "pass the name of a queue", changedText, 1) + end
}

// newAccount creates an account that may open 20 connections. In grants, ACCOUNT stands for its name
// and DB for the database's.
func newAccount(t *testing.T, admin *Database, grants ...string) *Database {
	t.Helper()
	u, err := url.Parse(admin.URL)
	require.NoError(t, err)
	name := "e2e_" + strings.ToLower(rand.Text())
	names := strings.NewReplacer("ACCOUNT", name, "DB", u.Path[1:])
	create, drop := "CREATE USER ACCOUNT IDENTIFIED BY 'test' WITH MAX_USER_CONNECTIONS 20", "DROP USER ACCOUNT"
	if admin.Name == EnginePostgres {
		create, drop = "CREATE USER ACCOUNT PASSWORD 'test' CONNECTION LIMIT 20", "DROP OWNED BY ACCOUNT CASCADE; "+drop
	}
	conn := admin.Open(t)
	for _, statement := range append([]string{create}, grants...) {
		Rows(t, conn, names.Replace(statement))
	}
	t.Cleanup(func() { _, _ = conn.ExecContext(context.WithoutCancel(t.Context()), names.Replace(drop)) })
	u.User = url.UserPassword(name, "test")
	return &Database{Engine: admin.Engine, URL: u.String()}
}

// newSmallDatabase returns a database with a backlog, as its administrator and its owner see it.
func newSmallDatabase(t *testing.T, e *Engine) (admin, owner *Database) {
	t.Helper()
	admin = e.NewUnmigrated(t)
	owner = newAccount(t, admin, e.SQL(t, map[string]string{
		EnginePostgres: "GRANT CREATE ON DATABASE DB TO ACCOUNT",
		EngineMySQL: "GRANT CREATE, ALTER, DROP, INDEX, REFERENCES, CREATE ROUTINE, ALTER ROUTINE, EXECUTE, " +
			"SELECT, INSERT, UPDATE, DELETE ON DB.* TO ACCOUNT",
	}))
	s, err := backends.Open(t.Context(), storage.Config{URL: owner.URL, Migrate: true})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	q, err := s.CreateQueue(t.Context(), "backlog", storage.QueueSettings{
		DefaultLease: time.Hour, MinLease: time.Second, MaxLease: time.Hour, Ordering: storage.OrderingSkipDead, CompletedRetention: time.Hour,
	}, 0)
	require.NoError(t, err)
	for batch := range slices.Chunk(slices.Repeat([]storage.NewMessage{{QueueID: q.ID, Payload: []byte("x")}}, upgradeBacklog), 1000) {
		_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: batch})
		require.NoError(t, err)
	}
	return admin, owner
}

func enqueueBySQL(t *testing.T, e *Engine, conn *sql.DB, queue string) error {
	t.Helper()
	_, err := conn.ExecContext(t.Context(), e.SQL(t, map[string]string{
		EnginePostgres: "SELECT queuebox.enqueue($1, 'x')",
		EngineMySQL:    "CALL queuebox_enqueue(?, 'x', NULL, @reference)",
	}), queue)
	return err
}

func isMariaDB(t *testing.T, conn *sql.DB) bool {
	t.Helper()
	return strings.Contains(Rows(t, conn, "SELECT version()")[0], "MariaDB")
}

// startApplications starts a producer for each set of grants in docs/reference/sql.md.
func (l *upgradeLoad) startApplications(t *testing.T, admin *Database) {
	t.Helper()
	const usage = "GRANT USAGE ON SCHEMA queuebox TO ACCOUNT"
	for _, grants := range map[string][][]string{
		EnginePostgres: {
			{usage, "GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA queuebox TO ACCOUNT"},
			{usage, "GRANT EXECUTE ON FUNCTION queuebox.enqueue TO ACCOUNT"},
		},
		EngineMySQL: {{"GRANT EXECUTE ON DB.* TO ACCOUNT"}, {"GRANT EXECUTE ON PROCEDURE DB.queuebox_enqueue TO ACCOUNT"}},
	}[admin.Name] {
		conn := newAccount(t, admin, grants...).connect(t, true)
		replacesAtomically := isMariaDB(t, conn)
		l.produce(t, func(int64) error {
			for {
				err := enqueueBySQL(t, admin.Engine, conn, "q")
				if err == nil || replacesAtomically || !strings.Contains(err.Error(), "Error 1305") {
					return err
				}
			}
		})
	}
}

// migration is a running migrate command.
type migration struct {
	cmd *exec.Cmd
	log logs
}

func startMigration(t *testing.T, binary, storageURL string) *migration {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 3*time.Minute)
	t.Cleanup(cancel)
	m := &migration{cmd: exec.CommandContext(ctx, binary, "migrate", "--storage", storageURL)}
	m.cmd.Env = []string{} // the command rejects the variables of the test scripts
	m.cmd.Stdout, m.cmd.Stderr = &m.log, &m.log
	require.NoError(t, m.cmd.Start())
	return m
}

func (m *migration) wait(t *testing.T) {
	t.Helper()
	require.NoError(t, m.cmd.Wait(), "%s", &m.log)
}

func (m *migration) kill(t *testing.T) {
	t.Helper()
	require.NoError(t, m.cmd.Process.Kill())
	require.Error(t, m.cmd.Wait())
}

// rehearseMigration applies the next release's migration under load, after killing it.
func rehearseMigration(t *testing.T, admin *Database, ownerURL, binary string, load *upgradeLoad) {
	t.Helper()
	conn := admin.Open(t)
	tableFile := admin.SQL(t, map[string]string{
		EnginePostgres: "SELECT pg_relation_filenode('queuebox.message')",
		EngineMySQL:    "SELECT space FROM information_schema.innodb_tables WHERE name = CONCAT(DATABASE(), '/message')",
	})
	if isMariaDB(t, conn) {
		tableFile = strings.Replace(tableFile, "innodb_tables", "innodb_sys_tables", 1)
	}
	before := Rows(t, conn, tableFile)
	require.Len(t, before, 1)

	killBlockedMigration(t, admin, ownerURL, binary, load)
	if admin.Name == EnginePostgres {
		killIndexBuild(t, conn, ownerURL, binary, load)
		// A migration that waits for the lock must not block the other one's index build.
		first, second := startMigration(t, binary, ownerURL), startMigration(t, binary, admin.URL)
		first.wait(t)
		second.wait(t)
	} else {
		watchIndexBuild(t, conn, ownerURL, binary)
	}
	require.Equal(t, before, Rows(t, conn, tableFile), "the message table was rewritten")
	require.ErrorContains(t, enqueueBySQL(t, admin.Engine, conn, ""), changedText)
}

// killIndexBuild keeps PostgreSQL's index build from ending and checks that messages flow. It then
// kills the migration and the build, which leaves an invalid index.
func killIndexBuild(t *testing.T, conn *sql.DB, ownerURL, binary string, load *upgradeLoad) {
	t.Helper()
	snapshot, err := conn.BeginTx(t.Context(), &sql.TxOptions{Isolation: sql.LevelRepeatableRead})
	require.NoError(t, err)
	defer func() { _ = snapshot.Rollback() }()
	_, err = snapshot.ExecContext(t.Context(), "SELECT 1")
	require.NoError(t, err)

	m := startMigration(t, binary, ownerURL)
	const build = " FROM pg_stat_progress_create_index WHERE datname = current_database() AND phase = 'waiting for old snapshots'"
	eventually(t, "the index is being built", func() bool { return len(Rows(t, conn, "SELECT pid"+build)) > 0 })
	load.requireProgress(t)
	m.kill(t)
	require.Len(t, Rows(t, conn, "SELECT pg_terminate_backend(pid, 60000)"+build), 1)
}

// watchIndexBuild migrates MySQL, and checks that a message completes within the index build. Nothing
// can prolong the build, so it is repeated if it ends too soon.
func watchIndexBuild(t *testing.T, conn *sql.DB, ownerURL, binary string) {
	t.Helper()
	building := func() bool {
		for _, s := range mysqlSessions(t, conn) {
			if strings.HasPrefix(s.Statement, "CREATE INDEX") && s.State == "altering table" {
				return true
			}
		}
		return false
	}
	for range 20 {
		m := startMigration(t, binary, ownerURL)
		done := make(chan error, 1)
		go func() { done <- m.cmd.Wait() }()
		counts := map[string]bool{} // of completed messages
		for tick := time.Tick(5 * time.Millisecond); len(done) == 0; <-tick {
			if !building() {
				continue
			}
			if count := Rows(t, conn, "SELECT count(*) FROM completed")[0]; building() {
				counts[count] = true
			}
		}
		require.NoError(t, <-done, "%s", &m.log)
		if len(counts) > 1 {
			return
		}
		Rows(t, conn, "DELETE FROM queuebox_version WHERE version_id = 99")
		Rows(t, conn, "DROP INDEX message_next ON message")
	}
	t.Fatal("no message completed while the index was built")
}
