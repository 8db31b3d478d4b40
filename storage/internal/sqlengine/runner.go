package sqlengine

import (
	"context"
	"log/slog"
	"time"
)

// Runner provides connections and transactions. Read and Write may call fn more than once. Their
// errors name the operation op and wrap the matching sentinel error of package storage, if there is
// one.
type Runner interface {
	// Read calls fn to run read-only statements.
	Read(ctx context.Context, op string, fn func(Conn) error) error
	// Write calls fn in a transaction. If fn returns [ErrConflict], Write rolls back and retries.
	Write(ctx context.Context, op string, kind TxKind, fn TxFunc) error
	// Duplicate reports whether a statement failed because a concurrent transaction inserted the
	// same unique key.
	Duplicate(err error) bool
	// RowLocked reports whether a statement failed because another transaction has locked a row.
	RowLocked(err error) bool
}

// TxKind describes a transaction to a [Runner], which may ignore it.
type TxKind int

const (
	// TxShort is a transaction that a client is waiting for.
	TxShort TxKind = iota
	// TxEnqueue is the transaction of [Store.Enqueue]. A database that is short of space refuses it
	// first, because the other transactions process messages that were already accepted.
	TxEnqueue
	// TxBulk is a transaction that changes many rows and may be slow.
	TxBulk
)

// TxFunc is the body of a transaction. Its changes are committed only if it returns true and nil.
type TxFunc func(Conn) (commit bool, err error)

// Conn runs statements, identified by name, on one connection. It ignores any element of args that
// the statement does not refer to.
type Conn interface {
	// Exec runs an INSERT, UPDATE or DELETE and returns the number of rows it matched.
	Exec(ctx context.Context, name string, args []Arg) (int64, error)
	// Query calls fn for every result row.
	Query(ctx context.Context, name string, args []Arg, fn func(Row) error) error
	// Insert inserts messages and returns their ids, which MUST increase in row order.
	Insert(ctx context.Context, rows []MessageRow) ([]int64, error)
}

// Row is the current row of a query result.
type Row interface {
	// Scan copies the columns into dest, like sql.Rows.Scan.
	Scan(dest ...any) error
}

// Limits holds the settings that depend on the cost of a database's locks, indexes and round trips.
// SweepRows and MessageWait must be positive.
type Limits struct {
	// SweepRows limits the messages or ordering keys in one Sweep or SweepKeys transaction.
	SweepRows int
	// Pause is the delay between consecutive transactions of Sweep, SweepKeys or Retain.
	Pause time.Duration
	// Completions is [core.ClaimWriterConfig.MaxCompletions].
	Completions int
	// MessageWait limits how long Cancel or Revoke waits to lock a message that has an ordering
	// key.
	MessageWait time.Duration
	// MoveBeforeLease is set if the claim_lease statement does not assign the stage column. A claim
	// then moves the delayed messages that it leases with a separate statement.
	MoveBeforeLease bool
}

// NewWithRunner returns a store for a backend that manages its own connections and statements. The
// backend must implement Capabilities, Ready, Close and TransactionSQL itself.
func NewWithRunner(name string, r Runner, v Values, limits Limits, log *slog.Logger) *Store {
	s := newStore(&Engine{Name: name, Values: v}, limits, log)
	s.runner = r
	return s
}
