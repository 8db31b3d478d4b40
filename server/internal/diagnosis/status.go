package diagnosis

import (
	"context"
	"maps"
	"slices"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// CountedQueues returns every queue that the caller may observe, in no particular order. The counts
// are those of the Prometheus gauges. With 10,000 queues, refreshing them all takes minutes.
func (dg *Diagnoser) CountedQueues(ctx context.Context, c access.Caller) (_ []DiagnosedQueue, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = dg.access.BeginUnscoped(ctx, &c, access.ActListQueues); err != nil {
		return nil, err
	}
	queues, err := dg.catalog.Counts.Poll(ctx)
	if err != nil {
		return nil, err
	}
	s := dg.recentShared(ctx)
	return slices.DeleteFunc(dg.withProblems(queues, &s, dg.currentFaults(&s)), func(q DiagnosedQueue) bool { return !dg.access.Permits(&c, q.Name) }), nil
}

// QueuesInUse returns the names of the queues that the caller may observe and to which a worker has
// recently sent a request. They need not exist. Like [Diagnoser.ListWorkers], it may wait for the
// other replicas.
func (dg *Diagnoser) QueuesInUse(ctx context.Context, c access.Caller) (_ []string, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = dg.access.BeginUnscoped(ctx, &c, access.ActListWorkers); err != nil {
		return nil, err
	}
	view, err := dg.workerView(ctx, "")
	return slices.DeleteFunc(slices.Collect(maps.Keys(view.Queues)), func(name string) bool { return !dg.access.Permits(&c, name) }), err
}

// QueueStatus is the result of [Diagnoser.QueueStatus].
type QueueStatus struct {
	counts.Queue
	QueueExplanation

	// Workers has at most 1,000 elements.
	Workers []WorkerInfo
	// Leased is a sample of the leased messages, longest-running first.
	Leased []storage.SampledMessage
	// BlockedKeys is a sample of the ordering keys in which one message waits for another.
	BlockedKeys []storage.BlockedKey
	// Groups lists the largest groups, largest first.
	Groups []Group
	// Recent covers the last 15 minutes. It has no points if it could not be read.
	Recent history.Series
}

// QueueStatus returns a queue's counts, findings and workers from one sample of its messages. The
// findings are those of [Diagnoser.ExplainQueue]. If the queue does not exist, the result has ID 0
// and lists the workers that are waiting for the queue.
func (dg *Diagnoser) QueueStatus(ctx context.Context, c access.Caller, queue string) (s QueueStatus, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = dg.access.Begin(ctx, &c, access.ActExplainQueue); err != nil {
		return s, err
	}
	q, err := dg.catalog.For(c).Get(ctx, queue)
	if err != nil && api.AsError(err).Reason != api.ReasonQueueNotFound {
		return s, err
	}
	view, err := dg.workerView(ctx, queue)
	if err != nil {
		return s, err
	}
	s.Queue.Queue = &q
	q.Name = queue
	if q.ID == 0 {
		err = dg.db.Clock.Fill(ctx, &s.Now)
		s.Workers = mergeWorkers(queue, view.Queues[queue], nil, s.Now)
	} else {
		err = dg.fillStatus(ctx, &s, view)
	}
	s.Workers = s.Workers[:min(len(s.Workers), maxListedWorkers)]
	return s, err
}

// fillStatus fills in the status of an existing queue.
func (dg *Diagnoser) fillStatus(ctx context.Context, s *QueueStatus, view presence.View) (err error) {
	if s.Stats, err = dg.catalog.Counts.Recount(ctx, *s.Queue.Queue); err != nil {
		return err
	}
	d, err := dg.diagnose(ctx, *s.Queue.Queue, false)
	if err != nil {
		return err
	}
	s.QueueExplanation = d.explanation()
	s.Warnings = slices.Concat(view.Warnings, s.Warnings)
	s.Workers = mergeWorkers(s.Name, view.Queues[s.Name], d.Leased, d.Now)
	s.Leased = d.Leased
	s.BlockedKeys = d.Keys
	if d.history != nil {
		s.Recent = d.history.Queue(s.ID, s.Stats.Live())
	}
	s.Groups = d.groups
	if d.groups == nil && s.Stats.Live() > 0 {
		s.Groups, err = dg.largestGroups(ctx, &d.queue, true)
	}
	return err
}
