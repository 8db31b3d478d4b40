package mssql_test

import (
	"fmt"
	"os"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/sqlc-dev/teesql/ast"
	"github.com/stretchr/testify/require"
)

// indexDefinition describes an index or a key constraint.
type indexDefinition struct {
	table   string
	columns []string
	filter  []string // the conditions of a filtered index
	primary bool
}

// access describes how a statement selects the rows of one table.
type access struct {
	table
	conditions []string // the WHERE and ON conditions, split at each top-level AND
	equal      []string // the table's columns that those conditions test for equality
	// lookup is set if the table is read once for each row of a list or of another table.
	lookup bool
}

// index returns the index that the table's INDEX hint names, or "".
func (tb table) index() string {
	for _, h := range tb.hints {
		if name, ok := strings.CutPrefix(h, "INDEX("); ok {
			return strings.ToLower(strings.TrimSuffix(name, ")"))
		}
	}
	return ""
}

var equality = regexp.MustCompile(`^(\w+)\.(\w+) = (\w+\.)?`)

// accesses returns one entry for each QueueBox table in a FROM clause. It recognizes an equality
// only if the table's column is on the left.
func (tr tree) accesses() []access {
	var found []access
	var visit func(ref ast.TableReference, conditions []ast.BooleanExpression, joined bool)
	visit = func(ref ast.TableReference, conditions []ast.BooleanExpression, joined bool) {
		switch ref := ref.(type) {
		case *ast.QualifiedJoin:
			visit(ref.FirstTableReference, conditions, false)
			visit(ref.SecondTableReference, slices.Concat(conditions, conjuncts(ref.SearchCondition)), true)
		case *ast.UnqualifiedJoin:
			visit(ref.FirstTableReference, conditions, false)
			visit(ref.SecondTableReference, conditions, false)
		case *ast.NamedTableReference:
			a := access{table: namedTable(ref), lookup: joined}
			for _, c := range conditions {
				a.conditions = append(a.conditions, tr.source(c))
				if m := equality.FindStringSubmatch(tr.source(c)); m != nil && m[1] == a.alias {
					a.equal = append(a.equal, m[2])
					a.lookup = a.lookup || m[3] != ""
				}
			}
			if a.schema == "queuebox" {
				found = append(found, a)
			}
		}
	}
	for _, c := range tr.clauses() {
		if c.from != nil {
			for _, ref := range c.from.TableReferences {
				visit(ref, write{where: c.where}.conditions(), false)
			}
		}
	}
	return found
}

// lookupsSeek requires FORCESEEK and an INDEX hint on every table in a join or correlated subquery.
// LOOP JOIN selects only the join algorithm. SQL Server may still scan a nearly empty table, cache
// that plan and then wait for locks on unrelated rows.
//
// It also checks that each hinted index can serve the statement. SQL Server otherwise rejects the
// statement with error 8622. That can also happen if a lookup names a filtered index, so such a
// lookup has no hint but NOLOCK, with which a scan does not wait.
func lookupsSeek(f file, _ want, l dbSchema) []string {
	var found []string
	for _, a := range f.tree.accesses() {
		report := func(format string, args ...any) {
			found = append(found, a.name+" AS "+a.alias+": "+fmt.Sprintf(format, args...))
		}
		name := a.index()
		if name == "" && slices.Equal(a.hints, []string{"NOLOCK"}) && a.matchesFilteredIndex(l) {
			continue
		}
		if a.lookup && (name == "" || !slices.Contains(a.hints, "FORCESEEK")) {
			report("add the hints FORCESEEK, INDEX (name)")
		}
		if name == "" {
			continue
		}
		index := l.indexes[name]
		if index.table != a.name {
			report("the table has no index %s", name)
			continue
		}
		if len(index.filter) > 0 {
			report("a hint forces the filtered index %s", name)
		}
		if !a.lookup {
			continue
		}
		unbound := func(column string) bool { return !slices.Contains(a.equal, column) }
		if n := slices.IndexFunc(index.columns, unbound); n == 0 || n == 1 && index.columns[0] == "queue_id" {
			report("a seek on %s needs a value for %s", name, index.columns[n])
		}
		// Two locks on a row conflict only if they are taken through the same index.
		for other, key := range l.indexes {
			if key.primary && key.table == a.name && other != name && !slices.ContainsFunc(key.columns, unbound) {
				report("use the primary key %s", other)
			}
		}
	}
	return found
}

// rangesSeek rejects an OR of comparisons on the key of a hinted index. SQL Server may apply such a
// cursor as a filter, and then reads every entry that precedes it.
func rangesSeek(f file, _ want, l dbSchema) []string {
	var found []string
	for _, a := range f.tree.accesses() {
		for _, condition := range a.conditions {
			compared := func(column string) bool {
				return regexp.MustCompile(`\b` + a.alias + `\.` + column + ` [<>]`).MatchString(condition)
			}
			if !a.lookup && strings.Contains(condition, " OR ") && slices.ContainsFunc(l.indexes[a.index()].columns, compared) {
				found = append(found, "split into ranges: "+condition)
			}
		}
	}
	return found
}

// matchesFilteredIndex reports whether the conditions repeat the filter of an index and fix its first
// column.
func (a access) matchesFilteredIndex(l dbSchema) bool {
	missing := func(condition string) bool { return !slices.Contains(a.conditions, a.alias+"."+condition) }
	for _, index := range l.indexes {
		if index.table == a.name && len(index.filter) > 0 && !slices.ContainsFunc(index.filter, missing) && slices.Contains(a.equal, index.columns[0]) {
			return true
		}
	}
	return false
}

// A claim does not lock the ordering key, and a NOLOCK read can miss an index entry while it moves.
// Statements that decide whether a key has messages must use an index that no UPDATE changes.
//
// Rules: O1
func TestSeek_KeyOccupancyUsesStableIndex(t *testing.T) {
	l := readSchema(t)
	for _, name := range []string{"enqueue_keys", "key_delete"} {
		tables := readFile(t, name).tree.tables()
		at := slices.IndexFunc(tables, func(tb table) bool { return tb.name == "message" })
		require.NotEqual(t, -1, at, "%s does not check for messages", name)
		index := l.indexes[tables[at].index()]
		require.Equal(t, []string{"key_id", "id"}, index.columns, name)
		require.Empty(t, index.filter, name)
	}
}

// Statements that count the members of a group must use an index that a claim does not change.
//
// Rules: G1, F1
func TestSeek_MembersAreCountedThroughStableIndex(t *testing.T) {
	l := readSchema(t)
	for _, name := range []string{"group_status", "group_recount", "group_verify", "group_ready"} {
		tables := slices.DeleteFunc(readFile(t, name).tree.tables(), func(tb table) bool { return tb.name != "message" })
		require.NotEmpty(t, tables, name)
		for _, tb := range tables {
			require.Equal(t, []string{"queue_id", "waits_for", "wait_name", "wait_rank", "wait_time", "id"}, l.indexes[tb.index()].columns, name)
			require.Empty(t, l.indexes[tb.index()].filter, name)
		}
	}
}

// An open transaction that creates a table locks rows of the catalog. The schema checks must not
// wait for them, or another application's migration would make QueueBox unready.
func TestSeek_CatalogReadsDoNotWait(t *testing.T) {
	file, err := os.ReadFile("checks.sql")
	require.NoError(t, err)
	checks := strings.Split(string(file), "\n-- name: ")[1:]
	require.NotEmpty(t, checks)
	for _, check := range checks {
		name, text, _ := strings.Cut(check, "\n")
		for _, tb := range parseBatch(t, text).tables() {
			if tb.schema == "sys" && tb.name != "databases" && !strings.HasPrefix(tb.name, "dm_") {
				require.Contains(t, tb.hints, "NOLOCK", "%s reads sys.%s", name, tb.name)
			}
		}
	}
}
