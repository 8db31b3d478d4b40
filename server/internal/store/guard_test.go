package store

import (
	"database/sql"
	"path/filepath"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// The schema check must also work between readiness probes, and in a program that never calls Ready.
func TestGuard_GateFollowsFailedCalls(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	inner, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
	require.NoError(t, err)
	defer func() { require.NoError(t, inner.Close()) }()
	db, err := sql.Open("sqlite", path)
	require.NoError(t, err)
	defer func() { require.NoError(t, db.Close()) }()
	var now time.Time
	store, err := New(inner, prometheus.NewRegistry(), func() time.Time { return now })
	require.NoError(t, err)

	_, err = db.ExecContext(t.Context(), "ALTER TABLE dead RENAME TO moved")
	require.NoError(t, err)
	_, err = store.GetMessage(t.Context(), storage.Ref{QueueID: 1, Position: 2}, false)
	require.Equal(t, api.ReasonStorageUnavailable, api.AsError(err).Reason)
	require.Contains(t, api.AsError(err).Message, "missing table dead")
	for range 2 {
		_, err = store.CreateQueue(t.Context(), "q", options.Default().QueueDefaults, 0)
		require.ErrorIs(t, err, storage.ErrUnavailable)
		now = now.Add(schemaRecheck)
	}

	_, err = db.ExecContext(t.Context(), "ALTER TABLE moved RENAME TO dead")
	require.NoError(t, err)
	_, err = store.CreateQueue(t.Context(), "q", options.Default().QueueDefaults, 0)
	require.NoError(t, err, "the rejected calls must not have created the queue")
}

// Unclaim must get ahead of claims and sweeps, which would act on its expired leases.
//
// Rules: C20
func TestGuard_ClaimsAndSweepsWaitForConfirmedCommits(t *testing.T) {
	inner, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "q.db")})
	require.NoError(t, err)
	defer func() { require.NoError(t, inner.Close()) }()
	var now time.Time
	faulty := faults.Wrap(inner)
	db, err := New(faulty, prometheus.NewRegistry(), func() time.Time { return now })
	require.NoError(t, err)
	check := func(want error) {
		t.Helper()
		require.ErrorIs(t, db.Ready(t.Context()), want)
		_, err := db.Claim(t.Context(), storage.ClaimParams{})
		require.ErrorIs(t, err, want)
		_, err = db.Sweep(t.Context(), storage.SweepParams{})
		require.ErrorIs(t, err, want)
		_, err = db.Unclaim(t.Context(), storage.UnclaimParams{})
		require.NoError(t, err)
	}
	faulty.Inject(faults.Ready, faults.Fault{Err: storage.ErrNotConfirming})
	check(storage.ErrNotConfirming)
	faulty.Clear()
	now = now.Add(unclaimGrace - 1)
	check(storage.ErrNotConfirming)
	now = now.Add(1)
	check(nil)
}
