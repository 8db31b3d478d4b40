package postgres

import (
	"context"
)

// Blocked implements storage.Inspector.
func (s *Store) Blocked(ctx context.Context, queueID int64) (blocked bool, err error) {
	err = s.read(ctx, "blocked", s.sql.Blocked.one(queueArgs{QueueID: queueID}, &blocked))
	return blocked, err
}
