package mysql

import (
	"cmp"
	"database/sql/driver"
	"errors"
	"fmt"
	"io"
	"regexp"
	"strings"

	driversql "github.com/go-sql-driver/mysql"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Server error numbers, with their names in the manuals. If an error is specific to MySQL or
// MariaDB, its comment names that server.
const (
	errDuplicateKey        = 1022 // ER_DUP_KEY
	errHostBlocked         = 1129 // ER_HOST_IS_BLOCKED
	errHostNotAllowed      = 1130 // ER_HOST_NOT_PRIVILEGED
	errRecordChanged       = 1020 // ER_CHECKREAD
	errDiskFull            = 1021 // ER_DISK_FULL
	errEngine              = 1030 // ER_GET_ERRNO, for example a full disk
	errOutOfMemory         = 1037 // ER_OUTOFMEMORY
	errOutOfSortMemory     = 1038 // ER_OUT_OF_SORTMEMORY
	errTooManyConnections  = 1040 // ER_CON_COUNT_ERROR
	errOutOfResources      = 1041 // ER_OUT_OF_RESOURCES
	errDatabaseDenied      = 1044 // ER_DBACCESS_DENIED_ERROR
	errAccessDenied        = 1045 // ER_ACCESS_DENIED_ERROR
	errNotReady            = 1047 // ER_UNKNOWN_COM_ERROR, from a Galera node that is not ready
	errUnknownDatabase     = 1049 // ER_BAD_DB_ERROR
	errServerShutdown      = 1053 // ER_SERVER_SHUTDOWN
	errUnknownColumn       = 1054 // ER_BAD_FIELD_ERROR
	errDuplicateEntry      = 1062 // ER_DUP_ENTRY
	errSyntax              = 1064 // ER_PARSE_ERROR
	errTableFull           = 1114 // ER_RECORD_FILE_FULL
	errTableDenied         = 1142 // ER_TABLEACCESS_DENIED_ERROR
	errColumnDenied        = 1143 // ER_COLUMNACCESS_DENIED_ERROR
	errNoSuchTable         = 1146 // ER_NO_SUCH_TABLE
	errAborting            = 1152 // ER_ABORTING_CONNECTION
	errNetRead             = 1158 // ER_NET_READ_ERROR
	errNetReadInterrupted  = 1159 // ER_NET_READ_INTERRUPTED
	errNetWrite            = 1160 // ER_NET_ERROR_ON_WRITE
	errNetWriteInterrupted = 1161 // ER_NET_WRITE_INTERRUPTED
	errDuringCommit        = 1180 // ER_ERROR_DURING_COMMIT
	errNewAborting         = 1184 // ER_NEW_ABORTING_CONNECTION
	errUserConnections     = 1203 // ER_TOO_MANY_USER_CONNECTIONS
	errLockWaitTimeout     = 1205 // ER_LOCK_WAIT_TIMEOUT
	errLockTableFull       = 1206 // ER_LOCK_TABLE_FULL
	errDeadlock            = 1213 // ER_LOCK_DEADLOCK
	errUserLimit           = 1226 // ER_USER_LIMIT_REACHED
	errNeedPrivilege       = 1227 // ER_SPECIFIC_ACCESS_DENIED_ERROR
	errAuthProtocol        = 1251 // ER_NOT_SUPPORTED_AUTH_MODE
	errReadOnlyOption      = 1290 // ER_OPTION_PREVENTS_STATEMENT
	errInterrupted         = 1317 // ER_QUERY_INTERRUPTED
	errRoutineDenied       = 1370 // ER_PROCACCESS_DENIED_ERROR
	errDefinitionChanged   = 1412 // ER_TABLE_DEF_CHANGED
	errNoDefiner           = 1449 // ER_NO_SUCH_USER
	errAutoIncrementRead   = 1467 // ER_AUTOINC_READ_FAILED
	errDuplicateEntryKey   = 1586 // ER_DUP_ENTRY_WITH_KEY_NAME
	errReprepare           = 1615 // ER_NEED_REPREPARE
	errNoPassword          = 1698 // ER_ACCESS_DENIED_NO_PASSWORD_ERROR
	errReadOnlyTransaction = 1792 // ER_CANT_EXECUTE_IN_READ_ONLY_TRANSACTION
	errMustChangePassword  = 1820 // ER_MUST_CHANGE_PASSWORD
	errReadOnlyMode        = 1836 // ER_READ_ONLY_MODE
	errPasswordExpired     = 1862 // ER_MUST_CHANGE_PASSWORD_LOGIN
	errConnectionKilled    = 1927 // MariaDB: ER_CONNECTION_KILLED
	errStatementTimeout    = 1969 // MariaDB: ER_STATEMENT_TIMEOUT
	errExecutionTimeout    = 3024 // MySQL: ER_QUERY_TIMEOUT
	errHookFailed          = 3100 // MySQL group replication: ER_RUN_HOOK_ERROR
	errHookRolledBack      = 3101 // MySQL group replication: ER_TRANSACTION_ROLLBACK_DURING_COMMIT
	errAccountLocked       = 3118 // MySQL: ER_ACCOUNT_HAS_BEEN_LOCKED
	errSessionKilled       = 3169 // MySQL: ER_SESSION_WAS_KILLED
	errLockNowait          = 3572 // MySQL: ER_LOCK_NOWAIT; MariaDB uses 1205
	errIdleClosed          = 4031 // MySQL: ER_CLIENT_INTERACTION_TIMEOUT
	errAccountBlocked      = 4151 // MariaDB: ER_ACCOUNT_HAS_BEEN_LOCKED
)

// errorNumber returns the server error number of err, or 0 if it has none.
func errorNumber(err error) int {
	if e, ok := errors.AsType[*driversql.MySQLError](err); ok {
		return int(e.Number)
	}
	return 0
}

// classifier implements sqlengine.Errors.
type classifier struct{}

// RolledBack reports whether err proves that the transaction did not commit. That is the case for a
// transaction conflict, a lock timeout, a changed table definition, a server that is read-only or
// out of space, and a COMMIT that was never sent. Any other error could have occurred after the
// commit (D8).
func (classifier) RolledBack(err error) bool {
	switch errorNumber(err) {
	case errDeadlock, errRecordChanged, errLockWaitTimeout, errHookRolledBack, errReadOnlyOption, errReadOnlyMode, errReadOnlyTransaction,
		errDefinitionChanged, errReprepare, errDiskFull, errTableFull, errLockTableFull:
		return true
	case 0:
		return errors.Is(err, driver.ErrBadConn)
	}
	return false
}

// Retryable implements sqlengine.Errors. It includes errRecordChanged, which MariaDB returns for a
// write conflict under innodb_snapshot_isolation. That error is not expected at READ COMMITTED, but
// is as safe to retry as a deadlock.
//
// errAutoIncrementRead reports a deadlock on a table's AUTO-INC lock. A transaction holds that lock
// while its new ordering key waits for a duplicate, whose creator may need it next to add a group.
func (classifier) Retryable(err error) bool {
	switch errorNumber(err) {
	case errDeadlock, errRecordChanged, errHookRolledBack, errDefinitionChanged, errReprepare, errAutoIncrementRead:
		return true
	}
	return false
}

// Duplicate implements sqlengine.Errors.
func (classifier) Duplicate(err error) bool {
	switch errorNumber(err) {
	case errDuplicateEntry, errDuplicateEntryKey, errDuplicateKey:
		return true
	}
	return false
}

// LockTimeout implements sqlengine.Errors.
func (classifier) LockTimeout(err error) bool {
	n := errorNumber(err)
	return n == errLockWaitTimeout || n == errLockNowait
}

// Schema implements sqlengine.Errors.
func (classifier) Schema(err error) bool {
	switch errorNumber(err) {
	case errNoSuchTable, errUnknownColumn, errUnknownDatabase:
		return true
	}
	return false
}

// Broken reports whether the connection was lost.
func (classifier) Broken(err error) bool {
	switch errorNumber(err) {
	case errServerShutdown, errConnectionKilled, errSessionKilled, errIdleClosed, errAborting, errNewAborting,
		errNetRead, errNetReadInterrupted, errNetWrite, errNetWriteInterrupted:
		return true
	case 0:
		return errors.Is(err, driver.ErrBadConn) || errors.Is(err, driversql.ErrInvalidConn) ||
			errors.Is(err, driversql.ErrMalformPkt) || errors.Is(err, driversql.ErrPktSync) || errors.Is(err, driversql.ErrPktSyncMul)
	}
	return false
}

// Unavailable implements sqlengine.Errors.
func (m classifier) Unavailable(err error) bool {
	switch errorNumber(err) {
	case errReadOnlyOption, errReadOnlyMode, errReadOnlyTransaction, // usually a failover
		errDiskFull, errTableFull, errEngine, errOutOfMemory, errOutOfSortMemory, errOutOfResources, errLockTableFull,
		errTooManyConnections, errUserConnections, errUserLimit, errHostBlocked, errHostNotAllowed,
		errAccessDenied, errDatabaseDenied, errNoPassword, errAuthProtocol, errMustChangePassword, errPasswordExpired,
		errAccountLocked, errAccountBlocked,
		errInterrupted, errStatementTimeout, errExecutionTimeout,
		errNotReady, errDuringCommit, errHookFailed:
		return true
	}
	return m.Broken(err)
}

// ReadOnly implements sqlengine.Errors.
func (classifier) ReadOnly(err error) bool {
	switch errorNumber(err) {
	case errReadOnlyOption, errReadOnlyMode, errReadOnlyTransaction:
		return true
	}
	return false
}

// ConnectionLimit implements sqlengine.Errors.
func (classifier) ConnectionLimit(err error) bool {
	switch errorNumber(err) {
	case errTooManyConnections, errUserConnections, errUserLimit:
		return true
	}
	return false
}

// Redact implements sqlengine.Errors.
func (classifier) Redact(err error) error {
	if e, ok := errors.AsType[*driversql.MySQLError](err); ok {
		if e.Number == errDiskFull || e.Number == errTableFull {
			return core.DiskFull(&databaseError{cause: e})
		}
		return &databaseError{cause: e}
	}
	if errors.Is(err, driversql.ErrPktTooLarge) {
		return errors.New("the statement exceeds max_allowed_packet; raise that setting or send less data")
	}
	return connectCause(err)
}

// databaseError formats a server error with row values, users and hosts redacted.
type databaseError struct{ cause *driversql.MySQLError }

func (e *databaseError) Unwrap() error { return e.cause }

func (e *databaseError) Is(target error) bool {
	return target == storage.ErrStarting && (e.cause.Number == errServerShutdown || e.cause.Number == errNotReady)
}

func (e *databaseError) Error() string {
	text := fmt.Sprintf("%s (error %d)", redact(int(e.cause.Number), e.cause.Message), e.cause.Number)
	if advice := e.Advice(); advice != "" {
		text += "; " + advice
	}
	return text
}

// Advice returns the remedy that Error includes in its message, or "" if there is none.
func (e *databaseError) Advice() string {
	switch int(e.cause.Number) {
	case errDatabaseDenied:
		return `check the database name in the URL, and grant the missing privileges: see "Privileges" in docs/reference/mysql.md`
	case errTableDenied, errColumnDenied, errRoutineDenied, errNeedPrivilege:
		return `grant the missing privileges: see "Privileges" in docs/reference/mysql.md`
	case errAccessDenied, errNoPassword:
		return "check the user and password in the URL, and the account's host and TLS requirements"
	case errHostNotAllowed, errHostBlocked:
		return "the database rejects connections from this host; check the host part of the account"
	case errTooManyConnections, errUserConnections, errUserLimit:
		return "lower --max-conns or raise the database's connection limit"
	case errMustChangePassword, errPasswordExpired:
		return "reset the account's password and update the URL"
	case errAccountLocked, errAccountBlocked:
		return "unlock the account or use another one"
	}
	return ""
}

// quoted matches the quoted values in a server error message. It is greedy because the server does
// not escape quotes inside values.
var quoted = regexp.MustCompile(`(?s)'.*'`)

func redact(number int, message string) string {
	switch number {
	case errNoSuchTable, errUnknownColumn:
		return message // the message quotes only table and column names
	case errSyntax:
		// A syntax error quotes part of the statement after the word "near". Truncate that part at
		// its first string literal, which could contain row values.
		if before, rest, ok := strings.Cut(message, "near '"); ok {
			rest, _, _ = strings.Cut(rest, "'")
			return before + "near '" + strings.TrimSuffix(rest, "_binary") + "…"
		}
	}
	return quoted.ReplaceAllStringFunc(message, func(in string) string {
		if in == "'max_allowed_packet'" {
			return in
		}
		return "'…'"
	})
}

// connectCause describes a connection failure by its error type, because the error text can contain
// hosts and user names.
func connectCause(err error) error {
	if errors.Is(err, driversql.ErrNoTLS) {
		return &core.AdvisedError{Err: errors.New("cannot connect: the database does not support TLS"), Text: "enable TLS on the database or remove tls from the URL"}
	}
	if errors.Is(err, driversql.ErrCleartextPassword) {
		return &core.AdvisedError{
			Err:  errors.New("cannot connect: the account needs its password in clear text"),
			Text: "set tls=true in the URL, and ca unless the system trusts the certificate",
		}
	}
	if errors.Is(err, driversql.ErrInvalidConn) || errors.Is(err, driversql.ErrMalformPkt) {
		// The second operand adds no text. It marks the error as temporary.
		return fmt.Errorf("connection lost, or the server is not MySQL or MariaDB: %w%.0w", err, io.ErrUnexpectedEOF)
	}
	return cmp.Or(core.NetworkCause(err, "check the URL's host, ca and server-name: see docs/reference/mysql.md"), err)
}

// wrapError prefixes err with what, the name of the step that failed. If err corresponds to an
// error of package storage, such as storage.ErrUnavailable, the result wraps that error.
func wrapError(what string, err error) error {
	m := classifier{}
	_, unverified := errors.AsType[*core.UnverifiedEngineError](err)
	switch {
	case unverified, errors.Is(err, storage.ErrSchema), errors.Is(err, storage.ErrUnavailable), errors.Is(err, storage.ErrUnsafeDurability):
		return fmt.Errorf("mysql: %s: %w", what, err)
	case errorNumber(err) == errUnknownDatabase:
		return fmt.Errorf("mysql: %s: the database in the URL does not exist (%w)", what, storage.ErrNoSchema)
	case m.Schema(err):
		return fmt.Errorf("mysql: %s: %w: %w", what, storage.ErrSchema, m.Redact(err))
	case m.ConnectionLimit(err):
		return fmt.Errorf("mysql: %s: %w: %w", what, storage.ErrConnectionLimit, m.Redact(err))
	case errorNumber(err) == 0, m.LockTimeout(err), m.Retryable(err), m.Unavailable(err):
		return fmt.Errorf("mysql: %s: %w: %w", what, storage.ErrUnavailable, m.Redact(err))
	}
	return fmt.Errorf("mysql: %s: %w", what, m.Redact(err))
}
