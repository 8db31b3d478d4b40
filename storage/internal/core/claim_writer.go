package core

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// LockMode controls how a settlement or renewal treats locks held by other transactions.
type LockMode struct {
	// WaitForRow makes the driver wait for a locked message instead of skipping it. It is set only
	// in calls with exactly one item, and never for a settlement that locks an ordering key.
	WaitForRow bool
	// KeyTimeout limits the wait for a lock on an ordering or idempotency key. Zero means
	// [LockTimeout].
	KeyTimeout storage.LockWait
}

// ClaimDriver performs the database operations behind a [ClaimWriter].
//
// The Try methods MUST lock each message before they check its token and lease (S13). They return
// one result per item. An item keeps a zero Status if its message was locked or its claim did not
// match.
type ClaimDriver interface {
	Now(ctx context.Context) (time.Time, error)
	TryRenew(ctx context.Context, items []storage.Renewal, mode LockMode) (storage.RenewResult, error)
	// TrySettle applies settlements that enqueue no follow-up messages. Either all of the settled
	// messages are [Keyed] or none is.
	TrySettle(ctx context.Context, items []storage.Settlement, mode LockMode) (storage.SettleResult, error)
	// TryComplete atomically completes one message and enqueues its follow-ups (S10).
	TryComplete(ctx context.Context, item *storage.Settlement, mode LockMode) (storage.SettleResult, error)
	// WaitRow waits up to LockTimeout for the message's row to be unlocked. It holds no lock when it
	// returns.
	WaitRow(ctx context.Context, ref storage.Ref) error
	// ClaimFacts returns one [Facts] per claim, in the same order, and the database time. The
	// caller sets durable if it may use the result to tell a worker that a settlement succeeded
	// (S5). In that case the driver should wait until any synchronous standby has received the
	// commits that the driver read. Otherwise a failover could lose the settlement.
	ClaimFacts(ctx context.Context, claims []storage.HeldClaim, durable bool) ([]Facts, time.Time, error)
}

// ClaimWriterConfig tunes a [ClaimWriter] to a database's locking behavior.
type ClaimWriterConfig struct {
	// MaxLockWaits limits how many items wait for a locked row at once, across all Settle and Renew
	// calls. Each wait occupies a database connection.
	MaxLockWaits int
	// If a Settle or Renew call finds at least MinRetryRows rows locked, the ClaimWriter retries
	// them together, with exponential backoff from 1 ms. The maximum number of retries is
	// BatchedRetries if the call sets its own lock timeout (storage.LockWait), and Retries
	// otherwise.
	MinRetryRows, Retries, BatchedRetries int
	// MaxCompletions limits how many [ClaimDriver.TryComplete] calls run at once. Each call completes
	// one message and enqueues its follow-up messages in a transaction of its own. Zero selects 4.
	MaxCompletions int
}

// ClaimWriter implements Settle and Renew for databases with row locks. One ClaimDriver call
// usually applies every item of a request. If the driver skips an item, ClaimWriter finds out
// whether the claim has ended or the row was locked. It retries the items whose rows were locked.
type ClaimWriter struct {
	driver                 ClaimDriver
	config                 ClaimWriterConfig
	lockWaits, completions limiter
}

// NewClaimWriter returns a ClaimWriter to be shared by all calls of one store.
func NewClaimWriter(d ClaimDriver, c ClaimWriterConfig) *ClaimWriter {
	return &ClaimWriter{driver: d, config: c, lockWaits: make(limiter, c.MaxLockWaits), completions: make(limiter, cmp.Or(c.MaxCompletions, 4))}
}

// Renew implements [storage.Messages]. If several items refer to the same claim, only the last is
// applied, with the checkpoints of all, and all of them receive its result.
func (w *ClaimWriter) Renew(ctx context.Context, p storage.RenewParams) (storage.RenewResult, error) {
	if len(p.Items) == 0 {
		now, err := w.driver.Now(ctx)
		return storage.RenewResult{Now: now}, err
	}

	// Merge the items that refer to the same claim. index maps each item to its merged renewal.
	distinct := make([]storage.Renewal, 0, len(p.Items))
	index := make([]int, len(p.Items))
	seen := make(map[storage.HeldClaim]int, len(p.Items))
	for i, it := range p.Items {
		claim := renewals{}.claim(&it)
		claim.Ref.Created = 0 // ignore Created, because a renewal matches on position and token
		k, ok := seen[claim]
		if !ok {
			k = len(distinct)
			distinct = append(distinct, it)
			seen[claim] = k
		}

		it.Checkpoint = distinct[k].Checkpoint.Then(it.Checkpoint)
		distinct[k] = it
		index[i] = k
	}

	res, err := resolve(ctx, w, renewals{}, distinct, p.LockWait)
	if err == nil && len(distinct) < len(p.Items) {
		res.Items = pick(res.Items, index)
	}
	return storage.RenewResult{Items: res.Items, Now: res.Now}, err
}

// ExplainLost helps a backend implement CheckClaims. The lost argument holds the indexes of the
// claims that the backend found to be no longer held. ExplainLost looks up why each of those claims
// ended and returns res with the reasons filled in.
func (w *ClaimWriter) ExplainLost(ctx context.Context, claims []storage.HeldClaim, lost []int, res storage.RenewResult) (storage.RenewResult, error) {
	if len(lost) == 0 {
		return res, nil
	}

	facts, now, err := w.driver.ClaimFacts(ctx, pick(claims, lost), false)
	if err != nil {
		return storage.RenewResult{}, err
	}

	for k, i := range lost {
		if !facts[k].Held() {
			res.Items[i] = facts[k].Renewed()
		}
	}
	res.Now = now
	return res, nil
}

type settleCall = call[storage.Settlement, storage.Settled]

// Settle implements [storage.Messages]. It uses separate transactions for [Keyed] messages, for the
// others, and for each completion that enqueues follow-up messages. As a result, a settlement that
// needs no lock on a key, group or batch never waits for one.
func (w *ClaimWriter) Settle(ctx context.Context, p storage.SettleParams) (storage.SettleResult, error) {
	if len(p.Items) == 0 {
		now, err := w.driver.Now(ctx)
		return storage.SettleResult{Now: now}, err
	}

	var unkeyed, keyed, followUps []int
	for i := range p.Items {
		switch it := &p.Items[i]; {
		case len(it.FollowUps) > 0:
			followUps = append(followUps, i)
		case Keyed(it.Ref):
			keyed = append(keyed, i)
		default:
			unkeyed = append(unkeyed, i)
		}
	}

	// If all items can share one transaction, there are no results to merge.
	if max(len(unkeyed), len(keyed)) == len(p.Items) {
		res, err := resolve(ctx, w, settlements{}, p.Items, p.LockWait)
		return storage.SettleResult(res), err
	}

	c := &settleCall{writer: w, op: settlements{}, items: p.Items, timeout: p.LockWait}
	c.out.Items = make([]storage.Settled, len(p.Items))
	err := w.settleApart(ctx, c, unkeyed, keyed)
	if err == nil && len(followUps) > 0 {
		err = w.completeEach(ctx, c, followUps)
	}
	if err != nil {
		return storage.SettleResult{}, err
	}

	c.mark(c.undecided(), storage.ItemUnknown)
	return storage.SettleResult(c.out), nil
}

// settleApart settles two sets of items in concurrent transactions: those that are [Keyed] and
// those that are not. If one transaction commits and the other rolls back, settleApart returns nil
// and leaves the rolled-back items without a status.
func (w *ClaimWriter) settleApart(ctx context.Context, c *settleCall, unkeyed, keyed []int) error {
	var errs [2]error
	var wg sync.WaitGroup
	for n, set := range [][]int{unkeyed, keyed} {
		if len(set) == 0 {
			continue
		}
		wg.Go(func() {
			defer recoverInto(&errs[n])
			var res result[storage.Settled]
			if res, errs[n] = resolve(ctx, w, c.op, pick(c.items, set), c.timeout); errs[n] == nil {
				c.merge(set, res)
			}
		})
	}
	wg.Wait()

	err := worstError(errs[:])
	if mayHaveCommitted(err) || len(c.undecided()) == len(c.items) {
		return err
	}
	return nil
}

// completeEach runs one transaction for each completion that enqueues follow-up messages.
// ErrUnavailable tells the caller that nothing changed, so completeEach returns that error only if
// no item in the whole Settle call has a result.
func (w *ClaimWriter) completeEach(ctx context.Context, c *settleCall, indexes []int) error {
	errs := make([]error, len(c.items))
	locked := make([]bool, len(c.items))
	err := w.completions.each(ctx, indexes, func(i int) error {
		left, err := c.try(ctx, []int{i}, false)
		if err == nil {
			left, err = c.diagnose(ctx, left)
		}

		errs[i] = err
		timedOut := c.timeout > 0 && errors.Is(err, storage.ErrLocked)
		locked[i] = timedOut || (err == nil && len(left) > 0)
		return ignoreUnavailable(err)
	})
	if err == nil {
		err = c.wait(ctx, slices.DeleteFunc(indexes, func(i int) bool { return !locked[i] }))
	}

	if err == nil && len(c.undecided()) == len(c.items) {
		// No item has a result, so fail the whole call with one of the items' errors. If no item
		// returned an error, ctx ended before any item started.
		return cmp.Or(worstError(errs), fmt.Errorf("settle: %w: %w", storage.ErrUnavailable, ctx.Err()))
	}
	return err
}
