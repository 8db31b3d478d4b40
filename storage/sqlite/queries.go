package sqlite

import (
	"embed"
	"fmt"
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

//go:embed queries
var queryFiles embed.FS

// clockExpr is the database clock in Unix microseconds. It advances once per millisecond. An
// INSERT, UPDATE or DELETE reads the clock once, so it uses the same time for all rows. The value
// is rounded before the cast because fractional seconds are inexact in floating point.
const clockExpr = "(1000 * CAST(round(unixepoch('subsec') * 1000) AS INTEGER))"

// clientClockExpr replaces clockExpr in the schema's defaults and triggers, because they run in an
// application's SQLite library, which may be too old to support the subsec modifier.
const clientClockExpr = "(1000 * CAST(round((julianday('now') - 2440587.5) * 86400000) AS INTEGER))"

var renderQueries = sqlengine.RenderOnce(queryFiles)

// loadQueries compiles the statements with the given clock expression.
func loadQueries(clock string) (map[string]sqlengine.Statement, error) {
	rendered, err := renderQueries()
	if err != nil {
		return nil, err
	}
	queries := make(map[string]sqlengine.Statement, len(rendered))
	for name, text := range rendered {
		var st sqlengine.Statement
		if st.Text, st.Bind, err = sqlengine.Positional(strings.ReplaceAll(text, sqlengine.Clock, clock)); err != nil {
			return nil, fmt.Errorf("compile %s: %w", name, err)
		}
		queries[name] = st
	}
	return queries, nil
}

// TransactionSQL implements storage.ClientTx.
func (s *Store) TransactionSQL(queue string) (storage.TransactionSQL, error) {
	types := sqlfile.ClientTypes{Bytes: "blob", Millis: "integer", Time: sqlfile.EpochMillis}
	return sqlfile.ClientStatements(queue, types, func(name string) string { return s.queries[name].Text })
}
