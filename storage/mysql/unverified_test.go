package mysql_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
)

// MariaDB imitates each engine with its option to report another version.
func TestUnverified_EnginesAreRefused(t *testing.T) {
	t.Parallel()
	p := dbserver.StartMariaDB(t, dbserver.Options{Settings: map[string]string{}})
	c := mysql.Config{URL: p.CreateDatabase("queuebox"), AllowUnsafeDurability: true}
	for engine, version := range map[string]string{
		"TiDB": "8.0.11-TiDB-v8.5.3", "Vitess": "8.0.40-vitess", "PlanetScale": "8.0.23-PlanetScale",
	} {
		p.Settings["version"] = version
		p.Restart()
		problem := "the database is " + engine

		_, err := mysql.Open(t.Context(), c)
		require.ErrorContains(t, err, problem)
		require.NotErrorIs(t, err, storage.ErrUnavailable)
		_, _, err = mysql.Migrate(t.Context(), c)
		require.ErrorContains(t, err, problem)
		_, err = mysql.MigrationSQL(t.Context(), c)
		require.ErrorContains(t, err, problem)

		findings, err := mysql.Diagnose(t.Context(), c)
		require.NoError(t, err)
		require.Equal(t, storage.SeverityFault, findings[0].Severity)
		require.Contains(t, findings[0].Problem, problem)
		require.Contains(t, findings[0].Remedy, "docs/guides/scaling.md")
	}
}
