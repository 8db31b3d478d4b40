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
	return slices.DeleteFunc(dg.diagnoseAll(queues, &s, dg.currentFaults(&s)), func(q DiagnosedQueue) bool { return !dg.access.Permits(&c, q.Name) }), nil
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

// QueueStatus returns a queue's counts, findings and workers from one sample of its messages. It
// reads fewer messages than [Diagnoser.ExplainQueue], and reuses counts that are expensive. If the
// queue does not exist, the result has ID 0 and lists the workers that are waiting for the queue.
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
		err = dg.examine(ctx, &s, view)
	}
	s.Workers = s.Workers[:min(len(s.Workers), maxListedWorkers)]
	return s, err
}

// examine fills in the status of an existing queue.
func (dg *Diagnoser) examine(ctx context.Context, s *QueueStatus, view presence.View) (err error) {
	if s.Stats, err = dg.catalog.Counts.Recount(ctx, *s.Queue.Queue); err != nil {
		return err
	}
	sample, err := dg.sampleFront(ctx, s.ID, &s.Stats)
	if err != nil {
		return err
	}
	d, err := dg.diagnose(ctx, *s.Queue.Queue, &sample)
	if err != nil {
		return err
	}
	d.warnings = view.Warnings
	s.QueueExplanation = d.explain() // sorts d.Leased
	s.Workers = mergeWorkers(s.Name, view.Queues[s.Name], d.Leased, d.Now)
	s.Leased = d.Leased
	s.BlockedKeys = d.Keys
	s.Groups = d.groups
	if recent, err := dg.recentHistory.Get(ctx, struct{}{}); err == nil { // the status is useful without it
		s.Recent = recent.Queue(s.ID, s.Stats.Live())
	}
	return nil
}

// sampleFront reads a queue's leased messages and its oldest ready message, for Diagnoser.diagnose.
// These messages normally come first in claim order, so sampleFront reads only the front of the
// queue. If that sample may have missed a leased message, it reads a larger one. st holds the
// queue's latest message counts.
func (dg *Diagnoser) sampleFront(ctx context.Context, id int64, st *storage.QueueStats) (storage.QueueSample, error) {
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	rows := frontRows(st)
	s, err := dg.db.SampleQueue(call, storage.SampleParams{QueueID: id, Rows: rows, Keys: sampleKeys})
	if err == nil && rows < sampleRows && (s.MoreLeased || s.MoreReady && int64(len(s.Leased)) < st.Leased) {
		s, err = dg.sample(ctx, id, sampleKeys)
	}
	if ready := st.Ready + st.LeaseExpired; s.MoreReady && s.Ready > 0 && ready > s.Ready {
		s.Ready = ready
		s.MoreReady = false
	}
	return s, err
}

// frontRows returns how many messages to read from the front of a queue to find its leased
// messages, at most sampleRows. It adds a margin to the number of leases in st, because workers may
// have claimed more messages since st was computed.
func frontRows(st *storage.QueueStats) int {
	return int(min(2*(st.Leased+st.LeaseExpired)+100, sampleRows))
}
