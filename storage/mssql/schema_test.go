package mssql_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/sqlc-dev/teesql/ast"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

type column struct {
	name, typ, collation string
	nullable             bool
	// required is set if an INSERT must supply the column: NOT NULL, with no default or identity.
	required bool
}

// dbSchema is the schema that the migrations create.
type dbSchema struct {
	columns map[string][]column        // table name -> columns
	indexes map[string]indexDefinition // by index name
	unique  map[string][][]string      // the columns of each unique key of a table
	// trees holds the syntax tree of every statement in the migrations. procedures holds the trees
	// of the CREATE PROCEDURE statements, keyed by procedure name.
	trees      []tree
	procedures map[string]tree
}

func (l dbSchema) column(table, name string) (column, bool) {
	for _, c := range l.columns[table] {
		if c.name == name {
			return c, true
		}
	}
	return column{}, false
}

// up returns the Up section of a migration without comments.
func up(text string) string { return strings.Join(batches(text), "\n") }

// batches splits a migration as goose does: after each line that ends with a semicolon, except
// between StatementBegin and StatementEnd.
func batches(text string) []string {
	if at := strings.Index(text, "-- +goose Down"); at >= 0 {
		text = text[:at]
	}
	var (
		list  []string
		b     strings.Builder
		whole bool
	)
	flush := func() {
		if strings.TrimSpace(b.String()) != "" {
			list = append(list, b.String())
		}
		b.Reset()
	}
	for line := range strings.Lines(text) {
		switch trimmed := strings.TrimSpace(line); {
		case trimmed == "-- +goose StatementBegin":
			flush()
			whole = true
		case trimmed == "-- +goose StatementEnd":
			flush()
			whole = false
		case strings.HasPrefix(trimmed, "--"):
		default:
			b.WriteString(line)
			if !whole && strings.HasSuffix(trimmed, ";") {
				flush()
			}
		}
	}
	flush()
	return list
}

func readSchema(t *testing.T) dbSchema {
	t.Helper()
	return parseSchema(t, migrations(t))
}

// migrations returns the concatenated text of all migrations.
func migrations(t *testing.T) string {
	t.Helper()
	files, err := filepath.Glob("migrations/*.sql")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	var b strings.Builder
	for _, name := range files {
		raw, err := os.ReadFile(name)
		require.NoError(t, err)
		b.WriteString(sqlfile.Expand(string(raw)))
	}
	return b.String()
}

// parseSchema returns the schema that the migration text creates.
func parseSchema(t *testing.T, text string) dbSchema {
	t.Helper()
	l := dbSchema{columns: map[string][]column{}, indexes: map[string]indexDefinition{}, unique: map[string][][]string{}, procedures: map[string]tree{}}
	require.NotContains(t, text, "+goose NO TRANSACTION", "migrations must be atomic")
	for _, batch := range batches(text) {
		tr := parseBatch(t, batch)
		require.Len(t, tr.statements, 1, "want one statement per batch: %s", batch)
		l.trees = append(l.trees, tr)
		switch s := tr.statements[0].(type) {
		case *ast.CreateTableStatement:
			l.addTable(tr, s.SchemaObjectName.BaseIdentifier.Value, s.Definition)
		case *ast.AlterTableAddTableElementStatement:
			l.addTable(tr, s.SchemaObjectName.BaseIdentifier.Value, s.Definition)
		case *ast.CreateIndexStatement:
			name := s.OnName.BaseIdentifier.Value
			index := indexDefinition{table: name, columns: keyColumns(s.Columns)}
			for _, c := range conjuncts(s.FilterPredicate) {
				index.filter = append(index.filter, tr.source(c))
			}
			l.indexes[s.Name.Value] = index
			if s.Unique {
				l.unique[name] = append(l.unique[name], keyColumns(s.Columns))
			}
		case *ast.CreateProcedureStatement:
			l.procedures[s.ProcedureReference.Name.BaseIdentifier.Value] = tr
		case *ast.AlterTableSetStatement, *ast.InsertStatement:
		default:
			t.Errorf("unexpected %s statement in a migration", kind(s))
		}
	}
	return l
}

func (l dbSchema) addTable(tr tree, name string, definition *ast.TableDefinition) {
	for _, d := range definition.ColumnDefinitions {
		c := column{name: d.ColumnIdentifier.Value, typ: strings.ToLower(tr.source(d.DataType)), nullable: true}
		if d.Collation != nil {
			c.collation = d.Collation.Value
		}
		key := false
		for _, constraint := range d.Constraints {
			switch constraint := constraint.(type) {
			case *ast.NullableConstraintDefinition:
				c.nullable = constraint.Nullable
			case *ast.UniqueConstraintDefinition:
				key = key || constraint.IsPrimaryKey
				l.addUnique(name, constraint, c.name)
			}
		}
		if d.Nullable != nil {
			c.nullable = d.Nullable.Nullable
		}
		c.nullable = c.nullable && !key
		c.required = !c.nullable && d.DefaultConstraint == nil && d.IdentityOptions == nil && d.ComputedColumnExpression == nil
		l.columns[name] = append(l.columns[name], c)
	}
	for _, constraint := range definition.TableConstraints {
		if u, ok := constraint.(*ast.UniqueConstraintDefinition); ok {
			l.addUnique(name, u, "")
		}
	}
}

// addUnique records a PRIMARY KEY or UNIQUE constraint. If the constraint has no column list, it
// applies to the given column.
func (l dbSchema) addUnique(table string, u *ast.UniqueConstraintDefinition, column string) {
	columns := keyColumns(u.Columns)
	if len(columns) == 0 {
		columns = []string{column}
	}
	l.unique[table] = append(l.unique[table], columns)
	if u.ConstraintIdentifier != nil {
		l.indexes[u.ConstraintIdentifier.Value] = indexDefinition{table: table, columns: columns, primary: u.IsPrimaryKey}
	}
}

func keyColumns(list []*ast.ColumnWithSortOrder) []string {
	var names []string
	for _, c := range list {
		names = append(names, last(c.Column.MultiPartIdentifier))
	}
	return names
}

// extraColumns and missingColumns list the expected differences from the MySQL schema, by table.
var (
	extraColumns   = map[string][]string{}
	missingColumns = map[string][]string{
		"message": {"head_of"}, // emulates the filtered index message_head on MySQL
	}
)

// schemaProblems returns violations of the rules that apply to every table and index.
func schemaProblems(l dbSchema) []string {
	var found []string
	report := func(format string, args ...any) { found = append(found, fmt.Sprintf(format, args...)) }
	text := ""
	for _, tr := range l.trees {
		text += strings.Join(strings.Fields(tr.text), " ") + "\n"
		for _, n := range all[*ast.SchemaObjectName](tr.statements) {
			if n.BaseIdentifier != nil && l.columns[n.BaseIdentifier.Value] != nil && (n.SchemaIdentifier == nil || n.SchemaIdentifier.Value != "queuebox") {
				report("%s has no schema", n.BaseIdentifier.Value)
			}
		}
	}
	for table, columns := range l.columns {
		if !strings.Contains(text, "ALTER TABLE queuebox."+table+" SET (LOCK_ESCALATION = DISABLE)") {
			report("%s: lock escalation is not disabled", table)
		}
		if len(l.unique[table]) == 0 {
			report("%s has no key", table)
		}
		for _, c := range columns {
			switch {
			case strings.HasPrefix(c.typ, "datetime2") && c.typ != "datetime2(6)", c.typ == "datetime", strings.HasPrefix(c.typ, "datetimeoffset"):
				report("%s.%s is %s", table, c.name, c.typ)
			case strings.HasPrefix(c.typ, "varchar"), strings.HasPrefix(c.typ, "char"), strings.HasPrefix(c.typ, "text"), strings.HasPrefix(c.typ, "ntext"):
				report("%s.%s is %s, and parameters are nvarchar", table, c.name, c.typ)
			case strings.HasPrefix(c.typ, "nvarchar") && c.collation != "Latin1_General_100_BIN2":
				report("%s.%s has the collation of the database", table, c.name)
			}
		}
	}
	key := func(where, table string, columns []string) {
		for _, name := range columns {
			if c, ok := l.column(table, name); ok && strings.Contains(c.typ, "char") {
				report("%s: %s is text, so the key ignores trailing spaces", where, name)
			}
		}
	}
	for table, keys := range l.unique {
		for _, columns := range keys {
			key(table, table, columns)
		}
	}
	for _, tr := range l.trees {
		for _, i := range all[*ast.CreateIndexStatement](tr.statements) {
			key(i.Name.Value, i.OnName.BaseIdentifier.Value, keyColumns(i.Columns))
			if !strings.Contains(strings.ToUpper(tr.source(i)), "ALLOW_PAGE_LOCKS = OFF") {
				report("%s may lock pages, which READPAST does not skip", i.Name.Value)
			}
		}
		for _, i := range all[*ast.UniqueConstraintDefinition](tr.statements) {
			if i.ConstraintIdentifier == nil {
				report("a key without a name: %s", tr.source(i))
			} else if !strings.Contains(strings.ToUpper(tr.source(i)), "ALLOW_PAGE_LOCKS = OFF") {
				report("%s may lock pages, which READPAST does not skip", i.ConstraintIdentifier.Value)
			}
		}
		if len(all[*ast.ForeignKeyConstraintDefinition](tr.statements)) > 0 {
			report("a foreign key adds a lookup to every write")
		}
	}
	return found
}

var (
	mysqlTable  = regexp.MustCompile(`(?ms)^CREATE TABLE (?:IF NOT EXISTS )?(\w+) \((.*?)^\)`)
	mysqlAdded  = regexp.MustCompile(`(?m)^ALTER TABLE (\w+) ADD COLUMN (\w+)`)
	mysqlColumn = regexp.MustCompile(`^\s+(\w+)\s+([A-Z]+)`)
	mysqlIndex  = regexp.MustCompile(`^\s+(?:UNIQUE )?KEY (\w+)`)
)

// mysqlSchema returns the MySQL schema's columns by table, and the table of each index.
func mysqlSchema(t *testing.T) (columns map[string][]string, indexes map[string]string) {
	t.Helper()
	columns, indexes = map[string][]string{}, map[string]string{}
	files, err := filepath.Glob("../mysql/migrations/*.sql")
	require.NoError(t, err)
	require.NotEmpty(t, files)
	for _, name := range files {
		raw, err := os.ReadFile(name)
		require.NoError(t, err)
		for _, m := range mysqlAdded.FindAllStringSubmatch(string(raw), -1) {
			columns[m[1]] = append(columns[m[1]], m[2])
		}
		for _, m := range mysqlTable.FindAllStringSubmatch(up(string(raw)), -1) {
			for line := range strings.Lines(m[2]) {
				if i := mysqlIndex.FindStringSubmatch(line); i != nil {
					indexes[i[1]] = m[1]
				} else if c := mysqlColumn.FindStringSubmatch(line); c != nil && !slices.Contains([]string{"PRIMARY", "UNIQUE", "KEY", "CONSTRAINT", "CHECK"}, c[1]) {
					columns[m[1]] = append(columns[m[1]], c[1])
				}
			}
		}
	}
	return columns, indexes
}

// Transactional replication requires a primary key on every table.
func TestSchema_EveryTableHasPrimaryKey(t *testing.T) {
	l, keyed := readSchema(t), map[string]bool{}
	for _, index := range l.indexes {
		keyed[index.table] = keyed[index.table] || index.primary
	}
	for name := range l.columns {
		require.True(t, keyed[name], "table %s has no primary key", name)
	}
}
