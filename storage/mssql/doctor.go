package mssql

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

// Diagnose examines the database without changing it (D21). It also accepts a database that Open
// would refuse. It returns an error only if c is invalid.
func Diagnose(ctx context.Context, c Config) ([]storage.Finding, error) {
	t, err := parseURL(c.URL)
	if err != nil {
		return nil, err
	}
	db := t.pool("")
	defer func() { _ = db.Close() }()
	return doctor.Run(ctx, []doctor.Check{
		{Name: "connection", Run: func(ctx context.Context) ([]storage.Finding, error) {
			if _, err := readServerInfo(ctx, db); err != nil {
				return nil, wrapError("connect", err)
			}
			return nil, nil
		}},
	}), nil
}
