package relay

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/storage"
)

const (
	// connectHold is how long a failure to connect holds a destination.
	connectHold = 3 * time.Second
	// maxHold limits the hold after a Retry-After. No command can end a hold, whereas the refused
	// message, which waits for the whole period, can be rescheduled.
	maxHold = 30 * time.Second
	// maxKeep limits how long a message of a held group keeps its slot in the group.
	maxKeep = 10 * time.Second
	// maxSpread limits the period over which the other messages of a held group return.
	maxSpread = time.Minute
)

// holds says until when this replica sends nothing to a destination, or to one of its groups.
type holds struct {
	mu sync.Mutex
	// byGroup has the hold of the whole destination under the empty name.
	byGroup map[string]hold
}

type hold struct {
	until time.Time
	// reason completes the sentence "Deliveries are held because ...".
	reason string
}

// extend starts a hold, unless the group has one that lasts longer.
func (h *holds) extend(group string, next hold) {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.byGroup == nil {
		h.byGroup = map[string]hold{}
	}
	if next.until.After(h.byGroup[group].until) {
		h.byGroup[group] = next
	}
}

// remaining returns for how much longer the group is held.
func (h *holds) remaining(group string, now time.Time) time.Duration {
	h.mu.Lock()
	defer h.mu.Unlock()
	return max(0, h.byGroup[group].until.Sub(now))
}

// report forgets the holds that have ended and describes the others. It returns "" if there are none.
func (h *holds) report(now time.Time) string {
	h.mu.Lock()
	defer h.mu.Unlock()
	maps.DeleteFunc(h.byGroup, func(_ string, old hold) bool { return !old.until.After(now) })
	if len(h.byGroup) == 0 {
		return ""
	}
	what := "Deliveries"
	shown, whole := h.byGroup[""]
	if !whole {
		for group, other := range h.byGroup {
			if other.until.After(shown.until) {
				shown = other
				what = fmt.Sprintf("Deliveries for group %q", group)
			}
		}
	}
	text := fmt.Sprintf("%s are held until %s UTC, because %s. Held messages use no attempts.", what, shown.until.UTC().Format(time.TimeOnly), shown.reason)
	if !whole && len(h.byGroup) > 1 {
		text += fmt.Sprintf(" In all, %d groups are held.", len(h.byGroup))
	}
	return text
}

// heldFor returns for how much longer the whole destination is held.
func (d *destination) heldFor() time.Duration { return d.holds.remaining("", d.relay.now()) }

// ready implements [handler]. It leaves the backlog in place while the whole destination is held.
func (d *destination) ready(ctx context.Context) {
	for wait := d.heldFor(); wait > 0; wait = d.heldFor() {
		if retry.Sleep(ctx, wait) != nil {
			return
		}
	}
}

// held implements [handler].
func (d *destination) held(ctx context.Context, m *storage.Message) (delay, keep time.Duration) {
	now := d.relay.now()
	delay = d.holds.remaining(m.GroupKey, now)
	if whole := d.holds.remaining("", now); whole >= delay {
		return whole, 0 // a claim may have been waiting when the destination's hold began
	}
	// A claim cannot skip a group, but the queue offers no member of a group whose slots are taken.
	// Keeping a message would also take a slot from the other groups if the queue has a limit.
	// A crash ends a kept claim like any other, which on the last attempt would make a dead letter.
	lastAttempt := m.MaxAttempts > 0 && m.Attempt >= m.MaxAttempts
	caller := d.caller()
	q, _, err := d.relay.catalog.For(caller.As(access.ActClaim)).Find(ctx, d.queue)
	if err == nil && !lastAttempt && q.MaxInFlight == 0 && q.GroupLimits()(m.GroupKey).MaxInFlight > 0 {
		return delay, min(delay, maxKeep, m.LeaseEnd.Sub(m.ClaimTime)/3)
	}
	// The whole backlog must be read to reach the other groups. Spread its return, so that short holds
	// in a row do not each read it again.
	age := m.ClaimTime.Sub(m.CreateTime).Abs()
	return delay + rand.N(min(age, maxSpread)+1), 0 //nolint:gosec // not a secret
}
