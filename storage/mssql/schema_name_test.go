package mssql

import (
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

func TestSchemaName_NoRequestNamesTheDefaultSchema(t *testing.T) {
	var sent strings.Builder
	// run calls use with a server whose handler was written for the default schema.
	run := func(handler func(faketds.Request) faketds.Response, use func(Config)) {
		s := faketds.Start(t, func(r faketds.Request) faketds.Response {
			r.Text = strings.ReplaceAll(r.Text, "staging", "queuebox")
			return handler(r)
		})
		use(Config{URL: s.URL() + "&schema=staging"})
		for _, r := range s.Requests() {
			fmt.Fprintln(&sent, r.Text, r.Params)
		}
	}
	run(new(database).respond, func(c Config) {
		_, _, err := Migrate(t.Context(), c)
		require.NoError(t, err)
	})
	run(withStartupChecks(respondToQueueUpdate), func(c Config) {
		store, err := Open(t.Context(), c)
		require.NoError(t, err)
		defer func() { require.NoError(t, store.Close()) }()
		_, err = store.SetPaused(t.Context(), "a ", true)
		require.NoError(t, err)
		_, err = Diagnose(t.Context(), c)
		require.NoError(t, err)

		target, err := parseURL(c.URL)
		require.NoError(t, err)
		db := target.pool("")
		defer func() { _ = db.Close() }()
		conn, err := db.Conn(t.Context())
		require.NoError(t, err)
		defer func() { _ = conn.Close() }()
		tx, err := begin(t.Context(), conn)
		require.NoError(t, err)
		defer func() { _ = tx.Rollback(t.Context()) }()
		_, err = engine(c, target.schema).ClaimLock(tx, 7).ExecContext(t.Context(), procedure, "SELECT 1")
		require.NoError(t, err)
	})
	for line := range strings.Lines(sent.String()) {
		require.NotRegexp(t, `\bqueuebox([.']|:\w)`, line)
	}
	for _, want := range []string{"CREATE SCHEMA staging", "staging.queuebox_version", "staging:migrate", "staging:claim:7"} {
		require.Contains(t, sent.String(), want)
	}
}
