package postgres_test

import (
	"encoding/binary"
	"io"
	"net"
	"net/url"
	"slices"
	"testing"

	"github.com/jackc/pgx/v5/pgproto3"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/testdb"
)

// reportAtLogin returns the URL of a proxy for the database. The proxy adds a parameter to those
// that the server reports at login.
func reportAtLogin(t *testing.T, database string, parameter pgproto3.ParameterStatus) string {
	t.Helper()
	u, err := url.Parse(database)
	require.NoError(t, err)
	extra, err := parameter.Encode(nil)
	require.NoError(t, err)
	lis, err := new(net.ListenConfig).Listen(t.Context(), "tcp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = lis.Close() })
	upstream := u.Host
	forward := func(client net.Conn) {
		defer func() { _ = client.Close() }()
		server, err := new(net.Dialer).DialContext(t.Context(), "tcp", upstream)
		if err != nil {
			return
		}
		go func() {
			_, _ = io.Copy(server, client)
			_ = server.Close()
		}()
		// A message starts with its type and its length. The first ReadyForQuery ends the login.
		for header := make([]byte, 5); header[0] != 'Z'; {
			if _, err := io.ReadFull(server, header); err != nil {
				return
			}
			if header[0] == 'Z' {
				_, _ = client.Write(extra)
			}
			_, _ = client.Write(header)
			_, _ = io.CopyN(client, server, int64(binary.BigEndian.Uint32(header[1:]))-4)
		}
		_, _ = io.Copy(client, server)
	}
	go func() {
		for client, err := lis.Accept(); err == nil; client, err = lis.Accept() {
			go forward(client)
		}
	}()
	query := u.Query()
	query.Set("sslmode", "disable")
	u.Host, u.RawQuery = lis.Addr().String(), query.Encode()
	return u.String()
}

// requireRefused checks that Open and Diagnose both report the problem.
func requireRefused(t *testing.T, c postgres.Config, problem string) {
	t.Helper()
	c.AllowUnsafeDurability = true
	_, err := postgres.Open(t.Context(), c)
	require.ErrorContains(t, err, problem)
	require.NotErrorIs(t, err, storage.ErrUnavailable)
	require.NotContains(t, err.Error(), "queuebox_test_", "the error names the database")

	findings, err := postgres.Diagnose(t.Context(), c)
	require.NoError(t, err)
	faults := slices.DeleteFunc(findings, func(f storage.Finding) bool { return f.Severity != storage.SeverityFault })
	require.NotEmpty(t, faults)
	require.Contains(t, faults[0].Problem, problem)
	require.Contains(t, faults[0].Remedy, "docs/guides/scaling.md")
}

func TestUnverified_EnginesAreRefused(t *testing.T) {
	database := testdb.Postgres(t)
	for engine, parameter := range map[string]pgproto3.ParameterStatus{
		"CockroachDB": {Name: "crdb_version", Value: "CockroachDB CCL v25.4.0"},
		"YugabyteDB":  {Name: "server_version", Value: "15.2-YB-2.25.1.0-b0"},
	} {
		c, problem := postgres.Config{URL: reportAtLogin(t, database, parameter)}, "the database is "+engine
		requireRefused(t, c, problem)
		_, _, err := postgres.Migrate(t.Context(), c)
		require.ErrorContains(t, err, problem)
		_, err = postgres.MigrationSQL(t.Context(), c)
		require.ErrorContains(t, err, problem)
	}
	_, err := postgres.Open(t.Context(), postgres.Config{URL: database})
	require.ErrorIs(t, err, storage.ErrNoSchema, "a refused migration must create nothing")
}

func TestUnverified_CitusIsRefusedOnlyForDistributedTables(t *testing.T) {
	d := newDatabase(t, false)
	d.exec(t, `CREATE TABLE public.pg_dist_partition (logicalrelid regclass);
		ALTER TABLE public.pg_dist_partition SET SCHEMA pg_catalog;
		CREATE TABLE public.message (id bigint);
		INSERT INTO pg_catalog.pg_dist_partition VALUES ('public.message')`)
	c := postgres.Config{URL: d.url}
	open(t, c)
	d.exec(t, "INSERT INTO pg_catalog.pg_dist_partition VALUES ('queuebox.message')")
	requireRefused(t, c, "Citus distributes the table message")

	other := postgres.Config{URL: d.url + "&schema=other", Migrate: true}
	open(t, other)
	d.exec(t, "INSERT INTO pg_catalog.pg_dist_partition VALUES ('other.queue')")
	requireRefused(t, other, "Citus distributes the table queue")
}
