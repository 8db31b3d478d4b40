// Package sqlfile renders the SQL files of a backend.
//
// Each file under queries/ is a [text/template] named after its path, without the "queries/" prefix
// and the .sql extension. Comment lines are removed first. A file can use:
//
//	{{claimable}}                the fragment in queries/parts/claimable.sql
//	{{append_attempt "2" ...}}   a fragment with arguments; it reads the first as {{index . 0}}
//	{{now}}                      a variable passed to [Load]
//	{{content_columns}}          the column list [column.Content]; takes an optional table alias
//	{{copied_columns "m"}}       the column list [column.Copied], here with the table alias m
//	{{copied_columns "m" "x"}}   the same list, with the expression x in place of m.metadata
//	{{template "renew" "wait"}}  renew.sql, including its {{if eq . "wait"}} sections
//
// Templates only assemble static text. Values are always bound as parameters.
package sqlfile

import (
	"fmt"
	"io/fs"
	"strings"
	"text/template"

	"github.com/queuebox/queuebox/storage/internal/column"
)

// Load renders every statement under queries/ in fsys and returns them by name. Fragments in
// queries/parts are not returned.
func Load(fsys fs.FS, vars map[string]string) (map[string]string, error) {
	root := template.New("")
	render := func(name string, args ...string) (string, error) {
		var data any = ""
		if len(args) > 0 {
			data = args
		}
		var b strings.Builder
		err := root.ExecuteTemplate(&b, name, data)
		return b.String(), err
	}
	funcs := template.FuncMap{"content_columns": columns(column.Content), "copied_columns": columns(column.Copied)}
	for name, value := range vars {
		funcs[name] = func() string { return value }
	}
	sources, statements := map[string]string{}, map[string]string{}
	err := fs.WalkDir(fsys, "queries", func(path string, _ fs.DirEntry, err error) error {
		name, ok := strings.CutSuffix(strings.TrimPrefix(path, "queries/"), ".sql")
		if err != nil || !ok {
			return err
		}
		if part, ok := strings.CutPrefix(name, "parts/"); ok {
			funcs[part] = func(args ...string) (string, error) { return render(name, args...) }
		} else {
			statements[name] = ""
		}
		data, err := fs.ReadFile(fsys, path)
		sources[name] = stripComments(string(data))
		return err
	})
	if err != nil {
		return nil, fmt.Errorf("read SQL files: %w", err)
	}
	root.Funcs(funcs)
	for name, source := range sources {
		if _, err := root.New(name).Parse(source); err != nil {
			return nil, fmt.Errorf("parse %s.sql: %w", name, err)
		}
	}
	for name := range statements {
		if statements[name], err = render(name); err != nil {
			return nil, fmt.Errorf("render %s.sql: %w", name, err)
		}
	}
	return statements, nil
}

// Check returns the file checks/NAME.sql without its comment lines. Unlike query files, these files
// are not templates. The files are embedded in the program, so Check panics if one is missing.
func Check(fsys fs.FS, name string) string {
	data, err := fs.ReadFile(fsys, "checks/"+name+".sql")
	if err != nil {
		panic(err)
	}
	return stripComments(string(data))
}

// columns returns a template function that prints the given column list. That function takes two
// optional arguments: a table alias, and an expression to print in place of the metadata column.
func columns(list string) func(args ...string) string {
	return func(args ...string) string {
		if len(args) == 0 {
			return list
		}
		prefix := args[0] + "."
		qualified := prefix + strings.ReplaceAll(list, ", ", ", "+prefix)
		if len(args) > 1 {
			return strings.Replace(qualified, prefix+"metadata", args[1], 1)
		}
		return qualified
	}
}

func stripComments(text string) string {
	var b strings.Builder
	for line := range strings.Lines(text) {
		if !strings.HasPrefix(strings.TrimSpace(line), "--") {
			b.WriteString(line)
		}
	}
	return strings.TrimSpace(b.String())
}
