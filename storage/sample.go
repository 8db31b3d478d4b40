package storage

import "time"

// SampleParams is the input to [Inspector.SampleQueue].
type SampleParams struct {
	QueueID int64
	// Rows is the maximum number of messages that one query reads; at least 1. SampleQueue reads
	// ready and leased messages from the highest priority down. If a query returns Rows of them,
	// SampleQueue skips to the next lower priority and queries again, up to 8 queries in total.
	Rows int
	// Keys is the maximum number of ordering keys to read, and of callbacks. If it is 0, SampleQueue
	// reads neither those nor delayed messages.
	Keys int
}

// QueueSample is the result of [Inspector.SampleQueue]. Its fields come from separate queries, so
// they may be inconsistent with each other if the queue is changing.
type QueueSample struct {
	// Leased holds the messages with a live lease. MoreLeased reports that some may be missing.
	Leased     []SampledMessage
	MoreLeased bool
	// Ready counts the messages that are ready or have an expired lease. MoreReady reports that the
	// count is a lower bound. OldestReady is the counted message that has waited longest.
	Ready       int64
	MoreReady   bool
	OldestReady SampledMessage
	// NextDelayed is the delayed message that becomes ready first. It is zero if there is none. It
	// can also be zero if many delays have just ended: the search reads only the first
	// [SampleParams.Rows] messages that are stored as delayed, and all of those may be ready by now.
	NextDelayed SampledMessage
	// Keys holds the ordering keys that have a message waiting behind another. MoreKeys reports
	// that some keys may not have been read.
	Keys     []BlockedKey
	MoreKeys bool
	// Callbacks holds up to [SampleParams.Keys] callbacks that wait for their batches, in any order.
	Callbacks []SampledCallback
	Now       time.Time
}

// SampledCallback is a callback that waits for its batch.
type SampledCallback struct {
	Ref Ref
	// Batch is the key of that batch.
	Batch string
	// Held reports that the batch keeps one of its callbacks waiting until an operator acts.
	Held bool
}

// SampledMessage is an unfinished message without its content.
type SampledMessage struct {
	Ref       Ref
	State     State
	Priority  int32
	ReadyTime time.Time

	// The remaining fields are meaningful only if State is StateProcessing.
	WorkerID            string
	ClaimTime, LeaseEnd time.Time
	Lease               time.Duration // the duration of the last claim or renewal
}

// BlockedKey describes an ordering key that has messages waiting behind another message.
type BlockedKey struct {
	Name string
	// Head is the message that the key's other messages are waiting for. It is zero if the previous
	// head has finished and the next message has not yet replaced it.
	Head Ref
	// State is the head's state. It is StateDead if a dead message blocks the key.
	State State
	// ReadyTime is the head's ready time, or zero if the head is dead.
	ReadyTime time.Time
	// NextReadyTime is the ready time of the first waiting message. Unlike the head's, it has not been
	// advanced by a promotion.
	NextReadyTime time.Time
}

// Lag returns how long the next message had been due when the head became ready. It is zero if the head
// is dead or still delayed at now, and for a message that has only ever waited for this head, such as
// the next version of a running one.
func (k BlockedKey) Lag(now time.Time) time.Duration {
	if k.ReadyTime.After(now) {
		return 0
	}
	return max(0, k.ReadyTime.Sub(k.NextReadyTime))
}
