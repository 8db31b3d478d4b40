package sqlite

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

// Backoff range for polling a write lock held by another process.
const (
	minBusyPause = 200 * time.Microsecond
	maxBusyPause = 3 * time.Millisecond
)

// txAction says whether to keep the changes of a write that returned no error.
type txAction bool

const (
	commit   txAction = true
	rollback txAction = false
)

// write runs fn under the write lock, in a transaction that other calls may share. If fn fails or
// returns rollback, its changes are undone. The other calls keep their changes, unless the failure
// aborts the whole transaction. op prefixes any error.
func (s *Store) write(ctx context.Context, op string, fn writeFunc) error {
	return s.submit(op, &call{ctx: ctx, fn: fn, result: make(chan error, 1)}) //nolint:contextcheck // the writer outlives any one caller
}

// writeAlone is like write but uses a separate transaction, so that a slow fn does not delay the
// commit of earlier calls.
func (s *Store) writeAlone(ctx context.Context, op string, fn writeFunc) error {
	return s.submit(op, &call{ctx: ctx, fn: fn, result: make(chan error, 1), alone: true}) //nolint:contextcheck // the writer outlives any one caller
}

func (s *Store) submit(op string, k *call) error {
	s.open.RLock()
	defer s.open.RUnlock()
	err := classify(k.ctx.Err())
	switch {
	case s.closed:
		err = errClosed
	case err == nil:
		err = s.writer.do(k)
	}
	if err != nil {
		return fmt.Errorf("%s: %w", op, err)
	}
	return nil
}

// begin takes the write lock, polling until BusyTimeout expires or no caller is waiting. It does
// not use SQLite's busy handler, which backs off to one attempt every 100 ms and so rarely finds
// the lock free while another process writes continuously.
func (s *Store) begin(ctx context.Context, c *session, hasWaiters func() bool) error {
	err := c.control(ctx, "BEGIN IMMEDIATE")
	if !isBusy(err) {
		return err
	}
	wait, cancel := context.WithTimeout(ctx, s.cfg.BusyTimeout)
	defer cancel()
	for range (retry.Policy{Delay: minBusyPause, MaxDelay: maxBusyPause, JitterPercent: 50}).Retries(wait) {
		if !hasWaiters() {
			break
		}
		if err = c.control(ctx, "BEGIN IMMEDIATE"); !isBusy(err) {
			break
		}
	}
	return err
}

// rollback rolls back the transaction and marks the session as broken if that fails. ROLLBACK also
// fails harmlessly if SQLite has already rolled back, but reconnecting is simpler than detecting
// that case.
func (c *session) rollback(txCtx context.Context) {
	if err := c.control(txCtx, "ROLLBACK"); err != nil {
		c.broken = true
	}
}

// commit commits the transaction. It is never cancelled, since that would leave the outcome
// unknown. If COMMIT fails for any reason other than a full disk, the error wraps
// ErrOutcomeUnknown, because crash recovery may still find the transaction in the WAL (D8).
func (c *session) commit(txCtx context.Context) error {
	if err := c.control(txCtx, "COMMIT"); err != nil {
		c.rollback(txCtx)
		if isFull(err) {
			return classify(err) // nothing committed, because SQLite writes the commit record last
		}
		return fmt.Errorf("%w: commit: %w", storage.ErrOutcomeUnknown, err)
	}
	return nil
}

// read runs fn in a read-only transaction, which sees a consistent view of the database and does
// not block the writer.
func (s *Store) read(ctx context.Context, op string, fn func(c *session) error) error {
	err := s.withReader(ctx, func(c *session) error {
		if err := c.control(ctx, "BEGIN"); err != nil {
			c.broken = c.broken || ctx.Err() != nil
			return classify(err)
		}
		err := fn(c)
		c.rollback(context.WithoutCancel(ctx))
		return classify(err)
	})
	if err != nil {
		return fmt.Errorf("%s: %w", op, err)
	}
	return nil
}

// withReader runs fn with a session from the reader pool.
func (s *Store) withReader(ctx context.Context, fn func(c *session) error) error {
	s.open.RLock()
	defer s.open.RUnlock()
	if s.closed {
		return errClosed
	}

	var c *session
	select {
	case c = <-s.readers:
	case <-ctx.Done():
		return classify(ctx.Err())
	}
	defer func() {
		if c != nil && c.broken {
			if err := c.close(); err != nil {
				s.log.WarnContext(ctx, "closing a broken connection failed", "error", err)
			}
			c = nil
		}
		s.readers <- c
	}()

	if err := ctx.Err(); err != nil {
		return classify(err)
	}
	if c == nil {
		var err error
		if c, err = openSession(ctx, s.readConnector); err != nil {
			return err
		}
	}

	return fn(c)
}

// openWriter opens the writer's session. It disables SQLite's busy handler because Store.begin
// polls for the write lock itself.
func (s *Store) openWriter(ctx context.Context) (*session, error) {
	c, err := openSession(ctx, s.writeConnector)
	if err != nil {
		return nil, err
	}
	if err := c.control(ctx, "PRAGMA busy_timeout = 0"); err != nil {
		return nil, errors.Join(classify(err), c.close())
	}
	return c, nil
}
