package mssql_test

import (
	"context"
	"database/sql"
	"fmt"
	"net/url"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
	"github.com/queuebox/queuebox/storage/sqlite"
)

func value(v any) faketds.Response {
	return faketds.Response{Sets: []faketds.Set{faketds.Rows([]string{"v"}, []any{v})}}
}

func refusal(number int32, message string) faketds.Response {
	return faketds.Response{Error: faketds.Error{Number: number, Message: message}}
}

// adminURL returns the fake server's URL, whose login is "someone" with the password "secret".
func adminURL(t *testing.T, s *faketds.Server) *url.URL {
	t.Helper()
	u, err := url.Parse(s.URL())
	require.NoError(t, err)
	return u
}

// serverURL is like adminURL, but names no database.
func serverURL(t *testing.T, s *faketds.Server) *url.URL {
	t.Helper()
	u := adminURL(t, s)
	u.RawQuery = "encrypt=disable"
	return u
}

// preflightResponses scripts a fake server for the preflight. A request that contains a key of
// faults gets that response. The server passes the other steps, except the stalled worker, for
// which it would have to store messages.
func preflightResponses(batches map[string]string, faults map[string]faketds.Response) func(faketds.Request) faketds.Response {
	migration := mssql.FakeMigration()
	return func(r faketds.Request) faketds.Response {
		r.Text = strings.ReplaceAll(r.Text, smokeSchema, "queuebox")
		for text, response := range faults {
			if strings.Contains(r.Text, text) {
				return response
			}
		}
		for _, a := range assumptions {
			if strings.HasSuffix(r.Text, "; "+a.probe) && a.want == lockTimeout {
				return refusal(1222, "Lock request time out period exceeded.")
			} else if strings.HasSuffix(r.Text, "; "+a.probe) {
				return value(a.want)
			}
		}
		for _, batch := range batches {
			if r.Kind == faketds.Batch && r.Text == batch {
				return value("SEEK:([m].[wait_name]=[@name] AND [m].[sweep_time] < [@now]) ORDERED FORWARD")
			}
		}
		if strings.Contains(r.Text, "d.collation_name") {
			return faketds.Response{Sets: []faketds.Set{faketds.Rows([]string{"version", "settings"},
				[]any{"Microsoft SQL Server 2022\n\tCopyright (C)\n\tDeveloper Edition", "a collation"})}}
		}
		if r.Kind == faketds.RPC && r.Transaction != 0 && strings.Contains(r.Text, "queuebox.job_lock") {
			return refusal(229, "Permission denied.")
		}
		if strings.Contains(r.Text, "AS found FROM sys.schemas") {
			return value(0)
		}
		return migration(r)
	}
}

// fakePreflight runs the preflight in a new database on a fake server.
func fakePreflight(t *testing.T, batches map[string]string, faults map[string]faketds.Response) (report string, sent []faketds.Request) {
	t.Helper()
	s := faketds.Start(t, preflightResponses(batches, faults))
	p := &preflight{admin: serverURL(t, s), batches: batches}
	report = p.run(t.Context())
	require.Equal(t, p.failed, strings.Contains(report, "FAIL"))
	require.NotRegexp(t, `someone|secret|127\.0\.0\.1|Qb1-`, report)
	return report, s.Requests()
}

func TestPreflightReport_ListsEveryStep(t *testing.T) {
	batches := batchesToCompile(t, nil)
	report, sent := fakePreflight(t, batches, nil)
	require.Equal(t, fmt.Sprintf(`ok    create a database
ok    identify the server
        Microsoft SQL Server 2022
        Developer Edition
        a collation
ok    create the documented logins
ok    migrate as migrator
ok    grant the documented privileges
ok    compile %d statements
ok    run doctor
FAIL  reject a stalled worker
        create a queue: error 229, line 1: Permission denied.
ok    check %d assumptions
skip  run every statement
        not run: a simpler case has failed
ok    drop the logins and the database
The preflight failed.
`, len(batches), len(assumptions)), report)

	// Every batch is valid T-SQL, and no statement reaches a session that would run it.
	planning, compiled := map[int]bool{}, map[string]bool{}
	for _, r := range sent {
		if r.Kind == faketds.Batch {
			parseBatch(t, r.Text)
			compiled[r.Text] = compiled[r.Text] || planning[r.Conn]
			planning[r.Conn] = planning[r.Conn] || r.Text == "SET SHOWPLAN_TEXT ON"
		}
	}
	for _, name := range append(statementNames(t), "client/enqueue", "client/complete", "client/outcome", "check/grants") {
		require.True(t, compiled[batches[name]], name)
	}
	require.Regexp(t, `GRANT ALTER ON queuebox.message TO queuebox_test_\w+_server`, fmt.Sprint(sent))
	require.NotContains(t, fmt.Sprint(sent), "A long passw0rd", "a published password must not reach a server")
}

func TestPreflightReport_NamesEachFault(t *testing.T) {
	batches := map[string]string{"good": "SELECT 1 AS good", "hinted": "SELECT 1 AS hinted FROM m WITH (INDEX (message_group)) WHERE m.wait_name = 0x"}
	for name, tc := range map[string]struct {
		text     string
		response faketds.Response
		want     string
	}{
		"plan": {
			"AS hinted", refusal(8622, "Query processor could not produce a query plan."),
			`FAIL  compile 2 statements\n +hinted: error 8622, line 1: Query processor could not produce a query plan.\nok    run doctor`,
		},
		"filter instead of a seek": {
			"AS hinted", value("SEEK:([m].[queue_id]=(1)),  WHERE:([m].[wait_name]=0x) ORDERED FORWARD"),
			`warn  hinted: the plan does not seek message_group by wait_name\nok    compile 2 statements`,
		},
		"no plan":         {"AS hinted", faketds.Response{}, `hinted: the server returned no plan`},
		"lost connection": {"AS hinted", faketds.Response{Drop: true}, `(?s)FAIL  compile 2 statements\n +hinted: .*ok    check`},
		"assumption": {
			"0x7100FC00", value("3f3f"), `FAIL  check \d+ assumptions\n +a binary literal converts to UTF-16 text: got "3f3f", want "71c3bc"\nskip `,
		},
		"missing lock wait": {"OUTPUT deleted.queue_id", value(0), `blocks the row's deletion: got "0", want "a lock timeout"`},
		"many faults":       {"SET LOCK_TIMEOUT 1000", value("x"), `assumptions\n(        .*, want .*\n){11,}skip `},
		"logins": {
			"CREATE USER", refusal(15247, "User does not have permission."),
			`FAIL  create the documented logins\n.*15247.*\nok    migrate as the administrator\nok    compile`,
		},
		"migration": {
			"CREATE TABLE queuebox.message ", refusal(102, "Incorrect syntax near 'x'."),
			`FAIL  migrate as migrator\n.*near 'x'.*\nFAIL  migrate as the administrator\n.*\nok    drop the logins and the database\n`,
		},
		"credentials": {
			"CREATE DATABASE", refusal(262, "Denied for 'someone' with secret on 127.0.0.1."),
			`^FAIL  create a database\n +error 262, line 1: Denied for '\*\*\*' with \*\*\* on \*\*\*.\nThe preflight failed.\n$`,
		},
	} {
		t.Run(name, func(t *testing.T) {
			report, _ := fakePreflight(t, batches, map[string]faketds.Response{tc.text: tc.response})
			require.Regexp(t, tc.want, report)
		})
	}
}

func TestPreflightReport_UnreachableServer(t *testing.T) {
	s := faketds.Start(t, nil)
	s.Stop()
	p := &preflight{admin: serverURL(t, s)}
	require.Equal(t, "FAIL  create a database\n        connection failed: connection refused\nThe preflight failed.\n", p.run(t.Context()))
}

// unfenced is a store that reports every settlement as applied.
type unfenced struct{ storage.Store }

func (unfenced) Settle(context.Context, storage.SettleParams) (storage.SettleResult, error) {
	return storage.SettleResult{Items: []storage.Settled{{Status: storage.ItemApplied}}}, nil
}

// The case needs a real database, so it runs here on SQLite.
func TestPreflightReport_StalledWorker(t *testing.T) {
	run := func(wrap func(storage.Store) storage.Store) error {
		path := filepath.Join(t.TempDir(), "q.db")
		store, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
		require.NoError(t, err)
		defer func() { require.NoError(t, store.Close()) }()
		db, err := sql.Open("sqlite", "file:"+path+"?_pragma=busy_timeout(10000)")
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		return stalledWorker(t.Context(), wrap(store), db)
	}
	require.NoError(t, run(func(s storage.Store) storage.Store { return s }))
	require.EqualError(t, run(func(s storage.Store) storage.Store { return unfenced{s} }), "A completes: the claim is not reported as lost")
}
