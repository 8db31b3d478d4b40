package mssql

import (
	"strings"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

func TestFailover_ReadyReportsReadOnlyAndConnectionLimit(t *testing.T) {
	var readOnly, full atomic.Bool
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		switch {
		case full.Load() && r.Kind == faketds.Login:
			return faketds.Response{Error: faketds.Error{Number: errResourceLimit, Message: "The session limit has been reached."}}
		case readOnly.Load() && strings.Contains(r.Text, "AS updateability"):
			return rows([]string{"updateability"}, []any{"READ_ONLY"})
		}
		return withStartupChecks(nil)(r)
	})
	store, err := Open(t.Context(), Config{URL: s.URL()})
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()
	readOnly.Store(true)
	require.ErrorIs(t, store.Ready(t.Context()), storage.ErrReadOnly)
	readOnly.Store(false)
	full.Store(true)
	require.ErrorIs(t, store.Ready(t.Context()), storage.ErrConnectionLimit, "the read-only connection must not be reused")
	full.Store(false)
	require.NoError(t, store.Ready(t.Context()))
}

func TestFailover_MissingSecondaryFailsReadinessAndDoctor(t *testing.T) {
	const setting = "REQUIRED_SYNCHRONIZED_SECONDARIES_TO_COMMIT"
	var missing atomic.Bool
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		if missing.Load() {
			return faketds.Response{Error: faketds.Error{Number: errNoQuorum, Message: "The database has no quorum."}}
		}
		return withStartupChecks(nil)(r)
	})
	store, err := Open(t.Context(), Config{URL: s.URL()})
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()

	missing.Store(true)
	err = store.Ready(t.Context())
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.ErrorContains(t, err, setting)
	findings, err := Diagnose(t.Context(), Config{URL: s.URL()})
	require.NoError(t, err)
	require.Equal(t, storage.SeverityFault, findings[0].Severity)
	require.Contains(t, findings[0].Remedy, setting)

	missing.Store(false)
	require.NoError(t, store.Ready(t.Context()))
}
