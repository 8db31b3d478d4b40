package sqlengine

import (
	"cmp"
	"embed"
	"fmt"
	"io/fs"
	"strings"
	"sync"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// Queries contains the statements that all engines share.
//
//go:embed queries
var Queries embed.FS

// statement is the name of a SQL statement.
type statement string

const qNow statement = "now"

// compiled is a statement in the driver's syntax.
type compiled struct {
	source string // the rendered SQL, before Engine.Compile
	text   string
	bind   func([]Arg) []any
}

// Clock stands for the current time in the statements that [RenderOnce] returns.
const Clock = "<now>"

// RenderOnce returns a function that returns the shared statements and an engine's own by name.
// Rendering takes longer than the rest of opening a store, so all calls share one map, which the
// caller must not change.
func RenderOnce(engine fs.FS) func() (map[string]string, error) {
	return sync.OnceValues(func() (map[string]string, error) {
		return sqlfile.Load(map[string]any{"now": sqlfile.Text(Clock)}, Queries, engine)
	})
}

// Render returns the SQL of every statement by name, with the engine's schema and clock.
func (e *Engine) Render() (map[string]string, error) {
	statements, err := e.Statements()
	if err != nil {
		return nil, err
	}

	schema := cmp.Or(e.Schema, sqlfile.DefaultSchema)
	rendered := make(map[string]string, len(statements))
	for name, text := range statements {
		rendered[name] = strings.ReplaceAll(schema.Rewrite(text), Clock, e.Now)
	}
	return rendered, nil
}

// load renders and compiles all statements of the engine.
func load(e *Engine) (map[statement]compiled, error) {
	rendered, err := e.Render()
	if err != nil {
		return nil, err
	}

	all := make(map[statement]compiled, len(rendered))
	for name, text := range rendered {
		c := compiled{source: text}
		if c.text, c.bind, err = e.Compile(text); err != nil {
			return nil, fmt.Errorf("compile %s: %w", name, err)
		}
		all[statement(name)] = c
	}
	return all, nil
}

// Positional implements [Engine.Compile] for drivers with ? placeholders. It replaces each :name
// outside quotes and binds the argument once per occurrence.
func Positional(text string) (string, func([]Arg) []any, error) {
	var names []string
	text, err := sqlfile.ReplaceParameters(text, func(name string) string {
		names = append(names, name)
		return "?"
	})
	if err != nil {
		return "", nil, err
	}

	return text, func(args []Arg) []any {
		values := make([]any, len(names))
		for i, name := range names {
			for _, a := range args {
				if a.Name == name && a.Value != nil { // reject an untyped nil, as SQL Server does
					values[i] = a.Value
				}
			}
			if values[i] == nil {
				values[i] = missing{name}
			}
		}
		return values
	}, nil
}

// missing replaces an argument that is absent or an untyped nil. Every driver rejects this type, so
// the statement fails.
type missing struct{ name string }
