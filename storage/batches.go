package storage

import (
	"context"
	"time"
)

// BatchRetention is how long the record of a batch outlasts its unfinished and dead messages.
const BatchRetention = 7 * 24 * time.Hour

// BatchRef identifies a batch. The zero value is no batch.
type BatchRef struct {
	// QueueID and Queue are the id and the name of the home queue.
	QueueID int64  `json:"queue_id"`
	Queue   string `json:"queue"`
	Key     string `json:"key"`
}

// BatchOutcome counts the finished members of a batch. Retention does not change it.
type BatchOutcome struct {
	Completed int64 `json:"completed"`
	Dead      int64 `json:"dead"`
	// Cancelled includes the members that were deleted or discarded while unfinished.
	Cancelled int64 `json:"cancelled"`
}

// Batch is the record of a batch.
type Batch struct {
	Unfinished int64
	Outcome    BatchOutcome
	// Callbacks counts the callbacks that wait.
	Callbacks int64
	// Released is set once a callback has been released.
	Released bool
	// Cancelled and Accepted are set by [Batches.DecideBatch].
	Cancelled, Accepted bool
	// Queues maps the id of each queue that has had a member or a callback to a position that none of
	// those precedes.
	Queues     map[int64]int64
	CreateTime time.Time
}

// Closed reports whether the batch refuses members that name it.
func (b *Batch) Closed() bool { return b.Released || b.Cancelled }

// BatchDecision is a decision about a batch. It is final.
type BatchDecision int

// BatchDecision values.
const (
	// BatchCancelled closes the batch, which then releases no callback. It cancels no message.
	BatchCancelled BatchDecision = iota + 1
	// BatchAccepted stops dead and cancelled members from holding callbacks.
	BatchAccepted
)

// DecideBatchResult is the result of [Batches.DecideBatch].
type DecideBatchResult struct {
	Batch Batch
	// Ready reports that a callback may have become claimable.
	Ready bool
	Now   time.Time
}

// Batches reads and marks the records of batches. The transaction that changes a member or a
// callback MUST change the record too.
//
// A batch whose members all await ingestion, or were refused, has no record yet but is known. Both
// methods return [ErrBatchNotFound] for any other batch without a record. In their results,
// Batch.Unfinished includes up to [DefaultCountLimit] such members. Once a batch is released, a row of
// the incoming table is a member only if it has inherited the batch.
type Batches interface {
	// GetBatch returns a batch. It MUST NOT write.
	GetBatch(ctx context.Context, ref BatchRef) (Batch, error)

	// DecideBatch records a decision, and releases the callbacks that it frees.
	DecideBatch(ctx context.Context, ref BatchRef, decision BatchDecision) (DecideBatchResult, error)
}
