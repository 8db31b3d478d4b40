package mssql_test

import (
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/sqlc-dev/teesql/ast"
)

// These lint rules check which rows a statement locks or reads, and in which order.

// lockHints lists the hints that say how a read treats a locked row. ROWLOCK alone does not, but it
// is how the access modes write and held are rendered.
var lockHints = []string{"HOLDLOCK", "NOLOCK", "READCOMMITTEDLOCK", "REPEATABLEREAD", "ROWLOCK", "UPDLOCK"}

// snapshotAccess matches a table reference with the access mode snapshot, which has no hint.
var snapshotAccess = regexp.MustCompile(`^queuebox\.\w+( AS \w+)?( WITH \([\w ,]+\(\w+\)\))? /\* snapshot \*/`)

// statesAccess requires every table reference, except the target of an INSERT, to state its access
// mode. Without one, a read would wait or see an old version, depending on the database's settings.
func statesAccess(f file, _ want, _ dbSchema) []string {
	inserted := map[ast.TableReference]bool{}
	for _, w := range f.tree.writes() {
		inserted[w.target] = w.kind == "INSERT"
	}
	var found []string
	for _, n := range all[*ast.NamedTableReference](f.tree.statements) {
		tb := namedTable(n)
		if tb.schema != "queuebox" || inserted[n] {
			continue // schemaPrefix allows only aliases and system views outside the schema
		}
		hinted := slices.ContainsFunc(tb.hints, func(h string) bool { return slices.Contains(lockHints, h) })
		if !hinted && !snapshotAccess.MatchString(f.text[n.SchemaObject.Frag().StartOffset:]) {
			found = append(found, tb.name+" has no access mode; choose one from the documentation of package sqlengine")
		}
	}
	return found
}

// tableHint matches "WITH (" and captures the last non-space character before it. If that character
// is ")", the clause is an OPENJSON column list rather than a table hint.
var (
	tableHint = regexp.MustCompile(`(?i)([\w\])])\s+WITH\s*\(`)
	blanks    = regexp.MustCompile(`\s+`)
)

// textHints extracts table hints from SQL text without using the parser. It returns them in upper
// case without spaces.
func textHints(text string) []string {
	var words []string
	for _, at := range tableHint.FindAllStringSubmatchIndex(text, -1) {
		if text[at[2]:at[3]] == ")" {
			continue
		}
		depth, start := 1, at[1]
		for i := start; i < len(text) && depth > 0; i++ {
			switch text[i] {
			case '(':
				depth++
			case ')':
				depth--
			}
			if depth == 1 && text[i] == ',' || depth == 0 {
				words = append(words, strings.ToUpper(blanks.ReplaceAllString(text[start:i], "")))
				start = i + 1
			}
		}
	}
	slices.Sort(words)
	return words
}

// hints reports unsafe combinations of table hints. It also checks that every hint in the SQL text
// appears in the syntax tree, because the parser silently drops unknown hints.
func hints(f file, _ want, l dbSchema) []string {
	var found, onTree []string
	for _, n := range all[*ast.NamedTableReference](f.tree.statements) {
		tb := namedTable(n)
		onTree = append(onTree, tb.hints...)
		has := func(h string) bool { return slices.Contains(tb.hints, h) }
		if has("READUNCOMMITTED") || has("NOLOCK") && !safeDirtyRead(f, n, l) {
			found = append(found, tb.name+" is read before it is committed")
		}
		if has("UPDLOCK") && !has("ROWLOCK") {
			found = append(found, tb.name+": UPDLOCK without ROWLOCK may lock a page, which READPAST does not skip")
		}
		if has("ROWLOCK") && (has("READCOMMITTEDLOCK") || has("NOLOCK")) {
			found = append(found, tb.name+": the manual allows only one granularity hint")
		}
		if has("READPAST") && !has("UPDLOCK") && !has("READCOMMITTEDLOCK") {
			found = append(found, tb.name+": READPAST without READCOMMITTEDLOCK is ignored or fails if READ_COMMITTED_SNAPSHOT is on")
		}
	}
	slices.Sort(onTree)
	if inText := textHints(f.text); !slices.Equal(inText, onTree) {
		found = append(found, fmt.Sprintf("the text has %q, the parser saw %q", inText, onTree))
	}
	for _, h := range all[ast.OptimizerHintBase](f.tree.statements) {
		if !strings.Contains(strings.ToUpper(f.text), "OPTION") {
			found = append(found, f.tree.source(h))
		}
	}
	if n := strings.Count(strings.ToUpper(f.text), "OPTION ("); n > 0 && len(all[ast.OptimizerHintBase](f.tree.statements)) < n {
		found = append(found, "an OPTION that the parser did not see")
	}
	return found
}

// safeDirtyRead reports whether a NOLOCK read fetches only immutable columns of one row by a unique
// key. A range scan could miss or repeat rows that move.
func safeDirtyRead(f file, n *ast.NamedTableReference, l dbSchema) bool {
	tb := namedTable(n)
	columns, ok := dirtyReadable[tb.name]
	if !ok {
		return false
	}
	for _, c := range all[*ast.ColumnReferenceExpression](f.tree.statements) {
		if name, own := strings.CutPrefix(f.tree.source(c), tb.alias+"."); own && columns != nil && !slices.Contains(columns, name) {
			return false
		}
	}
	var conditions []ast.BooleanExpression
	own := func(e ast.BooleanExpression) {
		for _, c := range conjuncts(e) {
			if b, ok := c.(*ast.BooleanComparisonExpression); ok {
				for _, side := range []ast.ScalarExpression{b.FirstExpression, b.SecondExpression} {
					if strings.HasPrefix(f.tree.source(side), tb.alias+".") {
						conditions = append(conditions, c)
					}
				}
			}
		}
	}
	for _, q := range f.tree.clauses() {
		if q.from == nil || !slices.Contains(all[*ast.NamedTableReference](q.from), n) {
			continue
		}
		if q.where != nil {
			own(q.where.SearchCondition)
		}
		for _, j := range all[*ast.QualifiedJoin](q.from) {
			own(j.SearchCondition)
		}
	}
	return unique(l, tb.name, conditions)
}

// dirtyReadable lists, by table, the immutable columns that may be read with NOLOCK. nil allows
// every column. That is safe for the queue table, because even a committed read of its settings can
// be out of date immediately.
var dirtyReadable = map[string][]string{
	"queue":        nil,
	"ordering_key": {"key_id", "queue_id", "name"},
	"message":      {"id", "create_time", "queue_id", "key_id"},
}

// targetHints lists the hints allowed directly on the target of a write.
var targetHints = []string{"HOLDLOCK", "NOWAIT", "READCOMMITTEDLOCK", "READPAST", "REPEATABLEREAD", "ROWLOCK", "UPDLOCK", "XLOCK"}

// listDrivesJoin requires a JSON list to be the outer input of a nested loop, so that rows are
// locked in list order.
func listDrivesJoin(f file, _ want, _ dbSchema) []string {
	var found []string
	for _, w := range f.tree.writes() {
		n, ok := w.target.(*ast.NamedTableReference)
		if !ok {
			continue
		}
		for _, h := range namedTable(n).hints {
			if !slices.Contains(targetHints, h) {
				found = append(found, h+" is not allowed on the target of a write")
			}
		}
		if w.where != nil {
			for _, in := range all[*ast.BooleanInExpression](w.where) {
				if in.Subquery != nil {
					found = append(found, "the rows of "+w.targetTable()+" may be found by a scan: "+f.tree.source(in))
				}
			}
		}
	}
	for _, j := range all[*ast.QualifiedJoin](f.tree.statements) {
		first := len(all[*ast.OpenJsonTableReference](j.FirstTableReference)) > 0
		second := len(all[*ast.OpenJsonTableReference](j.SecondTableReference)) > 0
		switch n, table := j.SecondTableReference.(*ast.NamedTableReference); {
		case second:
			found = append(found, "the list comes second: "+f.tree.source(j))
		case first && table && !strings.EqualFold(j.JoinHint, "loop"):
			found = append(found, namedTable(n).name+" needs a LOOP JOIN: "+f.tree.source(j))
		}
	}
	if n := len(regexp.MustCompile(`(?i)\bLOOP\s+JOIN\b`).FindAllString(f.text, -1)); n > 0 {
		for _, j := range all[*ast.QualifiedJoin](f.tree.statements) {
			if strings.EqualFold(j.JoinHint, "loop") {
				n--
			}
		}
		if n != 0 {
			found = append(found, "a LOOP JOIN that the parser did not see")
		}
	}
	return found
}

// readsInSequence rejects a statement whose result depends on the order of its reads, which SQL
// Server does not promise: a union that could miss a row as it moves between tables or within one, or
// a lookup that waits for a message only if another lookup has failed.
func readsInSequence(f file, _ want, _ dbSchema) []string {
	var found []string
	for _, union := range all[*ast.BinaryQueryExpression](f.tree.statements) {
		reads, skips, waits := map[string]bool{}, map[string]bool{}, map[string]bool{}
		for _, n := range all[*ast.NamedTableReference](union) {
			tb := namedTable(n)
			reads[tb.name] = true
			if slices.Contains(tb.hints, "READPAST") {
				skips[tb.name] = true
			} else if slices.Contains(tb.hints, "READCOMMITTEDLOCK") {
				waits[tb.name] = true
			}
		}
		for name := range skips {
			if waits[name] {
				found = append(found, "a union both waits for and skips the rows of "+name)
			}
		}
		if reads["message"] && (reads["completed"] || reads["dead"]) {
			found = append(found, "a union of live and finished messages")
		}
	}
	for _, s := range f.tree.statements {
		lookups := slices.DeleteFunc(tree{f.text, []ast.Statement{s}}.tables(), func(tb table) bool { return tb.index() != "message_id" })
		if len(lookups) > 1 && slices.ContainsFunc(lookups, func(tb table) bool {
			return !slices.Contains(tb.hints, "NOLOCK") && !slices.Contains(tb.hints, "READPAST")
		}) {
			found = append(found, "one of several lookups of a message waits")
		}
	}
	return found
}
