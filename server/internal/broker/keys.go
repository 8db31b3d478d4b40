package broker

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker/lease"
	"github.com/queuebox/queuebox/storage"
)

// noteKeys schedules the keys job for when the inserted message m is due, if m is a delayed member
// of a group. Only that job admits such a member, which makes it claimable.
func (b *Broker) noteKeys(m *storage.NewMessage, delay time.Duration) {
	if m.InGroup() && delay > 0 {
		b.Jobs.WakeKeys(delay)
	}
}

// noteRedelivery is like noteKeys, for a message that was retried or released and is still in the
// lease table. If another replica granted the claim, the message's group is unknown, so the job is
// scheduled in any case.
func (b *Broker) noteRedelivery(ref storage.Ref, delay time.Duration) {
	if delay <= 0 {
		return
	}
	if m, known := b.knownMembership(ref); m.InGroup || !known {
		b.Jobs.WakeKeys(delay)
	}
}

// knownMembership returns what the id of a claimed message or the lease table says about it.
func (b *Broker) knownMembership(ref storage.Ref) (m lease.Membership, known bool) {
	if caps := b.db.Capabilities(); caps.OddKeyed && !caps.Keyed(ref) {
		return m, true
	}
	return b.leases.Membership(ref)
}

// membership returns the group and the batch of a claimed message. It reads the message only if
// they are not known.
func (b *Broker) membership(ctx context.Context, ref storage.Ref) (lease.Membership, error) {
	if m, known := b.knownMembership(ref); known {
		return m, nil
	}

	call, cancel := b.db.Statement(ctx)
	defer cancel()
	m, err := b.db.GetMessage(call, ref, false)
	if errors.Is(err, storage.ErrMessageNotFound) {
		return lease.Membership{}, nil // the settlement fails too, and reports that
	}
	return lease.MembershipOf(&m), err
}

// inherit returns the validated follow-ups ms with the group and the batch of the completed message,
// except where they name others or opt out. It leaves ms unchanged.
func inherit(ms []storage.NewMessage, parent lease.Membership) []storage.NewMessage {
	if parent.Group == "" && parent.Batch.Key == "" {
		return ms
	}

	ms = slices.Clone(ms)
	for i := range ms {
		m := &ms[i]
		if parent.Group != "" && m.GroupKey == "" && !m.LeaveGroup {
			m.GroupKey = parent.Group
			m.GroupInherited = true
			m.WireBytes += int64(len(m.GroupKey))
		}

		// A callback that joined the batch for which it waits would never run. A debounced message stands
		// for the work of other producers too, which the batch must neither count nor cancel.
		acceptsBatch := m.Batch.Key == "" && !m.LeaveBatch && !m.ReplacePending
		if parent.Batch.Key != "" && acceptsBatch && !api.WaitsFor(m, parent.Batch) {
			m.Batch = parent.Batch
			m.BatchInherited = true
			m.WireBytes += int64(len(m.Batch.Queue) + len(m.Batch.Key))
		}
	}
	return ms
}

// omitDeletedBatches clears the batch of each claimed message whose home queue was deleted (F8). A
// follow-up in a client transaction inherits by name, and would join a batch in a new queue of that name.
func (b *Broker) omitDeletedBatches(ctx context.Context, ms []storage.Claimed) {
	var deleted map[int64]bool
	for i := range ms {
		m := &ms[i].Message
		home := m.Flow.Batch.QueueID
		if m.Flow.Batch.Key == "" || home == m.Ref.QueueID {
			continue
		}

		if deleted == nil {
			deleted = map[int64]bool{}
		}
		if _, checked := deleted[home]; !checked {
			deleted[home] = b.catalog.IsGone(ctx, m.Flow.Batch.Queue, home)
		}
		if deleted[home] {
			m.Flow.Batch = storage.BatchRef{}
		}
	}
}

// unknownBatch returns the index of the first callback in ms whose batch is unknown, or -1. Storage
// checks this too, but only after the missing queues have been created.
func (b *Broker) unknownBatch(ctx context.Context, ms []storage.NewMessage) (int, error) {
	known := map[storage.BatchRef]bool{}
	for i := range ms {
		known[ms[i].Batch] = true
	}

	for i := range ms {
		ref := awaitedBatch(&ms[i])
		if ref.Key == "" || known[ref] {
			continue
		}

		_, err := b.ReadBatch(ctx, ref)
		if errors.Is(err, storage.ErrBatchNotFound) {
			return i, nil
		}
		if err != nil {
			return -1, err
		}
		known[ref] = true
	}
	return -1, nil
}

func awaitedBatch(m *storage.NewMessage) storage.BatchRef {
	return storage.BatchRef{QueueID: m.QueueID, Queue: m.Queue, Key: m.AfterBatch}
}

// ReadBatch returns a batch, without authorization. The id of the home queue is 0 if that does not
// exist, in which case only members that await ingestion can make the batch known.
func (b *Broker) ReadBatch(ctx context.Context, ref storage.BatchRef) (storage.Batch, error) {
	call, cancel := b.db.Statement(ctx)
	defer cancel()
	batch, err := b.db.GetBatch(call, ref)
	if errors.Is(err, storage.ErrQueueNotFound) {
		err = storage.ErrBatchNotFound
	}
	return batch, err
}

// closedField returns the field in which m names the closed batch that has refused it.
func (b *Broker) closedField(ctx context.Context, m *storage.NewMessage) string {
	if m.Batch.Key == "" || m.BatchInherited {
		return "after_batch"
	}
	if m.AfterBatch != "" {
		if awaited, err := b.ReadBatch(ctx, awaitedBatch(m)); err == nil && awaited.Cancelled {
			return "after_batch"
		}
	}
	return "batch_key"
}
