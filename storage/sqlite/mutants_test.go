package sqlite_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/fencetest"
)

func TestFenceMutants(t *testing.T) {
	const trigger = "queuebox_mark_insert"
	fencetest.SQL(t, func(t *testing.T, rewrite fencetest.Rewrite) {
		t.Helper()
		storagetest.RunFences(t, storagetest.Backend{New: func(t *testing.T, clock bool) *storagetest.Instance {
			t.Helper()
			in := newInstance(t, clock)
			in.Store.(*sqlite.Store).RewriteStatements(rewrite)
			s := in.ClientTx.Begin(t, "")
			rows, err := s.Query("SELECT sql FROM sqlite_schema WHERE name = ?", trigger)
			require.NoError(t, err)
			require.NoError(t, s.Rollback())
			in.ClientTx.Exec(t, "DROP TRIGGER "+trigger+"; "+rewrite(trigger, rows[0][0]))
			return in
		}})
	}, fencetest.SQLEngineGuards("86400000000")...)
}
