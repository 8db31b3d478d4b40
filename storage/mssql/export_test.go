package mssql

import (
	"context"
	"database/sql"
	"fmt"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage/internal/schema"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// TakeClaimLock is the SQL that precedes the first statement of a claim transaction.
const TakeClaimLock = takeClaimLock

// Join returns the batch and the parameter declarations that result from pipelining statements.
func Join(args []sqlengine.Arg, statements ...string) (text, declared string) {
	var calls []sqlengine.Call
	for _, s := range statements {
		query, bind, _ := compile(s)
		calls = append(calls, sqlengine.Call{Text: query, Args: bind(args)})
	}
	_, joined := join(calls)
	b := batchOf(joined)
	return b.text, b.declared
}

// OpenPool returns a connection pool whose connections support CloseSocket.
func OpenPool(url string) (*sql.DB, error) {
	t, err := parseURL(url)
	if err != nil {
		return nil, err
	}
	return t.pool(""), nil
}

// EngineAhead returns an engine whose clock is ahead of the database's by the given number of seconds.
func EngineAhead(name sqlfile.Schema, seconds int) *sqlengine.Engine {
	return engine(Config{TestClock: fmt.Sprintf("DATEADD(second, %d, %s)", seconds, clockExpr)}, name)
}

// CloseSocket breaks a connection without calling the driver's Close, which must run only once.
func CloseSocket(conn *sql.Conn) error {
	return conn.Raw(func(c any) error {
		c.(*watchedConn).abort()
		return nil
	})
}

// Redact returns err as the store would report it.
func Redact(err error) error { return classifier{}.Redact(err) }

// SchemaObjects returns the objects that the migrations create, except the version table.
func SchemaObjects() ([]schema.Object, error) {
	s, err := expectedSchema()
	if err != nil {
		return nil, err
	}
	return s.Objects, nil
}

// ComposedStatements returns statements that are in no SQL file, by name: readiness's count, and one
// example of each statement with which migrate adopts a dump without data.
func ComposedStatements(t *testing.T) map[string]string {
	t.Helper()
	s, err := expectedSchema()
	require.NoError(t, err)
	catalog := [][]string{{"table " + schema.VersionTable}, {"column " + schema.VersionTable + ".checksum"}}
	for _, o := range s.Objects {
		catalog = append(catalog, []string{o.String()})
	}
	composed := map[string]string{"count_objects": s.CountQuery()}
	emptyDump := func(_ context.Context, text string) ([][]string, error) {
		switch {
		case strings.Contains(text, s.Catalog), strings.Contains(text, s.Columns):
			return catalog, nil
		case strings.Contains(text, schema.VersionTable):
			composed["read_versions"] = text
			return nil, nil
		default:
			composed["table_has_rows"] = text
			return [][]string{{"0"}}, nil
		}
	}
	state, err := s.Inspect(t.Context(), emptyDump)
	require.NoError(t, err)
	require.True(t, state.Unrecorded)
	plan, err := s.Plan(t.Context(), emptyDump, state)
	require.NoError(t, err)
	composed["insert_initial_rows"] = plan.Statements[0]
	composed["record_versions"] = plan.Statements[len(plan.Statements)-1]

	// No migration file defines the version table. With its definition, a statement that uses it can
	// also be bound against those files alone.
	install, err := s.Plan(t.Context(), emptyDump, schema.State{})
	require.NoError(t, err)
	table := s.Prefix + schema.VersionTable
	for name, text := range composed {
		if strings.Contains(text, table) {
			composed[name] = fmt.Sprintf("IF OBJECT_ID(N'%s') IS NULL %s\n%s", table, install.Statements[0], text)
		}
	}
	return composed
}
