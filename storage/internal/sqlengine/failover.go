package sqlengine

import (
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// connLifetime is the age at which connections are replaced, so that they follow DNS changes.
	connLifetime = 30 * time.Minute
	// switchoverPeriod is how long the store keeps replacing connections after it finds the
	// database read-only. It exceeds the timeout of a storage call, so connections that were in use
	// at the start return to the pool in time to be replaced.
	switchoverPeriod = 15 * time.Second
)

// checkWritable returns an error that wraps storage.ErrReadOnly if the database rejects writes.
// If the database is read-only, checkWritable replaces all connections, because new ones may
// reach a new primary. If the check times out, it replaces only the idle connections.
func (s *Store) checkWritable(ctx context.Context) error {
	err := s.read(ctx, "ready", func(c *session) error { return s.engine.CheckWritable(ctx, c.querier()) })
	switch {
	case errors.Is(err, storage.ErrReadOnly):
		s.closeIdle()
		// Shorten the connection lifetime, which is the only way to make database/sql replace busy
		// connections. Waiting for a write to fail on each connection is not enough: if the store
		// logs in as an administrator, MySQL accepts its writes despite the read_only setting.
		s.switchover.Start(switchoverPeriod)
		s.db.SetConnMaxLifetime(time.Second)
	case err != nil && errors.Is(ctx.Err(), context.DeadlineExceeded):
		s.closeIdle()
	case !s.switchover.Active():
		s.db.SetConnMaxLifetime(connLifetime)
	}
	return err
}

// closeIdle closes the pool's idle connections.
func (s *Store) closeIdle() {
	s.db.SetMaxIdleConns(0)
	s.db.SetMaxIdleConns(s.db.Stats().MaxOpenConnections)
}
