package storage

import (
	"time"
)

// Explanation lists the conditions that affect when a message can be claimed.
type Explanation struct {
	Message Message
	// Paused reports that the queue is paused.
	Paused bool
	// Settling reports that a client transaction has completed, retried or dead-lettered the
	// message, but [ClientTx.ApplyMarks] has not yet processed that change. Message.State already shows
	// the outcome.
	Settling bool
	// Parked reports that the message is waiting for another message with the same ordering key.
	// Head identifies that other message, and HeadState is its state: StateDead if a dead letter
	// blocks the key. Head may be zero briefly, after one message has finished and before the key
	// advances to the next. Parked is also set, without a Head, if the message waits for a slot in
	// its group or for Message.Flow.AfterBatch.
	Parked    bool
	Head      Ref
	HeadState State
	// InFlightLimit and RateLimit report that the queue is at its MaxInFlight or MaxClaimsPerSecond
	// limit.
	InFlightLimit, RateLimit bool
	// CancelRequested reports that cancellation of the message was requested. LastAttempt reports
	// that the message has no attempts left. If either is set, the message is not redelivered after
	// its lease expires.
	CancelRequested, LastAttempt bool
	// Ahead is the number of messages that would be claimed before this one. It is -1 if there are
	// more than 10,000, and 0 if the message is not ready.
	Ahead int64
	Now   time.Time
}

// RevokeParams is the input to [Operator.Revoke].
type RevokeParams struct {
	Ref Ref
	// ClaimTime identifies the claim to revoke: it is the [Message.ClaimTime] that the caller saw.
	ClaimTime time.Time
	// Refund excludes the revoked claim from the attempt count. Without it, a message on its last
	// attempt becomes dead with DeadReasonAttemptsExhausted.
	Refund bool
}

// RevokeResult is the result of [Operator.Revoke].
type RevokeResult struct {
	// Revoked is false, and nothing changed, if no worker held the message with that claim.
	Revoked bool
	// Message is the message after the call, without its payload.
	Message Message
	// WorkerID identifies the worker that lost the claim.
	WorkerID string
	// Ready reports that the message, or the next one with its ordering key, may now be claimable.
	Ready bool
	Now   time.Time
}

// MaxChange is the maximum number of messages that one call of Redrive, Purge, Reschedule or
// CancelMessages may receive.
const MaxChange = 250

// MaxChangeBytes limits the payload bytes that one such call changes. The call leaves out the newest
// messages beyond that, but never the first.
const MaxChangeBytes = 4 << 20

// RedriveParams is the input to [Operator.Redrive].
type RedriveParams struct {
	QueueID  int64
	Messages []Message
	// The i-th redriven message, counting from 0, becomes ready after Delay + i*Step.
	Delay, Step time.Duration
	// MaxAttempts is the number of additional deliveries to allow for each message. 0 uses the
	// queue's setting, which may be unlimited.
	MaxAttempts int32
}

// PurgeParams is the input to [Operator.Purge].
type PurgeParams struct {
	QueueID int64
	// Messages all have the same state. Purge leaves those whose state differs from the first's.
	Messages []Message
}

// RescheduleParams is the input to [Operator.Reschedule].
type RescheduleParams struct {
	QueueID  int64
	Messages []Message
	// ReadyTime is the new ready time, in whole milliseconds. A zero or past time means now.
	ReadyTime time.Time
}

// CancelParams is the input to [Operator.CancelMessages].
type CancelParams struct {
	QueueID  int64
	Messages []Message
}

// BulkResult is the result of one Redrive, Purge, Reschedule or CancelMessages call. Its lists are
// in ascending order of position.
type BulkResult struct {
	// Changed lists the messages that were redriven, deleted, rescheduled or cancelled.
	Changed []Ref
	// StopRequested lists the running messages whose workers CancelMessages asked to stop.
	StopRequested []Ref
	// Ready reports that waiting claims should check the queue again, because a message may have
	// become claimable or has a new ready time.
	Ready bool
	Now   time.Time
}
