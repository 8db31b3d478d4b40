package mysql_test

import (
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mysql"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// On MySQL 9, such a statement makes information_schema.processlist unreadable.
func TestReady_WhileAStatementContainsBinaryData(t *testing.T) {
	d := newDatabase(t, false)
	conn, err := d.db.Conn(t.Context())
	require.NoError(t, err)
	_, err = conn.ExecContext(t.Context(), "USE "+d.name)
	require.NoError(t, err)
	var running sync.WaitGroup
	running.Go(func() {
		_, _ = conn.ExecContext(t.Context(), "DO SLEEP(600), _binary'\xff\xf0\x9f\x98\x80'") // ended by disconnect
		_ = conn.Close()
	})
	defer running.Wait()
	defer d.disconnect(t)
	require.Eventually(t, func() bool {
		return slices.ContainsFunc(d.sessions(t), func(s testdb.MySQLSession) bool { return strings.HasPrefix(s.Statement, "DO SLEEP") })
	}, hangTimeout, pollEvery)

	require.NoError(t, d.store.Ready(t.Context()))
	findings, err := mysql.Diagnose(t.Context(), mysql.Config{URL: d.url})
	require.NoError(t, err)
	for _, f := range findings {
		if f.Check == "replication" || f.Check == "headroom" {
			require.NotEqual(t, storage.SeveritySkipped, f.Severity, f.Problem)
		}
	}
}
