package postgres

import (
	"embed"
	"fmt"
	"regexp"
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

//go:embed queries
var queryFiles embed.FS

// statements holds the rendered statements of queries/ by name. TestStatementNames checks the names
// that this package looks up.
type statements map[string]string

var clockCall = regexp.MustCompile(`\b(clock_timestamp|statement_timestamp)\(\)`)

var identifier = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}$`)

// loadStatements renders the SQL files. If testClock is not empty, it names a schema whose clock
// functions the statements call instead of PostgreSQL's own.
func loadStatements(schema sqlfile.Schema, testClock string) (statements, error) {
	if testClock != "" && !identifier.MatchString(testClock) {
		return nil, fmt.Errorf("postgres: test clock schema %q is not a lower-case identifier", testClock)
	}
	rendered, err := sqlfile.Load(nil, schema.FS(queryFiles))
	if err != nil {
		return nil, fmt.Errorf("postgres: %w", err)
	}
	guard := schema.Rewrite(restoreGuard)
	for name, text := range rendered {
		if !strings.HasPrefix(name, "client/") {
			text = guardWrite(text, guard)
		}
		if testClock != "" {
			text = clockCall.ReplaceAllString(text, testClock+".$1()")
		}
		rendered[name] = text
	}
	return rendered, nil
}

// TransactionSQL implements storage.ClientTx.
func (s *Store) TransactionSQL(queue string) (storage.TransactionSQL, error) {
	types := sqlfile.ClientTypes{Bytes: "bytea", Millis: "bigint", Time: "timestamptz"}
	return sqlfile.ClientStatements(queue, types, func(name string) string { return s.sql[name] })
}
