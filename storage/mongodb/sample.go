package mongodb

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// SampleQueue implements storage.Inspector.
func (s *Store) SampleQueue(ctx context.Context, p storage.SampleParams) (out storage.QueueSample, err error) {
	var messages []storage.SampledMessage
	q, err := s.readQueue(ctx, p.QueueID)
	if err == nil {
		messages, err = s.sample(ctx, q, p, &out)
	}
	if err := ignoreDeleted(err); err != nil {
		return storage.QueueSample{}, classify("sample queue", err)
	}
	// Read the clock last. Otherwise, a message enqueued during this call would have a ready time
	// after out.Now and would appear to be delayed.
	if out.Now, err = s.Now(ctx); err != nil {
		return storage.QueueSample{}, err
	}
	for _, m := range messages {
		core.AddSampled(&out, m)
	}
	return out, nil
}

func (s *Store) sample(ctx context.Context, q *queue, p storage.SampleParams, out *storage.QueueSample) (messages []storage.SampledMessage, err error) {
	pages := 0
	for _, e := range q.Spans {
		if e.Stage < stageDeferred || (e.Stage < stageLeased && p.Keys == 0) {
			continue
		}

		more := e.Count > int64(p.Rows)
		if e.Stage == stageReady {
			pages++
			if pages > core.SamplePages {
				out.MoreReady = true
				break
			}
			out.MoreReady = out.MoreReady || more
		}
		out.MoreLeased = out.MoreLeased || (more && e.Stage == stageLeased)

		page := e.query(q.Queue, time.Time{})
		page.limit = p.Rows
		err := each(ctx, s, page, func(m *message) bool {
			messages = append(messages, storage.SampledMessage{
				Ref: m.ref(), State: m.State, Priority: m.Priority, ReadyTime: m.ReadyTime,
				WorkerID: m.WorkerID, ClaimTime: m.ClaimTime, LeaseEnd: m.LeaseEnd, Lease: m.Lease,
			})
			return true
		})
		if err != nil {
			return nil, err
		}
	}

	if p.Keys == 0 || q.Spans.count(stageParked) == 0 {
		return messages, nil
	}
	if out.Callbacks, err = s.sampleCallbacks(ctx, q.Queue, p.Keys); err != nil {
		return nil, err
	}
	out.Keys, err = s.blockedKeys(ctx, q, p.Keys)
	out.MoreKeys = len(out.Keys) == p.Keys
	return messages, err
}

func (s *Store) sampleCallbacks(ctx context.Context, queue int64, limit int) ([]storage.SampledCallback, error) {
	waiting, err := find[message](ctx, s, inRoles(queue, doc("$gte", roleCallback, "$lt", roleDeadVersion), limit))
	if len(waiting) == 0 || err != nil {
		return nil, err
	}
	callbacks := core.Map(waiting, func(m *message) storage.SampledCallback {
		return storage.SampledCallback{Ref: m.ref(), Batch: m.Flow.AfterBatch}
	})
	found, err := findIDs[batchRecord](ctx, s, queue, core.Map(core.AwaitedBatches(callbacks), batchID), false)
	records := map[core.Key]*core.Batch{}
	for _, r := range found {
		records[core.Key{QueueID: queue, Name: r.ID.Key}] = &r.State
	}
	core.MarkHeld(callbacks, records)
	return callbacks, err
}

// blockedKeys returns up to limit ordering keys that have a parked message.
func (s *Store) blockedKeys(ctx context.Context, q *queue, limit int) ([]storage.BlockedKey, error) {
	first, err := s.firstInSlots(ctx, q.Queue, withPrefix(slotParked), limit)
	if err != nil {
		return nil, err
	}
	ids := core.Map(first, func(f firstInSlot) id[int64] { return messageID(storage.Ref{QueueID: q.Queue, Position: f.Position}) })
	next, err := findIDs[message](ctx, s, q.Queue, ids, false)
	if err != nil {
		return nil, err
	}
	keys, err := s.heads(ctx, q, core.Map(next, func(m *message) string { return m.OrderingKey }))
	for i := range keys {
		keys[i].NextReadyTime = next[i].ReadyTime
	}
	return keys, err
}
