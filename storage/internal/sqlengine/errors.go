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

// ErrBusy reports a timeout in [Engine.ClaimLock].
var ErrBusy = fmt.Errorf("%w: concurrent claims hold the queue's claim lock", storage.ErrLocked)

// classify wraps err in the matching sentinel of package storage. unknown means that the
// transaction may have committed.
func (s *Store) classify(what string, err error, unknown bool) error {
	if err == nil {
		return nil
	}
	e := s.engine.Errors
	plain := err
	if !core.IsClassified(err) {
		plain = s.plain(err)
	}
	wrap := func(sentinel error) error {
		return fmt.Errorf("%s: %s: %w: %w", s.engine.Name, what, sentinel, plain)
	}
	_, connecting := errors.AsType[*connectError](err)
	switch {
	case unknown:
		return wrap(storage.ErrOutcomeUnknown)
	case core.IsClassified(err):
		return fmt.Errorf("%s: %s: %w", s.engine.Name, what, err)
	case e.LockTimeout(err):
		return wrap(storage.ErrLocked)
	case e.Schema(err):
		return wrap(storage.ErrSchema)
	case connecting, s.broken(err), errors.Is(err, context.Canceled), errors.Is(err, context.DeadlineExceeded),
		errors.Is(err, errAgain), e.Again(err), e.Unavailable(err):
		return wrap(storage.ErrUnavailable)
	case e.RolledBack(err):
		return wrap(storage.ErrRefused)
	default:
		return fmt.Errorf("%s: %s: %w", s.engine.Name, what, plain)
	}
}

func (s *Store) plain(err error) error {
	switch {
	case errors.Is(err, context.DeadlineExceeded):
		return context.DeadlineExceeded
	case errors.Is(err, context.Canceled):
		return context.Canceled
	default:
		return s.engine.Errors.Plain(err)
	}
}

func isNetError(err error) bool {
	_, ok := errors.AsType[net.Error](err)
	return ok || errors.Is(err, io.EOF) || errors.Is(err, io.ErrUnexpectedEOF) || errors.Is(err, net.ErrClosed)
}
