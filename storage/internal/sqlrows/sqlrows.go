// Package sqlrows provides query helpers for the SQL backends. [Text] runs a query and returns its
// rows as strings. [Sampler] reads a limited number of a queue's messages and summarizes them in a
// [storage.QueueSample].
package sqlrows

import (
	"context"
	"database/sql"
)

// Querier is the part of *sql.DB and *sql.Conn that [Text] needs.
type Querier interface {
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// Text runs a query and returns its rows. NULL becomes the empty string.
func Text(ctx context.Context, db Querier, text string, args ...any) ([][]string, error) {
	rows, err := db.QueryContext(ctx, text, args...)
	if err != nil {
		return nil, err
	}
	defer func() { _ = rows.Close() }()
	columns, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	values := make([]sql.NullString, len(columns))
	dest := make([]any, len(columns))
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

// Query returns a function that calls [Text] on db and passes any error through wrap.
func Query(db Querier, wrap func(error) error) func(context.Context, string) ([][]string, error) {
	return func(ctx context.Context, text string) ([][]string, error) {
		rows, err := Text(ctx, db, text)
		if err != nil {
			return nil, wrap(err)
		}
		return rows, nil
	}
}
