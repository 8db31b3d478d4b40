package mongodb

import (
	"context"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// Import implements storage.Operator.
func (s *Store) Import(ctx context.Context, p storage.ImportParams) (res storage.EnqueueResult, err error) {
	messages := core.ToInsert(p.Messages)
	err = s.transact(ctx, "import", queuesOf(messages), func(t *tx) error {
		plan, refused, err := t.enqueue(messages)
		res = storage.EnqueueResult{Items: plan.Items, Now: t.now}
		if err != nil {
			return err
		}
		if refused || p.DryRun {
			return errRollback
		}
		q := t.queues[messages[0].QueueID]
		for _, i := range plan.New {
			t.messages[messageID(plan.Items[i].Ref)].restore(q, &p.Messages[i])
		}
		blockers := core.Blockers(p.Messages, plan.New)
		return t.blockKeys(q, core.Map(blockers, func(i int) *message { return t.messages[messageID(plan.Items[i].Ref)] }))
	})
	if err != nil {
		return storage.EnqueueResult{}, err
	}
	return res, nil
}

// restore gives a new message the past and the state of an imported one.
func (m *message) restore(q *queue, from *storage.Imported) {
	m.Attempt = from.Attempt
	m.MaxAttempts = from.Limit()
	m.LimitBase = from.LimitBase
	m.WorkerID = from.WorkerID
	m.ClaimTime = from.ClaimTime
	m.LastError = from.LastError
	m.ReasonCode = from.ReasonCode
	m.FailedAttempts = from.FailedAttempts
	m.Checkpoint = from.Checkpoint
	m.Progress = from.Progress
	m.Result = from.Result
	if from.State != storage.StatePending {
		m.finish(q, from.State, from.DeadReason, q.Now)
	}
}

// blockKeys makes each dead message block its ordering key, unless another message already does.
func (t *tx) blockKeys(q *queue, dead []*message) error {
	if len(dead) == 0 || !q.blocksOnDead() {
		return nil
	}
	wanted := core.Map(dead, func(m *message) string { return slotBlocker + m.OrderingKey })
	found, err := t.store.firstInSlots(t.ctx, q.Queue, doc("$in", wanted), len(wanted))
	if err != nil {
		return err
	}
	taken := map[string]bool{}
	for _, f := range found {
		taken[f.Slot] = true
	}
	for i, m := range dead {
		if !taken[wanted[i]] {
			m.Slot = wanted[i]
		}
	}
	return nil
}
