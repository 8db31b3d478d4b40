package mysql_test

import (
	"context"
	"database/sql"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Like SYSDATE, the test clock must advance during a lock wait. Reading it must not block setClock.
func TestClock_AdvancesDuringLockWait(t *testing.T) {
	d := newDatabase(t, true)
	at := time.Date(2031, 1, 1, 0, 0, 0, 0, time.UTC)
	d.setClock(t, at)
	now, err := d.store.Now(t.Context())
	require.NoError(t, err)
	require.Equal(t, at, now)
	d.exec(t, "CREATE TABLE reading (id INT PRIMARY KEY, clock_time DATETIME(6))")
	d.exec(t, "INSERT INTO reading (id) VALUES (1), (2)")
	end := d.transaction(t, "no row", func(ctx context.Context, conn *sql.Conn) (n int64, err error) {
		return changed(conn.ExecContext(ctx, "UPDATE reading SET clock_time = '2026-01-01' WHERE id = 2"))
	})
	done := make(chan error, 1)
	conn := d.session(t)
	defer func() { _ = conn.Close() }()
	_, err = conn.ExecContext(t.Context(), "SET SESSION TRANSACTION ISOLATION LEVEL READ COMMITTED")
	require.NoError(t, err)
	go func() {
		_, err := conn.ExecContext(context.Background(), "UPDATE reading SET clock_time = test_now() WHERE id IN (1, 2)")
		done <- err
	}()
	require.Eventually(t, func() bool { return d.waiting(t) > 0 }, hangTimeout, pollEvery)
	d.setClock(t, at.Add(time.Hour))
	end(true)
	require.NoError(t, <-done)
	got := d.lines(t, "SELECT clock_time FROM reading WHERE id IN (1, 2) ORDER BY id")
	require.Equal(t, []string{"2031-01-01 00:00:00.000000", "2031-01-01 01:00:00.000000"}, got)
}
