package mssql

import (
	"database/sql"
	"database/sql/driver"
	"fmt"
	"regexp"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// procedure is the system procedure that runs the store's statements. This package calls it
// explicitly in order to declare fixed parameter types. If the driver made the call, it would
// declare each string parameter with the length of its value, and SQL Server would cache a separate
// plan for each length.
const procedure = "sp_executesql"

// settings holds the SET options that start the text of each sp_executesql call. XACT_ABORT rolls
// back the transaction on any run-time error or cancellation. It also avoids a driver hang on
// result sets that follow an error (microsoft/go-mssqldb#407). Setting these options separately
// would cost a round trip per operation, because the pool resets a session each time it is reused.
const settings = "SET NOCOUNT, XACT_ABORT ON; SET LOCK_TIMEOUT 2000;\n"

// variable captures the name of a T-SQL variable or parameter (@name). It also matches strings,
// quoted identifiers and @@functions, so that an @ in them is not mistaken for a variable.
var variable = regexp.MustCompile(`'[^']*'|"[^"]*"|\[[^\]]*\]|@@\w+|@(\w+)`)

// declaration matches a local variable declaration.
var declaration = regexp.MustCompile(`(?i)\bDECLARE\s+@(\w+)`)

// compile implements sqlengine.Engine.Compile. It builds an sp_executesql call that passes each
// parameter once, in order of first use.
func compile(text string) (string, func([]sqlengine.Arg) []any, error) {
	// Every variable that the statement does not declare itself is a parameter.
	seen := map[string]bool{}
	for _, found := range declaration.FindAllStringSubmatch(text, -1) {
		seen[found[1]] = true
	}

	var names []string
	for _, found := range variable.FindAllStringSubmatch(text, -1) {
		if name := found[1]; name != "" && !seen[name] {
			seen[name] = true
			names = append(names, name)
		}
	}

	text = settings + text
	bind := func(args []sqlengine.Arg) []any {
		out := make([]any, 0, len(names)+2)
		var declarations []string
		for _, name := range names {
			value, err := argument(name, args)
			if err != nil {
				return []any{invalidArg{err}}
			}
			declarations = append(declarations, "@"+name+" "+value.declared)
			out = append(out, sql.Named(name, value.value))
		}

		if len(names) == 0 {
			return []any{text}
		}
		return append([]any{text, strings.Join(declarations, ", ")}, out...)
	}
	return procedure, bind, nil
}

// join implements sqlengine.Engine.Join. It merges several sp_executesql calls into one, which
// stops at the first error because XACT_ABORT is on. Different statements may use the same variable
// names, so join appends the statement's index to each name.
func join(calls []sqlengine.Call) (string, []any) {
	var joined batch
	for i, c := range calls {
		b := batchOf(c.Args)
		suffix := "_" + strconv.Itoa(i)
		rename := func(match string) string {
			if match[0] != '@' || match[1] == '@' {
				return match
			}
			return match + suffix
		}

		b.text = variable.ReplaceAllStringFunc(b.text, rename)
		b.declared = variable.ReplaceAllStringFunc(b.declared, rename)
		for n, v := range b.params {
			if p, ok := v.(sql.NamedArg); ok {
				b.params[n] = sql.Named(p.Name+suffix, p.Value)
			}
		}

		joined.add(b)
	}
	return procedure, joined.args()
}

// batch holds the arguments of an sp_executesql call.
type batch struct {
	text     string // SQL text without the settings prefix
	declared string
	params   []any
}

// batchOf is the inverse of batch.args.
func batchOf(args []any) (b batch) {
	for _, v := range args {
		switch s, ok := v.(string); {
		case !ok:
			b.params = append(b.params, v)
		case b.text == "":
			b.text = strings.TrimPrefix(s, settings)
		default:
			b.declared = s
		}
	}
	return b
}

// add appends the statements and parameters of next, whose variable names must differ from b's.
func (b *batch) add(next batch) {
	if b.text != "" {
		b.text = strings.TrimSuffix(b.text, ";") + ";\n"
	}
	if b.declared != "" && next.declared != "" {
		b.declared += ", "
	}

	b.text += next.text
	b.declared += next.declared
	b.params = append(b.params, next.params...)
}

// args returns b as arguments for QueryContext or ExecContext: the SQL text, the parameter
// declarations if there are any, and the parameter values.
func (b *batch) args() []any {
	if b.declared == "" {
		return append([]any{settings + b.text}, b.params...)
	}
	return append([]any{settings + b.text, b.declared}, b.params...)
}

func argument(name string, args []sqlengine.Arg) (typed, error) {
	for _, a := range args {
		if a.Name != name {
			continue
		}
		value, err := declare(a.Value)
		if err != nil {
			return typed{}, fmt.Errorf("@%s: %w", name, err)
		}
		return value, nil
	}
	return typed{}, fmt.Errorf("@%s has no argument", name)
}

// invalidArg is a driver.Valuer that always returns err. A statement with such an argument fails
// without reaching the server.
type invalidArg struct{ err error }

// Value implements driver.Valuer.
func (r invalidArg) Value() (driver.Value, error) { return nil, r.err }
