package core

import (
	"context"
	"database/sql"
	"fmt"
)

// Query runs a read-only statement without parameters and returns its rows as text. NULL becomes
// the empty string. Schema checks and diagnoses use it to run the same code on every driver.
type Query func(ctx context.Context, text string) ([][]string, error)

// Int runs a statement that returns one integer.
func (q Query) Int(ctx context.Context, text string) (n int64, err error) {
	rows, err := q(ctx, text)
	if err != nil {
		return 0, err
	}
	if len(rows) != 1 {
		return 0, fmt.Errorf("the query returned %d rows, want 1", len(rows))
	}
	_, err = fmt.Sscan(rows[0][0], &n)
	return n, err
}

// Querier is the part of *sql.DB and *sql.Conn that [TextRows] needs.
type Querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// TextRows implements [Query] for database/sql.
func TextRows(ctx context.Context, db Querier, text string, args ...any) ([][]string, error) {
	rows, err := db.QueryContext(ctx, text, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	columns, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	values, dest := make([]sql.NullString, len(columns)), make([]any, len(columns))
	for i := range values {
		dest[i] = &values[i]
	}
	var all [][]string
	for rows.Next() {
		if err := rows.Scan(dest...); err != nil {
			return nil, err
		}
		row := make([]string, len(values))
		for i, v := range values {
			row[i] = v.String
		}
		all = append(all, row)
	}
	return all, rows.Err()
}
