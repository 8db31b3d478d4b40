package postgres

import (
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// statement is a statement of queries/ that takes the arguments A and returns rows of type R. Its
// methods return steps that run it.
//
// A is a struct with one field for each :name parameter. R is a struct with a field for each column
// that the caller needs, or the type of the only column. The fields of embedded structs count too.
// Names match if they differ only in case and underscores, as QueueID and queue_id do. A NULL
// column is read as the zero value.
type statement[A, R any] struct{ compiled }

// none stands for the arguments of a statement that has none, and for rows that are not read.
type none struct{}

// exec ignores the statement's result.
func (st *statement[A, R]) exec(args A) step {
	return step{sql: st.sql, args: st.bind(args)}
}

// one stores the first row in *into. The step fails if there is no row.
func (st *statement[A, R]) one(args A, into *R) step {
	run := st.exec(args)
	run.scan = scanOne(func(rows pgx.Rows) error { return st.read(rows, into) })
	return run
}

// optional stores the first row in *into, or the zero value if there is none. It reports in *found
// whether there is one.
func (st *statement[A, R]) optional(args A, into *R, found *bool) step {
	run := st.exec(args)
	run.scan = func(rows pgx.Rows) error {
		*found = rows.Next()
		if *found {
			return st.read(rows, into)
		}
		var zero R
		*into = zero
		return rows.Err()
	}
	return run
}

// all stores the rows in *into, reusing its capacity.
func (st *statement[A, R]) all(args A, into *[]R) step {
	reset := func() { *into = (*into)[:0] }
	return st.each(args, reset, func(row *R) error {
		*into = append(*into, *row)
		return nil
	})
}

// each calls visit for every row. The next row overwrites the one that visit receives. The step
// first calls reset, if it is not nil, so that a retried transaction discards its earlier results.
func (st *statement[A, R]) each(args A, reset func(), visit func(*R) error) step {
	run := st.exec(args)
	run.scan = func(rows pgx.Rows) error {
		if reset != nil {
			reset()
		}

		var row R
		for rows.Next() {
			if err := st.read(rows, &row); err != nil {
				return err
			}
			if err := visit(&row); err != nil {
				return err
			}
		}
		return rows.Err()
	}
	return run
}

// load compiles the statement's rendered text.
func (st *statement[A, R]) load(name, text string) (*compiled, error) {
	return &st.compiled, st.compile(name, text, reflect.TypeFor[A](), reflect.TypeFor[R]())
}

// compiled is a statement whose names have been resolved, so that running it looks up no names.
type compiled struct {
	name   string
	sql    string                // with numbered parameters
	params []reflect.StructField // the argument of each parameter, starting with $1
	fields []reflect.StructField // the fields of a row
	single bool                  // a row is a single value instead of a struct
	// columns holds the index of each field's column. Only the database knows the columns of a
	// result, so the first row sets it. TestStatementColumns checks every statement in advance.
	columns atomic.Pointer[[]int]
}

// compile numbers the parameters of text in the order of the fields of args. It fails unless every
// parameter has a field and every field a parameter.
func (c *compiled) compile(name, text string, args, row reflect.Type) (err error) {
	c.name = name
	c.params = fieldsOf(args)
	c.single = row.Kind() != reflect.Struct || row == reflect.TypeFor[time.Time]()
	if !c.single {
		c.fields = fieldsOf(row)
	}

	var unknown string
	used := make([]bool, len(c.params))
	c.sql, err = sqlfile.ReplaceParameters(text, func(param string) string {
		i := slices.IndexFunc(c.params, func(f reflect.StructField) bool { return sameName(f.Name, param) })
		if i < 0 {
			unknown = param
			return ""
		}
		used[i] = true
		return "$" + strconv.Itoa(i+1)
	})
	if err != nil {
		return fmt.Errorf("statement %s: %w", name, err)
	}

	if unknown != "" {
		return fmt.Errorf("statement %s: %s has no field for :%s", name, args, unknown)
	}
	if i := slices.Index(used, false); i >= 0 {
		return fmt.Errorf("statement %s has no parameter for %s.%s", name, args, c.params[i].Name)
	}

	for _, f := range slices.Concat(c.params, c.fields) {
		if !f.IsExported() {
			return fmt.Errorf("statement %s: field %s must be exported", name, f.Name)
		}
	}
	return nil
}

// fieldsOf returns the fields of a struct in order, with embedded structs replaced by their fields.
func fieldsOf(t reflect.Type) []reflect.StructField {
	return slices.DeleteFunc(reflect.VisibleFields(t), func(f reflect.StructField) bool { return f.Anonymous })
}

func sameName(goName, sqlName string) bool {
	return strings.EqualFold(goName, strings.ReplaceAll(sqlName, "_", ""))
}

// bind returns the fields of args in parameter order. The values share the memory of args, so they
// need no allocations of their own.
func (c *compiled) bind(args any) []any {
	from := reflect.ValueOf(args)
	values := make([]any, len(c.params))
	for i := range c.params {
		values[i] = from.FieldByIndex(c.params[i].Index).Interface()
	}
	return values
}

// read decodes the current row into the value that into points to.
func (c *compiled) read(rows pgx.Rows, into any) error {
	raw := rawRow(rows)
	columns := c.columns.Load()
	if columns == nil {
		found, err := c.findColumns(raw.fields)
		if err != nil {
			return err
		}
		columns = &found
		c.columns.Store(columns)
	}

	to := reflect.ValueOf(into).Elem()
	if c.single {
		return raw.decode(0, to)
	}
	for i, column := range *columns {
		if err := raw.decode(column, to.FieldByIndex(c.fields[i].Index)); err != nil {
			return fmt.Errorf("read %s of statement %s: %w", c.fields[i].Name, c.name, err)
		}
	}
	return nil
}

// findColumns returns the index in result of each field's column. It fails unless exactly one
// column matches.
func (c *compiled) findColumns(result []pgconn.FieldDescription) ([]int, error) {
	if c.single && len(result) != 1 {
		return nil, fmt.Errorf("statement %s returns %d columns, want 1", c.name, len(result))
	}

	columns := make([]int, len(c.fields))
	for i, f := range c.fields {
		matches := 0
		for n, column := range result {
			if sameName(f.Name, column.Name) {
				columns[i] = n
				matches++
			}
		}
		if matches != 1 {
			return nil, fmt.Errorf("statement %s returns %d columns for field %s, want 1", c.name, matches, f.Name)
		}
	}
	return columns, nil
}
