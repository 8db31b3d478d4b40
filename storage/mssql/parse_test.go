package mssql_test

import (
	"maps"
	"os"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// named matches a column name, as opposed to a literal or an expression.
var named = regexp.MustCompile(`^[a-z]`)

// clock is the clock expression that these tests render into statements.
const clock = "SYSUTCDATETIME()"

// file holds a statement's text and syntax tree.
type file struct {
	// raw is the statement's comment and its text, with {{now}} in place of the clock.
	name, raw, text string
	tree            tree
	// clock is the SQL expression for the current time. Lease checks must compare lease_end with
	// it.
	clock string
}

var comment = regexp.MustCompile(`(?m)^--.*\n`)

// rawStatements returns the raw field of every statement by name.
var rawStatements = sync.OnceValues(func() (map[string]string, error) {
	sections, err := sqlfile.Sections(sqlengine.Queries, os.DirFS("."))
	if err != nil {
		return nil, err
	}
	all, err := sqlfile.Render(map[string]any{"now": sqlfile.Text("{{now}}")}, sections)
	for name, text := range all {
		all[name] = strings.Join(comment.FindAllString(sections[name].Source, -1), "") + text
	}
	return all, err
})

func readFile(t *testing.T, name string) file {
	t.Helper()
	all, err := rawStatements()
	require.NoError(t, err)
	require.Contains(t, all, name)
	return newFile(t, name, all[name])
}

func newFile(t *testing.T, name, raw string) file {
	t.Helper()
	text := strings.ReplaceAll(comment.ReplaceAllString(raw, ""), "{{now}}", clock)
	return file{name: name, raw: raw, text: text, tree: parseBatch(t, text), clock: clock}
}

// statementNames returns the sorted names of the statements that the server runs.
func statementNames(t *testing.T) []string {
	t.Helper()
	all, err := rawStatements()
	require.NoError(t, err)
	return serverStatements(all)
}

func serverStatements(all map[string]string) []string {
	return slices.DeleteFunc(slices.Sorted(maps.Keys(all)), func(name string) bool { return strings.HasPrefix(name, "client/") })
}

// TestStatementsParse checks each statement's syntax tree against its entry in wants and the lint
// rules. Actual locks, plans and errors can be tested only on a real server.
func TestStatementsParse(t *testing.T) {
	l := readSchema(t)
	source := readEngineSource(t)
	names := statementNames(t)
	for name := range wants {
		if !slices.Contains(names, name) {
			t.Errorf("there is no statement %s", name)
		}
	}
	for _, name := range names {
		t.Run(name, func(t *testing.T) {
			f := readFile(t, name)
			w, ok := wants[name]
			if !ok {
				w = draftWant(f)
				t.Errorf("missing entry in wants; review and add\n\t%q: {kinds: %q, locks: %q, params: %q, result: %s},",
					name, w.kinds, w.locks, w.params, w.result)
			}
			for _, problem := range problems(f, w, l, source.calls[name]) {
				t.Error(problem)
			}
		})
	}
}

// draftWant describes a SQL file in the format of the wants table. If the table has no entry for
// the file, TestStatementsParse prints this description as a starting point.
func draftWant(f file) want {
	w := want{kinds: strings.Join(f.tree.kinds(), " "), params: strings.Join(f.tree.parameters(), " "), result: rows}
	if strings.Contains(f.text, "@@ROWCOUNT AS changed") {
		w.result = change
	}
	w.locks = strings.Join(locksOf(f.tree), ", ")
	return w
}

// The schema must pass the lint rules and have the same tables and columns as MySQL's.
func TestMigrationsParse(t *testing.T) {
	l := readSchema(t)
	for _, problem := range schemaProblems(l) {
		t.Error(problem)
	}
	mysql, _ := mysqlSchema(t)
	for table, columns := range mysql {
		var have []string
		for _, c := range l.columns[table] {
			if !slices.Contains(extraColumns[table], c.name) {
				have = append(have, c.name)
			}
		}
		want := slices.DeleteFunc(slices.Clone(columns), func(c string) bool { return slices.Contains(missingColumns[table], c) })
		require.ElementsMatch(t, want, have, "the columns of %s", table)
	}
	for table := range l.columns {
		require.Contains(t, mysql, table, "a table that MySQL does not have")
	}
}

// Both dialects must have the same statements, parameters and result columns, so that the MariaDB
// tests also cover the Go code that runs on SQL Server.
func TestParse_StatementsMatchMySQL(t *testing.T) {
	mysql, err := renderMySQL()
	require.NoError(t, err)
	grouping := func(name string) bool { return strings.HasPrefix(name, "claim_shared_") } // see Engine.ShareClaims
	assert.Equal(t, slices.DeleteFunc(serverStatements(mysql), grouping), statementNames(t))
	for _, name := range statementNames(t) {
		t.Run(name, func(t *testing.T) {
			tsql := readFile(t, name)
			other := readMySQL(t, name)
			if strings.HasPrefix(tsql.text, "SELECT") {
				// A locking read names its access mode twice, once for each engine's syntax.
				has := func(hint string) bool { return strings.Contains(tsql.text, hint) }
				assert.Equal(t, has("UPDLOCK"), strings.Contains(mysql[name], "FOR UPDATE"), "locks")
				assert.Equal(t, has("UPDLOCK, READPAST"), strings.Contains(mysql[name], "SKIP LOCKED"), "skips locked rows")
				assert.Equal(t, has("UPDLOCK") && has("NOWAIT"), strings.Contains(mysql[name], "NOWAIT"), "fails on a locked row")
				assert.Equal(t, has("TOP (@limit)"), strings.Contains(mysql[name], "LIMIT :limit"), "limits the rows")
			}
			if wants[name].exemptions["alike"] != "" {
				require.NotEqual(t, other.parameters, tsql.tree.parameters(), "unused exemption")
				return
			}
			require.Equal(t, other.parameters, tsql.tree.parameters(), "parameters")
			results := tsql.tree.results()
			if wants[name].result == change {
				// MySQL reports the row count in the protocol, not as a result set.
				require.Empty(t, other.columns)
				require.Equal(t, [][]string{{"changed"}}, results)
				return
			}
			require.Len(t, results, 1, "result sets")
			require.Len(t, results[0], len(other.columns), "columns: %q", other.columns)
			for i, name := range other.columns {
				// Unnamed columns are matched by position only.
				if named.MatchString(name) && named.MatchString(results[0][i]) {
					require.Equal(t, name, results[0][i], "column %d", i)
				}
			}
		})
	}
}

// Every statement constant in package sqlengine must name a statement, and Go code must run every
// statement.
func TestParse_StatementFilesMatchConstants(t *testing.T) {
	source := readEngineSource(t)
	require.ElementsMatch(t, slices.Collect(maps.Values(source.constants)), statementNames(t))
	for constant, name := range source.constants {
		if wants[name].exemptions["go"] == "" {
			require.NotEmpty(t, source.calls[name], "nothing runs %s", constant)
		}
	}
}
