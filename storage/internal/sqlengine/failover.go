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
	// switchoverPeriod is how long connections are short-lived after the database was found to be
	// read-only. It exceeds the server's timeout for a storage call.
	switchoverPeriod = 15 * time.Second
)

// checkWritable returns an error that wraps storage.ErrReadOnly if the database rejects writes
// (D15). If the database is read-only or silent, checkWritable replaces the connections, because
// new ones may reach a new primary.
func (s *Store) checkWritable(ctx context.Context) error {
	err := s.read(ctx, "ready", func(c *session) error { return s.engine.CheckWritable(ctx, c.querier()) })
	switch {
	case errors.Is(err, storage.ErrReadOnly):
		s.closeIdle()
		// Busy connections may never see an error, because MySQL's read_only does not apply to
		// administrators. database/sql can retire them only by age.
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
