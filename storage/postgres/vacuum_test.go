package postgres_test

import (
	"bytes"
	"context"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
)

// awaitDeadRows waits until the statistics show at least n obsolete row versions in the message
// table.
func (d *database) awaitDeadRows(t *testing.T, n int) {
	t.Helper()
	require.Eventually(t, func() bool { return d.hasDeadRows(t, n) }, 30*time.Second, 20*time.Millisecond)
}

func (d *database) hasDeadRows(t *testing.T, n int) bool {
	t.Helper()
	return d.lines(t, `SELECT (n_dead_tup >= $1)::text FROM pg_stat_user_tables
		WHERE schemaname = 'queuebox' AND relname = 'message'`, n)[0] == "true"
}

// A replica vacuums a table that has enough obsolete row versions, unless a long-running
// transaction would keep VACUUM from removing them.
func TestVacuum_IsPaced(t *testing.T) {
	d := newDatabase(t, false)
	d.exec(t, "ALTER TABLE queuebox.message SET (autovacuum_enabled = false)")
	q := queue(t, d.store, "dead")
	var v postgres.Vacuumer
	ctx := context.WithoutCancel(t.Context())
	vacuum := func(s storage.Store) []string {
		done, err := v.Vacuum(t.Context(), s.(*postgres.Store), 900)
		require.NoError(t, err)
		return done
	}
	addDeadRows := func() { d.addDeadRows(t, q.ID) }
	require.Empty(t, vacuum(d.store), "nothing is dead")
	addDeadRows()

	// Start the long-running transaction before the first VACUUM. If it started later, activity in
	// other databases could advance the oldest visible transaction id in the meantime, and the
	// store would run a second VACUUM.
	tx, err := d.connect(t).Begin(ctx)
	require.NoError(t, err)
	_, err = tx.Exec(ctx, "SET TRANSACTION ISOLATION LEVEL REPEATABLE READ")
	require.NoError(t, err)
	_, err = tx.Exec(ctx, "SELECT 1 FROM queuebox.message LIMIT 1")
	require.NoError(t, err)
	require.Equal(t, []string{"message"}, vacuum(d.store), "rows deleted before the snapshot are removable")
	require.Empty(t, vacuum(d.store), "the table was just vacuumed")
	addDeadRows()
	require.Empty(t, vacuum(d.store), "rows deleted after the snapshot are not removable")
	require.NoError(t, tx.Rollback(ctx))
	require.Equal(t, []string{"message"}, vacuum(d.store))

	st := d.store.(*postgres.Store).Vacuums()
	require.EqualValues(t, 2, st.Done)
	require.Zero(t, st.Ineffective+st.TimedOut+st.Failed)
	require.Equal(t, 5, st.Tables)
	require.Positive(t, st.Duration)
	require.WithinDuration(t, time.Now(), st.Last, time.Minute)
}

// addDeadRows creates 1,000 obsolete row versions in the message table.
func (d *database) addDeadRows(t *testing.T, queueID int64) {
	t.Helper()
	d.fill(t, queueID, 1000, pendingShape)
	d.exec(t, "DELETE FROM queuebox.message")
	d.awaitDeadRows(t, 900)
}

// countLogged returns the number of occurrences of text in log.
func countLogged(log *bytes.Buffer, text string) int { return strings.Count(log.String(), text) }

// Vacuuming requires table ownership or, from PostgreSQL 17, the MAINTAIN privilege. If its role
// has neither, the store logs that once.
func TestVacuumPrivileges(t *testing.T) {
	d := newDatabase(t, false)
	d.exec(t, "ALTER TABLE queuebox.message SET (autovacuum_enabled = false)")
	q := queue(t, d.store, "privileges")
	d.addDeadRows(t, q.ID)
	var log bytes.Buffer
	as := func(sql string) *postgres.Store {
		return open(t, postgres.Config{URL: d.role(t, grants+sql), Logger: slog.New(slog.NewTextHandler(&log, nil))})
	}
	restricted := as("")
	var v postgres.Vacuumer
	for range 3 {
		done, err := v.Vacuum(t.Context(), restricted, 900)
		require.NoError(t, err)
		require.Empty(t, done)
	}
	require.Zero(t, restricted.Vacuums().Tables)
	require.Equal(t, 1, countLogged(&log, "cannot vacuum"))

	if d.lines(t, "SELECT (current_setting('server_version_num')::integer < 170000)::text")[0] == "true" {
		t.Log("MAINTAIN requires PostgreSQL 17; testing ownership instead")
		owner := as("ALTER TABLE queuebox.message OWNER TO %;")
		done, err := new(postgres.Vacuumer).Vacuum(t.Context(), owner, 900)
		require.NoError(t, err)
		require.Equal(t, []string{"message"}, done)
		require.Equal(t, 1, owner.Vacuums().Tables)
		d.exec(t, "ALTER TABLE queuebox.message OWNER TO CURRENT_USER")
		return
	}
	maintainer := as("GRANT MAINTAIN ON queuebox.message, queuebox.ordering_key, queuebox.claim_call, queuebox.incoming, queuebox.marked TO %;")
	done, err := new(postgres.Vacuumer).Vacuum(t.Context(), maintainer, 900)
	require.NoError(t, err)
	require.Equal(t, []string{"message"}, done)
	require.Equal(t, 5, maintainer.Vacuums().Tables)
	require.Equal(t, 1, countLogged(&log, "cannot vacuum"))
}

// If its role cannot see other sessions, the store still detects that VACUUM removed nothing, warns
// once and backs off.
func TestVacuum_BacksOffForInvisibleSnapshot(t *testing.T) {
	d := newDatabase(t, false)
	if d.lines(t, "SELECT (current_setting('server_version_num')::integer < 150000)::text")[0] == "true" {
		t.Skip("requires PostgreSQL 15, which updates statistics immediately after VACUUM")
	}
	d.exec(t, "ALTER TABLE queuebox.message SET (autovacuum_enabled = false)")
	q := queue(t, d.store, "blind")
	var log bytes.Buffer
	s := open(t, postgres.Config{
		URL: d.role(t, grants+"ALTER TABLE queuebox.message OWNER TO %;"), Logger: slog.New(slog.NewTextHandler(&log, nil)),
	})
	defer d.exec(t, "ALTER TABLE queuebox.message OWNER TO CURRENT_USER")
	end := d.snapshot(t)
	d.addDeadRows(t, q.ID)
	var v postgres.Vacuumer
	for n := range 4 {
		done, err := v.Vacuum(t.Context(), s, 900)
		require.NoError(t, err)
		require.Equal(t, []string{"message"}, done)
		require.Greater(t, v.Backoff("message"), 9*time.Second<<n)
		d.exec(t, "SELECT pg_current_xact_id()") // advances the transaction counter
	}
	require.EqualValues(t, 4, s.Vacuums().Ineffective)
	require.Equal(t, 1, countLogged(&log, "vacuum is ineffective"))
	require.Contains(t, log.String(), "sees_all_sessions=false")
	end()
	start := time.Now()
	done, err := v.Vacuum(t.Context(), s, 900)
	require.NoError(t, err)
	require.Equal(t, []string{"message"}, done)
	require.EqualValues(t, 1, s.Vacuums().Done)
	// Only the regular pause remains, which is proportional to the duration of the VACUUM.
	require.Less(t, v.Backoff("message"), postgres.VacuumPace.After(time.Since(start)))
}

// The store reports the age of a transaction that hinders VACUUM, both in its statistics and in a
// rate-limited warning.
func TestVacuum_ReportsOldSnapshot(t *testing.T) {
	d := newDatabase(t, false)
	d.exec(t, "ALTER TABLE queuebox.message SET (autovacuum_enabled = false)")
	q := queue(t, d.store, "held")
	var log bytes.Buffer
	s := open(t, postgres.Config{URL: d.url, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	var v postgres.Vacuumer
	vacuum := func() {
		t.Helper()
		_, err := v.Vacuum(t.Context(), s, 900)
		require.NoError(t, err)
	}
	warnings := func() int { return countLogged(&log, "level=WARN msg=\"vacuum is ineffective") }
	end := d.snapshot(t)
	d.addDeadRows(t, q.ID)
	vacuum()
	vacuum()
	require.Zero(t, warnings(), "the snapshot is young")
	require.GreaterOrEqual(t, s.Vacuums().Dead, int64(900))
	require.Positive(t, s.Vacuums().OldestSnapshot)

	v.SetOldSnapshotAge(time.Nanosecond)
	vacuum()
	vacuum()
	require.Equal(t, 1, warnings(), "once a minute at most")
	require.Regexp(t, `table=queuebox.message dead=\d+ sees_all_sessions=true oldest_transaction=\d+s`, log.String())

	end()
	d.exec(t, "SELECT pg_current_xact_id()") // advances the transaction counter
	vacuum()
	// PostgreSQL 14 reports the effect of a VACUUM with a delay.
	require.Eventually(t, func() bool { return !d.hasDeadRows(t, 900) }, 30*time.Second, 20*time.Millisecond)
	vacuum()
	require.Less(t, s.Vacuums().Dead, int64(900))
	require.Zero(t, s.Vacuums().OldestSnapshot)
	require.Equal(t, 1, warnings())
}
