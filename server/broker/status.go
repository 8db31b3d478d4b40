package broker

import (
	"context"
	"maps"
	"slices"

	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/storage"
)

// CountedQueue is a queue and its latest message counts.
type CountedQueue = counts.Queue

// CountedQueues returns every queue that the caller may observe, in no particular order. The counts
// are those of the Prometheus gauges. With 10,000 queues, refreshing them all takes minutes.
func (in *Inspector) CountedQueues(ctx context.Context, c Caller) (_ []DiagnosedQueue, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.beginUnscoped(ctx, &c, actListQueues); err != nil {
		return nil, err
	}
	queues, err := in.counts.Poll(ctx)
	if err != nil {
		return nil, err
	}
	s := in.recentShared(ctx)
	return slices.DeleteFunc(in.diagnoseAll(queues, &s, in.currentFaults(&s)), func(q DiagnosedQueue) bool { return !in.permits(&c, q.Name) }), nil
}

// QueuesInUse returns the names of the queues that the caller may observe and to which a worker has
// recently sent a request. They need not exist. Like [Inspector.ListWorkers], it may wait for the
// other replicas.
func (in *Inspector) QueuesInUse(ctx context.Context, c Caller) (_ []string, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.beginUnscoped(ctx, &c, actListWorkers); err != nil {
		return nil, err
	}
	view, err := in.workerView(ctx, "")
	return slices.DeleteFunc(slices.Collect(maps.Keys(view.Queues)), func(name string) bool { return !in.permits(&c, name) }), err
}

// QueueStatus is the result of [Inspector.QueueStatus].
type QueueStatus struct {
	CountedQueue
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
	Recent History
}

// QueueStatus returns a queue's counts, findings and workers from one sample of its messages. It
// reads fewer messages than [Inspector.ExplainQueue], and reuses counts that are expensive. If the
// queue does not exist, the result has ID 0 and lists the workers that are waiting for the queue.
func (in *Inspector) QueueStatus(ctx context.Context, c Caller, queue string) (s QueueStatus, err error) {
	defer wrapError(ctx, &err)
	if ctx, err = in.begin(ctx, &c, actExplainQueue); err != nil {
		return s, err
	}
	q, err := in.resolver(c).get(ctx, queue)
	if err != nil && AsError(err).Reason != ReasonQueueNotFound {
		return s, err
	}
	view, err := in.workerView(ctx, queue)
	if err != nil {
		return s, err
	}
	if s.Queue, q.Name = &q, queue; q.ID == 0 {
		err = in.clock.fill(ctx, &s.Now)
		s.Workers = mergeWorkers(queue, view.Queues[queue], nil, s.Now)
	} else {
		err = in.examine(ctx, &s, view)
	}
	s.Workers = s.Workers[:min(len(s.Workers), maxListedWorkers)]
	return s, err
}

// examine fills in the status of an existing queue.
func (in *Inspector) examine(ctx context.Context, s *QueueStatus, view presence.View) (err error) {
	if s.Stats, err = in.counts.Recount(ctx, *s.Queue); err != nil {
		return err
	}
	sample, err := in.sampleFront(ctx, s.ID, &s.Stats)
	if err != nil {
		return err
	}
	d, err := in.diagnose(ctx, *s.Queue, &sample)
	if err != nil {
		return err
	}
	d.warnings = view.Warnings
	s.QueueExplanation = d.explain() // sorts d.Leased
	s.Workers, s.Leased, s.BlockedKeys = mergeWorkers(s.Name, view.Queues[s.Name], d.Leased, d.Now), d.Leased, d.Keys
	s.Groups = d.groups
	if recent, err := in.recentHistory.get(ctx, struct{}{}); err == nil { // the status is useful without it
		s.Recent = recent.Queue(s.ID, s.Stats.Live())
	}
	return nil
}

// sampleFront reads a queue's leased messages and its oldest ready message, for Inspector.diagnose.
// These messages normally come first in claim order, so sampleFront reads only the front of the
// queue. If that sample may have missed a leased message, it reads a larger one. st holds the
// queue's latest message counts.
func (in *Inspector) sampleFront(ctx context.Context, id int64, st *storage.QueueStats) (storage.QueueSample, error) {
	call, cancel := in.statement(ctx)
	defer cancel()
	rows := frontRows(st)
	s, err := in.store.SampleQueue(call, storage.SampleParams{QueueID: id, Rows: rows, Keys: sampleKeys})
	if err == nil && rows < sampleRows && (s.MoreLeased || s.MoreReady && int64(len(s.Leased)) < st.Leased) {
		s, err = in.sample(ctx, id, sampleKeys)
	}
	if ready := st.Ready + st.LeaseExpired; s.MoreReady && s.Ready > 0 && ready > s.Ready {
		s.Ready, s.MoreReady = ready, false
	}
	return s, err
}

// frontRows returns how many messages to read from the front of a queue to find its leased
// messages, at most sampleRows. It adds a margin to the number of leases in st, because workers may
// have claimed more messages since st was computed.
func frontRows(st *storage.QueueStats) int {
	return int(min(2*(st.Leased+st.LeaseExpired)+100, sampleRows))
}
