// Package storagetest is the conformance suite for [storage.Store] implementations. Most test names
// start with the ids of the rules that they check; see docs/reference/contract.md.
//
// A complete backend calls [Run]. A new backend can implement and pass one interface at a time, in
// this order: [RunLifecycle], [RunQueues], [RunMessages], [RunInspector], [RunMaintenance],
// [RunOperator], [RunNotifier], [RunClientTx]. Each uses only its own interface and earlier ones,
// except as noted in its documentation.
//
// Tests run on a settable clock, the real clock or both. A test that needs an optional feature is
// skipped with the name of the missing [storage.Capabilities] or [Instance] field. With -short,
// tests that support both clocks use only the settable one, and long load tests are skipped.
package storagetest

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Backend creates databases for the suite.
type Backend struct {
	// New creates an empty, migrated database, opens a store on it and registers cleanup with t. If
	// testClock is true, statements must read the clock controlled by [Instance.SetClock].
	New func(t *testing.T, testClock bool) *Instance
}

// Instance is a test database, a store opened on it, and hooks that access the database directly.
// Hooks must not use the store's connections. Each hook is required unless marked optional.
type Instance struct {
	Store storage.Store
	// OpenReplica opens another store on the same database, as a second server would.
	OpenReplica func(t *testing.T) storage.Store
	// SetClock sets the database clock for all stores, including statements that are currently
	// waiting for a lock. It is nil on the real clock.
	SetClock func(t *testing.T, now time.Time)
	// Row returns every column of an unfinished message as text, or nil if there is no such row.
	Row func(t *testing.T, ref storage.Ref) map[string]string
	// Dump returns the database contents as text in a stable order, omitting internal bookkeeping.
	// Tests compare dumps to verify that a call wrote nothing.
	Dump func(t *testing.T) string
	// LockRow locks a message's row in another transaction. The returned function commits that
	// transaction. A backend without row locks takes the database write lock instead.
	LockRow func(t *testing.T, ref storage.Ref, how LockKind) (release func())
	// BeginClaim starts another transaction and claims a message in it, without committing. The
	// message is ready or has an expired lease. The returned function commits or rolls back.
	BeginClaim func(t *testing.T, ref storage.Ref, token storage.Token, leaseEnd time.Time) (end func(commit bool))
	// LockIdempotencyKey inserts an idempotency key in another transaction, which stays open until
	// the returned function is called. It is optional, because a single-writer database cannot have
	// concurrent inserts.
	LockIdempotencyKey func(t *testing.T, queueID int64, key string) (end func(commit bool))
	// Waiting reports whether any session of the database, including a client transaction, is
	// waiting for a lock. Optional: without it, tests sleep briefly to let a call reach the lock.
	Waiting func(t *testing.T) bool
	// Mark records a completion in a claimed message's row, as an application's transaction would.
	// It keeps the claim token, sets the state to StateSettling, makes the lease infinite, and
	// stores the outcome, action and settle time. This hook is optional.
	Mark func(t *testing.T, ref storage.Ref, settleTime time.Time)
	// ClientTx opens transactions in which an application enqueues or settles messages with SQL.
	// Optional.
	ClientTx *ClientSessions
	// BeginEnqueue starts a client transaction on a backend that has no SQL. Optional.
	BeginEnqueue func(t *testing.T) EnqueueTx
	// Leased counts the queue's messages that have an unexpired lease or are in StateSettling,
	// using a single consistent read. Only tests on the real clock call it.
	Leased func(ctx context.Context, queueID int64) (int, error)
	// Disconnect terminates all of the stores' connections, as a database restart would. Optional.
	Disconnect func(t *testing.T)
	// Indexed is true if the backend finds leased, expired and parked messages through indexes, so
	// that SampleQueue need not scan the queue for them. (A parked message waits behind
	// another with the same ordering key.) Such a backend stores no row per ordering key.
	Indexed bool
}

// LockKind selects what [Instance.LockRow] does to the row.
type LockKind int

// LockKind values.
const (
	// LockOnly locks the row without modifying it.
	LockOnly LockKind = iota + 1
	// LockAndUpdate runs an UPDATE that leaves the row's values unchanged.
	LockAndUpdate
	// LockAndExtend extends the lease by one hour, like an uncommitted renewal.
	LockAndExtend
)

// ClientSessions opens sessions that act as an application sharing the database.
type ClientSessions struct {
	// Levels lists the isolation levels that Begin accepts. The first is the suite's default.
	Levels []string
	// Begin starts a read-write transaction on a new session.
	Begin func(t require.TestingT, level string) ClientSession
	// Autocommit runs a statement outside any transaction.
	Autocommit func(t require.TestingT, sql string, args ...any) error
	// Conflict reports whether err requires retrying the whole transaction.
	Conflict func(err error) bool
	// Refused reports whether err means that the database rejected an invalid argument to a SQL
	// statement.
	Refused func(err error) bool
	// ClaimLost reports whether err has the code with which the SQL interface reports a lost claim.
	ClaimLost func(err error) bool
}

// Exec runs a statement that must succeed, for example to create a test table.
func (c *ClientSessions) Exec(t require.TestingT, sql string) {
	require.NoError(t, c.Autocommit(t, sql))
}

// EnqueueTx is a client transaction that enqueues messages.
type EnqueueTx interface {
	// Enqueue adds a message to the queue named m.Queue and returns its reference. It needs to
	// store only the payload, the keys, the batch, the metadata, the delay and the flow options.
	Enqueue(m storage.NewMessage) (reference string, err error)
	Commit() error
}

// ClientSession is one client transaction. End it with Commit, Rollback or Kill.
type ClientSession interface {
	// Query runs a statement and returns its rows as text, with NULL as the empty string.
	Query(sql string, args ...any) ([][]string, error)
	Commit() error
	Rollback() error
	// Kill drops the connection without committing, as a crash would.
	Kill()
}
