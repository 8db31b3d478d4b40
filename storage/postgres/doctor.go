package postgres

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

// Diagnose examines the database without changing it (D21). It also accepts a database that Open
// would refuse. It returns an error only if c is invalid.
func Diagnose(ctx context.Context, c Config) ([]storage.Finding, error) {
	s, err := newStore(ctx, c)
	if err != nil {
		return nil, err
	}
	defer func() { _ = s.Close() }()
	return doctor.Run(ctx, []doctor.Check{
		{Name: "connection", Run: func(ctx context.Context) ([]storage.Finding, error) {
			_, err := s.Now(ctx)
			return nil, err
		}},
		{Name: "pooler", Run: s.checkPooler},
	}), nil
}
