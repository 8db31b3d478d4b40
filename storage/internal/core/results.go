package core

import (
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Later returns the later of two times.
func Later(a, b time.Time) time.Time {
	if b.After(a) {
		return b
	}
	return a
}

// Earlier returns the earlier of two times, ignoring a zero time.
func Earlier(a, b time.Time) time.Time {
	if a.IsZero() || (!b.IsZero() && b.Before(a)) {
		return b
	}
	return a
}

// AddReady records that each queue has a message ready at the given time. The list keeps one
// entry per queue, with the earliest time.
func AddReady(list []storage.QueueReady, at time.Time, queueIDs ...int64) []storage.QueueReady {
	for _, id := range queueIDs {
		i := slices.IndexFunc(list, func(r storage.QueueReady) bool { return r.QueueID == id })
		if i < 0 {
			list = append(list, storage.QueueReady{QueueID: id, ReadyTime: at})
		} else if at.Before(list[i].ReadyTime) {
			list[i].ReadyTime = at
		}
	}
	return list
}

// MergeReady calls [AddReady] for each entry of more.
func MergeReady(list, more []storage.QueueReady) []storage.QueueReady {
	for _, r := range more {
		list = AddReady(list, r.ReadyTime, r.QueueID)
	}
	return list
}

// AddIngested adds the result of one committed Ingest transaction to sum.
func AddIngested(sum *storage.IngestResult, res storage.IngestResult) {
	sum.Inserted += res.Inserted
	sum.Duplicates += res.Duplicates
	sum.Reused += res.Reused
	sum.Refused += res.Refused
	sum.InsertedQueues = append(sum.InsertedQueues, res.InsertedQueues...)
	sum.DuplicateQueues = append(sum.DuplicateQueues, res.DuplicateQueues...)
	sum.ReusedQueues = append(sum.ReusedQueues, res.ReusedQueues...)
	sum.ReplacedQueues = append(sum.ReplacedQueues, res.ReplacedQueues...)
	sum.Ready = MergeReady(sum.Ready, res.Ready)
	sum.Now = Later(sum.Now, res.Now)
}

// AddReplaced appends queueID to list once for each of n replaced messages.
func AddReplaced(list []int64, queueID int64, n int) []int64 {
	for range n {
		list = append(list, queueID)
	}
	return list
}

// AddSwept appends messages to sum.Swept and updates the counts in sum.
func AddSwept(sum *storage.SweepResult, swept []storage.SweptMessage) {
	sum.Swept = append(sum.Swept, swept...)
	for _, m := range swept {
		switch {
		case m.Requeued:
		case m.DeadReason == storage.DeadReasonNone:
			sum.Cancelled++
		case m.DeadReason == storage.DeadReasonExpired:
			sum.Expired++
		default:
			sum.Dead++
		}
	}
}

// SamplePages is the maximum number of pages of ready or leased messages that SampleQueue reads.
const SamplePages = 8

// AddSampled records m in out. It appends a leased message to Leased, counts a ready message in
// Ready, and keeps the earliest delayed message in NextDelayed. A message whose lease has expired
// counts as ready. A message in StateSettling is ignored.
func AddSampled(out *storage.QueueSample, m storage.SampledMessage) {
	switch {
	case m.State == storage.StateSettling:
	case m.State == storage.StateProcessing && m.LeaseEnd.After(out.Now):
		out.Leased = append(out.Leased, m)
	case m.ReadyTime.After(out.Now):
		if next := out.NextDelayed.ReadyTime; next.IsZero() || m.ReadyTime.Before(next) {
			out.NextDelayed = m
		}
	default:
		if m.State == storage.StateProcessing {
			m.ReadyTime = m.LeaseEnd
		}
		out.Ready++
		if out.Ready == 1 || m.ReadyTime.Before(out.OldestReady.ReadyTime) {
			out.OldestReady = m
		}
	}
}

// OldestBehind returns [storage.QueueStats.OldestBehind] for the keys at the database time now.
func OldestBehind(keys []storage.BlockedKey, now time.Time) (oldest time.Time) {
	for _, k := range keys {
		if k.Lag(now) > 0 {
			oldest = Earlier(oldest, k.NextReadyTime)
		}
	}
	return oldest
}
