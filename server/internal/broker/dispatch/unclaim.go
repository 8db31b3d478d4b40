package dispatch

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/storage"
)

// findTimeout limits [storage.ClaimResult.FindUnconfirmed], which may read a whole queue.
const findTimeout = 2 * time.Minute

// Unclaim undoes, in the background, the claims of a result that no worker received (C15, C20). If
// the worker has meanwhile retried its request with the same claim id and received the messages,
// they stay claimed, because the worker may be processing them.
func (d *Dispatcher) Unclaim(a Result) {
	if len(a.Messages) == 0 || a.Replayed {
		return
	}

	p := storage.UnclaimParams{QueueID: a.queueID, ClaimID: a.claimID, ClaimTimes: map[storage.Ref]time.Time{}}
	var refs []storage.Ref
	for _, m := range a.Messages {
		p.Claims = append(p.Claims, storage.HeldClaim{Ref: m.Message.Ref, Token: m.Token})
		refs = append(refs, m.Message.Ref)
		p.ClaimTimes[m.Message.Ref] = m.Message.ClaimTime
	}

	began := d.cfg.Now()
	d.persist(p.QueueID, d.cfg.StatementTimeout, func(ctx context.Context) error {
		res, err := d.store.Unclaim(ctx, p)
		if err == nil && res.Unclaimed < len(refs) {
			err = d.revive(ctx, p.QueueID, refs, res.Now)
		}
		if err != nil {
			return err
		}

		d.cfg.Metrics.Unclaimed(res.Unclaimed, nil)
		if res.Unclaimed > 0 {
			d.Settled(refs...)
		}
		d.Announce(p.QueueID, res.Now.Add(-d.cfg.Now().Sub(began))) // an earlier try may have committed
		return nil
	})
}

// unclaimFailed undoes whatever a failed Store.Claim may have leased (C20).
func (d *Dispatcher) unclaimFailed(p storage.ClaimParams, res storage.ClaimResult) {
	for i, out := range res.Calls {
		d.Unclaim(Result{Messages: out.Messages, Replayed: out.Status != storage.ClaimServed, queueID: p.QueueID, claimID: p.Calls[i].ClaimID})
	}

	if res.FindUnconfirmed == nil {
		return
	}
	d.persist(p.QueueID, findTimeout, func(ctx context.Context) error {
		var found storage.ClaimResult
		err := d.cfg.Gate(ctx, storeop.FindUnconfirmed, func() (err error) {
			found.Calls, err = res.FindUnconfirmed(ctx)
			return err
		})
		d.unclaimFailed(p, found) //nolint:contextcheck // the unclaim outlives the search
		return err
	})
}

// revive redrives those of the messages that died for lack of attempts, and have attempts again
// because Store.Unclaim has refunded one. Their limits stay the same.
func (d *Dispatcher) revive(ctx context.Context, queueID int64, refs []storage.Ref, now time.Time) error {
	filter := storage.ListMessagesParams{
		QueueID: queueID, Refs: refs, Limit: len(refs), States: []storage.State{storage.StateDead},
		DeadReasons: []storage.DeadReason{storage.DeadReasonLeaseExpired, storage.DeadReasonAttemptsExhausted},
	}
	dead, err := d.store.ListMessages(ctx, filter)
	for _, m := range dead.Messages {
		expired := !m.ExpireTime.IsZero() && !m.ExpireTime.After(now)
		if m.Attempt >= m.MaxAttempts || expired {
			continue
		}

		p := storage.RedriveParams{QueueID: queueID, Messages: []storage.Message{m}, MaxAttempts: m.MaxAttempts - m.Attempt}
		if res, err := d.store.Redrive(ctx, p); len(res.Changed) == 0 {
			return cmp.Or(err, storage.ErrLocked)
		}
	}
	return err
}

// persist runs try in the background, and repeats it for as long as a row is locked or the database
// is unavailable. It gives up when the replica shuts down.
func (d *Dispatcher) persist(queueID int64, timeout time.Duration, try func(context.Context) error) {
	d.mu.Lock()
	defer d.mu.Unlock()
	if d.closed {
		return // the leases will expire
	}

	d.work.begin()
	go func() {
		defer d.work.end()

		var err error
		for n := range (retry.Policy{Delay: minBackoff, MaxDelay: maxBackoff, JitterPercent: 20}).Attempts(d.base) {
			// An unconfirmed try has probably taken effect. Repeating it matters only after a failover, and
			// would occupy a connection for the whole outage.
			stillUnconfirmable := errors.Is(err, storage.ErrOutcomeUnknown) && d.cfg.Faulty != nil && d.cfg.Faulty()
			if !stillUnconfirmable {
				ctx, cancel := context.WithTimeout(d.base, timeout)
				err = try(ctx)
				cancel()
			}

			transient := errors.Is(err, storage.ErrUnavailable) || errors.Is(err, storage.ErrOutcomeUnknown)
			if !transient || (d.draining.Load() && n >= drainRetries) {
				break
			}
		}

		if err != nil {
			d.cfg.Metrics.Unclaimed(0, err)
			d.log.WarnContext(d.base, "cannot return undelivered messages to the queue; their leases will expire", "queue_id", queueID, "error", err)
		}
	}()
}
