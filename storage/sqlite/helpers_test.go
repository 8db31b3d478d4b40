package sqlite

import (
	"database/sql"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"
)

// directDBs caches the handles returned by openDB.
var besides sync.Map

type beside struct {
	s        *Store
	readOnly bool
}

// openDB opens the store's file through database/sql, with the store's reader or writer settings.
func openDB(t testing.TB, s *Store, readOnly bool) *sql.DB {
	t.Helper()
	if db, ok := besides.Load(beside{s, readOnly}); ok {
		return db.(*sql.DB)
	}
	connector := s.writeConnector
	if readOnly {
		connector = s.readConnector
	}
	db := sql.OpenDB(connector)
	besides.Store(beside{s, readOnly}, db)
	t.Cleanup(func() {
		besides.Delete(beside{s, readOnly})
		require.NoError(t, db.Close())
	})
	return db
}
