package core

import (
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

// result is the common shape of storage.SettleResult and storage.RenewResult.
type result[R any] struct {
	Items []R
	Ready []int64
	Now   time.Time
}

// operation lets the resolve function handle both settlements and renewals. I is the type of a
// request item and R is the type of its result.
type operation[I, R any] interface {
	try(ctx context.Context, d ClaimDriver, items []I, mode LockMode) (result[R], error)
	claim(item *I) storage.HeldClaim
	locksKeys(item *I) bool
	rejected(item *I, f *Facts) R
	status(r *R) *storage.ItemStatus
}

// call tracks the items of one Settle or Renew. Its methods take and return indexes into items.
type call[I, R any] struct {
	writer  *ClaimWriter
	op      operation[I, R]
	items   []I
	timeout storage.LockWait

	mu  sync.Mutex // guards out during concurrent calls to merge
	out result[R]
}

// resolve settles or renews the items and returns a result for each. It first tries to update all
// of their rows, skipping locked ones, and looks up the reason for any failures. It then retries
// the locked rows as a batch. Finally, it waits separately for each row that is still locked.
func resolve[I, R any](ctx context.Context, w *ClaimWriter, op operation[I, R], items []I, timeout storage.LockWait) (result[R], error) {
	first, err := op.try(ctx, w.driver, items, LockMode{KeyTimeout: timeout})
	if err != nil {
		return result[R]{}, err
	}

	c := &call[I, R]{writer: w, op: op, items: items, timeout: timeout, out: first}
	locked, err := c.diagnose(ctx, c.undecided())
	if err != nil && len(locked) < len(items) {
		// Some items may already be committed, so do not return err. It may be ErrUnavailable,
		// which promises the caller that nothing changed.
		c.mark(locked, storage.ItemUnknown)
		return c.out, nil // the ItemUnknown statuses report the failure
	}
	if err != nil {
		return c.out, err
	}
	if len(locked) == 0 {
		return c.out, nil
	}

	if locked, err = c.retryLocked(ctx, locked); err == nil {
		err = c.wait(ctx, locked)
	}
	return c.out, err
}

// try settles or renews the given items and returns those that still have no result.
func (c *call[I, R]) try(ctx context.Context, indexes []int, waitForRow bool) ([]int, error) {
	res, err := c.op.try(ctx, c.writer.driver, pick(c.items, indexes), LockMode{WaitForRow: waitForRow, KeyTimeout: c.timeout})
	if err != nil {
		return indexes, err
	}
	return c.merge(indexes, res), nil
}

// diagnose finds out why the given items were not applied. It sets the result of each item whose
// claim has ended and returns the others, whose rows were locked. On error it returns all of
// indexes.
func (c *call[I, R]) diagnose(ctx context.Context, indexes []int) ([]int, error) {
	if len(indexes) == 0 {
		return nil, nil
	}

	_, settling := any(c.op).(settlements)
	facts, now, err := c.writer.driver.ClaimFacts(ctx, Map(indexes, func(i int) storage.HeldClaim { return c.op.claim(&c.items[i]) }), settling)
	if err != nil {
		return indexes, err
	}

	res := result[R]{Items: make([]R, len(indexes)), Now: now}
	for k, i := range indexes {
		if !facts[k].Held() {
			res.Items[k] = c.op.rejected(&c.items[i], &facts[k])
		}
	}
	return c.merge(indexes, res), nil
}

// retryLocked retries locked items together and returns those still locked. If many rows are
// locked, the locks usually belong to one Claim transaction that is about to commit. Retrying the
// batch is then cheaper than waiting for each row.
func (c *call[I, R]) retryLocked(ctx context.Context, locked []int) (_ []int, err error) {
	config := c.writer.config
	policy := retry.Policy{Delay: time.Millisecond, MaxDelay: time.Second, MaxRetries: config.Retries}
	if c.timeout > 0 {
		policy.MaxRetries = config.BatchedRetries
	}
	if policy.MaxRetries == 0 || len(locked) < config.MinRetryRows {
		return locked, nil
	}

	for range policy.Retries(ctx) {
		if locked, err = c.try(ctx, locked, false); err != nil {
			break
		}
		// The error can be ignored because c.wait sets a status for every item that remains.
		if locked, _ = c.diagnose(ctx, locked); len(locked) < max(config.MinRetryRows, 1) {
			break
		}
	}
	return locked, ignoreUnavailable(err)
}

// wait waits separately for each item's row lock and then applies the item. Items whose rows are
// still locked after MaxRowWait get the status ItemUnknown. If the caller set its own lock timeout
// (c.timeout), wait does not block and gives every item the status ItemLocked.
func (c *call[I, R]) wait(ctx context.Context, locked []int) error {
	if c.timeout > 0 || len(locked) == 0 {
		c.mark(locked, storage.ItemLocked)
		return nil
	}

	waitCtx, cancel := context.WithTimeout(ctx, MaxRowWait)
	defer cancel()
	err := c.writer.lockWaits.each(waitCtx, locked, func(i int) error { return ignoreUnavailable(c.waitOne(waitCtx, i)) })
	if err != nil {
		return err
	}

	locked, _ = c.diagnose(ctx, slices.DeleteFunc(locked, c.decided))
	c.mark(locked, storage.ItemUnknown)
	return nil
}

func (c *call[I, R]) waitOne(ctx context.Context, i int) error {
	if !c.op.locksKeys(&c.items[i]) {
		_, err := c.try(ctx, []int{i}, true)
		return err
	}

	return c.writer.WhenUnlocked(ctx, c.op.claim(&c.items[i]).Ref, func() (bool, error) {
		left, err := c.try(ctx, []int{i}, false)
		if err == nil {
			left, err = c.diagnose(ctx, left)
		}
		return len(left) == 0, err
	})
}

// merge copies the results for the given items into c.out and returns the items that still have no
// status.
func (c *call[I, R]) merge(indexes []int, res result[R]) (left []int) {
	c.mu.Lock()
	defer c.mu.Unlock()

	c.out.Ready = Union(c.out.Ready, res.Ready...)
	c.out.Now = Later(c.out.Now, res.Now)
	for k, i := range indexes {
		c.out.Items[i] = res.Items[k]
		if !c.decided(i) {
			left = append(left, i)
		}
	}
	return left
}

func (c *call[I, R]) decided(i int) bool { return *c.op.status(&c.out.Items[i]) != 0 }

func (c *call[I, R]) undecided() (indexes []int) {
	for i := range c.items {
		if !c.decided(i) {
			indexes = append(indexes, i)
		}
	}
	return indexes
}

func (c *call[I, R]) mark(indexes []int, status storage.ItemStatus) {
	for _, i := range indexes {
		*c.op.status(&c.out.Items[i]) = status
	}
}

type settlements struct{}

func (settlements) try(ctx context.Context, d ClaimDriver, items []storage.Settlement, mode LockMode) (result[storage.Settled], error) {
	if len(items[0].FollowUps) > 0 {
		res, err := d.TryComplete(ctx, &items[0], mode)
		if errors.Is(err, storage.ErrQueueNotFound) {
			// Report the missing queue as this item's status. An error would fail the whole Settle
			// call, whose other items may already be committed.
			res = storage.SettleResult{Items: []storage.Settled{{Status: storage.ItemQueueNotFound}}}
			res.Now, err = d.Now(ctx)
		}
		return result[storage.Settled](res), err
	}

	res, err := d.TrySettle(ctx, items, mode)
	return result[storage.Settled](res), err
}

func (settlements) claim(it *storage.Settlement) storage.HeldClaim {
	return storage.HeldClaim{Ref: it.Ref, Token: it.Token}
}

func (settlements) locksKeys(it *storage.Settlement) bool {
	return Keyed(it.Ref) || len(it.FollowUps) > 0
}

func (settlements) rejected(it *storage.Settlement, f *Facts) storage.Settled {
	return f.Settled(it.Action)
}

func (settlements) status(r *storage.Settled) *storage.ItemStatus { return &r.Status }

type renewals struct{}

func (renewals) try(ctx context.Context, d ClaimDriver, items []storage.Renewal, mode LockMode) (result[storage.Renewed], error) {
	res, err := d.TryRenew(ctx, items, mode)
	return result[storage.Renewed]{Items: res.Items, Now: res.Now}, err
}

func (renewals) claim(it *storage.Renewal) storage.HeldClaim {
	return storage.HeldClaim{Ref: it.Ref, Token: it.Token}
}

func (renewals) locksKeys(*storage.Renewal) bool                       { return false }
func (renewals) rejected(_ *storage.Renewal, f *Facts) storage.Renewed { return f.Renewed() }
func (renewals) status(r *storage.Renewed) *storage.ItemStatus         { return &r.Status }
