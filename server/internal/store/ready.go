package store

import (
	"context"
	"errors"
	"syscall"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// Check returns nil if the database can serve requests and its schema is supported and complete.
// Otherwise it returns an [*api.Error] whose Message names the cause.
func (db *DB) Check(ctx context.Context) error {
	if err := db.Ready(ctx); err != nil {
		return Unready(err)
	}
	return nil
}

// Unready describes an error from opening or checking the store. The Message names the cause, and is
// safe to show to any client.
func Unready(err error) *api.Error {
	e := *api.AsError(err)
	_, explained := errors.AsType[*storage.CauseError](err)
	switch advice := storage.Advice(err); {
	case explained:
	case advice != "":
		e.Message = "cannot use the database: " + advice
	case errors.Is(err, storage.ErrStarting):
		e.Message = "the database is starting, stopping or has no primary"
	case errors.Is(err, syscall.ECONNREFUSED):
		e.Message = "the database is unreachable: connection refused"
	case errors.Is(err, context.DeadlineExceeded):
		e.Message = "the database is unreachable or overloaded: it did not respond in time"
	}
	return &e
}
