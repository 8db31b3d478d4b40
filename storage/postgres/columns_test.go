package postgres_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/postgres"
)

// The database describes the result of every statement, so a wrong column name fails here even if
// no other test gets a row from that statement.
func TestStatementColumns(t *testing.T) {
	t.Parallel()
	d := newDatabase(t, false)
	p := newPlanner(t, d)
	for name, text := range p.statements {
		described, err := p.conn.Prepare(t.Context(), "", text)
		require.NoError(t, err, name)
		require.NoError(t, d.store.(*postgres.Store).CheckColumns(name, described.Fields))
	}
}
