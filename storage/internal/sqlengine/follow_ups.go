package sqlengine

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const qCompleteFollowUps statement = "complete_follow_ups"

// TryComplete implements core.ClaimDriver.
func (s claimDriver) TryComplete(ctx context.Context, it *storage.Settlement, mode core.LockMode) (out storage.SettleResult, err error) {
	if mode.KeyTimeout > 0 || (!core.Keyed(it.Ref) && len(core.OrderingKeys(it.FollowUps)) == 0) {
		return s.completeOnce(ctx, it, mode.KeyTimeout > 0)
	}

	err = core.RetryLocked(ctx, core.LockTimeout, func(time.Duration) (err error) {
		out, err = s.completeOnce(ctx, it, true)
		return err
	})
	return out, err
}

// completeOnce completes a message and enqueues its follow-ups in one transaction. It locks all
// ordering keys, then the idempotency keys, then the message. If noWait is set and another
// transaction has locked one of the idempotency keys, completeOnce fails instead of waiting.
func (s *Store) completeOnce(ctx context.Context, it *storage.Settlement, noWait bool) (out storage.SettleResult, err error) {
	var b *batch
	ready, err := s.change(ctx, "settle", TxShort, func(c *session) (txAction, error) {
		out = storage.SettleResult{Items: make([]storage.Settled, 1)}
		b = c.newBatch(it.FollowUps)
		b.noWait = noWait

		keys, err := c.lockAll(ctx, []storage.Ref{it.Ref}, core.OrderingKeys(it.FollowUps), waitLocked)
		if err != nil {
			return rollback, err
		}
		if err := b.plan(ctx); err != nil {
			return rollback, err
		}

		action, err := c.settle(ctx, []storage.Settlement{*it}, []int{0}, keys, &out)
		if err != nil {
			return rollback, err
		}
		if action == rollback {
			return rollback, nil
		}

		if b.Reused {
			err = b.checkQueues(ctx) // fails if a follow-up's queue has been deleted
		} else {
			err = b.insertFollowUps(ctx, keys)
		}
		out.Ready = core.AddFollowUps(&out.Items[0], b.Items)
		if err != nil {
			return rollback, err
		}
		if b.Reused {
			return rollback, nil
		}

		// Store the follow-ups' references, so that a retried completion can return them (S5).
		refs := arg("follow_ups", s.engine.Values.List(core.EncodeRefs(out.Items[0].FollowUps)))
		if err := c.execExpect(ctx, qCompleteFollowUps, 1, arg("queue_id", it.Ref.QueueID), arg("id", core.IDOf(it.Ref.Position)), refs); err != nil {
			return rollback, err
		}

		_, err = c.promote(ctx, keys)
		return commit, err
	})

	out.Ready = core.Union(out.Ready, ready...)
	if err == nil && b.refusal != 0 {
		out.Ready = core.AddFollowUps(&out.Items[0], b.Items)
	}
	return out, err
}

func (b *batch) insertFollowUps(ctx context.Context, keys lockedKeys) error {
	if err := b.insertNew(ctx, keys.byName); err != nil {
		return err
	}
	if err := b.cancelInherited(ctx); err != nil {
		return err
	}
	return b.replace(ctx, keys.byName)
}
