package sqlengine

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"log/slog"
	"testing"

	"github.com/stretchr/testify/require"
)

// A connection that may have an open transaction must be closed, or its next user could commit it.
func TestSession_ConnectionWithOpenTransactionIsDiscarded(t *testing.T) {
	failed := errors.New("failed")
	for _, c := range []struct {
		name             string
		run              func() (txAction, error)
		rollback, commit error
		closed           int
	}{
		{name: "committed", run: func() (txAction, error) { return commit, nil }},
		{name: "rolled back", run: func() (txAction, error) { return rollback, nil }},
		{name: "body fails", run: func() (txAction, error) { return commit, failed }},
		{name: "rollback fails", run: func() (txAction, error) { return commit, failed }, rollback: failed, closed: 1},
		{name: "commit fails", run: func() (txAction, error) { return commit, nil }, commit: failed, closed: 1},
		{name: "a panic", run: func() (txAction, error) { panic("test panic") }, closed: 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			conns := &countedConns{}
			db := sql.OpenDB(conns)
			s, err := New(db, &Engine{
				Name: "fake", Compile: Positional, Errors: unclassifiedErrors{},
				Statements: func() (map[string]string, error) { return map[string]string{"now": ""}, nil },
				Begin: func(context.Context, *sql.Conn) (Transaction, error) {
					return &fakeTransaction{rollback: c.rollback, commit: c.commit}, nil
				},
			}, Options{}, slog.New(slog.DiscardHandler))
			require.NoError(t, err)
			func() {
				defer func() { _ = recover() }()
				_ = s.write(t.Context(), "test", func(*session) (txAction, error) { return c.run() })
			}()
			require.Equal(t, 1, conns.opened)
			require.Equal(t, c.closed, conns.closed)
			require.Equal(t, 0, db.Stats().InUse, "the connection must be released")
			require.NoError(t, s.Close())
		})
	}
}

type fakeTransaction struct {
	Querier

	rollback, commit error
}

func (f *fakeTransaction) Commit(context.Context) error   { return f.commit }
func (f *fakeTransaction) Rollback(context.Context) error { return f.rollback }

// countedConns is a connector that counts how many connections are opened and closed.
type countedConns struct{ opened, closed int }

func (c *countedConns) Connect(context.Context) (driver.Conn, error) {
	c.opened++
	return &countedConn{c}, nil
}
func (c *countedConns) Driver() driver.Driver { return nil }

type countedConn struct{ all *countedConns }

func (c *countedConn) Prepare(string) (driver.Stmt, error) { return nil, driver.ErrSkip }
func (c *countedConn) Begin() (driver.Tx, error)           { return nil, driver.ErrSkip }
func (c *countedConn) Close() error                        { c.all.closed++; return nil }

type unclassifiedErrors struct{}

func (unclassifiedErrors) RolledBack(error) bool      { return false }
func (unclassifiedErrors) Retryable(error) bool       { return false }
func (unclassifiedErrors) Duplicate(error) bool       { return false }
func (unclassifiedErrors) LockTimeout(error) bool     { return false }
func (unclassifiedErrors) Broken(error) bool          { return false }
func (unclassifiedErrors) Schema(error) bool          { return false }
func (unclassifiedErrors) Unavailable(error) bool     { return false }
func (unclassifiedErrors) ReadOnly(error) bool        { return false }
func (unclassifiedErrors) ConnectionLimit(error) bool { return false }
func (unclassifiedErrors) Redact(err error) error     { return err }

// A missing or untyped nil argument must become a value that drivers reject.
func TestSession_PositionalBindsByName(t *testing.T) {
	text, bind, err := Positional("SELECT :a, ':a', `:b`, :b_2, :a FROM t WHERE x = 'it''s :c'")
	require.NoError(t, err)
	require.Equal(t, "SELECT ?, ':a', `:b`, ?, ? FROM t WHERE x = 'it''s :c'", text)
	require.Equal(t, []any{1, "two", 1}, bind(args(arg("b_2", "two"), arg("a", 1), arg("other", 3))))
	for _, v := range bind(args(arg("a", nil))) {
		require.False(t, driver.IsValue(v))
		_, err := driver.DefaultParameterConverter.ConvertValue(v)
		require.Error(t, err)
	}
	_, _, err = Positional("SELECT 'open")
	require.Error(t, err)
}
