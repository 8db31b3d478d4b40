package postgres

import (
	"testing"

	"github.com/jackc/pgx/v5/pgconn"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Rules: D8
func TestPanic_FullWALDoesNotProveRollback(t *testing.T) {
	err := classify("enqueue", &pgconn.PgError{SeverityUnlocalized: "PANIC", Code: codeDiskFull}, true)
	require.ErrorIs(t, err, storage.ErrOutcomeUnknown)
	require.ErrorIs(t, err, storage.ErrDiskFull)
	require.NotErrorIs(t, err, storage.ErrUnavailable)
}
