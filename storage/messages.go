package storage

import (
	"cmp"
	"context"
	"slices"
	"time"
)

// LockWait controls how a write waits for locks. Set it on a write that batches several callers'
// requests, so that one blocked request does not delay the whole batch. Zero selects the backend's
// default lock timeout of about two seconds. A positive value affects key locks and row locks
// differently.
//
// Key locks: the value limits each wait for the lock on an idempotency key or ordering key. On
// timeout the call returns [ErrLocked]. A backend may round the value. In [Messages.Settle], a
// backend may ignore the value and either skip the wait or use its default timeout.
//
// Row locks: the backend MUST NOT wait for a locked message row. If many rows are locked, it may
// retry the write for a few milliseconds. It reports each item whose row is still locked as
// [ItemLocked], and the caller retries those items separately with a zero LockWait.
type LockWait = time.Duration

// WireOverhead is the number of bytes that [NewMessage.WireBytes] includes in addition to the queue
// name and the message's content. It allows 2,000 bytes for the error text, 255 for the reason
// code, 255 for the worker id, and 512 for the ids, token, times and protobuf field tags.
const WireOverhead = 2000 + 2*255 + 512

// EnqueueParams is the input to [Messages.Enqueue].
type EnqueueParams struct {
	Messages []NewMessage
	LockWait LockWait
	// FindLocked makes Enqueue first check whether another session has locked any of the
	// idempotency or ordering keys. If so, nothing is inserted and the affected items report
	// [EnqueueLocked]. FindLocked requires a positive LockWait. If the check misses a lock,
	// LockWait limits the wait for it.
	FindLocked bool
}

// NewMessage is a message to enqueue. At most one of Delay and AvailableTime may be set. An
// AvailableTime in the past means now.
type NewMessage struct {
	// Queue is the queue's name, which the server resolves to QueueID. Backends use only QueueID.
	Queue          string
	QueueID        int64
	Payload        []byte
	ContentType    string
	Attributes     map[string]string
	Metadata       Metadata
	IdempotencyKey string
	// ContentHash MUST be set, using [ContentHash], if IdempotencyKey is set.
	ContentHash [32]byte
	OrderingKey string
	GroupKey    string
	// Batch is the batch to join. Its home queue must exist, unless BatchInherited is set. It must be
	// zero if ReplacePending is set.
	Batch BatchRef
	// GroupInherited and BatchInherited report that a follow-up has the group or the batch of the
	// completed message without naming it. A closed batch accepts such a member, and a cancelled one
	// stores it as cancelled.
	GroupInherited, BatchInherited bool
	// LeaveGroup and LeaveBatch keep a follow-up from inheriting. Backends ignore them.
	LeaveGroup, LeaveBatch bool
	// AfterBatch makes the message wait until that batch of its queue has no unfinished member and,
	// if RequireSuccess is set, no dead or cancelled one. It excludes OrderingKey and ExpireTime.
	AfterBatch     string
	RequireSuccess bool
	// DefaultGroup makes a message without GroupKey join the default group. The server sets it from
	// [QueueSettings.HasDefaultGroup].
	DefaultGroup bool
	// ReplacePending cancels the pending messages of OrderingKey. A positive MaxDelay limits how
	// long after the first replaced message this one becomes ready.
	ReplacePending bool
	MaxDelay       time.Duration
	// Copied marks a copy of an earlier message. Its content may be older than that of the messages
	// that ReplacePending would cancel, so the option is stored but replaces nothing.
	Copied        bool
	Priority      int32
	Delay         time.Duration
	AvailableTime time.Time
	MaxAttempts   int32 // 0 follows the queue's setting
	ExpireTime    time.Time
	// WireBytes is an upper bound on the message's encoded size in a claim response, including the
	// payload.
	WireBytes int64
}

// EnqueueStatus is the result of enqueuing one message.
type EnqueueStatus int

// Status values. Zero is not a valid status.
const (
	EnqueueInserted EnqueueStatus = iota + 1
	// EnqueueDuplicate means that a message with this idempotency key and content exists.
	EnqueueDuplicate
	// EnqueueKeyReused means that the idempotency key belongs to a message with different content.
	// No message in the call was inserted.
	EnqueueKeyReused
	// EnqueueLocked means that [EnqueueParams.FindLocked] found the message's idempotency or
	// ordering key locked. No message in the call was inserted.
	EnqueueLocked
	// EnqueueBatchClosed means that the message names a batch that is closed, or waits for one that is
	// cancelled. No message in the call was inserted.
	EnqueueBatchClosed
	// EnqueueBatchUnknown means that the message waits for a batch that has no record, and no member
	// in the call or in the incoming table. No message in the call was inserted.
	EnqueueBatchUnknown
)

// Enqueued is the result for one [NewMessage].
type Enqueued struct {
	Status EnqueueStatus
	// Ref identifies the new message, or the existing one with the same idempotency key.
	Ref Ref
	// State is the state of the message identified by Ref.
	State State
	// ReadyTime is set if the message was inserted.
	ReadyTime time.Time
	// Replaced is the number of pending messages that this one has cancelled.
	Replaced int
}

// EnqueueResult has one item per message, in request order.
type EnqueueResult struct {
	Items []Enqueued
	Now   time.Time
}

// ClaimParams is a batch of claim requests for one queue.
type ClaimParams struct {
	QueueID int64
	Calls   []ClaimCall
	// MaxWireBytes limits the total [NewMessage.WireBytes] of the messages claimed for the whole
	// batch; 0 means no limit. The first message is claimed even if it alone exceeds the limit.
	MaxWireBytes int64
	// ScanFrom tells the backend where it may start scanning for ready messages, with at most one
	// cursor per priority. The scan may miss messages before a cursor. Priorities without a cursor
	// are scanned from the beginning.
	ScanFrom []ScanCursor
	// DueFrom and DuePosition are the ready time and position at which the claim starts searching
	// for delayed messages that have become due. The caller picks a point before which it knows of
	// no delayed messages. A backend may ignore them.
	DueFrom     time.Time
	DuePosition int64
	// Combine allows the backend to serve this claim and concurrent claims on other queues with one
	// statement. That statement runs with the context.Context of the claim that arrived first, so
	// set Combine only if all callers use the same timeout and are cancelled together.
	Combine bool
	// Gate, if set, runs work when the caller may use a connection, or returns an error instead.
	// Backends use it through [ClaimParams.Alone].
	Gate func(work func() error) error
}

// Alone runs work through p.Gate. A backend with a connection pool MUST use it for the statements
// that serve only this claim, and MUST NOT nest calls to it.
func (p ClaimParams) Alone(work func() error) error {
	if p.Gate == nil {
		return work()
	}
	return p.Gate(work)
}

// ScanCursor is the point, inclusive, at which a claim starts scanning the ready messages of one
// priority. It lets the claim skip index entries that earlier claims have already scanned. A
// backend may ignore Position.
type ScanCursor struct {
	Priority  int32
	ReadyTime time.Time
	Position  int64
}

// ProbeReadyParams is the input to [Messages.ProbeReady]. Below holds the caller's scan cursors, at
// most one per priority. ProbeReady looks for claimable messages that sort before them.
type ProbeReadyParams struct {
	QueueID int64
	Below   []ScanCursor
	// DueBelow makes ProbeReady also look for delayed messages whose ready time is before DueBelow.
	// Callers pass their current [ClaimParams.DueFrom], to find the delayed messages that their
	// claims would skip.
	DueBelow time.Time
}

// FirstReady identifies the first claimable message that [Messages.ProbeReady] found at one
// priority.
type FirstReady struct {
	Priority int32
	// Found reports whether a claimable message exists (before the cursor, if one was given). If
	// so, ReadyTime and Position describe the first one. A backend may leave Position zero.
	Found     bool
	ReadyTime time.Time
	Position  int64
}

// ProbeReadyResult is the result of [Messages.ProbeReady]. Priorities has an entry for each cursor
// in [ProbeReadyParams.Below], and may have entries for other priorities that have ready messages.
// The entries are sorted by descending priority.
type ProbeReadyResult struct {
	Priorities []FirstReady
	// Due is the earliest ready time among delayed messages, if that time is before
	// [ProbeReadyParams.DueBelow]. Otherwise it is zero.
	Due time.Time
	// NextLeaseEnd is the earliest end of the live leases that the probe passed over, or zero. A
	// backend that ignores scan cursors may leave it zero.
	NextLeaseEnd time.Time
	// Now is the database time. It MUST NOT be later than the moment at which the probe's query
	// took its snapshot of the database.
	Now time.Time
}

// QuietQueue is a queue from which only a delayed message could be claimed.
type QuietQueue struct {
	ID, Version int64
	// NextReady is at or before the ready time of every delayed message. It is zero if there is none.
	NextReady time.Time
}

// SortFirstReady sorts list by descending priority.
func SortFirstReady(list []FirstReady) {
	slices.SortFunc(list, func(a, b FirstReady) int { return cmp.Compare(b.Priority, a.Priority) })
}

// ClaimCall is one worker's request within a batched claim.
type ClaimCall struct {
	// Max is the maximum number of messages to claim; at least 1.
	Max int
	// Lease is the lease duration. The caller MUST ensure that it is positive and between the
	// queue's MinLease and MaxLease. The backend caps it at the queue's MaxAttemptDuration.
	Lease    time.Duration
	WorkerID string
	// ClaimID makes the call idempotent. It is optional, requires WorkerID and MUST be unique
	// within the batch.
	ClaimID ClaimID
	// MaxPayloadBytes limits the total payload size; 0 means no limit. The first message is claimed
	// even if it alone exceeds the limit. A call that sets MaxPayloadBytes MUST be the only call in
	// the batch.
	MaxPayloadBytes int64
}

// ClaimStatus is the status of one [ClaimCall].
type ClaimStatus int

// Status values. Zero is not a valid status.
const (
	// ClaimServed means that the request was processed as a new claim. [ClaimOutcome.Messages]
	// holds the newly leased messages, if any.
	ClaimServed ClaimStatus = iota + 1
	// ClaimReplayed means that the claim id matches an earlier request. [ClaimOutcome.Messages]
	// holds the messages that are still leased under that request, if any.
	ClaimReplayed
	// ClaimIDReused means that another worker has already used the claim id. Nothing changed.
	ClaimIDReused
)

// ClaimOutcome is the result for one [ClaimCall].
type ClaimOutcome struct {
	Status   ClaimStatus
	Messages []Claimed
}

// Claimed is a leased message, with its payload.
type Claimed struct {
	Message Message
	Token   Token
	// Reclaimed reports that this claim took over an expired lease. PreviousWorkerID then names the
	// worker that held that lease. Neither field is set if the status is [ClaimReplayed].
	Reclaimed        bool
	PreviousWorkerID string
}

// ClaimResult has one outcome per [ClaimCall], in request order.
type ClaimResult struct {
	Calls []ClaimOutcome
	// Now is the database time at which the claim searched for ready messages. The new leases may
	// begin slightly later.
	Now time.Time
	// More reports that further messages may be ready, because a batch limit was reached or delayed
	// messages became due. Claim again immediately if workers are still waiting.
	More bool
	// End reports that the scan ran out of ready messages: none remains at or after
	// [ClaimParams.ScanFrom], except in rows locked by other sessions. End is false if the queue is
	// paused, a limit truncated the result or the batch's last ClaimCall has the status
	// [ClaimReplayed].
	End bool
	// DueEnd reports that no delayed message remains with a ready time between
	// [ClaimParams.DueFrom] and Now, except in rows locked by other sessions.
	DueEnd bool
	// FirstDue and FirstDuePosition locate the earliest message from [ClaimParams.DueFrom] on that
	// was due but still delayed when the claim began, even if another session had locked it. A due
	// message keeps its ready time when a claim moves it to the ready set, so cursors that pass this
	// point can hide it. FirstDue is zero if there is no such message or the backend ignores cursors.
	// A backend may leave the position zero.
	FirstDue         time.Time
	FirstDuePosition int64
	// NextReady is the earliest ready time of any delayed message, or zero if there is none. It is
	// valid only if End is set or some ClaimCall received no messages.
	NextReady time.Time
	// Limit is the queue limit, if any, that caused the batch to receive fewer messages than
	// requested. If it is set, More is false.
	Limit Limit
	// LimitEnd is when Limit is expected to allow another claim, or zero if that is unknown. For
	// the rate limit, it is when the token bucket next has a token. For the in-flight limit, it is
	// the earliest lease expiry, although a settlement may free capacity sooner.
	LimitEnd time.Time
	// Requeued lists the [Ref.Position] of each message that this claim requeued because its lease
	// had expired. Requeuing sets the ready time to now, which moves the message behind those
	// already waiting.
	Requeued []int64
	// QueueVersion is the [Queue.Version] that the claim saw. A backend MAY leave it zero.
	QueueVersion int64
	// FindUnconfirmed is set, together with an error, if the backend does not know which messages the
	// call may have leased. It waits for the transaction to end and returns them, like Calls but with
	// only Ref and Token. It may read the whole queue.
	FindUnconfirmed func(context.Context) ([]ClaimOutcome, error)
}

// HeldClaim identifies a claim by its message and token.
type HeldClaim struct {
	Ref   Ref
	Token Token
}

// UnclaimParams is the input to [Messages.Unclaim]. It lists the claims that one [ClaimCall]
// obtained but that never reached the worker.
type UnclaimParams struct {
	QueueID int64
	ClaimID ClaimID // zero if the call had no claim id
	Claims  []HeldClaim
	// ClaimTimes identifies each claim in its message's history, once the token has been replaced.
	ClaimTimes map[Ref]time.Time
}

// UnclaimResult reports how many of the claims were current and are now undone.
type UnclaimResult struct {
	Unclaimed int
	Now       time.Time
}

// Notice is a notification sent between replicas.
type Notice struct {
	// Queues lists queues that may have newly claimable messages. Each ReadyTime is a lower bound
	// on the ready times of those messages. It is zero if no message became ready but claims may
	// now succeed, for example because the queue dropped below its in-flight limit.
	Queues []QueueReady
	// Claims lists messages whose claim may have been revoked or whose cancellation was requested.
	// A notice never contains claim tokens.
	Claims []Ref
	// Incoming reports that an application may have enqueued a message in its own transaction, for
	// [ClientTx.Ingest]. Marked reports the same of a settlement, for [ClientTx.ApplyMarks]. The database
	// sends such a notice when the transaction commits, and [TransactionNotify] sends one too.
	Incoming, Marked bool
	// Sender, if not zero, is a random id that lets a replica recognize its own notices. A notice
	// with a Sender is delivered even if it is otherwise empty.
	Sender uint64
}

// ItemStatus is the status of one item in a Renew, Settle or CheckClaims call.
type ItemStatus int

// Status values. Zero is not a valid status.
const (
	// ItemApplied means that the operation succeeded.
	ItemApplied ItemStatus = iota + 1
	// ItemAlreadySettled means that this token was already used to settle the message with the same
	// [Action]. The result repeats that of the first settlement.
	ItemAlreadySettled
	// ItemSettled means that the request conflicts with an earlier settlement of this token.
	// Outcome holds the recorded outcome.
	ItemSettled
	// ItemLost means that the caller does not hold the claim. Cause gives the reason.
	ItemLost
	// ItemNotFound means that the message does not exist.
	ItemNotFound
	// ItemUnknown means that the wait for the row lock timed out, or that an error occurred after
	// other items in the batch had succeeded. This item was not applied and can be retried.
	ItemUnknown
	// ItemKeyReused means that a message in [Settlement.FollowUps] has the idempotency key of an
	// existing message with different content. The item was not applied and the claim is still
	// held.
	ItemKeyReused
	// ItemLocked means that the row was locked and was skipped because [LockWait] is set. Retry the
	// item with a zero LockWait.
	ItemLocked
	// ItemQueueNotFound means that the queue of a message in [Settlement.FollowUps] does not exist.
	// The item was not applied and the claim is still held.
	ItemQueueNotFound
	// ItemBatchClosed and ItemBatchUnknown mean that a message in [Settlement.FollowUps] was refused,
	// as with [EnqueueBatchClosed] and [EnqueueBatchUnknown]. The item was not applied and the claim
	// is still held.
	ItemBatchClosed
	ItemBatchUnknown
)

// LostCause is the reason that a claim was lost.
type LostCause int

// LostCause values.
const (
	// LostLeaseExpired means that the lease expired and the message has not been claimed since.
	LostLeaseExpired LostCause = iota + 1
	// LostSuperseded means that the message has since been claimed again. It is also reported if
	// the lease expired and a redriven dead letter then became the next message to run for the same
	// ordering key. A token that was never issued can get this cause too.
	LostSuperseded
	// LostRevoked means that an operator revoked the claim.
	LostRevoked
	// LostCancelled means that the message was cancelled after the claim ended.
	LostCancelled
	// LostNotClaimed means that the message is pending and the database has no record of the token.
	LostNotClaimed
	// LostTimedOut means that the lease expired because the attempt had lasted for the queue's
	// MaxAttemptDuration. Backends report this case as LostLeaseExpired, and the server changes the
	// cause to LostTimedOut.
	LostTimedOut
)

// Renewal is one lease to renew.
type Renewal struct {
	Ref   Ref
	Token Token
	// Lease is the new duration, measured from now. If it is 0, the backend uses the lease's
	// previous duration or MaxLease, whichever is shorter.
	Lease    time.Duration
	MaxLease time.Duration
	// MaxAttemptDuration, if positive, prevents extending the lease beyond the claim time plus this
	// duration. It never shortens the current lease.
	MaxAttemptDuration time.Duration
	Checkpoint         Checkpoint
}

// RenewParams is a batch of renewals, which may span queues.
type RenewParams struct {
	Items    []Renewal
	LockWait LockWait
}

// Renewed is the result for one [Renewal].
type Renewed struct {
	Status ItemStatus
	Cause  LostCause
	// Outcome is set if Status is ItemSettled.
	Outcome         Outcome
	LeaseEnd        time.Time
	CancelRequested bool
	// Capped reports that [Renewal.MaxAttemptDuration] prevents any further extension of the lease.
	Capped bool
}

// RenewResult has one item per renewal, in request order.
type RenewResult struct {
	Items []Renewed
	Now   time.Time
}

// CodeUnhandled is the reason code of a message for which its last worker had no handler.
// A redrive clears it, and a completed message never has it.
const CodeUnhandled = "unhandled"

// Settlement is a request to complete, retry, dead-letter or release a claimed message.
type Settlement struct {
	Ref    Ref
	Token  Token
	Action Action
	// Delay postpones the next delivery after a release or retry. For a retry, it applies only if
	// HasDelay is set; otherwise the queue's [RetryPolicy] determines the delay.
	Delay    time.Duration
	HasDelay bool
	// Error and ReasonCode replace the message's last error and reason code. A completion or release
	// replaces them only if Error is set, and never adds a failed attempt. A release that makes the
	// message pending also replaces [CodeUnhandled]. The caller MUST remove NUL bytes from Error and
	// truncate it to 2000 bytes.
	Error      string
	ReasonCode string
	// Result is stored with a completed message.
	Result []byte
	// FollowUps are messages to enqueue atomically with a completion. The caller MUST validate them
	// as for Enqueue. If a follow-up's idempotency key and content match an existing message, the
	// result refers to that message. If only the key matches, the settlement fails with
	// [ItemKeyReused].
	FollowUps []NewMessage
}

// KeepsPlace reports whether s is a release that leaves the message's ready time unchanged. A
// store MUST still use the clock for the member of a group, and if the ready time is after it.
func (s *Settlement) KeepsPlace() bool {
	return s.Action == ActionRelease && s.Delay <= 0 && s.Error == ""
}

// SettleParams is a batch of settlements, which may span queues.
type SettleParams struct {
	Items    []Settlement
	LockWait LockWait
}

// Settled is the result for one [Settlement].
type Settled struct {
	Status ItemStatus
	Cause  LostCause
	// Outcome, DeadReason, SettleTime and AvailableTime are set for ItemApplied and
	// ItemAlreadySettled. Outcome is also set for ItemSettled.
	Outcome    Outcome
	DeadReason DeadReason
	// SettleTime is when the settlement was first applied.
	SettleTime time.Time
	// AvailableTime is the next ready time of a message that was retried or released. It is before
	// SettleTime if the message kept its place.
	AvailableTime time.Time
	// FollowUps identifies a completion's follow-ups in request order. It is set for ItemApplied
	// and ItemAlreadySettled. For ItemApplied, Duplicates[i] reports that FollowUps[i] is an
	// existing message with the same idempotency key.
	FollowUps  []Ref
	Duplicates []bool
	// ReplacedQueues holds one queue id for each pending message that a follow-up has cancelled.
	ReplacedQueues []int64
	// Refused is the index of the follow-up that caused ItemKeyReused, ItemBatchClosed or
	// ItemBatchUnknown.
	Refused int
}

// SettleResult has one item per settlement, in request order.
type SettleResult struct {
	Items []Settled
	// Ready lists the queues in which a message became the next to run for its ordering key. It
	// also lists the queues that received a message from [Settlement.FollowUps], even a delayed
	// one. It may include other queues too.
	Ready []int64
	Now   time.Time
}
