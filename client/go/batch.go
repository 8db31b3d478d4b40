package queuebox

import (
	"cmp"
	"context"
	"slices"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// BatchOutcome counts the finished members of a batch. Cancelled includes the members that were
// deleted while unfinished.
type BatchOutcome struct{ Completed, Dead, Cancelled int64 }

// Batch is the progress of a set of messages, its members, for which callbacks wait. The members can
// be in any queue. The callbacks are in the batch's home queue. See [Queue.StartBatch].
type Batch struct {
	BatchOutcome

	// Queue is the name of the home queue, and Key is that of the batch.
	Queue, Key string
	// Unfinished counts the members that are pending or running, await ingestion or were refused.
	Unfinished int64
	// WaitingCallbacks counts the callbacks that have not been released.
	WaitingCallbacks int64
	// Released reports that a callback has been released.
	Released bool
	// CancelRequested reports that CancelBatch was called.
	CancelRequested bool
	// CreateTime is the database time at which the batch was created.
	CreateTime time.Time
}

// CancelledBatch is the result of [Client.CancelBatch].
type CancelledBatch struct {
	Batch

	// SkippedQueues lists the queues in which the caller lacks the producer role. Their members were
	// not cancelled.
	SkippedQueues []string
}

// GetBatch returns the progress of a batch whose home is queue. The error matches ErrBatchNotFound
// if there is no such batch.
func (c *Client) GetBatch(ctx context.Context, queue, key string) (Batch, error) {
	if v := checkBatch(queue, key); v != nil {
		return Batch{}, v.err("get batch")
	}
	resp, err := produce(ctx, c, "get batch", retryAlways, c.producer.GetBatch, &queueboxv1.GetBatchRequest{Queue: queue, BatchKey: key})
	return batchOf(resp.GetBatch()), err
}

// CancelBatch closes a batch, and cancels first its callbacks and then its unfinished members. A
// running member stays unfinished until its handler stops. A large batch takes several requests,
// each with its own timeout. After an error, call CancelBatch again.
func (c *Client) CancelBatch(ctx context.Context, queue, key string) (CancelledBatch, error) {
	if v := checkBatch(queue, key); v != nil {
		return CancelledBatch{}, v.err("cancel batch")
	}

	var skipped []string
	for token := ""; ; {
		req := &queueboxv1.CancelBatchRequest{Queue: queue, BatchKey: key, ResumeToken: token}
		resp, err := produce(ctx, c, "cancel batch", retryAlways, c.producer.CancelBatch, req)
		if err != nil {
			return CancelledBatch{}, err
		}

		skipped = append(skipped, resp.GetSkippedQueues()...)
		if !resp.GetMore() {
			slices.Sort(skipped)
			return CancelledBatch{Batch: batchOf(resp.GetBatch()), SkippedQueues: slices.Compact(skipped)}, nil
		}
		token = resp.GetResumeToken()
	}
}

// AcceptBatchFailures stops the dead and cancelled members of a batch from holding the callbacks that have
// RequireSuccess. The callbacks still wait for the unfinished members.
func (c *Client) AcceptBatchFailures(ctx context.Context, queue, key string) (Batch, error) {
	if v := checkBatch(queue, key); v != nil {
		return Batch{}, v.err("accept batch failures")
	}
	resp, err := produce(ctx, c, "accept batch failures", retryAlways, c.producer.AcceptBatchFailures, &queueboxv1.AcceptBatchFailuresRequest{Queue: queue, BatchKey: key})
	return batchOf(resp.GetBatch()), err
}

// GetBatch returns the progress of a batch whose home is q. See [Client.GetBatch].
func (q *Queue[T]) GetBatch(ctx context.Context, key string) (Batch, error) {
	return q.client.GetBatch(ctx, q.name, key)
}

// CancelBatch cancels a batch whose home is q. See [Client.CancelBatch].
func (q *Queue[T]) CancelBatch(ctx context.Context, key string) (CancelledBatch, error) {
	return q.client.CancelBatch(ctx, q.name, key)
}

// AcceptBatchFailures accepts the failures of a batch whose home is q. See [Client.AcceptBatchFailures].
func (q *Queue[T]) AcceptBatchFailures(ctx context.Context, key string) (Batch, error) {
	return q.client.AcceptBatchFailures(ctx, q.name, key)
}

func checkBatch(queue, key string) *violation {
	if key == "" {
		return invalid("batch_key", "is required")
	}
	return cmp.Or(checkQueue(queue), checkName("batch_key", key))
}

func batchOf(b *queueboxv1.Batch) Batch {
	return Batch{
		BatchOutcome:     BatchOutcome{b.GetCompletedCount(), b.GetDeadCount(), b.GetCancelledCount()},
		Queue:            b.GetQueue(),
		Key:              b.GetBatchKey(),
		Unfinished:       b.GetUnfinishedCount(),
		WaitingCallbacks: b.GetWaitingCallbackCount(),
		Released:         b.GetReleased(),
		CancelRequested:  b.GetCancelled(),
		CreateTime:       timeOf(b.GetCreateTime()),
	}
}
