package schema

import (
	"fmt"
	"io/fs"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// name matches an identifier and captures it without its schema qualifier.
const name = `(?:\S+\.)?(\w+)`

var (
	createOrDrop = regexp.MustCompile(`^(CREATE|DROP) (?:[A-Z]+ )*?(TABLE|INDEX|SEQUENCE|PROCEDURE|FUNCTION|TRIGGER|VIEW) (?:IF (?:NOT )?EXISTS )?` +
		name + `(?:[^(;]*?\sON ` + name + `)?`)
	alterTable = regexp.MustCompile(`^ALTER TABLE ` + name + `\s+(ADD|DROP) (?:COLUMN )?(?:IF (?:NOT )?EXISTS )?(.*)`)
	insert     = regexp.MustCompile(`^INSERT INTO ` + name + ` \([^)]*\)\s+VALUES`)
	nextRow    = regexp.MustCompile(`\),\s+\(`)

	// These patterns match one line of a table definition.
	columnLine = regexp.MustCompile(`^([a-z]\w*)(?: +\w|;)`)
	keyLine    = regexp.MustCompile(`^(?:UNIQUE )?KEY (\w+)`)
	uniqueLine = regexp.MustCompile(`^CONSTRAINT (\w+) UNIQUE`)
)

// Load builds a Schema by parsing migrations/*.sql in files. It is not a full SQL parser.
// Migrations must use upper-case keywords and lower-case names, define one column or constraint per
// line, and make one change per ALTER TABLE. They must not rename objects, or reuse the name of a
// dropped table, column, index or sequence.
func Load(files fs.FS, d Dialect) (*Schema, error) {
	paths, err := fs.Glob(files, "migrations/*.sql")
	if err != nil {
		return nil, err
	}
	s := &Schema{Dialect: d}
	for _, path := range paths {
		source, err := fs.ReadFile(files, path)
		if err != nil {
			return nil, err
		}
		number, _, _ := strings.Cut(strings.TrimPrefix(path, "migrations/"), "_")
		if s.Version, err = strconv.ParseInt(number, 10, 64); err != nil {
			return nil, fmt.Errorf("parse the version in migration file name %s: %w", path, err)
		}
		text := sqlfile.Expand(string(source)) // the checksum covers the numbers, not their names
		m := migration{version: s.Version, checksum: Checksum(text)}
		if d.Rewrite != nil {
			text = d.Rewrite(text)
		}
		m.statements = split(text)
		s.migrations = append(s.migrations, m)
		for _, statement := range m.statements {
			s.parse(statement)
		}
	}
	return s, nil
}

// split returns a migration's statements and omits comment lines. The format is that of the goose
// tool: a semicolon at the end of a line ends a statement, except between the StatementBegin and
// StatementEnd annotations.
func split(text string) []string {
	text, _, _ = strings.Cut(text, "-- +goose Down")
	var statements []string
	var current strings.Builder
	enclosed := false
	for line := range strings.Lines(text) {
		end := false
		switch trimmed := strings.TrimSpace(line); {
		case trimmed == "-- +goose StatementBegin":
			enclosed = true
		case trimmed == "-- +goose StatementEnd":
			enclosed, end = false, true
		case !strings.HasPrefix(trimmed, "--"):
			current.WriteString(line)
			end = !enclosed && strings.HasSuffix(trimmed, ";")
		}
		if end {
			statements = append(statements, strings.TrimSpace(current.String()))
			current.Reset()
		}
	}
	if rest := strings.TrimSpace(current.String()); rest != "" {
		statements = append(statements, rest)
	}
	return statements
}

// parse records the objects that a statement creates or drops.
func (s *Schema) parse(statement string) {
	if m := createOrDrop.FindStringSubmatch(statement); m != nil {
		o := Object{Kind: strings.ToLower(m[2]), Name: m[3], Table: m[4]}
		if strings.Contains(m[0], " INSTEAD OF ") {
			o.Table = "" // the trigger belongs to a view, and can be restored together with it
		}
		if o.Kind != "table" && o.Kind != "sequence" {
			o.sql = statement
		}
		s.record(m[1], o)
		if o.Kind == "table" {
			for _, line := range strings.Split(statement, "\n")[1:] {
				s.parseElement("ADD", o.Name, strings.TrimSpace(line))
			}
		}
	} else if m := alterTable.FindStringSubmatch(statement); m != nil {
		s.parseElement(m[2], m[1], m[3])
	} else if m := insert.FindStringSubmatch(statement); m != nil {
		rows := 1 + len(nextRow.FindAllString(statement, -1))
		s.record("ADD", Object{Kind: seedRows, Name: m[1], Table: m[1], rows: rows, insert: statement})
	}
}

// created returns the table, column, index or sequence that a statement creates, or the zero Object.
func created(statement string) Object {
	var s Schema
	s.parse(statement)
	if len(s.Objects) == 0 || !slices.Contains([]string{"table", "column", "index", "sequence"}, s.Objects[0].Kind) {
		return Object{}
	}
	return s.Objects[0]
}

// parseElement records a column, key or constraint of a table.
func (s *Schema) parseElement(verb, table, line string) {
	if strings.Contains(line, "PRIMARY KEY") {
		s.record(verb, Object{Kind: "primary key of", Name: table, Table: table})
	}
	if m := columnLine.FindStringSubmatch(line); m != nil {
		s.record(verb, Object{Kind: "column", Name: table + "." + m[1], Table: table})
	}
	for _, pattern := range []*regexp.Regexp{keyLine, uniqueLine} {
		if m := pattern.FindStringSubmatch(line); m != nil {
			add := "ALTER TABLE " + s.Prefix + table + " ADD " + strings.TrimRight(line, ",;") + ";"
			s.record(verb, Object{Kind: "index", Name: m[1], Table: table, sql: add})
		}
	}
}

// record adds or replaces o. If verb is DROP, it removes o and the objects that belong to it.
func (s *Schema) record(verb string, o Object) {
	s.Objects = slices.DeleteFunc(s.Objects, func(old Object) bool {
		return (old.Name == o.Name && old.Kind == o.Kind) || (o.Kind == "table" && old.Table == o.Name)
	})
	if verb != "DROP" {
		s.Objects = append(s.Objects, o)
	}
}
