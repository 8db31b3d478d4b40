package backends_test

import (
	"fmt"
	"log/slog"
	"os/exec"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// schemaDump returns a dump without data, made with the database's own tool.
func schemaDump(t *testing.T, db string) string {
	t.Helper()
	var cmd *exec.Cmd
	switch u := parseURL(t, db); u.Scheme {
	case "sqlite":
		return runSQL(t, db, ".schema --nosys")
	case "postgres", "postgresql":
		cmd = exec.Command(need.Program(t, "pg_dump"), "--schema-only", db)
	default:
		cmd = mariadbCommand(t, "mariadb-dump", u)
		cmd.Args = append(cmd.Args, "--no-data")
	}
	dump, err := cmd.Output()
	require.NoError(t, err)
	return string(dump)
}

// Only an explicit migration adopts a schema without a version, and only if it is complete and empty.
func TestMigrate_AdoptsSchemaDump(t *testing.T) {
	for name, create := range map[string]func(testing.TB) string{"sqlite": newSQLite, "postgres": testdb.Postgres, "mysql": testdb.MySQL} {
		t.Run(name, func(t *testing.T) {
			source, db := create(t), create(t)
			migrate(t, source)
			runSQL(t, db, schemaDump(t, source))
			prefix := ""
			if name == "postgres" {
				prefix = "queuebox."
				runSQL(t, db, "SELECT queuebox.enqueue('q', 'early')")
			}
			for _, auto := range []bool{false, true} {
				_, err := backends.Open(t.Context(), storage.Config{URL: db, Migrate: auto})
				require.ErrorIs(t, err, storage.ErrSchema)
				require.Regexp(t, "no recorded version.*run queuebox-server migrate", storage.Advice(err))
			}
			findings, err := backends.Diagnose(t.Context(), storage.Config{URL: db})
			require.NoError(t, err)
			require.Contains(t, fmt.Sprint(findings), "no recorded version")

			var log strings.Builder
			explicit := storage.Config{URL: db, Adopt: true, Logger: slog.New(slog.NewTextHandler(&log, nil))}
			_, err = backends.Migrate(t.Context(), explicit)
			require.NoError(t, err)
			require.Contains(t, log.String(), "no restore may be running")
			addMessages(t, mustOpen(t, db))

			for _, c := range []struct{ change, refusal string }{ // each builds on the one before
				{"DELETE FROM @queuebox_version", "has rows"},
				{"DROP TABLE @shared_record", "table shared_record is missing"},
				{"ALTER TABLE @queue ADD newer int", "no column queue.newer"},
			} {
				runSQL(t, db, strings.ReplaceAll(c.change, "@", prefix))
				_, err = backends.Migrate(t.Context(), explicit)
				require.ErrorIs(t, err, storage.ErrSchema)
				require.Contains(t, storage.Advice(err), c.refusal)
			}
		})
	}
}
