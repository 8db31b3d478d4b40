package storage

import (
	"time"
)

// TransactionContract is the version of the [TransactionSQL] statements. Increment it when an
// existing statement, its parameters or its result columns change. Adding a statement needs no new
// version, because clients ignore statements that they do not know.
const TransactionContract = 1

// Incoming describes a message that a client transaction has committed to the incoming table and
// that has not been ingested.
type Incoming struct {
	// Seq increases in the order of the enqueue calls for one queue. It is positive.
	Seq int64
	// Queue is the name that the application gave. QueueID is 0 if no queue has that name.
	Queue   string
	QueueID int64
	// IdempotencyKey is the reference that the enqueue call returned: the caller's key or a
	// generated one.
	IdempotencyKey string
	OrderingKey    string
	GroupKey       string
	// Batch is the batch that the row names. Its QueueID is 0 if the home queue does not exist.
	Batch BatchRef
	// BatchInherited reports that the row is a follow-up, which does not need the home queue.
	BatchInherited bool
	PayloadBytes   int64
	CreateTime     time.Time
	// Replaced reports that a newer version has superseded the row while it was refused. Ingest stores
	// it as a cancelled message without a payload.
	Replaced bool
	// Refusal says why Ingest refused the message. It is empty for a message that is waiting.
	Refusal string
	// Row is private to the backend, which may use it to locate the row.
	Row any
}

// OrderingKey names an ordering key of a queue.
type OrderingKey struct {
	Queue   string
	QueueID int64
	Name    string
}

// IncomingFilter selects rows of the incoming table. At most one of Keys and Queue may be set. If
// neither is, the filter selects the oldest waiting rows of all queues.
type IncomingFilter struct {
	// Limit is the maximum number of rows. It must be at least 1.
	Limit int
	// Keys selects the waiting rows of these distinct ordering keys. The cost MUST NOT depend on
	// the rows of other keys.
	Keys []OrderingKey
	// Queue selects a queue's waiting rows or, if Refused is set, its refused rows. After excludes
	// the rows up to that Seq. IdempotencyKey, if set, must match too.
	Queue          string
	Refused        bool
	After          int64
	IdempotencyKey string
}

// IngestParams is the input to [ClientTx.Ingest].
type IngestParams struct {
	// Rows selects the rows to ingest. Rows.Refused must be false.
	Rows IncomingFilter
	// Validate, if set, returns why a row may not become a message, or "". Such a row is refused
	// before it creates a queue, takes an idempotency key or replaces a message.
	Validate func(Incoming) (refusal string)
	// MaxPayloadBytes is the size above which a message is refused.
	MaxPayloadBytes int64
	// NewQueue holds the settings with which Ingest creates a missing queue. If it is nil, or if
	// MaxQueues is positive and that many queues exist, the queue's messages are refused.
	NewQueue  *QueueSettings
	MaxQueues int
}

// IngestResult is the result of [ClientTx.Ingest].
type IngestResult struct {
	// Inserted counts new messages. Duplicates counts rows dropped because their idempotency key
	// and content match an existing message. Reused counts rows stored as dead letters because
	// their idempotency key belongs to a message with different content.
	Inserted, Duplicates, Reused int
	// These lists hold one queue id for each row counted in Inserted, Duplicates and Reused.
	InsertedQueues, DuplicateQueues, ReusedQueues []int64
	// ReplacedQueues holds one queue id for each pending message that a new one has cancelled.
	ReplacedQueues []int64
	// Refused counts the rows that this call refused. They stay in the incoming table until an
	// operator retries or discards them, and do not block their ordering keys.
	Refused int
	// Created lists the queues that this call created.
	Created []Queue
	// Ready lists the queues that received messages, even if those messages are delayed.
	Ready []QueueReady
	// More reports that the page was full and the call made progress, so the caller should call
	// again immediately.
	More bool
	// Left reports that rows which match the filter, and were committed before the call, may still
	// be waiting.
	Left bool
	// Now is zero if no row became a message or was dropped as a duplicate.
	Now time.Time
}

// RefusedParams is the input to [ClientTx.ResolveRefused].
type RefusedParams struct {
	// Rows selects the rows. Rows.Queue and Rows.Refused must be set.
	Rows IncomingFilter
	// Discard deletes the rows. Otherwise they wait for Ingest again.
	Discard bool
}

// RefusedResult is the result of [ClientTx.ResolveRefused].
type RefusedResult struct {
	Count int
	// Next is the value of IncomingFilter.After for the next call, or 0 if no rows remain.
	Next int64
}

// QueueReady reports that a queue may have messages to claim at or after ReadyTime.
type QueueReady struct {
	QueueID   int64
	ReadyTime time.Time
}

// ApplyMarksParams is the input to [ClientTx.ApplyMarks].
type ApplyMarksParams struct {
	// Limit is the maximum number of settlement marks (outcomes that client transactions have
	// recorded) to process. It must be at least 1.
	Limit int
}

// ApplyMarksResult is the result of [ClientTx.ApplyMarks].
type ApplyMarksResult struct {
	// Finished lists the messages that this call settled.
	Finished []AppliedMark
	// Ready lists the queues in which a message was retried or became the next to run for its
	// ordering key. It may also include queues in which neither happened.
	Ready []QueueReady
	// More reports that settlement marks may remain, so the caller should call ApplyMarks again
	// immediately.
	More bool
	Now  time.Time
}

// AppliedMark is one message that ApplyMarks settled.
type AppliedMark struct {
	Ref        Ref
	Outcome    Outcome
	DeadReason DeadReason
}

// TransactionSQL holds the statements of GetTransactionSql, which call the SQL interface for one
// queue.
type TransactionSQL struct {
	Version    int
	Statements []TransactionStatement
}

// Names of the client transaction statements. The complete, retry and dead_letter statements each
// record the outcome in the message's row (a settlement mark) and return one result row. If such a
// statement returns no row, the worker no longer holds the claim and the application MUST roll
// back.
const (
	TransactionEnqueue    = "enqueue"
	TransactionComplete   = "complete"
	TransactionRetry      = "retry"
	TransactionDeadLetter = "dead_letter"
	// TransactionOutcome reads the recorded outcome for a claim token.
	TransactionOutcome = "outcome"
	// TransactionNotify may be run just before COMMIT to wake the server ahead of its next poll.
	// Only engines with notifications provide it.
	TransactionNotify = "notify"
	// TransactionTake claims one message for a worker that claims, handles and settles it in a
	// single transaction. TransactionLock and TransactionUnlock take and release an advisory lock
	// that a worker holds while its handler runs. An engine may omit all three.
	TransactionTake   = "take"
	TransactionLock   = "lock"
	TransactionUnlock = "unlock"
)

// TransactionStatement is a SQL statement in the engine's placeholder syntax. Each placeholder
// appears exactly once, in the order given by Parameters.
type TransactionStatement struct {
	Name       string
	SQL        string
	Parameters []string
}
