package diagnosis

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/storage"
)

const (
	// remoteWorkersTTL is how long this replica caches the other replicas' worker lists after
	// reading them from the database.
	remoteWorkersTTL = 500 * time.Millisecond
	// maxListedWorkers limits the workers that ListWorkers returns for one queue.
	maxListedWorkers = 1000
	// A page of ListWorkers ends when it covers workerPageQueues queues, has taken workerPageTime,
	// or has at least maxListedWorkers workers. A queue is never split across pages.
	workerPageQueues, workerPageTime = 100, 2 * time.Second
	// Store.SampleQueue reads at most sampleRows messages per query, and at most sampleKeys
	// ordering keys; see storage.SampleParams.
	sampleRows, sampleKeys = 5000, 5000
)

// WorkerInfo describes the clients that use one queue with the same worker id and principal.
type WorkerInfo struct {
	// Peer and Replica describe the worker's latest request. Peer, Replica and Principal are empty
	// if the worker holds leases but no replica has seen a recent request from it.
	access.Peer

	Queue, ID, Principal, Replica string
	// Connected reports that the worker has a claim in progress.
	Connected bool
	// FreeSlots is the number of messages that the worker has requested and not yet received.
	FreeSlots int64
	// Held is the number of live leases with the worker's id.
	Held int64
	// LastSeen is the database time at which the worker last claimed, renewed or was connected.
	LastSeen time.Time
}

// WorkerList is a page of workers, sorted by queue and id. It has at most 1,000 workers per queue.
type WorkerList struct {
	Workers []WorkerInfo
	// NextToken is the token for the next page, or "" if this page is the last. More pages may
	// follow even if Workers is empty.
	NextToken string
	// Warnings lists human-readable reasons why workers may be missing.
	Warnings []string
	Now      time.Time
}

// ListWorkers returns the workers that are connected to any replica, hold a lease or have sent a
// claim request in the last 30 seconds. The queue need not exist. If queue is empty, ListWorkers
// covers every queue that the caller may observe.
//
// Replicas write their worker lists to the database only on request. Unless the lists were
// requested recently, ListWorkers requests them and waits about 2 seconds.
func (dg *Diagnoser) ListWorkers(ctx context.Context, c access.Caller, queue, pageToken string) (out WorkerList, err error) {
	defer api.WrapError(ctx, &err)
	begin := dg.access.Begin
	if queue == "" {
		begin = dg.access.BeginUnscoped
	}
	if ctx, err = begin(ctx, &c, access.ActListWorkers); err != nil {
		return out, err
	}

	var v api.Validator
	after := v.QueuePageToken(pageToken)
	if queue != "" {
		v.Queue("queue", queue)
		if pageToken != "" {
			v.Invalid("page_token", "must be empty when queue is set")
		}
	}
	if err := v.Err(); err != nil {
		return out, err
	}

	queues := make([]storage.Queue, 1)
	if queue != "" {
		queues[0], _, err = dg.catalog.For(c).Refresh(ctx, queue)
		queues[0].Name = queue
	} else {
		queues, err = dg.catalog.For(c).List(ctx, after, workerPageQueues+1)
	}
	if err != nil {
		return out, err
	}

	view, err := dg.workerView(ctx, queue)
	if err != nil {
		return out, err
	}
	if err := dg.db.Clock.Fill(ctx, &out.Now); err != nil {
		return out, err
	}
	out.Warnings = view.Warnings

	// Workers may be waiting for a queue that does not exist. Such a queue has id 0.
	ids := map[string]int64{}
	for name := range view.Queues {
		if name > after && dg.access.Permits(&c, name) {
			ids[name] = 0
		}
	}
	for _, q := range queues {
		ids[q.Name] = q.ID
	}
	names := slices.Sorted(maps.Keys(ids))

	began := dg.now()
	for i, name := range names {
		if i == workerPageQueues || len(out.Workers) >= maxListedWorkers || (i > 0 && dg.now().Sub(began) > workerPageTime) {
			out.NextToken = api.QueuePageToken(names[i-1])
			break
		}

		var s storage.QueueSample
		if ids[name] != 0 {
			if s, err = dg.sample(ctx, ids[name], 0); err != nil {
				return WorkerList{}, err
			}
		}
		if s.MoreLeased {
			out.Warnings = append(out.Warnings, missedLeasesWarning(name))
		}

		workers := mergeWorkers(name, view.Queues[name], s.Leased, out.Now)
		if len(workers) > maxListedWorkers {
			out.Warnings = append(out.Warnings, fmt.Sprintf("queue %q has %d workers; only the first %d are listed", name, len(workers), maxListedWorkers))
			workers = workers[:maxListedWorkers]
		}
		out.Workers = append(out.Workers, workers...)
	}
	return out, nil
}

func missedLeasesWarning(queue string) string {
	return fmt.Sprintf("queue %q is too large for the server to read all of its leases; the results may be incomplete", queue)
}

// workerView returns the recent activity of a queue's workers on all replicas. If queue is "", it
// covers all queues.
func (dg *Diagnoser) workerView(ctx context.Context, queue string) (presence.View, error) {
	remote, err := dg.remoteWorkers.Get(ctx, struct{}{})
	return dg.broker.Workers.WithLocal(remote, queue), err
}

// collectWorkers reads the other replicas' worker lists from the database. It is the load function
// of Diagnoser.remoteWorkers.
func (dg *Diagnoser) collectWorkers(ctx context.Context, _ struct{}) (presence.View, error) {
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	return dg.broker.Workers.Collect(call)
}

func (dg *Diagnoser) sample(ctx context.Context, queueID int64, keys int) (storage.QueueSample, error) {
	call, cancel := dg.db.Statement(ctx)
	defer cancel()
	return dg.db.SampleQueue(call, storage.SampleParams{QueueID: queueID, Rows: sampleRows, Keys: keys})
}

// mergeWorkers combines the recent worker activity that replicas reported with the leases in the
// database. It returns one element per pair of worker id and principal, sorted by id and then by
// principal.
func mergeWorkers(queue string, activity []presence.Activity, leased []storage.SampledMessage, now time.Time) []WorkerInfo {
	holders, holderOf := map[string]WorkerInfo{}, map[int64]string{}
	for i := range leased {
		m := &leased[i]
		w := holders[m.WorkerID]
		w.Queue = queue
		w.ID = m.WorkerID
		w.Held++
		w.LastSeen = api.Later(w.LastSeen, lastRenewal(m))
		holders[m.WorkerID] = w
		holderOf[m.Ref.Position] = m.WorkerID
	}

	// Sort the activity from oldest to newest. The loop below overwrites a worker's replica and
	// address with each entry, so the newest values remain.
	slices.SortFunc(activity, func(a, b presence.Activity) int { return cmp.Compare(b.Idle, a.Idle) })
	active := map[[2]string]WorkerInfo{}
	for _, a := range activity {
		if a.Renewal {
			var held bool
			if a.WorkerID, held = holderOf[a.Position]; !held {
				continue
			}
		}
		key, holder := [2]string{a.WorkerID, a.Principal}, holders[a.WorkerID]
		active[key] = WorkerInfo{
			Queue: queue, ID: a.WorkerID, Principal: a.Principal, Replica: a.Replica, Peer: access.Peer{Address: a.Address, UserAgent: a.UserAgent},
			Connected: a.Connected || active[key].Connected, FreeSlots: a.FreeSlots + active[key].FreeSlots,
			Held: holder.Held, LastSeen: api.Later(holder.LastSeen, now.Add(-a.Idle)),
		}
	}

	for _, w := range active {
		delete(holders, w.ID)
	}
	all := slices.AppendSeq(slices.Collect(maps.Values(active)), maps.Values(holders))
	slices.SortFunc(all, func(a, b WorkerInfo) int {
		return cmp.Or(cmp.Compare(a.ID, b.ID), cmp.Compare(a.Principal, b.Principal))
	})
	return all
}

// lastRenewal returns when a leased message was last claimed or renewed. It subtracts the lease
// duration from the lease's end, so the result is earlier than the true time if the queue's maximum
// attempt duration cut the lease short.
func lastRenewal(m *storage.SampledMessage) time.Time {
	return api.Later(m.ClaimTime, m.LeaseEnd.Add(-m.Lease))
}
