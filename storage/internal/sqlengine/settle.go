package sqlengine

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// claimDriver implements core.ClaimDriver without adding its methods to the API of Store.
type claimDriver struct{ *Store }

// batchKeyTimeout caps the time spent retrying settlements whose ordering keys are locked. It
// applies only if SettleParams.LockWait is set. It is long enough for most transactions to release
// their locks, but does not noticeably delay the rest of the batch.
const batchKeyTimeout = 40 * time.Millisecond

// Settle implements storage.Messages.
func (s *Store) Settle(ctx context.Context, p storage.SettleParams) (storage.SettleResult, error) {
	return s.claimWriter.Settle(ctx, p)
}

// WaitRow implements core.ClaimDriver.
func (s claimDriver) WaitRow(ctx context.Context, ref storage.Ref) error {
	return s.write(ctx, "wait for message", func(c *session) (txAction, error) {
		_, err := c.waitRow(ctx, ref)
		return rollback, err
	})
}

// TrySettle implements core.ClaimDriver. If mode.KeyTimeout is set, it first commits the items
// whose ordering keys it can lock. It retries the others briefly and reports ItemLocked for any
// whose key stays locked.
func (s claimDriver) TrySettle(ctx context.Context, items []storage.Settlement, mode core.LockMode) (storage.SettleResult, error) {
	if mode.KeyTimeout <= 0 || !core.Keyed(items[0].Ref) {
		return s.settleOnce(ctx, items, mode.WaitForRow, waitLocked)
	}

	out := storage.SettleResult{Items: make([]storage.Settled, len(items))}
	pending := make([]int, len(items))
	for i := range pending {
		pending[i] = i
	}

	err := s.withKeyTimeout(ctx, min(mode.KeyTimeout, batchKeyTimeout), func(policy lockPolicy) error {
		res, err := s.settleOnce(ctx, core.Map(pending, func(i int) storage.Settlement { return items[i] }), false, policy)
		if err != nil {
			return err
		}

		for k, i := range pending {
			out.Items[i] = res.Items[k]
		}
		out.Now = res.Now
		out.Ready = core.Union(out.Ready, res.Ready...)
		pending = slices.DeleteFunc(pending, func(i int) bool { return out.Items[i].Status != storage.ItemLocked })
		if len(pending) > 0 {
			return errKeyLocked
		}
		return nil
	})
	// If an earlier transaction committed some items, do not return the error of a later retry that
	// rolled back, because the caller would discard the committed results. The retried items keep
	// the status ItemLocked.
	someCommitted := len(pending) < len(items)
	if errors.Is(err, errKeyLocked) || (someCommitted && !errors.Is(err, storage.ErrOutcomeUnknown)) {
		err = nil
	}
	return out, err
}

// settleOnce settles items in one transaction. If policy is skipLocked, it reports ItemLocked for
// each item whose ordering key is locked by another transaction.
func (s *Store) settleOnce(ctx context.Context, items []storage.Settlement, waitForRow bool, policy lockPolicy) (out storage.SettleResult, err error) {
	ready, err := s.change(ctx, "settle", TxShort, func(c *session) (_ txAction, err error) {
		out = storage.SettleResult{Items: make([]storage.Settled, len(items))}
		var keys lockedKeys
		if core.Keyed(items[0].Ref) {
			keys, err = c.lockKeys(ctx, core.Map(items, func(it storage.Settlement) storage.Ref { return it.Ref }), policy)
		} else if waitForRow {
			_, err = c.waitRow(ctx, items[0].Ref)
		}
		if err != nil {
			return rollback, err
		}

		free := make([]int, 0, len(items))
		for i := range items {
			if keys.skipped[core.IDOf(items[i].Ref.Position)] {
				out.Items[i].Status = storage.ItemLocked
			} else {
				free = append(free, i)
			}
		}
		if len(free) == 0 {
			out.Now, err = c.now(ctx)
			return rollback, err
		}

		action, err := c.settle(ctx, items, free, keys, &out)
		if err != nil {
			return rollback, err
		}
		if action == rollback {
			return rollback, nil
		}

		_, err = c.promote(ctx, keys)
		return commit, err
	})

	out.Ready = ready
	return out, err
}
