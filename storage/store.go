package storage

import (
	"context"
	"time"
)

// Store is a complete backend. Consumers should depend on the narrowest part that they need.
//
// All methods are safe for concurrent use. When ctx ends, a method returns promptly with an error
// that wraps [ErrUnavailable], or [ErrOutcomeUnknown] if a commit was in progress.
//
// A backend MUST set the isolation level itself (D1) and MUST retry deadlocks and serialization
// failures a few times with jitter (D2). It MUST NOT retry a write unless the error proves that
// the transaction rolled back (D8).
type Store interface {
	Lifecycle
	Messages
	Queues
	Inspector
	Operator
	Maintenance
	Notifier
	ClientTx
}

// Lifecycle describes, probes and closes a backend.
type Lifecycle interface {
	// Capabilities never changes after Open.
	Capabilities() Capabilities

	// Now reads the database clock.
	Now(ctx context.Context) (time.Time, error)

	// Ready tells whether the store can serve: the database answers and its schema is
	// one that this build works with (ErrSchema otherwise, D7). Cheap enough to be
	// called every second.
	Ready(ctx context.Context) error

	// Close waits for running calls and frees everything. No call may follow.
	Close() error
}

// Messages is the hot path: it moves messages from enqueue to settlement.
type Messages interface {
	// Enqueue inserts all messages in one transaction, or none (E9). Positions rise in
	// the order of the messages. Where any item comes back EnqueueKeyReused nothing was
	// inserted, and the items say which. The caller has checked names, limits and
	// ranges.
	Enqueue(ctx context.Context, p EnqueueParams) (EnqueueResult, error)

	// Claim leases ready messages of one queue to the calls, in the order of the calls:
	// the first call gets up to its Max, then the second, and so on. It never waits for
	// a row and never for a message. It MUST NOT take more rows than it returns (C19),
	// writes nothing when nothing is ready (C11) and changes nothing when it fails
	// (C10). A paused queue yields nothing.
	//
	// In a queue with MaxInFlight no more leases are live at any instant, whoever granted
	// them (L1), and in one with MaxClaimsPerSecond no window sees more claims than Rate
	// allows (L2); the database decides both. A repeat of a claim id counts for neither. A
	// claim that is given back has spent its token.
	Claim(ctx context.Context, p ClaimParams) (ClaimResult, error)

	// GiveBack returns claims whose caller went away before it had them, attempt
	// refunded, claimable at once (C15). Claims that a repeat of the same claim id has
	// received in the meantime stay as they are, all of them; GivenBack tells.
	Unclaim(ctx context.Context, p UnclaimParams) (UnclaimResult, error)

	// Renew sets lease ends anew, each item for itself (R1 to R7).
	Renew(ctx context.Context, p RenewParams) (RenewResult, error)

	// Settle applies settlements, each item for itself (S1 to S13). The same message
	// may stand in several items; at most one of them is applied.
	Settle(ctx context.Context, p SettleParams) (SettleResult, error)

	// Look tells what has become of claims, in the words of Renew, and changes nothing: it
	// is cheap where all of them are held, which ItemApplied says, without a LeaseEnd. A
	// claim whose lease is over and that nobody has ended since is told as held, since a
	// renewal of it may be about to commit; every other answer is final. T6.
	CheckClaims(ctx context.Context, claims []HeldClaim) (RenewResult, error)

	// FirstReady looks for claimable messages that the hints of a claim would hide (W7): for
	// each place of p.Below the first one of its priority that stands before it. It reads
	// from the start of the ready set to those places, in time that grows with what lies
	// there, and changes and locks nothing; what somebody has locked counts as it was before.
	// Of the priorities that have no place it names some, with their first claimable message.
	ProbeReady(ctx context.Context, p ProbeReadyParams) (ProbeReadyResult, error)
}

// Queues stores queues and their settings.
type Queues interface {
	// CreateQueue makes a queue; ErrQueueExists where the name is taken. maxQueues > 0
	// bounds the number of queues (ErrQueueLimit).
	CreateQueue(ctx context.Context, name string, s QueueSettings, maxQueues int) (Queue, error)

	// GetQueue reads a queue by name; ErrQueueNotFound.
	GetQueue(ctx context.Context, name string) (Queue, error)

	// GetQueueByID reads a queue by id; ErrQueueNotFound.
	GetQueueByID(ctx context.Context, id int32) (Queue, error)

	// ListQueues returns up to limit queues with names after the given one, by bytes.
	ListQueues(ctx context.Context, after string, limit int) ([]Queue, error)

	// UpdateQueue stores all settings and raises the version. version 0 updates
	// whatever is there; another one that is not the present one: ErrVersionMismatch.
	UpdateQueue(ctx context.Context, name string, s QueueSettings, version int64) (Queue, error)

	// SetPaused pauses or resumes and raises the version where that changes something.
	SetPaused(ctx context.Context, name string, paused bool) (Queue, error)
}

// Inspector reads messages and statistics without modifying them.
type Inspector interface {
	// GetMessage reads a message, live or finished and kept; ErrMessageNotFound.
	GetMessage(ctx context.Context, ref Ref, payload bool) (Message, error)

	// ListMessages returns a page, newest first. Pages are stable under writes: a
	// message that does not change is on exactly one page.
	ListMessages(ctx context.Context, p ListMessagesParams) (ListMessagesResult, error)

	// Explain tells everything that keeps a message from being claimed now.
	// ErrMessageNotFound where the queue has no such message. It reads, and bounds what it
	// reads.
	Explain(ctx context.Context, ref Ref) (Explanation, error)

	// Blocked tells whether a message of the queue waits behind the head of its ordering key.
	// It bounds what it looks at, so where a queue has very many keys it may say no.
	Blocked(ctx context.Context, queueID int32) (bool, error)

	// QueueStats counts a queue now, in time proportional to what it holds and in small
	// statements where it is large. No call of a user waits for it: Count takes the counts
	// beside, and StoredStats reads them.
	QueueStats(ctx context.Context, queueID int32) (QueueStats, error)

	// StoredStats reads the counts that Count took last; AsOf is zero where there are none
	// yet. ErrQueueNotFound.
	StoredStats(ctx context.Context, queueID int32) (QueueStats, error)
}

// Operator changes messages without a claim token. No method waits for a lease to end.
type Operator interface {
	// Cancel ends a message, or asks its holder to (S14). ErrMessageNotFound where the
	// queue has no such message; ErrUnavailable where its row is locked for longer than the
	// wait, and then nothing changed.
	Cancel(ctx context.Context, p CancelParams) (CancelResult, error)

	// Revoke takes a claim away at once. The old token is dead from then on and hears
	// LostRevoked; the message is ready again, unless it ends. ErrMessageNotFound where
	// the queue has no such message; ErrUnavailable where its row is locked for longer than
	// the wait, and then nothing changed.
	Revoke(ctx context.Context, p RevokeParams) (RevokeResult, error)

	// Redrive returns dead messages to pending, each at the position that it has (O7), oldest
	// first, in one small transaction. A call looks at a bounded number of messages, so it may
	// move none and yet not be the last: the caller calls again until Next is 0.
	//
	// The attempts made stay counted and the last error stays; an expire time that has passed
	// is dropped, since the message would die at once. What became of its old tokens stays
	// told (S5, S6, S8). The idempotency key still names it (E1).
	Redrive(ctx context.Context, p RedriveParams) (BatchResult, error)

	// Purge deletes messages for good, with their idempotency keys and their history, in one
	// small transaction; never one that is processing, whatever the filter says and even where
	// its lease is over. The caller calls again until Next is 0, as for Redrive.
	Purge(ctx context.Context, p PurgeParams) (BatchResult, error)
}

// Maintenance holds the periodic jobs. Every method is safe to run on all replicas at once, uses
// short transactions (under 100 ms) and leaves locked rows for the next run.
type Maintenance interface {
	// Sweep ends messages that no claim may take any more.
	Sweep(ctx context.Context, p SweepParams) (SweepResult, error)

	// SweepKeys looks at ordering keys, a page at a time: it removes those that no message
	// needs any more, and puts right a key that has no head or the wrong one, which can be
	// where a row was locked by somebody while its key moved on (O9).
	SweepKeys(ctx context.Context, p SweepKeysParams) (SweepKeysResult, error)

	// Retain deletes finished messages that have passed the retention of their queue.
	Retain(ctx context.Context, p RetainParams) (RetainResult, error)

	// Count takes the counts of queues and keeps them for StoredStats. Of all stores that
	// are asked to count everything, on any server, one does it at a time, about every two
	// seconds and resting twenty times as long as the last count took; the others do nothing.
	// One that was killed is replaced within seconds.
	Count(ctx context.Context, p CountParams) (CountResult, error)

	// Maintain does what a replica owes the database from time to time: rows of old
	// claim calls, partitions ahead of time. Safe on all replicas at once, in small
	// transactions. The server calls it about once a minute.
	Maintain(ctx context.Context) error
}

// Notifier carries best-effort notifications between replicas. It is optional; see
// [Capabilities.Notifications].
type Notifier interface {
	// Notify tells the other servers what n says. It is sent after the commit and may be
	// lost. Without Capabilities.Notifications it does nothing.
	Notify(ctx context.Context, n Notice) error

	// Listen calls heard for everything that Notify tells, on any server, until ctx ends,
	// and connects again by itself. It calls up with true whenever it is connected anew
	// (what was sent before may have been missed) and with false when it lost the
	// connection. It MUST notice a half-open connection within a second or so (W5).
	// Without Capabilities.Notifications it returns ErrNotSupported at once.
	Listen(ctx context.Context, heard func(Notice), up func(bool)) error
}

// ClientTx supports applications that enqueue and settle inside their own transactions (E12).
// The application runs the statements from TransactionSQL, and the server calls Ingest and Finish
// at least once a second to process what was committed. Both are safe to run on all replicas at
// once: they use short transactions and skip rows that another replica is processing.
type ClientTx interface {
	// Place makes messages of what was committed to incoming: positions, ready times,
	// idempotency and ordering keys are decided here.
	Ingest(ctx context.Context, p IngestParams) (IngestResult, error)

	// Finish settles what committed transactions have marked, each as its mark says, with
	// the same end as Settle has.
	Finish(ctx context.Context, p FinishParams) (FinishResult, error)

	// TransactionSQL gives the statements. It asks nobody. ErrNotSupported where the backend
	// has none.
	TransactionSQL(p TransactionSQLParams) (TransactionSQL, error)
}
