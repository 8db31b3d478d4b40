package sqlengine

import (
	"context"
	"database/sql"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/schema"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

// Engine supplies the database-specific parts of a [Store].
type Engine struct {
	// Name is reported in storage.Capabilities and prefixes errors.
	Name string
	// ReadsSkipLocked is set if a read with the access mode "skip" omits locked rows, instead of
	// returning their last committed versions.
	ReadsSkipLocked bool
	// Statements is the result of [RenderOnce] for the engine's dialect and its own statements.
	Statements func() (map[string]string, error)
	// Schema, if set, replaces the default schema in the statements.
	Schema sqlfile.Schema
	// Now is the SQL expression for the current UTC time.
	Now string
	// Compile converts a statement with :name parameters to the driver's syntax. The returned bind
	// function converts named arguments to the driver's argument list.
	Compile func(text string) (compiled string, bind func([]Arg) []any, err error)
	// Begin starts a READ COMMITTED transaction regardless of the role's default.
	Begin func(ctx context.Context, conn *sql.Conn) (Transaction, error)
	// CheckWritable returns an error from core.ReadOnly if the database is read-only. It MUST
	// NOT write.
	CheckWritable func(ctx context.Context, q Querier) error
	// CountByRow is set if writes return their row count as a result row, as on SQL Server.
	CountByRow bool
	// Join combines calls into one query that returns one result set for each call. For a write, the
	// result set holds the number of matched rows. If a call fails, later calls MUST NOT run.
	Join func(calls []Call) (text string, args []any)
	// ClaimLock wraps tx so that its next statement first takes a lock that excludes other Claim
	// transactions on the queue until tx ends. If the wait for that lock times out, the statement
	// MUST NOT run, and it fails with [ErrBusy]. ClaimLock is nil if row locks suffice.
	ClaimLock func(tx Querier, queueID int64) Querier
	// ShareClaims lets concurrent claims on different queues share a transaction. The engine MUST
	// have no ClaimLock, and MUST supply the statements that claim_shared.go names.
	ShareClaims bool
	// Insert adds rows to the message table by running st, the compiled message_insert statement.
	// It returns the generated ids, which MUST increase in row order.
	Insert func(ctx context.Context, q Querier, st Statement, rows []MessageRow) ([]int64, error)
	// InsertAndCommit begins a transaction, runs message_insert for row, runs the call given by
	// next, and commits, all in one round trip. It returns the generated id. If either statement
	// fails, the transaction MUST NOT commit, and conn MUST be rolled back or discarded.
	InsertAndCommit func(ctx context.Context, conn *sql.Conn, st Statement, row MessageRow, next Call) (int64, error)
	// Qualifier prefixes the stored procedure names in the SQL that applications run in their own
	// transactions (E12). With the prefix, an application can call the procedures while connected
	// to another database on the same server. Qualifier may be empty.
	Qualifier string
	Values    Values
	Errors    Errors
}

// Arg is a named statement argument.
type Arg struct {
	Name  string
	Value any
}

// Call is a compiled statement with its bound arguments.
type Call struct {
	Text  string
	Args  []any
	Write bool // an INSERT, UPDATE or DELETE
}

// Querier runs statements on one connection.
type Querier interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryContext(ctx context.Context, query string, args ...any) (*sql.Rows, error)
}

// Transaction is a transaction on one connection. Rollback may be called after any error and after
// Commit. If Rollback fails, the connection is discarded.
type Transaction interface {
	Querier
	Commit(ctx context.Context) error
	Rollback(ctx context.Context) error
}

// Values converts Go values to driver arguments. Each method MUST always produce the same SQL type
// and size, so that a statement has one cached plan. Zero values become NULL, except that Bytes
// converts only a nil slice, not an empty one, to NULL.
//
// Numbers and booleans need no conversion. Use int32 for an int column, and sql.NullInt32 or
// sql.NullInt64 if the value can be NULL. An untyped nil is rejected.
type Values interface {
	Time(t time.Time) any
	Token(t [16]byte) any
	Bytes(b []byte) any
	Text(s string) any // at most 2000 bytes
	// Name converts a queue name, ordering key or idempotency key. These compare bytewise,
	// including trailing spaces (E11). SQL Server uses varbinary(256) because its text comparisons
	// ignore those spaces.
	Name(s string) any
	// List converts JSON text of any length.
	List(json []byte) any
	// TokenText formats a token for a JSON list.
	TokenText(t [16]byte) string
	// NameText formats an ordering or idempotency key for a JSON list. Engines that store these
	// keys in binary columns encode them, for example as base64.
	NameText(s string) string
	// BytesText formats a byte string, such as a content hash, for a JSON list.
	BytesText(b []byte) string
	// ScanToken returns a scanner for a token column. NULL becomes the zero token.
	ScanToken(into *[16]byte) sql.Scanner
}

// Errors classifies driver errors. The store never continues a transaction after an error, not even
// a duplicate key or lock timeout, because SQL Server has already rolled it back (XACT_ABORT).
type Errors interface {
	// RolledBack reports whether err proves that the transaction did not commit (D8).
	RolledBack(err error) bool
	// Retryable reports a transient conflict, such as a deadlock.
	Retryable(err error) bool
	// Duplicate reports a unique index violation.
	Duplicate(err error) bool
	// LockTimeout reports that a lock wait timed out.
	LockTimeout(err error) bool
	// Broken reports an unusable connection. It need not recognize errors from package net.
	Broken(err error) bool
	// Schema reports a missing table or column.
	Schema(err error) bool
	// Unavailable reports a database that responds but cannot serve: it is read-only, full, out of
	// connections, shutting down or rejecting the login.
	Unavailable(err error) bool
	// ReadOnly reports that the database rejected a write because it is read-only.
	ReadOnly(err error) bool
	// ConnectionLimit reports that a login was refused because of a connection limit.
	ConnectionLimit(err error) bool
	// Redact removes details that must not be logged, such as row values and user names.
	Redact(err error) error
}

// Options configures [New]. In Capabilities, set only Durability, Version and MaxPayload.
type Options struct {
	Capabilities storage.Capabilities
	// Schema is the schema that this build requires.
	Schema *schema.Schema
	// Logins, if not nil, counts the connections that the pool has opened. After a failover or
	// restore, a new connection may reach a different database. Whenever the count changes, the
	// store therefore checks before its next write that the id counters are ahead of the stored ids.
	Logins *atomic.Int64
}
