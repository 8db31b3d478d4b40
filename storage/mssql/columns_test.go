package mssql_test

import (
	"fmt"
	"slices"
	"strings"

	"github.com/sqlc-dev/teesql/ast"
)

// source is the table or derived column list that a name in a FROM clause refers to.
type source struct {
	table   string
	columns []string
}

// scope holds the table names and aliases of a statement, including its subqueries. An ambiguous
// name resolves to every candidate, which is precise enough to find misspelled columns.
type scope struct {
	byName map[string][]source
	// selectAliases holds the column aliases that select lists define.
	selectAliases map[string]bool
}

func (tr tree) scope(s ast.Statement) scope {
	sc := scope{byName: map[string][]source{}, selectAliases: map[string]bool{}}
	add := func(name string, src source) { sc.byName[name] = append(sc.byName[name], src) }
	known := aliases(s)
	walk(s, func(node any) bool {
		switch n := node.(type) {
		case *ast.NamedTableReference:
			tb := namedTable(n)
			if tb.schema == "" && known[tb.name] {
				return true
			}
			add(tb.name, source{table: tb.name})
			if tb.alias != "" {
				add(tb.alias, source{table: tb.name})
			}
		case *ast.OpenJsonTableReference:
			src := source{}
			for _, item := range n.SchemaDeclarationItems {
				src.columns = append(src.columns, item.ColumnDefinition.ColumnIdentifier.Value)
			}
			if n.SchemaDeclarationItems == nil {
				src.columns = []string{"key", "value", "type"}
			}
			if n.Alias != nil {
				add(n.Alias.Value, src)
			}
		case *ast.QueryDerivedTable:
			if n.Alias != nil {
				add(n.Alias.Value, source{columns: derivedColumns(n)})
			}
		case *ast.VariableTableReference:
			if columns := tr.variableColumns(n.Variable.Name); n.Alias != nil {
				add(n.Alias.Value, source{columns: columns})
			} else {
				add(n.Variable.Name, source{columns: columns})
			}
		case *ast.InlineDerivedTable:
			src := source{}
			for _, c := range n.Columns {
				src.columns = append(src.columns, c.Value)
			}
			if n.Alias != nil {
				add(n.Alias.Value, src)
			}
		case *ast.SelectScalarExpression:
			if n.ColumnName != nil {
				sc.selectAliases[n.ColumnName.Value] = true
			}
		}
		return true
	})
	for _, w := range tr.writes() {
		if w.statement == s {
			add("inserted", source{table: w.targetTable()})
			add("deleted", source{table: w.targetTable()})
		}
	}
	return sc
}

// derivedColumns returns the columns of a derived table.
func derivedColumns(d *ast.QueryDerivedTable) (columns []string) {
	for _, c := range d.Columns {
		columns = append(columns, c.Value)
	}
	if q := query(d.QueryExpression); q != nil && len(columns) == 0 {
		return columnsOf(q.SelectElements)
	}
	return columns
}

// variableColumns returns the columns of the table variable with the given name.
func (tr tree) variableColumns(name string) (columns []string) {
	for _, d := range all[*ast.DeclareTableVariableBody](tr.statements) {
		if d.VariableName.Value == name {
			for _, c := range d.Definition.ColumnDefinitions {
				columns = append(columns, c.ColumnIdentifier.Value)
			}
		}
	}
	return columns
}

// find returns the table columns that the column reference m may refer to. known reports whether
// the name is defined, either by a table or by the statement itself.
func (sc scope) find(l dbSchema, m *ast.MultiPartIdentifier) (found []column, known bool) {
	name := last(m)
	search := func(list []source) {
		for _, src := range list {
			if c, ok := l.column(src.table, name); ok {
				found = append(found, c)
				known = true
			}
			known = known || slices.Contains(src.columns, name) || src.table != "" && l.columns[src.table] == nil
		}
	}
	if len(m.Identifiers) > 1 {
		search(sc.byName[m.Identifiers[len(m.Identifiers)-2].Value])
		return found, known
	}
	for _, list := range sc.byName {
		search(list)
	}
	return found, known || sc.selectAliases[name]
}

// datepartArgs returns the datepart arguments (such as "second") of DATEADD and DATEDIFF, which the
// parser mistakes for column references.
func datepartArgs(s ast.Statement) map[any]bool {
	list := map[any]bool{}
	for _, c := range all[*ast.FunctionCall](s) {
		if c.FunctionName != nil && strings.HasPrefix(strings.ToUpper(c.FunctionName.Value), "DATE") && len(c.Parameters) > 1 {
			list[any(c.Parameters[0])] = true
		}
	}
	return list
}

// columnsExist checks that every column is defined by the schema or by the statement.
func columnsExist(f file, _ want, l dbSchema) []string {
	var found []string
	for _, s := range f.tree.statements {
		sc, skip := f.tree.scope(s), datepartArgs(s)
		for _, c := range all[*ast.ColumnReferenceExpression](s) {
			if c.MultiPartIdentifier == nil || len(c.MultiPartIdentifier.Identifiers) == 0 || skip[any(c)] {
				continue
			}
			if _, ok := sc.find(l, c.MultiPartIdentifier); !ok {
				found = append(found, "no column "+f.tree.source(c))
			}
		}
		for _, q := range all[*ast.QuerySpecification](s) {
			walk(q.FromClause, func(node any) bool {
				d, derived := node.(*ast.QueryDerivedTable)
				if derived {
					found = append(found, missingFromDerived(f, q, d)...)
				}
				_, nested := node.(*ast.QuerySpecification)
				return !nested
			})
		}
	}
	return found
}

// missingFromDerived reports the columns that q reads from its derived table d, but that d lacks.
// A [scope] would accept them if a table inside d had the same alias.
func missingFromDerived(f file, q *ast.QuerySpecification, d *ast.QueryDerivedTable) (found []string) {
	walk(q, func(node any) bool {
		switch n := node.(type) {
		case *ast.QuerySpecification: // a subquery can give the alias another meaning
			return n == q || !aliases(n.FromClause)[d.Alias.Value]
		case *ast.ColumnReferenceExpression:
			name, qualified := strings.CutPrefix(f.tree.source(n), d.Alias.Value+".")
			if qualified && !slices.Contains(derivedColumns(d), last(n.MultiPartIdentifier)) {
				found = append(found, "no column "+name+" in the derived table "+d.Alias.Value)
			}
		}
		return node != any(d)
	})
	return found
}

// noTextCompared forbids comparing, sorting or grouping by text columns. SQL Server ignores
// trailing spaces, which would violate E11.
func noTextCompared(f file, _ want, l dbSchema) []string {
	var found []string
	for _, s := range f.tree.statements {
		sc := f.tree.scope(s)
		check := func(where any, e ast.ScalarExpression) {
			c, ok := e.(*ast.ColumnReferenceExpression)
			if !ok || c.MultiPartIdentifier == nil {
				return
			}
			columns, _ := sc.find(l, c.MultiPartIdentifier)
			for _, col := range columns {
				if strings.Contains(col.typ, "char") {
					found = append(found, fmt.Sprintf("%s is text in %s", col.name, f.tree.source(where)))
					return
				}
			}
		}
		walk(s, func(node any) bool {
			switch n := node.(type) {
			case *ast.BooleanComparisonExpression:
				check(n, n.FirstExpression)
				check(n, n.SecondExpression)
			case *ast.BooleanInExpression:
				check(n, n.Expression)
			case *ast.ExpressionWithSortOrder:
				check(n, n.Expression)
			case *ast.ExpressionGroupingSpecification:
				check(n, n.Expression)
			}
			return true
		})
	}
	return found
}

// jsonColumnTypes checks OPENJSON column declarations. Binary columns must be varbinary(max), the
// only type for which base64 decoding is known to work. Comparisons must cast a (max) column to a
// fixed size, because it would otherwise prevent an index seek.
func jsonColumnTypes(f file, _ want, _ dbSchema) []string {
	var found []string
	long := map[string]bool{} // columns of type (max)
	for _, j := range all[*ast.OpenJsonTableReference](f.tree.statements) {
		for _, item := range j.SchemaDeclarationItems {
			name, typ := item.ColumnDefinition.ColumnIdentifier.Value, strings.ToLower(f.tree.source(item.ColumnDefinition.DataType))
			switch {
			case strings.HasPrefix(typ, "varbinary") && typ != "varbinary(max)", strings.HasPrefix(typ, "binary"):
				found = append(found, name+" is base64 and "+typ)
			case strings.HasPrefix(typ, "varchar"), strings.HasPrefix(typ, "char"):
				found = append(found, name+" is "+typ+", which loses characters outside its code page")
			}
			if item.Mapping == nil {
				found = append(found, name+" has no path")
			}
			if strings.HasSuffix(typ, "(max)") && j.Alias != nil {
				long[j.Alias.Value+"."+name] = true
			}
		}
	}
	for _, b := range all[*ast.BooleanComparisonExpression](f.tree.statements) {
		for _, e := range []ast.ScalarExpression{b.FirstExpression, b.SecondExpression} {
			if long[f.tree.source(e)] {
				found = append(found, "no index serves "+f.tree.source(b))
			}
		}
	}
	return found
}

// listTextCollated requires COLLATE on a text column of a JSON list inside CASE, COALESCE or a
// concatenation. The column has the database's collation, which conflicts with that of the table
// columns (error 451; see "Collation precedence" in the SQL Server manual).
func listTextCollated(f file, _ want, _ dbSchema) []string {
	text := map[string]bool{}
	for _, j := range all[*ast.OpenJsonTableReference](f.tree.statements) {
		for _, item := range j.SchemaDeclarationItems {
			if c := item.ColumnDefinition; j.Alias != nil && strings.Contains(f.tree.source(c.DataType), "char") {
				text[j.Alias.Value+"."+c.ColumnIdentifier.Value] = true
			}
		}
	}
	var found []string
	for _, e := range all[ast.ScalarExpression](f.tree.statements) {
		switch e.(type) {
		case *ast.SearchedCaseExpression, *ast.SimpleCaseExpression, *ast.CoalesceExpression, *ast.BinaryExpression:
			walk(e, func(node any) bool {
				if c, ok := node.(*ast.ColumnReferenceExpression); ok && text[f.tree.source(c)] {
					found = append(found, f.tree.source(c)+" needs COLLATE Latin1_General_100_BIN2")
				}
				// Inside an expression, the parser accepts COLLATE after a CAST but not after a column.
				cast, ok := node.(*ast.CastCall)
				return !ok || cast.Collation == nil
			})
		}
	}
	return found
}

// cutsWholeCharacters requires one COLLATE clause, with an _SC collation, on text that SUBSTRING cuts.
// Other collations count UTF-16 code units, and so can split a surrogate pair (S16).
func cutsWholeCharacters(f file, _ want, _ dbSchema) []string {
	var found []string
	for _, c := range all[*ast.FunctionCall](f.tree.statements) {
		if c.FunctionName == nil || c.FunctionName.Value != "SUBSTRING" {
			continue
		}
		if source := f.tree.source(c.Parameters[0]); source == "@payloads" || source == "m.payload" {
			continue // binary
		}
		cast, ok := c.Parameters[0].(*ast.CastCall)
		if !ok || cast.Collation == nil || !strings.HasSuffix(cast.Collation.Value, "_SC") || strings.Count(f.tree.source(c), "COLLATE") != 1 {
			found = append(found, "may split a character: "+f.tree.source(c))
		}
	}
	return found
}
