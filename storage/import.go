package storage

import (
	"cmp"
	"time"
)

// ImportParams is the input to [Operator.Import].
type ImportParams struct {
	// Messages belong to one queue and have idempotency keys. None has Batch or AfterBatch.
	// Each is treated as [NewMessage.Copied].
	Messages []Imported
	// DryRun changes nothing. The items that would be inserted report [EnqueueInserted], with an
	// unspecified Ref.
	DryRun bool
}

// Imported is a message together with what happened to it in another queue. The fields have the
// same meaning as in [Message].
type Imported struct {
	NewMessage

	// State is StatePending or a final state.
	State          State
	Attempt        int32
	WorkerID       string
	ClaimTime      time.Time
	LastError      string
	ReasonCode     string
	DeadReason     DeadReason
	FailedAttempts []FailedAttempt
	Checkpoint     []byte
	Progress       string
	Result         []byte
	BlocksKey      bool
	// InheritedLimit is the attempt limit that the message had from its previous queue, if MaxAttempts
	// is 0. A pending message must have an attempt left under the limit that applies.
	InheritedLimit int32
	// LimitBase is the number of attempts that do not count toward the queue's limit. It is at most
	// Attempt, and 0 if MaxAttempts is set.
	LimitBase int32
}

// Limit returns the attempt limit that m last had; 0 means no limit.
func (m *Imported) Limit() int32 { return cmp.Or(m.MaxAttempts, m.InheritedLimit) }
