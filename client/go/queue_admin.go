package queuebox

import (
	"context"
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// QueueStats is the result of [Queue.Stats]. Cancelled messages are not counted.
type QueueStats struct {
	// Ready messages wait only for a worker.
	Ready int64
	// Scheduled messages wait for the time of their first attempt.
	Scheduled int64
	// Retrying messages wait for the time of another attempt.
	Retrying int64
	// Blocked messages wait for their ordering key, their batch or a slot in their group.
	Blocked int64
	// Incoming messages come from client transactions and await ingestion. Counting stops at 10,000.
	Incoming int64
	// Running messages have an active lease.
	Running int64
	// LeaseExpired messages have not been claimed again since their lease expired.
	LeaseExpired int64
	// Completed and Dead count the messages that the queue still retains.
	Completed, Dead int64
	// OldestDueAge is the age of the backlog: the longest time that a due message has waited.
	OldestDueAge time.Duration
	// Paused reports that the queue delivers no messages.
	Paused bool
	// Estimated reports that some counts are estimates, which takes at least 10,000 messages.
	Estimated bool
}

// Stats returns the queue's message counts, which can be half a second old. It needs the observer
// role. The error matches ErrQueueNotFound if the queue does not exist yet, and ErrInvalidArgument
// if q is a task.
func (q *Queue[T]) Stats(ctx context.Context) (QueueStats, error) {
	if v := q.checkWholeQueue(); v != nil {
		return QueueStats{}, v.err("stats")
	}

	resp, err := produce(ctx, q.client, "stats", retryAlways, q.client.admin.GetQueueStats,
		&queueboxv1.GetQueueStatsRequest{Queue: q.name})
	if err != nil {
		return QueueStats{}, err
	}

	return QueueStats{
		Ready:        resp.GetReadyCount(),
		Scheduled:    resp.GetScheduledCount(),
		Retrying:     resp.GetRetryingCount(),
		Blocked:      resp.GetBlockedCount(),
		Incoming:     resp.GetIncomingCount(),
		Running:      resp.GetLeasedCount(),
		LeaseExpired: resp.GetLeaseExpiredCount(),
		Completed:    resp.GetCompletedCount(),
		Dead:         resp.GetDeadCount(),
		OldestDueAge: time.Duration(resp.GetOldestDueAgeMs()) * time.Millisecond,
		Paused:       resp.GetPaused(),
		Estimated:    len(resp.GetEstimatedStatuses()) > 0,
	}, nil
}

// Pause stops deliveries to all workers until [Queue.Resume]. Running handlers, enqueues and
// schedules continue. It needs the operator role, and fails as [Queue.Stats] does.
func (q *Queue[T]) Pause(ctx context.Context) error {
	if v := q.checkWholeQueue(); v != nil {
		return v.err("pause")
	}
	_, err := produce(ctx, q.client, "pause", retryAlways, q.client.admin.PauseQueue,
		&queueboxv1.PauseQueueRequest{Queue: q.name})
	return err
}

// Resume ends a pause, if there is one. It needs the operator role, and fails as [Queue.Stats] does.
func (q *Queue[T]) Resume(ctx context.Context) error {
	if v := q.checkWholeQueue(); v != nil {
		return v.err("resume")
	}
	_, err := produce(ctx, q.client, "resume", retryAlways, q.client.admin.ResumeQueue,
		&queueboxv1.ResumeQueueRequest{Queue: q.name})
	return err
}

// checkWholeQueue refuses a task, whose caller would not expect a call to cover the other tasks.
func (q *Queue[T]) checkWholeQueue() *violation {
	if q.isTask {
		return invalid("task", "cannot be counted, paused or resumed separately; use its queue")
	}
	return checkQueue(q.name)
}
