package postgres

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// SQLSTATE codes and classes, named as in Appendix A of the PostgreSQL manual.
const (
	codeStatementCompletionUnknown = "40003"
	codeSerializationFailure       = "40001"
	codeDeadlockDetected           = "40P01"
	codeUniqueViolation            = "23505"
	codeNotNullViolation           = "23502"
	codeReadOnlyTransaction        = "25006"
	codeIdleInTransactionTimeout   = "25P03"
	codeTransactionTimeout         = "25P04"
	codeInsufficientPrivilege      = "42501"
	codeUndefinedTable             = "42P01"
	codeUndefinedColumn            = "42703"
	codeInvalidCatalogName         = "3D000"
	codeInvalidSchemaName          = "3F000"
	codeTooManyConnections         = "53300"
	codeProtocolViolation          = "08P01"
	codeDiskFull                   = "53100"
	codeLockNotAvailable           = "55P03"
	codeQueryCanceled              = "57014"
	codeAdminShutdown              = "57P01"
	codeCrashShutdown              = "57P02"
	codeCannotConnectNow           = "57P03"
	codeIdleSessionTimeout         = "57P05"
	classConnection                = "08"
	classData                      = "22"
	classIntegrity                 = "23"
	classResources                 = "53"
	classAuthorization             = "28"
)

// code returns the SQLSTATE of err, or "" if it has none.
func code(err error) string {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		return pg.Code
	}
	return ""
}

func hasCode(err error, want string) bool { return code(err) == want }

// rolledBack reports whether err proves that the transaction did not commit (D8). Most server
// errors prove this, but connection and shutdown errors can occur after the commit.
func rolledBack(err error) bool {
	// A PANIC, such as one caused by a full WAL disk, does not prove a rollback. PostgreSQL may
	// already have written the commit record.
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok && pg.SeverityUnlocalized == "PANIC" {
		return false
	}

	switch c := code(err); {
	case c == "":
		return pgconn.SafeToRetry(err)
	case c == codeStatementCompletionUnknown, c == codeAdminShutdown, c == codeCrashShutdown,
		c == codeCannotConnectNow, c == codeTransactionTimeout, c[:2] == classConnection:
		return false
	default:
		return true
	}
}

// retryable reports whether err is a transient conflict.
func retryable(err error) bool {
	c := code(err)
	return c == codeSerializationFailure || c == codeDeadlockDetected || keyConflict(err)
}

// connectionLimit reports whether a connection failed because of a limit of the server, database,
// role or pooler.
func connectionLimit(err error) bool {
	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		// PgBouncer reports all of its errors as protocol violations, so only the message text shows
		// whether a connection limit was reached.
		return pg.Code == codeTooManyConnections || (pg.Code == codeProtocolViolation && poolerLimit.MatchString(pg.Message))
	}
	return errors.Is(err, errPoolerFull)
}

// poolerLimit matches the setting names that PgBouncer cites in an error when it has too many
// clients or no free database session.
var poolerLimit = regexp.MustCompile(`max_\w*client_conn|query_wait_timeout`)

// connectError marks an error that occurred before any of the operation's statements were sent.
type connectError struct{ err error }

func (e *connectError) Error() string { return e.err.Error() }
func (e *connectError) Unwrap() error { return e.err }

// classify wraps a driver error in the matching storage sentinel error, if there is one. Set write
// if the operation could have modified data.
func classify(op string, err error, write bool) error {
	if err == nil {
		return nil
	}
	if refusal, ok := errors.AsType[*core.UnverifiedEngineError](err); ok {
		// Drop the driver's wrapper, whose text contains the user and database names.
		return fmt.Errorf("postgres: %s: %w", op, refusal)
	}

	wrap := func(sentinel error) error {
		return fmt.Errorf("postgres: %s: %w: %w", op, sentinel, redact(err))
	}
	if core.IsClassified(err) {
		return fmt.Errorf("postgres: %s: %w", op, err)
	}

	_, connecting := errors.AsType[*connectError](err)
	switch {
	case connectionLimit(err) && (connecting || !write):
		return fmt.Errorf("postgres: %s: %w", op, core.ConnectionLimit(redact(err)))
	case errors.Is(err, errReadOnly), hasCode(err, codeReadOnlyTransaction):
		return fmt.Errorf("postgres: %s: %w", op, core.ReadOnly(redact(err)))
	case connecting:
		return wrap(storage.ErrUnavailable)
	}

	c := code(err)
	if c == "" || !rolledBack(err) {
		// The connection broke or the context ended. Only a write can have an unknown outcome.
		if write && !rolledBack(err) {
			return wrap(storage.ErrOutcomeUnknown)
		}
		return wrap(storage.ErrUnavailable)
	}
	if retryable(err) {
		return wrap(storage.ErrLostRace)
	}

	switch c {
	case codeInsufficientPrivilege:
		return fmt.Errorf("postgres: %s: %w", op, redact(err))
	case codeLockNotAvailable:
		return wrap(storage.ErrLocked)
	case codeQueryCanceled,
		// These two codes mean that the server closed the session before it ran the statement.
		codeIdleInTransactionTimeout, codeIdleSessionTimeout:
		return wrap(storage.ErrUnavailable)
	case codeUndefinedTable, codeUndefinedColumn, codeInvalidSchemaName:
		return wrap(storage.ErrSchema)
	}
	switch c[:2] {
	case classResources, classAuthorization:
		return wrap(storage.ErrUnavailable)
	}
	return wrap(storage.ErrRefused)
}

// redact removes sensitive text from err. It drops the user and database names that pgx adds to a
// connection error. It also drops a server error's detail field, which can contain row values.
func redact(err error) error {
	_, connecting := errors.AsType[*pgconn.ConnectError](err)
	if errors.Is(err, context.DeadlineExceeded) && !connecting {
		return context.DeadlineExceeded
	}
	if errors.Is(err, context.Canceled) {
		return context.Canceled
	}

	if pg, ok := errors.AsType[*pgconn.PgError](err); ok {
		if pg.Code == codeDiskFull {
			return core.DiskFull(&databaseError{pg: pg})
		}
		if pg.Code == codeInvalidCatalogName {
			return &core.AdvisedError{Err: &databaseError{pg: pg}, Text: "create the database, or correct its name in the URL"}
		}
		return &databaseError{pg: pg}
	}

	if connecting {
		return connectCause(err)
	}
	return err
}

// connectCause describes a connection failure by its error type, because the error text contains
// the user and database names.
func connectCause(err error) error {
	for _, cause := range []error{errReadOnly, errPoolerFull} {
		if errors.Is(err, cause) {
			return cause
		}
	}
	return cmp.Or(core.NetworkCause(err, "check the URL's host and sslrootcert: see docs/reference/postgres.md"), errors.New("connection failed"))
}

// databaseError formats only the message and SQLSTATE of a server error.
type databaseError struct{ pg *pgconn.PgError }

func (e *databaseError) Error() string {
	message := e.pg.Message
	if at := strings.IndexAny(message, `:"`); at >= 0 && strings.HasPrefix(e.pg.Code, "22") {
		message = message[:at] + "…" // a data exception quotes the value
	}
	text := fmt.Sprintf("%s (SQLSTATE %s)", message, e.pg.Code)
	if advice := e.Advice(); advice != "" {
		text += "; " + advice
	}
	return text
}

// Advice returns the remedy that Error includes in its message, or "" if there is none.
func (e *databaseError) Advice() string {
	switch {
	case e.pg.Code == codeInsufficientPrivilege:
		return `grant the missing privileges: see "Privileges" in docs/reference/postgres.md`
	case strings.HasPrefix(e.pg.Code, classAuthorization):
		return "check the user and password in the URL, and the rules in pg_hba.conf"
	}
	return ""
}

func (e *databaseError) Unwrap() error { return e.pg }

func (e *databaseError) Is(target error) bool {
	return target == storage.ErrStarting && slices.Contains([]string{codeCannotConnectNow, codeAdminShutdown, codeCrashShutdown}, e.pg.Code)
}
