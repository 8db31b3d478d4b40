package lease

import (
	"context"
	"maps"
	"slices"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	// pageSize is the target number of claims to check in one query, and the maximum number of
	// revocations in one stream response.
	pageSize = 1000
	// pollInterval is the time between database checks of all watched claims (T6). While this
	// replica is listening for notifications from other replicas, the longer pollIntervalListening
	// applies instead. Notifications alone are not enough, because a replica can crash between
	// revoking a claim and sending the notification.
	pollInterval          = 700 * time.Millisecond
	pollIntervalListening = 10 * time.Second
	// pollPace limits the database load of polling. The pause after a poll is at least pollPace
	// times as long as the poll took.
	pollPace retry.Pace = 3
)

// status is the state of a claim at database time dbNow.
type status struct {
	storage.Renewed

	dbNow time.Time
}

// Changed tells the table that the claims on these messages may have been revoked or cancelled. If
// a stream is watching one of the claims, Run immediately reads its status from the database.
func (t *Table) Changed(refs []storage.Ref) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for _, ref := range refs {
		if t.claimsOn(ref) != nil {
			t.changed[ref] = struct{}{}
			signal(t.checkNow)
		}
	}
}

// Listening records whether this replica can receive notifications from other replicas. It also
// requests a check of all watched claims, since notifications may have been missed.
func (t *Table) Listening(up bool) {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.listening = up
	t.pollAt = time.Time{}
	signal(t.checkNow)
}

// Run checks watched claims against the database until ctx is done. Claims reported by Changed
// take precedence over the periodic poll.
func (t *Table) Run(ctx context.Context) {
	defer t.timer.Stop()

	var remaining []storage.HeldClaim // claims that the current poll has yet to check
	var spent time.Duration
	for ctx.Err() == nil {
		if claims := t.takeChanged(); len(claims) > 0 {
			t.check(ctx, claims)
			continue
		}
		if len(remaining) > 0 {
			spent += t.check(ctx, take(&remaining, pageSize))
			continue
		}

		var wait time.Duration
		remaining, wait = t.nextPoll(spent)
		spent = 0
		if wait > 0 {
			select {
			case <-ctx.Done():
			case <-t.checkNow:
			case <-time.After(wait):
			}
		}
	}
}

func (t *Table) takeChanged() []storage.HeldClaim {
	t.mu.Lock()
	defer t.mu.Unlock()

	claims := map[storage.HeldClaim]struct{}{}
	for ref := range t.changed {
		if len(claims) >= pageSize {
			break
		}
		delete(t.changed, ref)
		for c := t.claimsOn(ref); c != nil; c = c.sibling {
			claims[c.held()] = struct{}{}
		}
	}
	return slices.Collect(maps.Keys(claims))
}

// nextPoll returns all watched claims if it is time to poll, and otherwise how long to wait. The
// spent argument is the duration of the poll that has just finished, or zero.
func (t *Table) nextPoll(spent time.Duration) ([]storage.HeldClaim, time.Duration) {
	now := t.cfg.Now()
	t.mu.Lock()
	defer t.mu.Unlock()

	if wait := max(t.pollAt.Sub(now), pollPace.After(spent)); wait > 0 && !t.pollAt.IsZero() {
		t.pollAt = now.Add(wait)
		return nil, wait
	}

	t.pollAt = now.Add(pollInterval)
	if t.listening {
		t.pollAt = now.Add(pollIntervalListening)
	}

	claims := make([]storage.HeldClaim, 0, t.watched)
	for w := range t.watches {
		for _, c := range w.claims {
			claims = append(claims, c.held())
		}
	}
	return claims, 0
}

// check reads the status of claims from the database and notifies their streams of any that were
// lost or cancelled. It retries until the query succeeds or ctx is done, and returns how long the
// successful query took.
func (t *Table) check(ctx context.Context, claims []storage.HeldClaim) time.Duration {
	policy := retry.Policy{Delay: 50 * time.Millisecond, MaxDelay: time.Second, JitterPercent: 10}
	for attempt := range policy.Attempts(ctx) {
		start := t.cfg.Now()
		call, cancel := context.WithTimeout(ctx, t.cfg.StatementTimeout)
		res, err := t.cfg.CheckClaims(call, claims)
		cancel()
		if err == nil {
			t.apply(claims, res)
			return t.cfg.Now().Sub(start)
		}

		if attempt == 0 && ctx.Err() == nil {
			t.cfg.Logger.WarnContext(ctx, "checking stream claims failed; retrying", "error", err)
		}
	}
	return 0
}

func (t *Table) apply(claims []storage.HeldClaim, res storage.RenewResult) {
	t.mu.Lock()
	defer t.mu.Unlock()
	for i, item := range res.Items {
		if item.Status == storage.ItemApplied && !item.CancelRequested {
			continue
		}
		for c := t.claimsOn(claims[i].Ref); c != nil; c = c.sibling {
			if c.token == claims[i].Token {
				c.report(&status{item, res.Now})
			}
		}
	}
}

// report queues a Revocation for the claim's stream if s shows that the claim was lost or its
// message was cancelled. Each event is reported only once. Table.mu must be held.
func (c *claim) report(s *status) {
	w := c.watch
	lost := s.Status == storage.ItemLost || s.Status == storage.ItemNotFound
	switch {
	case c.leaseEnd.IsZero():
		c.deferred = s
		return
	case s.Status == storage.ItemSettled || s.Status == storage.ItemAlreadySettled:
		w.table.drop(c) // the worker settled the claim itself, so it needs no revocation
		return
	case lost:
		w.table.drop(c)
	case s.Status == storage.ItemApplied && s.CancelRequested && !c.cancelReported:
		c.cancelReported = true
	default:
		return
	}

	w.pending = append(w.pending, Revocation{Ref: c.entry.Ref, Token: c.token, Lost: lost})
	w.pendingAt = s.dbNow
	signal(w.ready)
}
