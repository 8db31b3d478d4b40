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
// A backend MUST set the isolation level itself and MUST retry deadlocks and serialization failures
// a few times with jitter. It MUST NOT retry a write unless the error proves that the transaction
// rolled back.
type Store interface {
	Lifecycle
	Messages
	Queues
	Inspector
	Operator
	Batches
	Maintenance
	Notifier
	Records
	ClientTx
}

// Lifecycle reports a backend's capabilities, time and health, and closes the backend.
type Lifecycle interface {
	// Capabilities describes the backend. The result MUST NOT change while the store is open.
	Capabilities() Capabilities

	// Now reads the database clock.
	Now(ctx context.Context) (time.Time, error)

	// Ready returns nil if the database is reachable and its schema is supported. It returns
	// [ErrSchema] for an unsupported or incomplete schema, [ErrReadOnly] if the database does not
	// accept writes, and [ErrNotConfirming] if commits wait for a standby. It also advances any id
	// sequence that would generate an id already in use. It MUST be cheap enough to call every second.
	Ready(ctx context.Context) error

	// Close waits for running calls and releases all resources. The caller MUST NOT use the store
	// afterward.
	Close() error
}

// Messages holds the most frequent operations: enqueueing messages, claiming them, renewing their
// leases and recording their outcomes.
type Messages interface {
	// Enqueue MUST insert all messages or none. Within each queue, it assigns [Ref.Position] values
	// in request order. If any item reports [EnqueueKeyReused], nothing was inserted. The caller
	// MUST validate names, sizes and ranges first. Enqueue returns [ErrQueueNotFound] if a queue
	// does not exist.
	Enqueue(ctx context.Context, p EnqueueParams) (EnqueueResult, error)

	// Claim leases ready messages from one queue. It serves the requests in p.Calls in order,
	// giving each up to its Max messages. A paused queue yields no messages. Claim returns
	// [ErrQueueNotFound] if the queue does not exist.
	//
	// Claim MUST NOT wait for messages or for locked rows, and MUST NOT lease more rows than it
	// returns. It MUST NOT write if nothing is ready.
	//
	// Before leasing a message whose previous lease expired, Claim MUST requeue the message: set
	// its ready time to now and change nothing else. The message then sorts after the waiting
	// messages of the same priority. A message whose ready time is at or after its lease end has
	// already been requeued and is not requeued again. Claim may limit the number of messages that
	// it requeues. It MUST NOT requeue a message whose Attempt is 1, which keeps its place.
	//
	// A failed Claim MUST change nothing, except that it may leave messages requeued and may have
	// committed the claims that it reports in ClaimResult.Calls or ClaimResult.FindUnconfirmed. The
	// caller MUST pass those to Unclaim, and MUST NOT deliver them.
	//
	// Claim MUST enforce MaxInFlight and MaxClaimsPerSecond in the database, across all replicas. A
	// request that repeats an earlier claim id counts toward neither limit. A claim that Unclaim
	// undoes still counts toward the rate limit.
	Claim(ctx context.Context, p ClaimParams) (ClaimResult, error)

	// Unclaim undoes claims that never reached their worker, and is safe to repeat. If a message
	// still has the claim's token, even with an expired lease, Unclaim refunds the attempt, makes the
	// message claimable and forgets the claim id. If a later claim or a sweep has recorded the lease's
	// expiry, Unclaim refunds the attempt and removes that record, but leaves the message's state.
	//
	// If a request with the same claim id has since returned any of the claims, Unclaim MUST NOT
	// change them, because that response may have delivered them.
	//
	// If one of the messages is locked, Unclaim MUST change nothing and return [ErrLocked]. The
	// caller can then retry Unclaim, and the worker can still get the claims by repeating its
	// request.
	Unclaim(ctx context.Context, p UnclaimParams) (UnclaimResult, error)

	// Renew sets each lease to end at the current database time plus the requested duration,
	// subject to the queue's maximum attempt duration. A lost claim MUST NOT affect the other
	// renewals in the call.
	Renew(ctx context.Context, p RenewParams) (RenewResult, error)

	// Settle ends claims by completing, retrying, dead-lettering or releasing their messages. It
	// applies each item independently. If several items refer to the same message, it MUST NOT
	// apply more than one.
	Settle(ctx context.Context, p SettleParams) (SettleResult, error)

	// CheckClaims returns the status of each claim without modifying it. It uses the same statuses
	// as Renew, with [ItemApplied] meaning that the claim is still held. LeaseEnd is not set.
	//
	// A claim whose lease has expired MUST be reported as held until another write ends the claim,
	// because a renewal may be about to commit. Any status other than ItemApplied means that the
	// claim has ended permanently. The call should be cheap if all claims are held.
	CheckClaims(ctx context.Context, claims []HeldClaim) (RenewResult, error)

	// ProbeReady finds claimable messages that Claim would miss because they sort before the
	// [ScanCursor] at which its scan starts. For each cursor in p.Below, ProbeReady returns the
	// first claimable message that has the cursor's priority and sorts before the cursor. It also
	// checks a bounded number of priorities that have no cursor, and returns the first claimable
	// message of each. Its cost grows with the number of index entries before the cursors.
	//
	// ProbeReady MUST NOT write or lock. It sees locked rows in their last committed state.
	ProbeReady(ctx context.Context, p ProbeReadyParams) (ProbeReadyResult, error)

	// QuietQueues returns those of at most 1000 distinct queues that exist and are paused or have no
	// claimable message, apart from delayed ones. It may omit a queue that has many leases. Its number
	// of statements MUST be constant. It MUST NOT write, wait for locks or overlook a locked message.
	QuietQueues(ctx context.Context, ids []int64) ([]QuietQueue, error)
}

// Queues stores queues and their settings.
type Queues interface {
	// CreateQueue creates a queue with a random id. It returns [ErrQueueExists] if the name is
	// taken, and [ErrQueueLimit] if maxQueues is positive and that many queues already exist. In the
	// same transaction, it makes the oldest refused rows with that queue name wait for
	// [ClientTx.Ingest] again, so that newer rows do not overtake them.
	CreateQueue(ctx context.Context, name string, s QueueSettings, maxQueues int) (Queue, error)

	// GetQueue returns the named queue or [ErrQueueNotFound]. Names MUST compare bytewise.
	GetQueue(ctx context.Context, name string) (Queue, error)

	// GetQueueByID returns the queue with the given id or [ErrQueueNotFound].
	GetQueueByID(ctx context.Context, id int64) (Queue, error)

	// ListQueues returns up to limit queues whose names sort after the given name, in byte order.
	ListQueues(ctx context.Context, after string, limit int) ([]Queue, error)

	// UpdateQueue replaces all settings and increments the version. It returns [ErrQueueNotFound]
	// for an unknown queue, and [ErrVersionMismatch] if version is neither 0 nor the current
	// version.
	UpdateQueue(ctx context.Context, name string, s QueueSettings, version int64) (Queue, error)

	// SetPaused pauses or resumes a queue, incrementing the version only if the setting changes. It
	// returns [ErrQueueNotFound] for an unknown queue.
	SetPaused(ctx context.Context, name string, paused bool) (Queue, error)

	// DeleteQueue deletes a queue and returns it, or returns [ErrQueueNotFound]. The name can be
	// reused immediately. [Maintenance.ClearDeleted] removes the queue's rows later.
	//
	// Unless force is set, DeleteQueue returns [ErrQueueNotEmpty] if the queue has a message that
	// is unfinished, dead or in the incoming table. It MUST first wait for the store's transactions
	// that are adding messages to the queue, but not for client transactions. It returns
	// [ErrLocked] if that wait times out. If force is set, it also discards the queue's committed
	// rows in the incoming table.
	DeleteQueue(ctx context.Context, name string, force bool) (Queue, error)
}

// Inspector reads messages and statistics without modifying them.
type Inspector interface {
	// GetMessage returns a message in any state, or [ErrMessageNotFound]. It loads the payload only
	// if payload is true.
	GetMessage(ctx context.Context, ref Ref, payload bool) (Message, error)

	// FindByKey returns the message with the given idempotency key, or [ErrMessageNotFound]. It
	// finds finished messages too, until their retention period ends. It MUST use an index.
	FindByKey(ctx context.Context, queueID int64, idempotencyKey string) (Ref, error)

	// HasPending reports whether an ordering key has a pending message. It MUST use an index, and MUST
	// NOT wait for locked rows. The result may reflect uncommitted changes.
	HasPending(ctx context.Context, queueID int64, orderingKey string) (bool, error)

	// Unfinished returns the state of each listed message that is pending or processing. It omits a
	// message that a client transaction has settled or whose queue was deleted. It MUST use one
	// statement and MUST NOT wait for locked rows. The result may reflect uncommitted changes, so a
	// caller must use GetMessage to confirm that an omitted message has finished.
	Unfinished(ctx context.Context, refs []Ref) (map[Ref]State, error)

	// ListMessages returns one page of the messages that match p. A message that matches throughout
	// MUST appear on exactly one page, regardless of concurrent writes. Unless p.Bounded is set, every
	// page but the last MUST be full.
	ListMessages(ctx context.Context, p ListMessagesParams) (ListMessagesResult, error)

	// Explain reports everything that currently prevents a message from being claimed, or returns
	// [ErrMessageNotFound]. It MUST read a bounded number of rows.
	Explain(ctx context.Context, ref Ref) (Explanation, error)

	// SampleQueue reads a sample of a queue's ordering keys and of its leased, ready and delayed
	// messages. The caller uses the sample to tell whether the queue is making progress.
	// SampleQueue MUST NOT write or lock, and MUST read a bounded number of rows. For an unknown
	// queue, it returns an empty sample.
	SampleQueue(ctx context.Context, p SampleParams) (QueueSample, error)

	// LargestGroups returns up to limit groups of the queue, ordered by their number of unfinished
	// members, largest first, and then by name. It omits groups without admitted or waiting
	// members. It MUST NOT write. It may read every unfinished member, so callers should cache the
	// result.
	LargestGroups(ctx context.Context, queueID int64, limit int) ([]GroupStats, error)

	// QueueStats counts a queue's messages, or returns [ErrQueueNotFound]. It MUST NOT write. The
	// number of rows that it reads MUST NOT grow with the backlog: from o.Limit messages on, it may
	// estimate, and MUST mark each estimate. It MUST NOT read completed messages unless o asks for
	// them.
	QueueStats(ctx context.Context, queueID int64, o CountOptions) (QueueStats, error)
}

// Operator changes messages without a claim token. No method waits for a lease to end.
//
// Redrive, Purge, Reschedule and CancelMessages each run one short transaction. They receive at
// most [MaxChange] messages of one queue as ListMessages returned them, by ascending position. They
// MUST change a message only if, under its lock, it is still as it was seen: it has the same Ref,
// State and Attempt, and either the same FinishTime or, if unfinished, the same ClaimTime,
// ReadyTime and Blocked. They also leave out of the result a message that is locked, whose key is
// locked, whose settlement by a client transaction awaits [ClientTx.ApplyMarks], or that exceeds the
// transaction's limit on bytes. The caller can list those messages again and retry.
type Operator interface {
	// Import inserts one or more messages as [Messages.Enqueue] does, and gives each its past and its
	// state in the same transaction. Only the Status and Ref of the result's items are set.
	//
	// A finished message MUST NOT be claimable at any moment. Its create and finish times are those of
	// the import, so its retention period starts again. In a queue with [OrderingBlockOnDead], a dead
	// message blocks its ordering key unless the key is already blocked.
	Import(ctx context.Context, p ImportParams) (EnqueueResult, error)

	// Cancel cancels an unclaimed message, or asks the worker holding a claimed one to stop. It
	// returns [ErrMessageNotFound] for an unknown message and [ErrUnavailable] on a lock timeout.
	Cancel(ctx context.Context, ref Ref) (CancelResult, error)

	// Revoke ends a claim immediately. It MUST compare p.ClaimTime under the message's lock, and
	// leave any other claim alone. Later use of the token MUST report [LostRevoked]. The message
	// becomes ready unless it has a cancellation request, is past its expire time or has no
	// attempts left. Revoke returns [ErrMessageNotFound] for an unknown message and
	// [ErrUnavailable] on a lock timeout.
	Revoke(ctx context.Context, p RevokeParams) (RevokeResult, error)

	// Redrive makes dead messages pending again. A redriven message MUST keep its position,
	// idempotency key, attempt count, last error and settlement history. An expire time in the past
	// is cleared. Redrive MUST skip a message that a newer version has replaced, and a callback
	// of a cancelled batch.
	Redrive(ctx context.Context, p RedriveParams) (BulkResult, error)

	// Purge permanently deletes messages of one state, with their idempotency keys and history. It
	// MUST NOT delete a processing message, even if its lease has expired.
	Purge(ctx context.Context, p PurgeParams) (BulkResult, error)

	// Reschedule sets the ready time of pending messages. It MUST NOT change anything else, or
	// change a claimed message.
	Reschedule(ctx context.Context, p RescheduleParams) (BulkResult, error)

	// CancelMessages has the effect of Cancel on each pending or processing message.
	CancelMessages(ctx context.Context, p CancelParams) (BulkResult, error)
}

// Maintenance holds the periodic jobs. Every method is safe to run on all replicas at once and uses
// short transactions (under 100 ms). Except for ClearDeleted, a method skips locked rows and leaves
// them for its next run. A method that has nothing to change MUST NOT write. See [StepError] for
// partial failures.
type Maintenance interface {
	// Sweep finishes messages that can never be claimed again, and keeps their attempt counts:
	//   - It cancels a message whose lease expired after a cancellation request.
	//   - It dead-letters a message whose lease expired on the last attempt, with
	//     DeadReasonLeaseExpired.
	//   - It dead-letters a message that is past its expire time and has no live lease, with
	//     DeadReasonExpired.
	//
	// It also ends the other expired leases of the members of groups, which Claim does not take. Such
	// a member becomes pending and waits for a slot.
	//
	// Sweep MUST NOT read messages that are not yet due for this, and queues MUST take turns.
	Sweep(ctx context.Context, p SweepParams) (SweepResult, error)

	// CorrectTimes scans for times that are more than a second too late because the database clock
	// was set back. It resets the ready time of a message that was already ready to the current
	// time. It restarts a lease from the current time, with its full duration.
	CorrectTimes(ctx context.Context, p CorrectTimesParams) (CorrectTimesResult, error)

	// SweepKeys makes the changes to ordering keys and groups that no operation on their messages
	// prompts. It replaces a head (a key's one claimable message) that a lock or a lease kept in
	// place, unblocks keys, applies changed limits, admits members that were not due or that a
	// rate held back, releases callbacks, and deletes the records of old batches. It MUST find this work without reading the keys that have none, except
	// those of a queue whose settings have changed, and queues MUST take turns.
	//
	// Unless p.SkipScan is set, it also scans up to p.Limit keys. The scan deletes unused keys, and
	// repairs as a last resort, for example after the clock was set back.
	SweepKeys(ctx context.Context, p SweepKeysParams) (SweepKeysResult, error)

	// Retain deletes finished messages, with their idempotency keys and history, once the queue's
	// retention period has elapsed since they finished. It MUST NOT delete unfinished messages.
	Retain(ctx context.Context, p RetainParams) (RetainResult, error)

	// ClearDeleted removes up to limit rows per table that belong to deleted queues. It reports
	// whether more work may remain. Unlike the other jobs, it may wait for a locked row until the
	// lock timeout. It may leave rows that ApplyMarks, SweepKeys or Maintain will remove.
	ClearDeleted(ctx context.Context, limit int) (more bool, err error)

	// Maintain performs backend-specific housekeeping, such as deleting old [ClaimID] records. It
	// continues until no work remains or ctx ends. The server calls it about once a minute.
	Maintain(ctx context.Context) error
}

// Notifier carries best-effort notifications between replicas. It is optional; see
// [Capabilities.Notifications].
type Notifier interface {
	// Notify sends n to all replicas. Call it after the change has committed. Delivery is not
	// guaranteed. Without Capabilities.Notifications, Notify does nothing.
	Notify(ctx context.Context, n Notice) error

	// Listen calls onNotice for notifications from any replica until ctx is done. It MUST reconnect
	// automatically and detect a half-open connection within about a second. It calls
	// onConnected(false) when the connection is lost and onConnected(true) each time it connects;
	// notifications sent in between are missed. Without Capabilities.Notifications, Listen returns
	// [ErrNotSupported] immediately.
	Listen(ctx context.Context, onNotice func(Notice), onConnected func(bool)) error
}

// ClientTx supports applications that enqueue, complete, retry or dead-letter messages inside their
// own transactions, through the SQL interface that the schema installs. The server calls Ingest and
// ApplyMarks to process what was committed. Both are safe to run on all replicas at once.
type ClientTx interface {
	// Ingest creates messages from the rows that client transactions have committed to the staging
	// table named incoming. It assigns each message's [Ref.Position] and ready time, and applies
	// idempotency and ordering keys. It MUST NOT ingest a row while a committed row with the same
	// ordering key and a lower [Incoming.Seq] is waiting.
	//
	// To order a new message after the committed rows of its ordering key, call Ingest for the key
	// until IngestResult.Left is false, and then enqueue the message.
	Ingest(ctx context.Context, p IngestParams) (IngestResult, error)

	// ListIncoming returns the committed rows that match f, in Seq order within each queue. It MUST
	// NOT wait for an open client transaction.
	ListIncoming(ctx context.Context, f IncomingFilter) ([]Incoming, error)

	// CountRefused returns the number of refused rows by queue name, for at most [MaxRefusedQueues]
	// names. Its cost MUST NOT depend on the waiting rows.
	CountRefused(ctx context.Context) (map[string]int64, error)

	// ResolveRefused retries or discards one page of refused rows.
	ResolveRefused(ctx context.Context, p RefusedParams) (RefusedResult, error)

	// ApplyMarks applies the outcomes (complete, retry or dead-letter) that committed client
	// transactions have recorded in message rows. The effect MUST match that of [Messages.Settle].
	ApplyMarks(ctx context.Context, p ApplyMarksParams) (ApplyMarksResult, error)

	// TransactionSQL returns the statements for the named queue, which need not exist, without
	// querying the database. It returns [ErrNotSupported] if the backend has no SQL.
	TransactionSQL(queue string) (TransactionSQL, error)
}

// MaxRefusedQueues limits the result of [ClientTx.CountRefused].
const MaxRefusedQueues = 1000
