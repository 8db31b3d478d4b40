package sqlite_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"strings"

	"github.com/stretchr/testify/require"
	driversqlite "modernc.org/sqlite"

	"github.com/queuebox/queuebox/storage/storagetest"
)

// clientSessions opens client transactions on separate connections, as an application would.
func clientSessions(path string) *storagetest.ClientSessions {
	open := func(t require.TestingT) *sql.DB {
		db, err := sql.Open("sqlite", "file:"+url.PathEscape(path)+"?_pragma=busy_timeout(20000)")
		require.NoError(t, err)
		return db
	}
	code := func(err error) int {
		e, ok := errors.AsType[*driversqlite.Error](err)
		if !ok {
			return 0
		}
		return e.Code() & 0xff
	}
	return &storagetest.ClientSessions{
		Levels: []string{"IMMEDIATE"},
		Begin: func(t require.TestingT, _ string) storagetest.ClientSession {
			db := open(t)
			conn, err := db.Conn(context.Background())
			require.NoError(t, err)
			return &clientSession{db: db, conn: conn}
		},
		Autocommit: func(t require.TestingT, text string, args ...any) error {
			db := open(t)
			_, err := db.ExecContext(context.Background(), text, args...)
			require.NoError(t, db.Close())
			return err
		},
		Conflict: func(err error) bool { return code(err) == 5 || code(err) == 6 },
		// Both are SQLITE_CONSTRAINT, so only the text tells them apart.
		Refused:   func(err error) bool { return code(err) == 19 && !strings.Contains(err.Error(), "claim_lost") },
		ClaimLost: func(err error) bool { return code(err) == 19 && strings.Contains(err.Error(), "claim_lost") },
	}
}

// clientSession defers BEGIN IMMEDIATE until its first statement, so that an unused session does
// not hold the write lock.
type clientSession struct {
	db    *sql.DB
	conn  *sql.Conn
	begun bool
}

func (s *clientSession) Query(text string, args ...any) ([][]string, error) {
	ctx := context.Background()
	if !s.begun {
		if _, err := s.conn.ExecContext(ctx, "BEGIN IMMEDIATE"); err != nil {
			return nil, err
		}
		s.begun = true
	}
	rows, err := s.conn.QueryContext(ctx, text, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	names, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	var out [][]string
	for rows.Next() {
		values, into := make([]any, len(names)), make([]any, len(names))
		for i := range values {
			into[i] = &values[i]
		}
		if err := rows.Scan(into...); err != nil {
			return nil, err
		}
		row := make([]string, len(names))
		for i, v := range values {
			if v != nil {
				row[i] = fmt.Sprint(v)
			}
		}
		out = append(out, row)
	}
	return out, rows.Err()
}

func (s *clientSession) end(text string) error {
	defer s.Kill()
	if !s.begun {
		return nil
	}
	_, err := s.conn.ExecContext(context.Background(), text)
	return err
}

func (s *clientSession) Commit() error   { return s.end("COMMIT") }
func (s *clientSession) Rollback() error { return s.end("ROLLBACK") }

// Kill closes the connection without committing, as a crash would.
func (s *clientSession) Kill() {
	_ = s.conn.Close()
	_ = s.db.Close()
}
