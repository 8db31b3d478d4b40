// Package sqlfile renders the SQL files of a backend.
//
// The queries directory has one file per feature. A file is a sequence of sections, each of which
// is a [text/template] that begins with one of these lines:
//
//	-- name: renew             a statement
//	-- part: as_token value    a fragment, which here reads its argument as $value
//
// Comment lines are removed before rendering. A section can use:
//
//	{{as_token "j.token"}}       a fragment; omitted arguments are empty
//	{{state.pending}}            a stored number; see [constants]
//	{{now}}                      a function passed to [Load]
//	{{content_columns}}          the column list [column.Content]; takes an optional table alias
//	{{content_parameters}}       a :name parameter for each of those columns
//	{{copied_columns "m"}}       the column list [column.Copied], here with the table alias m
//	{{fixed_columns "m"}}        the same for [column.Fixed]
//	{{redriven_columns "m"}}     the same for [column.Redriven]
//	{{template "renew" "wait"}}  the statement renew, including its {{if eq . "wait"}} sections
//
// If there is a fragment named statement, it receives the text of each statement and returns the
// final text. Dialects use it with the functions in [textFuncs].
//
// Templates only assemble static text. Values are always bound as parameters.
package sqlfile

import (
	"fmt"
	"io/fs"
	"maps"
	"regexp"
	"slices"
	"strings"
	"text/template"

	"github.com/queuebox/queuebox/storage/internal/column"
)

// Section is a statement or fragment as it is written in its file.
type Section struct {
	File   string
	Part   bool     // a fragment rather than a statement
	Params []string // the names of a fragment's arguments
	Source string   // the text after the section's first line, including comments
}

var sectionStart = regexp.MustCompile(`(?m)^-- (name|part): (.+)\n`)

// Sections reads the queries directory of each layer and returns the sections by name. A section
// replaces the one with the same name in an earlier layer.
func Sections(layers ...fs.FS) (map[string]Section, error) {
	all := map[string]Section{}
	for _, fsys := range layers {
		layer := map[string]Section{}
		err := fs.WalkDir(fsys, "queries", func(path string, d fs.DirEntry, err error) error {
			if err != nil || d.IsDir() {
				return err
			}
			data, err := fs.ReadFile(fsys, path)
			if err != nil {
				return err
			}

			text := string(data)
			sources := sectionStart.Split(text, -1)[1:]
			for i, start := range sectionStart.FindAllStringSubmatch(text, -1) {
				words := strings.Split(start[2], " ")
				if other, ok := layer[words[0]]; ok {
					return fmt.Errorf("%s is defined in both %s and %s", words[0], other.File, path)
				}
				layer[words[0]] = Section{File: path, Part: start[1] == "part", Params: words[1:], Source: sources[i]}
			}
			return nil
		})
		if err != nil {
			return nil, fmt.Errorf("read SQL files: %w", err)
		}

		maps.Copy(all, layer)
	}
	return all, nil
}

// Load renders the statements that [Sections] finds in layers, and returns them by name.
func Load(funcs template.FuncMap, layers ...fs.FS) (map[string]string, error) {
	sections, err := Sections(layers...)
	if err != nil {
		return nil, err
	}
	return Render(funcs, sections)
}

// Render renders the statements among sections and returns them by name.
func Render(funcs template.FuncMap, sections map[string]Section) (map[string]string, error) {
	root := template.New("").Option("missingkey=error").Funcs(constants()).Funcs(textFuncs()).Funcs(funcs)
	root.Funcs(template.FuncMap{
		"content_columns": columns(column.Content), "copied_columns": columns(column.Copied), "fixed_columns": columns(column.Fixed),
		"redriven_columns":   columns(column.Redriven),
		"content_parameters": Text(prefixed(":", column.Content)),
	})

	render := func(name string, data any) (string, error) {
		var b strings.Builder
		err := root.ExecuteTemplate(&b, name, data)
		return b.String(), err
	}

	for name, s := range sections {
		if !s.Part {
			continue
		}
		root.Funcs(template.FuncMap{name: func(args ...any) (string, error) {
			if len(args)+len(s.Params) == 0 {
				return render(name, "")
			}
			return render(name, append(args, slices.Repeat([]any{""}, max(0, len(s.Params)-len(args)))...))
		}})
	}

	for name, s := range sections {
		var source strings.Builder
		for i, param := range s.Params {
			fmt.Fprintf(&source, "{{$%s := index . %d}}", param, i)
		}
		// The empty action keeps a section without text from being undefined.
		source.WriteString(stripComments(s.Source) + `{{""}}`)
		if _, err := root.New(name).Parse(source.String()); err != nil {
			return nil, fmt.Errorf("parse %s: %w", s.File, err)
		}
	}

	statements := map[string]string{}
	for name, s := range sections {
		if s.Part {
			continue
		}
		text, err := render(name, "")
		if err == nil && sections["statement"].Part {
			text, err = render("statement", []any{tidy(text)})
		}
		if err != nil {
			return nil, fmt.Errorf("render %s: %w", s.File, err)
		}
		statements[name] = text
	}
	return statements, nil
}

// Text returns a template function that prints s.
func Text(s string) func() string { return func() string { return s } }

// Check returns the named statement of checks.sql without its comment lines. That file is not a
// template. It is embedded in the program, so Check panics if the statement is missing.
func Check(fsys fs.FS, name string) string {
	data, err := fs.ReadFile(fsys, "checks.sql")
	if err != nil {
		panic(err)
	}
	_, rest, found := strings.Cut(string(data), "\n-- name: "+name+"\n")
	if !found {
		panic("checks.sql has no statement named " + name)
	}
	text, _, _ := strings.Cut(rest, "\n-- name: ")
	return stripComments(text)
}

// columns returns a template function that prints the given column list, with an optional table
// alias.
func columns(list string) func(alias ...string) string {
	return func(alias ...string) string {
		if len(alias) == 0 {
			return list
		}
		return prefixed(alias[0]+".", list)
	}
}

func prefixed(prefix, list string) string {
	return prefix + strings.ReplaceAll(list, ", ", ", "+prefix)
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
