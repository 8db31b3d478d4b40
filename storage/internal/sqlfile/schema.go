package sqlfile

import (
	"fmt"
	"hash/fnv"
	"io"
	"io/fs"
	"math"
	"regexp"
	"strconv"
	"strings"
)

// Schema is the name of the database schema that holds one QueueBox installation. A name from
// [ParseSchema] is safe to use in SQL without quotes.
type Schema string

// DefaultSchema is the schema name that the SQL files use.
const DefaultSchema Schema = "queuebox"

var (
	// PostgreSQL truncates identifiers after 63 bytes.
	schemaName = regexp.MustCompile(`^[a-z][a-z0-9_]{0,62}$`)
	// builtInSchema matches the schemas that PostgreSQL and SQL Server create or reserve.
	builtInSchema = regexp.MustCompile(`^(public|information_schema|pg_.*|dbo|guest|sys)$`)
	// schemaUse matches the text that Rewrite may replace. It includes the names of PostgreSQL
	// settings, such as queuebox.keys, only so that Rewrite can tell them from table names and leave
	// them unchanged.
	schemaUse = regexp.MustCompile(`(set_config|current_setting)\('queuebox\.|\bqueuebox\.|'queuebox'|SCHEMA( |::| IF NOT EXISTS )queuebox\b|\b74207420(742074\d\d)?\b`)
)

// ParseSchema validates the value of a URL's schema parameter.
func ParseSchema(name string) (Schema, error) {
	if !schemaName.MatchString(name) {
		return "", fmt.Errorf("invalid schema name %q; use 1 to 63 lower-case letters, digits and underscores, starting with a letter", name)
	}
	if builtInSchema.MatchString(name) {
		return "", fmt.Errorf("schema name %q is reserved by the database; remove the schema parameter from the URL, "+
			"and QueueBox uses its own schema, queuebox", name)
	}
	return Schema(name), nil
}

// Rewrite adapts SQL that was written for [DefaultSchema] to s. It replaces:
//
//	queuebox.message   the qualifier of an object name
//	'queuebox'         the name in a catalog query, or the notification channel
//	SCHEMA queuebox    the name in CREATE or GRANT, also as SCHEMA::queuebox
//	74207420742074NN   a PostgreSQL advisory lock key, which becomes a hash of the key and s
//	74207420           the first half of a two-part advisory lock key, hashed in the same way
func (s Schema) Rewrite(sql string) string {
	if s == DefaultSchema {
		return sql
	}
	return schemaUse.ReplaceAllStringFunc(sql, func(use string) string {
		switch {
		case strings.Contains(use, "("):
			return use
		case strings.Contains(use, string(DefaultSchema)):
			return strings.Replace(use, string(DefaultSchema), string(s), 1)
		}
		key := fnv.New64a()
		_, _ = io.WriteString(key, use+string(s))
		if use == "74207420" {
			return strconv.FormatUint(key.Sum64()&math.MaxInt32, 10)
		}
		return strconv.FormatUint(key.Sum64()>>1, 10)
	})
}

// FS returns a view of fsys that applies [Schema.Rewrite] to the contents of every .sql file.
func (s Schema) FS(fsys fs.FS) fs.FS { return schemaFS{fsys, s} }

type schemaFS struct {
	files  fs.FS
	schema Schema
}

func (f schemaFS) Open(name string) (fs.File, error) {
	file, err := f.files.Open(name)
	if err != nil || !strings.HasSuffix(name, ".sql") {
		return file, err
	}
	data, err := io.ReadAll(file)
	if err != nil {
		_ = file.Close()
		return nil, err
	}
	return rewrittenFile{file, strings.NewReader(f.schema.Rewrite(string(data)))}, nil
}

type rewrittenFile struct {
	fs.File
	contents io.Reader
}

func (f rewrittenFile) Read(p []byte) (int, error) { return f.contents.Read(p) }
