package postgres

import (
	"context"
	"fmt"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// TryComplete implements core.ClaimDriver.
func (s claimDriver) TryComplete(ctx context.Context, it *storage.Settlement, mode core.LockMode) (out storage.SettleResult, err error) {
	ordered := core.Keyed(it.Ref) || len(orderingKeys(it.FollowUps)) > 0
	err = retryWithKeys(ctx, "settle", ordered, mode.KeyTimeout, func(wait storage.LockWait) (again bool, err error) {
		out, again, err = s.completeOnce(ctx, it, wait)
		return again, err
	})
	return out, err
}

type followUpsArgs struct {
	refArgs
	FollowUps []int64 // the queue id, position and create time of each follow-up
}

// completeOnce completes a message and enqueues its follow-up messages in one transaction (S10).
// The first round trip locks the ordering and idempotency keys, allocates positions and
// settles the message. If that succeeds, the second inserts the follow-ups and makes the next
// message of each ordering key claimable.
func (s *Store) completeOnce(ctx context.Context, it *storage.Settlement, wait storage.LockWait) (out storage.SettleResult, again bool, err error) {
	var (
		ordering = orderingKeys(it.FollowUps)
		first    = s.lockCompletion(it.Ref, ordering, wait)
		promotes = len(first) > 0
		reserved = s.reserve(it.FollowUps)
		plan     idempotencyPlan
		rows     []insertedRow
	)
	out.Items = make([]storage.Settled, 1)
	settled := &out.Items[0]

	if !promotes {
		first = setLockTimeout(wait)
	}
	first = append(first, reserved.steps(wait, promotes)...)
	first = append(first, settleStep(&s.sql.Settle, []storage.Settlement{*it}, &out))

	t, err := s.change(ctx, "settle", func(t *transaction) []step {
		return append(slices.Clip(first), after(func() []step {
			again = false
			if settled.Status != storage.ItemApplied {
				return rollback()
			}

			plan = planIdempotent(it.FollowUps, reserved, settled.SettleTime)
			again = plan.again
			if again || plan.Reused {
				return rollback()
			}

			steps := append(t.insertPlanned(it.FollowUps, &plan, reserved, ordering, &rows), s.recordFollowUps(it.Ref, plan.Items))
			if promotes {
				steps = append(steps, t.promote())
			}
			return slices.Concat(steps, s.advanceKeys(it.Ref), t.finishIf(promotes || changesCounts(it.FollowUps)))
		}))
	})
	if err != nil {
		return out, again, mapMissingQueue("settle", err)
	}
	if again || settled.Status != storage.ItemApplied {
		return out, again, nil
	}

	t.report(it.FollowUps, plan.Items)
	followUpQueues := core.AddFollowUps(settled, plan.Items)
	if settled.Status != storage.ItemApplied {
		return out, false, nil
	}

	if len(rows) != len(plan.New) {
		return out, false, fmt.Errorf("postgres: settle: inserted %d rows for %d follow-ups", len(rows), len(plan.New))
	}
	out.Ready = core.Union(t.ready, followUpQueues...)
	return out, false, nil
}

// recordFollowUps returns a step that stores the follow-ups of a completed message.
func (s *Store) recordFollowUps(ref storage.Ref, followUps []storage.Enqueued) step {
	values := make([]int64, 0, 3*len(followUps))
	for _, e := range followUps {
		values = append(values, e.Ref.QueueID, e.Ref.Position, e.Ref.Created)
	}
	return s.sql.CompleteFollowUps.exec(followUpsArgs{refArgs: newRefArgs(ref), FollowUps: values})
}

type lockCompletionArgs struct {
	refArgs
	keyNamesArgs
}

// lockCompletion returns the steps that lock the ordering keys of a message and its follow-ups.
func (s *Store) lockCompletion(ref storage.Ref, followUps namedKeys, wait storage.LockWait) []step {
	switch {
	case len(followUps) == 0 && !core.Keyed(ref):
		return nil
	case !core.Keyed(ref):
		return s.lockOrCreateKeys(followUps, wait)
	case len(followUps) == 0:
		return []step{lockRefs(&s.sql.LockKeys, []storage.Ref{ref}, wait)}
	}

	keys := followUps.args()
	return append(
		append(s.blockKeyDeletionOnRetry(wait), setLockTimeout(wait)...),
		s.sql.KeyCreate.exec(keys),
		s.sql.LockCompletion.exec(lockCompletionArgs{refArgs: newRefArgs(ref), keyNamesArgs: keys}),
	)
}

// fromFollowUps decodes a completed message's follow_ups column. The column is a flat array with
// three elements per follow-up message: queue id, position and create time.
func fromFollowUps(values []int64) []storage.Ref {
	var refs []storage.Ref
	for i := 0; i+2 < len(values); i += 3 {
		refs = append(refs, storage.Ref{QueueID: values[i], Position: values[i+1], Created: values[i+2]})
	}
	return refs
}
