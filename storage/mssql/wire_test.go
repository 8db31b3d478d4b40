package mssql

import (
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
	"github.com/queuebox/queuebox/test/testutil/leaktest"
)

func TestMain(m *testing.M) { leaktest.Main(m) }

// withStartupChecks returns a handler that responds successfully to Open's startup checks and
// passes other requests to fn.
func withStartupChecks(fn func(r faketds.Request) faketds.Response) func(faketds.Request) faketds.Response {
	return func(r faketds.Request) faketds.Response {
		switch {
		case strings.Contains(r.Text, "SERVERPROPERTY"):
			return serverRow(goodServer)
		case isSchemaCheck(r):
			return (&database{ours: 1, version: schemaVersion}).respond(r)
		case strings.Contains(r.Text, "AS updateability"):
			return rows([]string{"updateability"}, []any{"READ_WRITE"})
		case strings.Contains(r.Text, "sys.identity_columns"), fn == nil:
			return faketds.Response{}
		}
		return fn(r)
	}
}

var goodServer = serverInfo{
	edition: 3, product: "15.0.4188.2", version: "Microsoft SQL Server 2019", compatibility: 150, options: optionsNeeded,
	rowVersioning: true,
}

func serverRow(s serverInfo) faketds.Response {
	return rows([]string{"edition", "product", "version", "compatibility", "delayed_durability", "read_only", "options", "row_versioning"},
		[]any{int32(s.edition), s.product, s.version, int32(s.compatibility), int32(s.delayed), s.readOnly, int32(s.options), s.rowVersioning})
}

func rows(columns []string, rows ...[]any) faketds.Response {
	return faketds.Response{Sets: []faketds.Set{faketds.Rows(columns, rows...)}}
}

// failing returns an error response that rolls back the transaction, as XACT_ABORT does.
func failing(number int32, message string) faketds.Response {
	return faketds.Response{Error: faketds.Error{Number: number, State: 1, Message: message}, RolledBack: true}
}

// open opens a store on a fake server and clears the recorded startup requests.
func open(t *testing.T, fn func(r faketds.Request) faketds.Response) (*sqlengine.Store, *faketds.Server) {
	t.Helper()
	s := faketds.Start(t, withStartupChecks(fn))
	store, err := Open(t.Context(), Config{URL: s.URL()})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	s.ClearRequests()
	return store, s
}

// mustNotHang fails the test if fn does not return. A hung driver may ignore its context.
func mustNotHang(t *testing.T, fn func()) {
	t.Helper()
	done := make(chan struct{})
	go func() {
		defer close(done)
		fn()
	}()
	select {
	case <-done:
	case <-time.After(30 * time.Second):
		t.Fatal("call did not return within 30s")
	}
}

func TestOpen_CapabilitiesAndClock(t *testing.T) {
	at := time.Date(2031, 2, 3, 4, 5, 6, 789123000, time.UTC)
	store, s := open(t, func(faketds.Request) faketds.Response { return rows([]string{"now"}, []any{at}) })
	require.Equal(t, "15.0.4188.2", store.Capabilities().Version)
	require.True(t, store.Capabilities().RowLocks)
	require.False(t, store.Capabilities().Notifications)
	require.Equal(t, time.Microsecond, store.Capabilities().ClockTick)
	now, err := store.Now(t.Context())
	require.NoError(t, err)
	require.Equal(t, at, now)
	require.NoError(t, store.Ready(t.Context()))
	for _, r := range s.Requests() {
		require.Equal(t, faketds.RPC, r.Kind)
		require.Equal(t, procedure, r.Procedure)
		require.True(t, strings.HasPrefix(r.Text, settings), r.Text)
		require.Empty(t, r.Declared)
		require.Zero(t, r.Transaction)
	}
	require.Equal(t, settings+"SELECT "+clockExpr+" AS now", s.Requests()[0].Text)
}

// Rules: D3
func TestWire_ConnectionRefused(t *testing.T) {
	s := faketds.Start(t, nil)
	s.Stop()
	_, err := Open(t.Context(), Config{URL: s.URL()})
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.NotContains(t, err.Error(), "secret")
	require.NotContains(t, err.Error(), "someone")
}

// Rules: D3
func TestWire_UnresponsiveServer(t *testing.T) {
	hold := make(chan struct{})
	s := faketds.Start(t, func(faketds.Request) faketds.Response { return faketds.Response{Hold: hold} })
	defer s.Stop()
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	mustNotHang(t, func() {
		_, err := Open(ctx, Config{URL: s.URL()})
		require.ErrorIs(t, err, storage.ErrUnavailable)
		require.ErrorIs(t, err, context.DeadlineExceeded)
	})
}
