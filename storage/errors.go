package storage

import (
	"errors"
	"fmt"
)

// Sentinel errors. A backend MUST classify driver errors by wrapping them in one of these, and
// callers MUST match them with errors.Is. Any other error indicates a bug and does not guarantee
// that the transaction rolled back.
var (
	// ErrUnavailable means that nothing changed and the call can be retried. Causes include an
	// outage, a failover, a read-only database, a lock timeout and a lost race.
	ErrUnavailable = errors.New("storage: database unavailable")
	// ErrLocked wraps [ErrUnavailable]. The database is healthy, but another session, such as a
	// client transaction, holds a lock that the call could not acquire in time.
	ErrLocked = fmt.Errorf("%w: timed out waiting for a lock", ErrUnavailable)
	// ErrLostRace wraps [ErrUnavailable]. The database is healthy, but concurrent calls defeated
	// every attempt of this one, as in repeated deadlocks or serialization failures.
	ErrLostRace = fmt.Errorf("%w: lost a race with a concurrent call", ErrUnavailable)
	// ErrReadOnly wraps [ErrUnavailable]. The database responds but cannot commit writes, for
	// example because it became a standby in a switchover.
	ErrReadOnly = fmt.Errorf("%w: it does not accept writes", ErrUnavailable)
	// ErrNotConfirming wraps [ErrReadOnly]. Writes would take effect, but their commits wait for a
	// standby that does not answer. Only [Lifecycle.Ready] returns it.
	ErrNotConfirming = fmt.Errorf("%w: it cannot confirm them", ErrReadOnly)
	// ErrConnectionLimit wraps [ErrUnavailable]. The database or its connection pooler refused a
	// new connection, and no existing connection was available.
	ErrConnectionLimit = fmt.Errorf("%w: no connection is available", ErrUnavailable)
	// ErrStarting means that the database is starting, stopping or choosing a primary. An error that
	// matches it also wraps [ErrUnavailable] or [ErrOutcomeUnknown].
	ErrStarting = errors.New("storage: the database is starting, stopping or has no primary")
	// ErrRefused means that the database rejected the input, for example a value that does not fit
	// its column. Nothing changed, so the caller may split a batch and retry its parts.
	ErrRefused = errors.New("storage: refused by the database")
	// ErrOutcomeUnknown means that the connection failed or timed out during commit. The
	// transaction may have committed; an idempotent retry is safe.
	ErrOutcomeUnknown = errors.New("storage: commit outcome unknown")
	// ErrDiskFull means that the database has too little disk space for a write. An error that
	// wraps it also wraps [ErrUnavailable] or [ErrOutcomeUnknown]. Other writes may still succeed.
	ErrDiskFull = errors.New("storage: out of disk space")
	// ErrQueueNotFound means that no queue has the given name or id.
	ErrQueueNotFound = errors.New("storage: queue not found")
	// ErrQueueExists is returned by CreateQueue if the name is taken.
	ErrQueueExists = errors.New("storage: queue exists")
	// ErrQueueNotEmpty is returned by DeleteQueue if force is not set and the queue still has
	// unfinished messages, dead letters or messages waiting for [ClientTx.Ingest].
	ErrQueueNotEmpty = errors.New("storage: queue not empty")
	// ErrQueueLimit is returned by CreateQueue if the maximum number of queues already exists.
	ErrQueueLimit = errors.New("storage: queue limit reached")
	// ErrVersionMismatch is returned by UpdateQueue and PutRecord if the given version is not
	// current.
	ErrVersionMismatch = errors.New("storage: version mismatch")
	// ErrMessageNotFound means that the message never existed or has been deleted.
	ErrMessageNotFound = errors.New("storage: message not found")
	// ErrBatchNotFound means that the batch never had a member, or that its record has been deleted.
	ErrBatchNotFound = errors.New("storage: batch not found")
	// ErrSchema means that the database's schema is incomplete, has an unsupported version or was
	// created by another program or development build.
	ErrSchema = errors.New("storage: schema check failed")
	// ErrNoSchema wraps [ErrSchema]. The database has no QueueBox tables and must be migrated.
	ErrNoSchema = fmt.Errorf("%w: the database has no QueueBox schema", ErrSchema)
	// ErrUnsafeDurability means that the database is configured so that a crash can lose committed
	// writes. The wrapping error names the setting.
	ErrUnsafeDurability = errors.New("storage: unsafe durability")
	// ErrNotSupported means that the backend lacks an optional feature; see [Capabilities].
	ErrNotSupported = errors.New("storage: not supported by this backend")
)

// CauseError adds an explanation for clients to an error such as [ErrUnavailable] or [ErrSchema].
// The server shows Cause to clients and in /readyz. The text of Err appears only in the log.
type CauseError struct {
	// Cause says what is wrong and what to do, such as "the database is read-only; connect to the
	// primary". It MUST NOT contain hosts, user names, row values or text from the driver.
	Cause string
	Err   error
}

func (e *CauseError) Error() string { return e.Err.Error() + ": " + e.Cause }

// Unwrap returns Err.
func (e *CauseError) Unwrap() error { return e.Err }

// Advice returns Cause.
func (e *CauseError) Advice() string { return e.Cause }

// Advice returns the part of err's message that tells the operator what to do, or "" if there is
// none. A backend supplies it through an Advice method on any error in the chain. The text is safe
// to show to clients.
func Advice(err error) string {
	type adviser interface {
		error
		Advice() string
	}
	if a, ok := errors.AsType[adviser](err); ok {
		return a.Advice()
	}
	return ""
}
