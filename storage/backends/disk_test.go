package backends_test

import (
	"database/sql"
	"net/url"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib" // registers the "pgx" driver
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// The test cannot fill the disk of a shared server, so a trigger raises each engine's disk-full
// error.
func TestDisk_FullDiskIsNamed(t *testing.T) {
	for driver, c := range map[string]struct {
		create     func(testing.TB) string
		fill, free string
	}{
		"pgx": {
			testdb.Postgres,
			`CREATE FUNCTION no_space() RETURNS trigger LANGUAGE plpgsql AS 'BEGIN RAISE disk_full; END';
			CREATE TRIGGER no_space BEFORE INSERT ON queuebox.message EXECUTE FUNCTION no_space()`,
			"DROP TRIGGER no_space ON queuebox.message",
		},
		"mysql": {
			testdb.MySQL,
			"CREATE TRIGGER no_space BEFORE INSERT ON message FOR EACH ROW SIGNAL SQLSTATE 'HY000' SET MYSQL_ERRNO = 1114",
			"DROP TRIGGER no_space",
		},
	} {
		t.Run(driver, func(t *testing.T) {
			ctx, dsn := t.Context(), c.create(t)
			_, err := backends.Migrate(ctx, storage.Config{URL: dsn})
			require.NoError(t, err)
			s, err := backends.Open(ctx, storage.Config{URL: dsn, AllowUnsafeDurability: true})
			require.NoError(t, err)
			defer func() { require.NoError(t, s.Close()) }()
			q, err := s.CreateQueue(ctx, "q", storage.QueueSettings{}, 0)
			require.NoError(t, err)
			if driver == "mysql" {
				u, err := url.Parse(dsn)
				require.NoError(t, err)
				dsn = testdb.MySQLConfig(u).FormatDSN()
			}
			db, err := sql.Open(driver, dsn)
			require.NoError(t, err)
			defer func() { _ = db.Close() }()
			enqueueAfter := func(statement string) error {
				_, err := db.ExecContext(ctx, statement)
				require.NoError(t, err)
				_, err = s.Enqueue(ctx, storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
				return err
			}

			err = enqueueAfter(c.fill)
			require.ErrorIs(t, err, storage.ErrUnavailable)
			require.ErrorIs(t, err, storage.ErrDiskFull)
			require.ErrorAs(t, err, new(*storage.CauseError))
			require.NoError(t, s.Ready(ctx))
			require.NoError(t, enqueueAfter(c.free))
		})
	}
}
