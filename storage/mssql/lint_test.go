package mssql_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/sqlc-dev/teesql/ast"
)

// Values of want.result, which describes what a statement returns.
const (
	change = "change" // the number of changed rows
	rows   = "rows"   // a result set
)

// want describes what a SQL file is expected to contain. Write each entry from the contract, not by
// copying the SQL.
type want struct {
	// kinds lists the file's statement types in order, for example "UPDATE SELECT".
	kinds string
	// locks lists each referenced table with its hints, in order, for example "message UPDLOCK
	// READPAST ROWLOCK, ordering_key".
	locks  string
	params string
	result string
	// If fenced is set, each write of a live message must check id, state, token and lease (S1,
	// S2).
	fenced bool
	// exemptions maps the name of a lint rule to the reason why it does not apply to the statement.
	exemptions map[string]string
}

// rule is a lint check that applies to every statement.
type rule struct {
	name  string
	check func(f file, w want, l dbSchema) []string
}

// rules lists the lint checks. Their names are the keys of want.exemptions.
var rules = []rule{
	{"constructs", allowedConstructs},
	{"schema", schemaPrefix},
	{"access", statesAccess},
	{"hints", hints},
	{"columns", columnsExist},
	{"text", noTextCompared},
	{"lists", jsonColumnTypes},
	{"where", whereOnWrites},
	{"pinned", listDrivesJoin},
	{"seek", lookupsSeek},
	{"ranges", rangesSeek},
	{"collation", listTextCollated},
	{"characters", cutsWholeCharacters},
	{"bounded", boundedWrites},
	{"literals", literalStates},
	{"fence", fences},
	{"order", topHasOrder},
	{"sequence", readsInSequence},
	{"durations", durations},
	{"count", countComesLast},
	{"insert", inserts},
	{"index", namesAnIndex},
}

// problems returns a statement's lint violations and its differences from w.
func problems(f file, w want, l dbSchema, calls []call) []string {
	var found []string
	report := func(format string, args ...any) { found = append(found, fmt.Sprintf(format, args...)) }

	if got := strings.Join(f.tree.kinds(), " "); got != w.kinds {
		report("statement kinds are %s, want %s", got, w.kinds)
	}
	locks, expected := locksOf(f.tree), sortedHints(w.locks)
	if !slices.Equal(locks, expected) {
		report("tables and hints are %q, not %q", locks, expected)
	}
	params := strings.Fields(w.params)
	slices.Sort(params)
	if got := f.tree.parameters(); !slices.Equal(got, params) {
		report("parameters are %q, not %q", got, params)
	}
	ofGo := rule{"go", func(f file, w want, _ dbSchema) []string { return matchesCallSites(f, w, calls) }}
	if w.exemptions["access"] != "" {
		report("no statement is exempt from stating its access modes")
	}
	for name := range w.exemptions {
		if name != "alike" && name != "go" && !slices.ContainsFunc(rules, func(r rule) bool { return r.name == name }) {
			report("exemption from unknown rule %q", name)
		}
	}
	for _, r := range append([]rule{ofGo}, rules...) {
		list := r.check(f, w, l)
		if w.exemptions[r.name] != "" {
			if len(list) == 0 {
				report("%s: unused exemption", r.name)
			}
			continue
		}
		for _, problem := range list {
			report("%s: %s", r.name, problem)
		}
	}
	return found
}

// locksOf returns each referenced table with its sorted hints. It omits FORCESEEK and the INDEX
// hint that accompanies it, which lookupsSeek checks.
func locksOf(tr tree) []string {
	var locks []string
	for _, tb := range tr.tables() {
		if slices.Contains(tb.hints, "FORCESEEK") {
			tb.hints = slices.DeleteFunc(tb.hints, func(h string) bool { return h == "FORCESEEK" || strings.HasPrefix(h, "INDEX(") })
		}
		locks = append(locks, strings.Join(append([]string{tb.name}, tb.hints...), " "))
	}
	return locks
}

// sortedHints splits a want.locks string into one entry per table and sorts each table's hints, so
// that the result can be compared with that of locksOf.
func sortedHints(text string) []string {
	var locks []string
	for part := range strings.SplitSeq(text, ",") {
		if words := strings.Fields(part); len(words) > 0 {
			slices.Sort(words[1:])
			locks = append(locks, strings.Join(words, " "))
		}
	}
	return locks
}

// matchesCallSites checks that a statement's parameters and result columns match the Go code that
// runs it.
func matchesCallSites(f file, w want, calls []call) []string {
	var found []string
	if len(calls) == 0 {
		return []string{"no Go code runs it"}
	}
	params := f.tree.parameters()
	results := f.tree.results()
	for _, c := range calls {
		if (c.method == "exec") != (w.result == change) {
			found = append(found, fmt.Sprintf("%s: run with %s, but the result kind is %s", c.at, c.method, w.result))
		}
		if c.unresolved != "" {
			found = append(found, fmt.Sprintf("%s: cannot determine the arguments: %s", c.at, c.unresolved))
		} else if missing := slices.ContainsFunc(params, func(p string) bool { return !slices.Contains(c.names, p) }); missing || !c.shared && len(c.names) != len(params) {
			found = append(found, fmt.Sprintf("%s: Go passes %q, the statement takes %q", c.at, c.names, params))
		}
		if c.scanCount >= 0 && len(results) == 1 && len(results[0]) != c.scanCount {
			found = append(found, fmt.Sprintf("%s: Go scans %d columns, the statement returns %q", c.at, c.scanCount, results[0]))
		}
	}
	if w.result == rows && len(results) != 1 {
		found = append(found, fmt.Sprintf("got %d result sets, want 1", len(results)))
	}
	return found
}

// allowedConstructs rejects constructs that lock unpredictably or that other T-SQL implementations
// may lack.
func allowedConstructs(f file, _ want, _ dbSchema) []string {
	var found []string
	for _, s := range all[ast.Statement](f.tree.statements) {
		switch s.(type) {
		case *ast.ExecuteStatement:
			if !regexp.MustCompile(`(?i)\bEXEC(UTE)?\b`).MatchString(f.text) {
				found = append(found, "a stray word was parsed as a procedure call")
			}
		case *ast.SelectStatement, *ast.InsertStatement, *ast.UpdateStatement, *ast.DeleteStatement,
			*ast.DeclareVariableStatement, *ast.DeclareTableVariableStatement, *ast.SetVariableStatement, *ast.IfStatement, *ast.BeginEndBlockStatement:
		case *ast.SetTransactionIsolationLevelStatement:
			// A batch may change the isolation level only outside a transaction, and must restore
			// it before the session is reused.
			if !strings.Contains(f.text, "IF @@TRANCOUNT = 0 AND ") {
				found = append(found, "isolation level changed inside a transaction")
			}
			if level := f.tree.statements[len(f.tree.statements)-1]; f.tree.source(level) != "SET TRANSACTION ISOLATION LEVEL READ COMMITTED;" {
				found = append(found, "isolation level not restored")
			}
		default:
			found = append(found, kind(s))
		}
	}
	if len(all[*ast.WithCtesAndXmlNamespaces](f.tree.statements)) > 0 {
		found = append(found, "a common table expression")
	}
	for _, s := range all[*ast.SelectStatement](f.tree.statements) {
		if s.Into != nil {
			found = append(found, "SELECT INTO")
		}
	}
	for _, c := range all[*ast.CoalesceExpression](f.tree.statements) {
		if len(all[*ast.ScalarSubquery](c)) > 0 {
			found = append(found, "COALESCE runs a subquery twice; use ISNULL")
		}
	}
	for _, s := range all[*ast.SelectStarExpression](f.tree.statements) {
		found = append(found, "SELECT "+f.tree.source(s))
	}
	return found
}

func schemaPrefix(f file, _ want, l dbSchema) []string {
	var found []string
	for _, tb := range f.tree.tables() {
		switch {
		case tb.schema == "sys":
		case tb.schema != "queuebox":
			found = append(found, fmt.Sprintf("%q has no schema", tb.name))
		case l.columns[tb.name] == nil:
			found = append(found, fmt.Sprintf("no table %q", tb.name))
		}
	}
	return found
}

// whereOnWrites requires a WHERE or inner join condition on every UPDATE and DELETE.
func whereOnWrites(f file, _ want, _ dbSchema) []string {
	var found []string
	for _, w := range f.tree.writes() {
		if w.kind != "INSERT" && len(w.conditions()) == 0 {
			found = append(found, w.kind+" without a condition")
		}
	}
	return found
}

// boundedWrites requires each write to be limited by TOP, a JSON list or a unique key, to stay
// below the lock escalation threshold of 5,000 locks.
func boundedWrites(f file, _ want, l dbSchema) []string {
	var found []string
	for _, w := range f.tree.writes() {
		if w.toVariable() {
			continue
		}
		if w.kind == "INSERT" {
			if s, ok := w.statement.(*ast.InsertStatement); ok {
				if _, values := s.InsertSpecification.InsertSource.(*ast.ValuesInsertSource); values {
					continue
				}
				if bounded(s.InsertSpecification.InsertSource) {
					continue
				}
				if q, ok := s.InsertSpecification.InsertSource.(*ast.SelectInsertSource); ok && oneRow(q.Select, l) {
					continue
				}
			}
			found = append(found, "an INSERT of any number of rows")
			continue
		}
		if w.top != nil || bounded(w.from) || bounded(w.where) || unique(l, w.targetTable(), w.conditions()) {
			continue
		}
		found = append(found, w.kind+" of any number of rows of "+w.targetTable())
	}
	return found
}

// bounded reports whether the syntax node v limits its row count with a JSON list (OPENJSON) or
// TOP.
func bounded(v any) bool {
	return len(all[*ast.OpenJsonTableReference](v)) > 0 || len(all[*ast.TopRowFilter](v)) > 0
}

// oneRow reports whether a query reads no table or selects a row by a unique key.
func oneRow(e ast.QueryExpression, l dbSchema) bool {
	q := query(e)
	if q == nil {
		return false
	}
	tables := all[*ast.NamedTableReference](q.FromClause)
	if len(tables) == 0 {
		return true
	}
	if q.WhereClause == nil {
		return false
	}
	list := conjuncts(q.WhereClause.SearchCondition)
	return slices.ContainsFunc(tables, func(n *ast.NamedTableReference) bool { return unique(l, namedTable(n).name, list) })
}

// unique reports whether the conditions test every column of a unique key for equality.
func unique(l dbSchema, table string, conditions []ast.BooleanExpression) bool {
	fixed := map[string]bool{}
	for _, c := range conditions {
		if b, ok := c.(*ast.BooleanComparisonExpression); ok && b.ComparisonType == "Equals" {
			for _, e := range []ast.ScalarExpression{b.FirstExpression, b.SecondExpression} {
				if col, ok := e.(*ast.ColumnReferenceExpression); ok {
					fixed[last(col.MultiPartIdentifier)] = true
				}
			}
		}
	}
	return slices.ContainsFunc(l.unique[table], func(key []string) bool {
		return !slices.ContainsFunc(key, func(c string) bool { return !fixed[c] })
	})
}

// literalColumns lists the columns that must be compared with literals rather than parameters, so
// that SQL Server does not reuse the plan of one state or stage for another.
var literalColumns = []string{"state", "stage"}

func literalStates(f file, _ want, l dbSchema) []string {
	var found []string
	for _, s := range f.tree.statements {
		sc := f.tree.scope(s)
		for _, b := range all[*ast.BooleanComparisonExpression](s) {
			for _, pair := range [][2]ast.ScalarExpression{{b.FirstExpression, b.SecondExpression}, {b.SecondExpression, b.FirstExpression}} {
				c, ok := pair[0].(*ast.ColumnReferenceExpression)
				if !ok || !slices.Contains(literalColumns, last(c.MultiPartIdentifier)) {
					continue
				}
				_, variable := pair[1].(*ast.VariableReference)
				if columns, _ := sc.find(l, c.MultiPartIdentifier); variable && len(columns) > 0 {
					found = append(found, f.tree.source(b))
				}
			}
		}
	}
	return found
}

// fences checks statements that modify a claimed message or copy it to a table of finished
// messages. Each must test the message's id, state, token and lease (the fence).
func fences(f file, want want, _ dbSchema) []string {
	if !want.fenced {
		return nil
	}
	var found []string
	n := 0
	for _, w := range f.tree.writes() {
		conditions := w.conditions()
		switch s := w.statement.(type) {
		case *ast.InsertStatement:
			source, ok := s.InsertSpecification.InsertSource.(*ast.SelectInsertSource)
			if !ok {
				continue
			}
			q := query(source.Select)
			if q == nil || !slices.ContainsFunc(all[*ast.NamedTableReference](q.FromClause), func(n *ast.NamedTableReference) bool {
				return namedTable(n).name == "message"
			}) {
				continue
			}
			conditions = write{from: q.FromClause, where: q.WhereClause}.conditions()
		default:
			if w.targetTable() != "message" {
				continue
			}
		}
		n++
		has := map[string]bool{}
		for _, c := range conditions {
			b, ok := c.(*ast.BooleanComparisonExpression)
			if !ok {
				continue
			}
			column, ok := b.FirstExpression.(*ast.ColumnReferenceExpression)
			if !ok {
				continue
			}
			name, other := last(column.MultiPartIdentifier), f.tree.source(b.SecondExpression)
			switch {
			case name == "id" && b.ComparisonType == "Equals",
				name == "token" && b.ComparisonType == "Equals",
				name == "state" && b.ComparisonType == "Equals" && other == "1",
				name == "lease_end" && b.ComparisonType == "GreaterThan" && other == f.clock:
				has[name] = true
			}
		}
		for _, name := range []string{"id", "state", "token", "lease_end"} {
			if !has[name] {
				found = append(found, w.kind+" without the condition on "+name)
			}
		}
	}
	if n == 0 {
		found = append(found, "no write of a message")
	}
	return found
}

// topHasOrder requires ORDER BY with SELECT TOP, which is otherwise nondeterministic.
func topHasOrder(f file, _ want, _ dbSchema) []string {
	var found []string
	exists := map[any]bool{}
	for _, e := range all[*ast.ExistsPredicate](f.tree.statements) {
		exists[any(e.Subquery)] = true
	}
	for _, q := range all[*ast.QuerySpecification](f.tree.statements) {
		if q.TopRowFilter != nil && q.OrderByClause == nil && !exists[any(q)] {
			found = append(found, "TOP without ORDER BY: "+f.tree.source(q))
		}
	}
	return found
}

// durations checks how a statement reads the clock and adds durations to times. DATEADD takes a
// 32-bit int, so a duration in microseconds must be split into seconds and a remainder to avoid
// overflow.
func durations(f file, _ want, _ dbSchema) []string {
	var found []string
	for _, c := range all[*ast.FunctionCall](f.tree.statements) {
		if c.FunctionName == nil || !strings.EqualFold(c.FunctionName.Value, "DATEADD") || len(c.Parameters) != 3 {
			continue
		}
		unit, number := strings.ToLower(f.tree.source(c.Parameters[0])), f.tree.source(c.Parameters[1])
		switch unit {
		case "second", "minute", "hour", "day":
			if strings.Contains(number, "_us") && !strings.Contains(number, "/") {
				found = append(found, "microseconds added as "+unit+"s")
			}
		case "microsecond", "millisecond", "nanosecond":
			if strings.ContainsAny(number, "@_") && !strings.Contains(number, "%") {
				found = append(found, "DATEADD may overflow: "+number)
			}
		default:
			found = append(found, "DATEADD of "+unit)
		}
	}
	for _, name := range []string{"GETDATE", "GETUTCDATE", "SYSDATETIME", "CURRENT_TIMESTAMP", "SYSDATETIMEOFFSET"} {
		if regexp.MustCompile(`(?i)\b` + name + `\b`).MatchString(f.text) {
			found = append(found, name+" is not the clock")
		}
	}
	if strings.Contains(f.raw, "SYSUTCDATETIME") {
		found = append(found, "the clock is hard-coded, so tests cannot set it")
	}
	return found
}

// countComesLast requires a write to be followed directly by a final SELECT @@ROWCOUNT.
func countComesLast(f file, w want, _ dbSchema) []string {
	if w.result != change {
		return nil
	}
	s := f.tree.statements
	if len(s) < 2 {
		return []string{"no count"}
	}
	if got := strings.TrimSuffix(f.tree.source(s[len(s)-1]), ";"); got != "SELECT @@ROWCOUNT AS changed" {
		return []string{"it ends with " + got}
	}
	switch s[len(s)-2].(type) {
	case *ast.InsertStatement, *ast.UpdateStatement, *ast.DeleteStatement:
		return nil
	default:
		return []string{"the row count does not follow a write"}
	}
}

// inserts checks that each INSERT supplies all required columns and one value per column.
func inserts(f file, _ want, l dbSchema) []string {
	var found []string
	for _, s := range all[*ast.InsertStatement](f.tree.statements) {
		spec := s.InsertSpecification
		n, ok := spec.Target.(*ast.NamedTableReference)
		if !ok {
			continue
		}
		name := namedTable(n).name
		var columns []string
		for _, c := range spec.Columns {
			columns = append(columns, last(c.MultiPartIdentifier))
		}
		for _, c := range l.columns[name] {
			if c.required && !slices.Contains(columns, c.name) {
				found = append(found, fmt.Sprintf("%s.%s is required", name, c.name))
			}
		}
		for _, c := range columns {
			if _, ok := l.column(name, c); !ok {
				found = append(found, fmt.Sprintf("no column %s.%s", name, c))
			}
		}
		values := -1
		switch src := spec.InsertSource.(type) {
		case *ast.SelectInsertSource:
			if q := query(src.Select); q != nil {
				values = len(q.SelectElements)
			}
		case *ast.ValuesInsertSource:
			for _, r := range src.RowValues {
				values = len(r.ColumnValues)
			}
		}
		if values != len(columns) {
			found = append(found, fmt.Sprintf("%d columns and %d values", len(columns), values))
		}
	}
	return found
}

// namesAnIndex requires a statement that reads a table to name an index, in a hint or its comment.
func namesAnIndex(f file, _ want, l dbSchema) []string {
	targets := 0
	for _, w := range f.tree.writes() {
		if w.kind == "INSERT" {
			targets++
		}
	}
	if len(f.tree.tables()) == targets || strings.Contains(f.text, "INDEX (") {
		return nil
	}
	var comment strings.Builder
	for line := range strings.Lines(f.raw) {
		if !strings.HasPrefix(line, "--") {
			break
		}
		comment.WriteString(line)
	}
	if regexp.MustCompile(`\bprimary keys?\b`).MatchString(comment.String()) {
		return nil
	}
	for index := range l.indexes {
		if regexp.MustCompile(`\b` + index + `\b`).MatchString(comment.String()) {
			return nil
		}
	}
	return []string{"the header comment names no index"}
}
