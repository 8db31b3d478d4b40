package sqlite_test

import (
	"database/sql"
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// shopSchema has the kinds of objects that Django and goose create. A trigger may have the name of
// one of QueueBox's tables.
const shopSchema = `
PRAGMA user_version = 41;
PRAGMA application_id = 1234;
CREATE TABLE "django_migrations" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "app" varchar(255) NOT NULL);
CREATE TABLE goose_db_version (id INTEGER PRIMARY KEY AUTOINCREMENT, version_id INTEGER NOT NULL);
CREATE TABLE "auth_user" ("id" integer NOT NULL PRIMARY KEY AUTOINCREMENT, "username" varchar(150) NOT NULL UNIQUE);
CREATE TABLE "shop_order" (
	"id" integer NOT NULL PRIMARY KEY AUTOINCREMENT,
	"user_id" integer NOT NULL REFERENCES "auth_user" ("id") DEFERRABLE INITIALLY DEFERRED,
	"items" text NOT NULL CHECK ((JSON_VALID("items") OR "items" IS NULL)));
CREATE INDEX "shop_order_user_id" ON "shop_order" ("user_id");
CREATE VIRTUAL TABLE shop_search USING fts5(body);
CREATE TRIGGER "message" AFTER INSERT ON auth_user BEGIN INSERT INTO shop_search VALUES (new.username); END;
INSERT INTO goose_db_version (version_id) VALUES (7);
INSERT INTO auth_user (username) VALUES ('ada');
INSERT INTO shop_order (user_id, items) VALUES (1, '["book"]');
`

// shopState summarizes the data and settings that QueueBox must preserve.
const shopState = `SELECT json_array(user_version, application_id, auto_vacuum,
	(SELECT group_concat(version_id) FROM goose_db_version), (SELECT group_concat(items) FROM shop_order),
	(SELECT count(*) FROM shop_search('ada')))
	FROM pragma_user_version, pragma_application_id, pragma_auto_vacuum`

// applicationFile creates a file with the given statements, as another program would.
func applicationFile(t *testing.T, statements string) sqlite.Config {
	t.Helper()
	path := filepath.Join(t.TempDir(), "db.sqlite3")
	db, err := sql.Open("sqlite", path+"?_pragma=synchronous(OFF)")
	require.NoError(t, err)
	_, err = db.ExecContext(t.Context(), statements)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	return sqlite.Config{Path: path}
}

// problems returns the problems that Diagnose finds, by check.
func problems(t *testing.T, cfg sqlite.Config) map[string]string {
	t.Helper()
	findings, err := sqlite.Diagnose(t.Context(), cfg)
	require.NoError(t, err)
	found := map[string]string{}
	for _, f := range findings {
		if f.Severity != storage.SeverityOK {
			found[f.Check] += f.Problem + "; " + f.Remedy
		}
	}
	return found
}

func TestApplication_SchemaJoinsAnApplicationsFile(t *testing.T) {
	for name, tt := range map[string]struct {
		autoVacuum string
		install    func(*testing.T, sqlite.Config)
	}{
		"migrate": {"0", func(t *testing.T, cfg sqlite.Config) {
			_, err := sqlite.Migrate(t.Context(), cfg)
			require.NoError(t, err)
		}},
		"open with Share": {"2", func(t *testing.T, cfg sqlite.Config) {
			cfg.Share = true
			s, err := sqlite.Open(t.Context(), cfg)
			require.NoError(t, err)
			require.NoError(t, s.Close())
		}},
		"script of a dry run": {"1", func(t *testing.T, cfg sqlite.Config) {
			script, err := sqlite.MigrationSQL(t.Context(), cfg)
			require.NoError(t, err)
			_, err = openOutside(t, cfg.Path).ExecContext(t.Context(), script)
			require.NoError(t, err)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			cfg := applicationFile(t, "PRAGMA auto_vacuum = "+tt.autoVacuum+";"+shopSchema)
			require.NoError(t, os.Chmod(cfg.Path, 0o660))
			before, err := os.Stat(cfg.Path)
			require.NoError(t, err)
			require.Contains(t, problems(t, cfg)["schema"], "run queuebox-server migrate")

			tt.install(t, cfg)
			s := openFile(t, cfg.Path)
			app := openOutside(t, cfg.Path)
			// Django alters a table by replacing it. The rename makes SQLite check every view and trigger.
			_, err = app.ExecContext(t.Context(), `BEGIN IMMEDIATE;
				CREATE TABLE new__shop_order (id integer PRIMARY KEY AUTOINCREMENT, items text, gift bool);
				INSERT INTO new__shop_order SELECT id, items, 0 FROM shop_order;
				DROP TABLE shop_order;
				ALTER TABLE new__shop_order RENAME TO shop_order;
				INSERT INTO incoming (queue, payload) VALUES ('orders', x'31');
				COMMIT`)
			require.NoError(t, err)
			require.NoError(t, s.Ready(t.Context()))
			_, err = s.CreateQueue(t.Context(), "orders", settings(), 0)
			require.NoError(t, err)
			res, err := s.Ingest(t.Context(), storagetest.IngestPage(10))
			require.NoError(t, err)
			require.Equal(t, 1, res.Inserted)
			require.NoError(t, s.Maintain(t.Context()))
			require.Empty(t, problems(t, cfg))

			var state string
			require.NoError(t, app.QueryRowContext(t.Context(), shopState).Scan(&state))
			require.JSONEq(t, `[41, 1234, `+tt.autoVacuum+`, "7", "[\"book\"]", 1]`, state)
			after, err := os.Stat(cfg.Path)
			require.NoError(t, err)
			require.Equal(t, before.Mode(), after.Mode())
		})
	}
}

func TestApplication_NameCollisionChangesNothing(t *testing.T) {
	for want, statements := range map[string]string{
		"table Message":          "CREATE TABLE Message (id)",
		"view batch":             "CREATE VIEW batch AS SELECT 1",
		"index dead":             "CREATE TABLE t (id); CREATE INDEX dead ON t (id)",
		"table queue_name":       "CREATE TABLE queue_name (id)",
		"table queuebox_retry":   "CREATE TABLE queuebox_retry (id)",
		"table QUEUEBOX_VERSION": "CREATE TABLE QUEUEBOX_VERSION (id)",
		"trigger Incoming_Check": "CREATE TABLE t (id); CREATE TRIGGER Incoming_Check AFTER INSERT ON t BEGIN SELECT 1; END",
	} {
		t.Run(want, func(t *testing.T) {
			cfg := applicationFile(t, statements)
			before, err := os.ReadFile(cfg.Path)
			require.NoError(t, err)

			_, migrateErr := sqlite.Migrate(t.Context(), cfg)
			_, dryRunErr := sqlite.MigrationSQL(t.Context(), cfg)
			_, openErr := sqlite.Open(t.Context(), cfg)
			for _, err := range []error{migrateErr, dryRunErr, openErr} {
				require.ErrorIs(t, err, storage.ErrSchema)
				require.ErrorContains(t, err, "needs: "+want+";")
			}
			require.Contains(t, problems(t, cfg)["schema"], want)

			after, err := os.ReadFile(cfg.Path)
			require.NoError(t, err)
			require.Equal(t, before, after)
			files, err := os.ReadDir(filepath.Dir(cfg.Path))
			require.NoError(t, err)
			require.Len(t, files, 1)
		})
	}
}
