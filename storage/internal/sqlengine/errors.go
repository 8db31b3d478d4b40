package sqlengine

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// ErrDatabaseLocked reports a timeout on a lock that covers the whole database. Splitting a batch
// and retrying its parts can avoid a locked row, but does not help with this error.
var ErrDatabaseLocked = fmt.Errorf("%w", storage.ErrLocked)

// ErrBusy reports that a claim timed out waiting for the queue's [Engine.ClaimLock].
var ErrBusy = fmt.Errorf("%w: concurrent claims hold the queue's claim lock", storage.ErrLocked)

// classify wraps err in the matching sentinel error of package storage. The caller sets unknown if
// the transaction may have committed.
func (s *Store) classify(op string, err error, unknown bool) error {
	if err == nil {
		return nil
	}

	e := s.engine.Errors
	redacted := err
	if !core.IsClassified(err) {
		redacted = s.redact(err)
	}

	if e.Schema(err) || e.RolledBack(err) || s.broken(err) {
		s.schemaMonitor.Reset()
	}

	wrap := func(sentinel error) error {
		return fmt.Errorf("%s: %s: %w: %w", s.engine.Name, op, sentinel, redacted)
	}
	_, connecting := errors.AsType[*connectError](err)
	switch {
	case unknown:
		return wrap(storage.ErrOutcomeUnknown)
	case core.IsClassified(err):
		return fmt.Errorf("%s: %s: %w", s.engine.Name, op, err)
	case e.ReadOnly(err):
		return fmt.Errorf("%s: %s: %w", s.engine.Name, op, core.ReadOnly(redacted))
	case connecting && e.ConnectionLimit(err):
		return fmt.Errorf("%s: %s: %w", s.engine.Name, op, core.ConnectionLimit(redacted))
	case e.LockTimeout(err):
		return wrap(storage.ErrLocked)
	case e.Schema(err):
		return wrap(storage.ErrSchema)
	case connecting, s.broken(err), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded), e.Unavailable(err):
		return wrap(storage.ErrUnavailable)
	case errors.Is(err, ErrConflict), e.Retryable(err):
		return wrap(storage.ErrLostRace)
	case e.RolledBack(err):
		return wrap(storage.ErrRefused)
	default:
		return fmt.Errorf("%s: %s: %w", s.engine.Name, op, redacted)
	}
}

func (s *Store) redact(err error) error {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return context.DeadlineExceeded
	case errors.Is(err, context.Canceled):
		return context.Canceled
	default:
		return s.engine.Errors.Redact(err)
	}
}

func isNetError(err error) bool {
	_, ok := errors.AsType[net.Error](err)
	return ok || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed)
}
