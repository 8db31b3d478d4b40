package sqlite

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// A failed COMMIT reports an unknown outcome, and the next write succeeds on a new connection.
//
// Rules: D8
func TestWrite_CommitFails(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	err := s.write(t.Context(), "test", func(txCtx context.Context, c *session) (txAction, error) {
		// End the transaction early to make the writer's COMMIT fail.
		return commit, c.control(txCtx, "ROLLBACK")
	})
	require.ErrorIs(t, err, storage.ErrOutcomeUnknown)
	require.NotErrorIs(t, err, storage.ErrUnavailable)
	_, err = s.CreateQueue(t.Context(), "after", storage.QueueSettings{}, 0)
	require.NoError(t, err)
}

// A write that is cancelled while running is rolled back.
//
// Rules: D8
func TestWrite_CancelWhileRunning(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	ctx, cancel := context.WithCancel(t.Context())
	err := s.write(ctx, "test", func(txCtx context.Context, c *session) (txAction, error) {
		err := insertQueue(txCtx, c, "gone")
		cancel()
		return commit, err
	})
	require.ErrorIs(t, err, storage.ErrUnavailable)
	_, err = s.GetQueue(t.Context(), "gone")
	require.ErrorIs(t, err, storage.ErrQueueNotFound)

	_, err = s.CreateQueue(t.Context(), "after", storage.QueueSettings{}, 0)
	require.NoError(t, err, "the writer must remain usable")
}

func TestClassify(t *testing.T) {
	require.NoError(t, classify(nil))
	for _, err := range []error{context.Canceled, context.DeadlineExceeded, sql.ErrConnDone, driver.ErrBadConn} {
		require.ErrorIs(t, classify(fmt.Errorf("x: %w", err)), storage.ErrUnavailable)
		require.ErrorIs(t, classify(fmt.Errorf("x: %w", err)), err)
	}
	for _, err := range []error{storage.ErrQueueExists, storage.ErrOutcomeUnknown, storage.ErrMessageNotFound} {
		require.Equal(t, err, classify(err))
	}
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	_, err := openDB(t, s, false).ExecContext(t.Context(), "SELECT * FROM nothing")
	require.Error(t, err)
	require.NotErrorIs(t, classify(err), storage.ErrUnavailable, "invalid SQL is not retryable")
	_, err = openDB(t, s, true).ExecContext(t.Context(), "DELETE FROM queue")
	require.ErrorIs(t, classify(err), storage.ErrUnavailable, "readers cannot write")
}

// Fractional seconds are inexact in floating point, so the clock expression must round.
func TestClock_IsExactToTheMillisecond(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	var wrong int
	require.NoError(t, openDB(t, s, true).QueryRowContext(t.Context(), `
		WITH RECURSIVE n(i) AS (SELECT 0 UNION ALL SELECT i + 1 FROM n WHERE i < 99999)
		SELECT count(*) FROM (SELECT 1767225600000 + i * 7919 AS ms FROM n)
		WHERE CAST(round(unixepoch(ms / 1000.0, 'unixepoch', 'subsec') * 1000) AS INTEGER) <> ms`).Scan(&wrong))
	require.Zero(t, wrong)

	before := time.Now().UnixMilli()
	now, err := s.Now(t.Context())
	require.NoError(t, err)
	require.GreaterOrEqual(t, now.UnixMilli(), before)
	require.LessOrEqual(t, now.UnixMilli(), time.Now().UnixMilli())
}

// On macOS, only F_FULLFSYNC flushes the drive's write cache. Readers need it too, because the
// last connection to close runs a checkpoint.
//
// Rules: D9
func TestWrite_FullFsyncIsEnabled(t *testing.T) {
	linked := fullFsync
	fullFsync = defaultFullFsync
	t.Cleanup(func() { fullFsync = linked })

	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	for _, readOnly := range []bool{false, true} {
		for _, pragma := range []string{"fullfsync", "checkpoint_fullfsync"} {
			var enabled bool
			require.NoError(t, openDB(t, s, readOnly).QueryRowContext(t.Context(), "PRAGMA "+pragma).Scan(&enabled))
			require.True(t, enabled, "%s, readOnly=%v", pragma, readOnly)
		}
	}
}
