package mssql

import (
	"log/slog"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

func TestCheckServer(t *testing.T) {
	with := func(change func(s *serverInfo)) serverInfo {
		s := goodServer
		change(&s)
		return s
	}
	for name, s := range map[string]serverInfo{
		"SQL Server 2019":            goodServer,
		"SQL Server 2025":            with(func(s *serverInfo) { s.product = "17.0.1000.7" }),
		"Azure SQL":                  with(func(s *serverInfo) { s.edition, s.product = editionAzureDatabase, "12.0.2000.8" }),
		"a managed instance":         with(func(s *serverInfo) { s.edition, s.product = editionAzureManaged, "12.0.2000.8" }),
		"level 130":                  with(func(s *serverInfo) { s.compatibility = 130 }),
		"delayed durability allowed": with(func(s *serverInfo) { s.delayed = 1 }),
	} {
		require.Empty(t, checkServer(s), name)
		require.False(t, s.thirdParty(), name)
	}
	for want, s := range map[string]serverInfo{
		"SQL Server 2019":       with(func(s *serverInfo) { s.product = "14.0.3456.2" }),
		"want at least 130":     with(func(s *serverInfo) { s.compatibility = 120 }),
		"QUOTED_IDENTIFIER":     with(func(s *serverInfo) { s.options &^= 256 }),
		"IMPLICIT_TRANSACTIONS": with(func(s *serverInfo) { s.options |= 2 }),
		"secondary replica":     with(func(s *serverInfo) { s.readOnly = true }),
	} {
		faults := checkServer(s)
		require.ErrorContains(t, faults.Err(true), want)
	}
	faults := checkServer(with(func(s *serverInfo) { s.readOnly = true }))
	require.ErrorIs(t, faults.Err(true), storage.ErrUnavailable)
}

func TestOpen_RequiresRowVersioning(t *testing.T) {
	locking := goodServer
	locking.rowVersioning = false
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		if strings.Contains(r.Text, "SERVERPROPERTY") {
			return serverRow(locking)
		}
		return withStartupChecks(nil)(r)
	})
	_, err := Open(t.Context(), Config{URL: s.URL(), AllowUnsafeDurability: true})
	require.ErrorContains(t, err, "ALTER DATABASE CURRENT SET ALLOW_SNAPSHOT_ISOLATION ON;")
	require.Negative(t, index(s.Requests(), "ALTER DATABASE"), "the options are the administrator's to change")
}

// Rules: D9
func TestCheck_DefaultSettingsAreDurable(t *testing.T) {
	store, err := Open(t.Context(), Config{URL: faketds.Start(t, withStartupChecks(nil)).URL()})
	require.NoError(t, err)
	require.Regexp(t, "^durable", store.Capabilities().Durability)
	require.NoError(t, store.Close())
}

// Rules: D9
func TestCheck_ForcedDelayedDurability(t *testing.T) {
	forced := goodServer
	forced.delayed = delayedForced
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		if strings.Contains(r.Text, "SERVERPROPERTY") {
			return serverRow(forced)
		}
		return withStartupChecks(nil)(r)
	})
	_, err := Open(t.Context(), Config{URL: s.URL()})
	require.ErrorIs(t, err, storage.ErrUnsafeDurability)
	require.ErrorContains(t, err, "DELAYED_DURABILITY is FORCED")
	store, err := Open(t.Context(), Config{URL: s.URL(), AllowUnsafeDurability: true})
	require.NoError(t, err)
	require.Contains(t, store.Capabilities().Durability, "UNSAFE")
	require.NoError(t, store.Close())
}

// Azure SQL Database has no sys.dm_hadr_database_replica_states, whereas a managed instance does.
func TestCheck_ReplicationCheckDependsOnEdition(t *testing.T) {
	for edition, want := range map[int]storage.Severity{
		goodServer.edition: storage.SeverityOK, editionAzureManaged: storage.SeverityOK, editionAzureDatabase: storage.SeveritySkipped,
	} {
		info := goodServer
		info.edition = edition
		s := faketds.Start(t, func(r faketds.Request) faketds.Response {
			if strings.Contains(r.Text, "SERVERPROPERTY") {
				return serverRow(info)
			}
			return withStartupChecks(nil)(r)
		})
		found, err := Diagnose(t.Context(), Config{URL: s.URL()})
		require.NoError(t, err)
		at := slices.IndexFunc(found, func(f storage.Finding) bool { return f.Check == "replication" })
		require.Equal(t, want, found[at].Severity, edition)
		require.Equal(t, want == storage.SeverityOK, index(s.Requests(), "dm_hadr") >= 0, edition)
	}
}

func TestOpen_WarnsOnThirdPartyServer(t *testing.T) {
	other := goodServer
	other.version, other.product = "Another TDS server", "12.0.2000.8"
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		if strings.Contains(r.Text, "SERVERPROPERTY") {
			return serverRow(other)
		}
		return withStartupChecks(nil)(r)
	})
	var log strings.Builder
	store, err := Open(t.Context(), Config{URL: s.URL(), Logger: slog.New(slog.NewTextHandler(&log, nil))})
	require.NoError(t, err)
	require.NoError(t, store.Close())
	require.Contains(t, log.String(), "not Microsoft")
	require.Contains(t, log.String(), "level=WARN")
}

func TestCheck_BabelfishIsRefused(t *testing.T) {
	s := faketds.Start(t, func(r faketds.Request) faketds.Response {
		// An administrator can change @@VERSION on Babelfish, but not this property.
		if strings.Contains(r.Text, "SERVERPROPERTY('Babelfish')") {
			info := goodServer
			info.version = "Babelfish"
			return serverRow(info)
		}
		return withStartupChecks(nil)(r)
	})
	const want = "Babelfish.*not supported.*postgres://"
	c := Config{URL: s.URL()}
	_, openErr := Open(t.Context(), c)
	_, _, migrateErr := Migrate(t.Context(), c)
	for _, err := range []error{openErr, migrateErr} {
		require.Regexp(t, want, err)
		require.NotErrorIs(t, err, storage.ErrUnavailable, "a retry cannot succeed")
	}
	require.Equal(t, -1, index(s.Requests(), "CREATE "))
	found, err := Diagnose(t.Context(), c)
	require.NoError(t, err)
	require.Equal(t, storage.SeverityFault, found[0].Severity)
	require.Regexp(t, want, found[0].Problem)
}

func TestCheck_OpenRefusesOtherSchemas(t *testing.T) {
	for want, d := range map[string]*database{
		"no QueueBox schema":        {},
		"has version 100":           {ours: 1, version: 100},
		"has version 0":             {ours: 1},
		"missing procedure enqueue": {ours: 1, version: schemaVersion, missing: "procedure enqueue"},
	} {
		_, err := Open(t.Context(), Config{URL: faketds.Start(t, d.respond).URL()})
		require.ErrorIs(t, err, storage.ErrSchema)
		require.ErrorContains(t, err, want)
	}
}
