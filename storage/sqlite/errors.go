package sqlite

import (
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"

	driversqlite "modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// errClosed is returned by calls made after Close.
var errClosed = fmt.Errorf("%w: store is closed", storage.ErrUnavailable)

// classify wraps a driver error in a storage sentinel, based on the SQLite result code. These
// sentinels imply a rollback, so do not use classify for a failed COMMIT that may have taken effect.
func classify(err error) error {
	if err == nil || core.IsClassified(err) {
		return err
	}

	if errors.Is(err, context.Canceled) || errors.Is(err, context.DeadlineExceeded) {
		return fmt.Errorf("%w: %w", storage.ErrUnavailable, err)
	}
	if errors.Is(err, sql.ErrConnDone) || errors.Is(err, driver.ErrBadConn) {
		return fmt.Errorf("%w: %w", storage.ErrUnavailable, err)
	}
	if errors.Is(err, sqlengine.ErrConflict) {
		return fmt.Errorf("%w: %w", storage.ErrLostRace, err)
	}

	var e *driversqlite.Error
	if !errors.As(err, &e) {
		return err
	}
	if isFull(err) || e.Code() == sqlite3.SQLITE_IOERR_SHMSIZE {
		return fmt.Errorf("%w: %w", storage.ErrUnavailable, core.DiskFull(err))
	}

	// The low byte of an extended result code is the primary code.
	switch e.Code() & 0xff {
	case sqlite3.SQLITE_BUSY, sqlite3.SQLITE_LOCKED:
		return fmt.Errorf("%w: %w", sqlengine.ErrDatabaseLocked, err)
	case sqlite3.SQLITE_READONLY, sqlite3.SQLITE_INTERRUPT,
		sqlite3.SQLITE_IOERR, sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_CANTOPEN,
		sqlite3.SQLITE_PROTOCOL, sqlite3.SQLITE_NOMEM, sqlite3.SQLITE_PERM, sqlite3.SQLITE_AUTH,
		sqlite3.SQLITE_NOTADB, sqlite3.SQLITE_ABORT:
		return fmt.Errorf("%w: %w", storage.ErrUnavailable, err)
	default:
		return fmt.Errorf("%w: %w", storage.ErrRefused, err)
	}
}

// isBusy reports whether err means that another connection has locked the database.
func isBusy(err error) bool {
	var e *driversqlite.Error
	return errors.As(err, &e) && e.Code()&0xff == sqlite3.SQLITE_BUSY
}

// isFull reports whether a write failed because the disk or the database is full.
func isFull(err error) bool {
	var e *driversqlite.Error
	return errors.As(err, &e) && e.Code()&0xff == sqlite3.SQLITE_FULL
}

// notADatabase reports whether err means that the file is not a SQLite database.
func notADatabase(err error) bool {
	var e *driversqlite.Error
	return errors.As(err, &e) && e.Code()&0xff == sqlite3.SQLITE_NOTADB
}
