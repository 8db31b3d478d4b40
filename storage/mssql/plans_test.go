package mssql_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
	"github.com/queuebox/queuebox/storage/mssql"
)

// batchesToCompile returns every statement by name, preceded by declarations of its parameters.
// declared holds the types of the store's arguments. The client statements call the stored
// procedures, so compiling them compiles those too.
func batchesToCompile(t *testing.T, declared map[string][]string) map[string]string {
	t.Helper()
	all, err := rawStatements()
	require.NoError(t, err)
	batches := map[string]string{}
	for name := range all {
		f := readFile(t, name)
		var batch strings.Builder
		for _, p := range f.tree.parameters() {
			fmt.Fprintf(&batch, "DECLARE @%s %s; ", p, parameterType(declared, f.text, p))
		}
		batches[name] = batch.String() + f.text
	}
	checks, err := os.ReadFile("checks.sql")
	require.NoError(t, err)
	for _, m := range regexp.MustCompile(`(?m)^-- name: (\w+)`).FindAllStringSubmatch(string(checks), -1) {
		batches["check/"+m[1]] = sqlfile.Check(os.DirFS("."), m[1])
	}
	for name, text := range mssql.ComposedStatements(t) {
		batches["check/"+name] = text
	}
	return batches
}

// parameterType returns the SQL type with which the store declares a parameter of the statement text.
// If the store uses a name with several types, the parameter's use in the statement decides.
func parameterType(declared map[string][]string, text, name string) string {
	follows := func(pattern string) bool { return regexp.MustCompile(pattern + ` ?@` + name + `\b`).MatchString(text) }
	switch {
	case name == "payloads":
		return "varbinary(max)"
	case len(declared[name]) == 0: // a JSON list, or an argument of a client statement
		return "nvarchar(max)"
	case len(declared[name]) == 1:
		return declared[name][0]
	case follows(`_time [<>=]+`):
		return "datetime2(6)"
	case follows(`(> COALESCE\(|THEN NULL ELSE)`):
		return "varbinary(256)"
	}
	return "bigint"
}

func TestPlans_DeclareTheTypesOfTheStore(t *testing.T) {
	batches := batchesToCompile(t, mssql.DeclaredTypes(t))
	for name, want := range map[string]string{
		"ingest_scan_keys": "@after varbinary(256)", "ingest_scan_queues": "@after varbinary(256)",
		"queue_list": "@after varbinary(256)", "queue_keys_advance": "@after varbinary(256)",
		"count_dead": "@after datetime2(6)", "retain_dead": "@from datetime2(6)",
		"sweep_page": "@after bigint", "mark_scan": "@from bigint",
	} {
		require.Contains(t, batches[name], "DECLARE "+want, name)
	}
}

// computedKeys maps each index that has a computed key column to that column.
var computedKeys = map[string]string{"message_group": "wait_name", "message_sweep": "sweep_time"}

// checkComputedSeek returns an error if a batch has a condition on a computed key column, and no seek
// in its plan uses that column. The manual does not promise that the optimizer does, and the statement
// would then read the whole queue.
func checkComputedSeek(batch, plan string) error {
	for index, column := range computedKeys {
		if !strings.Contains(batch, "INDEX ("+index+")") || !regexp.MustCompile(`\.`+column+` [<>=]`).MatchString(batch) {
			continue
		}
		seeks := regexp.MustCompile(`SEEK:\(.*?(WHERE:|ORDERED )`).FindAllString(plan, -1)
		if !strings.Contains(strings.Join(seeks, ""), "["+column+"]") {
			return plainError("the plan does not seek " + index + " by " + column)
		}
	}
	return nil
}

// showPlan compiles a batch without running it and returns its plans. The session then runs no
// more statements, so db must keep no idle connections.
func showPlan(ctx context.Context, db *sql.DB, batch string) (string, error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return "", err
	}
	defer func() { _ = conn.Close() }()
	// The batch's own SET statements do not take effect.
	for _, set := range append(regexp.MustCompile(`SET IDENTITY_INSERT [\w.]+ ON;\n`).FindAllString(batch, 1), "SET SHOWPLAN_TEXT ON") {
		if _, err := conn.ExecContext(ctx, set); err != nil {
			return "", err
		}
	}
	rows, err := conn.QueryContext(ctx, batch)
	if err != nil {
		return "", err
	}
	plan, err := collect(rows)
	if err == nil && len(plan) == 0 {
		err = errors.New("the server returned no plan")
	}
	return fmt.Sprint(plan), err
}

// No statement that takes a list may scan a table. The tables are empty, which makes a scan most
// attractive to the optimizer.
func TestPlans_ListsNeverScan(t *testing.T) {
	d := newDatabase(t, false)
	d.db.SetMaxIdleConns(0)
	batches := batchesToCompile(t, mssql.DeclaredTypes(t))
	for _, name := range statementNames(t) {
		t.Run(name, func(t *testing.T) {
			plan, err := showPlan(t.Context(), d.db, batches[name])
			require.NoError(t, err)
			if strings.Contains(batches[name], "FORCESEEK") {
				require.Contains(t, plan, "Index Seek(")
			}
			// key_status takes no locks, and leaves the choice of a filtered index to the optimizer.
			if strings.Contains(batches[name], "DECLARE @list ") && name != "key_status" {
				require.NotRegexp(t, `Scan\(OBJECT:\(\[\w+\]\.\[queuebox\]`, plan)
			}
		})
	}
}
