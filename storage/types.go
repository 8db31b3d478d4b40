package storage

import (
	"context"
	"time"
)

// MaxQueueID is the largest queue id. Ids up to this value are exact as JSON numbers.
const MaxQueueID int64 = 1<<53 - 1

// Ref identifies a message. QueueID and Position locate its row. After a restore or failover loses
// a message, a new message can receive the same position. Created distinguishes the two messages.
//
// A backend MUST return the same Ref for a message in every result. If a request's Ref and the
// stored row differ in Created, the backend MUST treat the message as not found, unless the request
// has that row's claim token.
type Ref struct {
	QueueID  int64
	Position int64
	// Created is the message's CreateTime in Unix microseconds. It may be zero in a Ref that is
	// used only as a cursor, such as [SweepResult.Next].
	Created int64
}

// Token is the random 128-bit proof of a claim. It is a secret and MUST NOT appear in logs, errors
// or metrics. The zero Token matches no claim.
type Token [16]byte

// ClaimID is a client-chosen UUID that makes a claim request idempotent. Zero means unset.
type ClaimID [16]byte

// State is a message's lifecycle state.
type State int16

// State values. They are stored in the database and MUST NOT change.
const (
	StatePending    State = 0
	StateProcessing State = 1
	StateCompleted  State = 2
	// StateSettling marks a message that was settled in a client transaction and awaits
	// [ClientTx.ApplyMarks]. Backends never return this state. Instead, they return the state that the
	// message will have after ApplyMarks.
	StateSettling  State = 3
	StateDead      State = 4
	StateCancelled State = 5
)

// DeadReason is the reason that a message is dead.
type DeadReason int16

// DeadReason values. They are stored, match the protobuf enum and MUST NOT change.
const (
	DeadReasonNone              DeadReason = 0
	DeadReasonRejected          DeadReason = 1
	DeadReasonAttemptsExhausted DeadReason = 2
	DeadReasonLeaseExpired      DeadReason = 3
	DeadReasonExpired           DeadReason = 4
	DeadReasonKeyReused         DeadReason = 5
)

// Action is the way in which a worker asks to settle (end) its claim on a message.
type Action int16

// Action values. They are stored in the database and MUST NOT change.
const (
	ActionComplete   Action = 1
	ActionRetry      Action = 2
	ActionDeadLetter Action = 3
	ActionRelease    Action = 4
	// ActionRevoke records that an operator revoked a claim. Workers cannot request this action. If
	// a worker later uses the claim's token, the claim is reported as lost, not as already settled.
	ActionRevoke Action = 5
)

// Outcome is what happened to a message when its claim was settled (ended). It can differ from the
// requested [Action]: for example, a retry on the last attempt yields OutcomeDead.
type Outcome int16

// Outcome values. They are stored, match the protobuf enum and MUST NOT change.
const (
	OutcomeNone      Outcome = 0
	OutcomeCompleted Outcome = 1
	OutcomeRetried   Outcome = 2
	OutcomeDead      Outcome = 3
	OutcomeReleased  Outcome = 4
	OutcomeCancelled Outcome = 5
)

// OrderingMode determines whether a dead message blocks its ordering key.
type OrderingMode int16

// OrderingMode values. They are stored, match the protobuf enum and MUST NOT change.
const (
	OrderingSkipDead    OrderingMode = 1
	OrderingBlockOnDead OrderingMode = 2
)

// RetryPolicy is the exponential backoff for retries without an explicit delay. The base delay is
//
//	d = min(Max, Min * Multiplier^(attempt-1))
//
// The actual delay is random in [(1-Jitter)*d, d], with Jitter between 0 and 1.
type RetryPolicy struct {
	Min        time.Duration
	Max        time.Duration
	Multiplier float64
	Jitter     float64
}

// QueueSettings holds a queue's mutable settings. The caller validates them and applies defaults; a
// backend MUST store them unchanged.
type QueueSettings struct {
	Paused             bool
	DefaultLease       time.Duration
	MinLease           time.Duration
	MaxLease           time.Duration
	MaxAttempts        int32 // 0: no limit
	Retry              RetryPolicy
	MaxInFlight        int32   // 0: no limit
	MaxClaimsPerSecond float64 // 0: no limit
	Ordering           OrderingMode
	CompletedRetention time.Duration
	DeadRetention      time.Duration // 0: keep forever
	MaxMessages        int64         // 0: no limit
	MaxAttemptDuration time.Duration // 0: no limit
	PerGroup           GroupLimit
	GroupOverrides     GroupOverrides
	// Owners records who chose each setting. It is ASCII text that only the server interprets.
	Owners string
}

// Queue is a stored queue. ID and Name are immutable. Version increases with every settings change.
// Version starts at the value of ID, which is random, so a queue that is deleted and created again
// does not reuse its earlier version numbers.
type Queue struct {
	QueueSettings

	ID         int64
	Name       string
	CreateTime time.Time
	Version    int64
}

// Message is a stored message in any state. Times are in UTC, and a zero time means unset.
type Message struct {
	Ref            Ref
	IdempotencyKey string
	Payload        []byte // nil unless requested
	Preview        []byte // the payload's first PreviewBytes; nil unless requested
	PayloadBytes   int64
	ContentType    string
	Attributes     map[string]string
	Metadata       Metadata
	OrderingKey    string
	GroupKey       string
	DefaultGroup   bool // a member of the default group, whose GroupKey is empty
	Flow           Flow
	Priority       int32
	State          State
	Status         Status // set by the server for operators; see StatusAt
	Blocked        bool   // pending, waiting for its ordering key or a batch, or due and without a slot
	InheritsLimit  bool   // MaxAttempts follows the queue's setting
	Attempt        int32
	MaxAttempts    int32 // 0: no limit
	CreateTime     time.Time
	ReadyTime      time.Time
	ExpireTime     time.Time
	LastError      string
	DeadReason     DeadReason
	ReasonCode     string
	WorkerID       string
	LeaseEnd       time.Time
	ClaimTime      time.Time // when it was most recently claimed
	FinishTime     time.Time // when it became completed, dead or cancelled
	Result         []byte
	Checkpoint     []byte // nil unless the payload is requested
	Progress       string // not set by [Messages.Claim]
	// FailedAttempts holds the last 10 failed attempts, oldest first. It is nil in the messages
	// that [Messages.Claim] returns.
	FailedAttempts []FailedAttempt
	// BlocksKey reports that the message is dead and that, with OrderingBlockOnDead, its ordering key
	// waits for it. Only [Inspector.ListMessages] sets it, if the payload is requested.
	BlocksKey bool
}

// AttemptOutcome is the way in which an attempt failed.
type AttemptOutcome int16

// AttemptOutcome values. They are stored, match the protobuf enum and MUST NOT change.
// AttemptRetried, AttemptRejected and AttemptRevoked have the same numbers as the actions that
// cause them: [ActionRetry], [ActionDeadLetter] and [ActionRevoke].
const (
	AttemptLeaseExpired AttemptOutcome = 1
	AttemptRetried      AttemptOutcome = 2
	AttemptRejected     AttemptOutcome = 3
	AttemptTimedOut     AttemptOutcome = 4
	AttemptRevoked      AttemptOutcome = 5
)

// FailedAttempt describes a claim that was neither completed nor released.
type FailedAttempt struct {
	Attempt   int32
	Outcome   AttemptOutcome
	WorkerID  string
	ClaimTime time.Time
	EndTime   time.Time // when the claim was settled or revoked, or its lease expired
	Error     string    // at most 256 characters
}

// Capabilities describes a backend's optional features and limits.
type Capabilities struct {
	// Name is "sqlite", "postgres", "mssql", "mysql" or "mongodb".
	Name string
	// ClockTick is the resolution of stored timestamps. The contract calls it a "clock tick".
	ClockTick time.Duration
	// Notifications reports that [Notifier] is supported, so one replica can wake another.
	Notifications bool
	// RowLocks reports that the database locks individual rows. If false, a writer locks the whole
	// database.
	RowLocks bool
	// OddKeyed reports that a message's [Ref.Position] is odd if and only if [NewMessage.Keyed] was
	// true. Callers use this to put such messages in separate batches from other messages.
	OddKeyed bool
	// BatchPerQueue reports that queues may be stored on different machines. Callers should not
	// batch unrelated requests for different queues, because the batch would then depend on all of
	// those machines.
	BatchPerQueue bool
	// SeveralClocks reports that leases may follow another clock than the one that Now reads.
	SeveralClocks bool
	// Pacer is set if the replicas that write to a queue must take turns. It requires BatchPerQueue.
	Pacer Pacer
	// Durability is a one-line, human-readable description of the failures that a committed write
	// survives.
	Durability string
	// Version is the human-readable database version.
	Version string
	// MaxPayload is the largest payload or result, in bytes, that the database accepts. It is 0 if
	// the database accepts every size that QueueBox can be configured to allow.
	MaxPayload int64
	// Connections is the size of the connection pool. If RowLocks is false, it counts only the
	// connections that read.
	Connections int
}

// Pacer delays the batches of a queue for which replicas compete, so that the batches grow.
type Pacer interface {
	// Pace returns when the caller should form its next batch for the queue. It MUST return at once
	// while no other replica competes, and MUST NOT wait for long or after ctx is done.
	Pace(ctx context.Context, queueID int64)
}

// Keyed reports whether the message identified by ref is [NewMessage.Keyed]. If c.OddKeyed is false,
// ref does not carry this information and Keyed always returns false.
func (c Capabilities) Keyed(ref Ref) bool { return c.OddKeyed && ref.Position&1 == 1 }
