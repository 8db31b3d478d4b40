package relay

import (
	"cmp"
	"context"
	"crypto/sha256"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/golang-lru/v2/simplelru"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

const (
	// maxRecipients limits the failing recipients that a destination remembers.
	maxRecipients = 10_000
	// lookupInterval is how often a destination asks what has become of a failed message.
	lookupInterval = 3 * time.Second
)

// httpStatus matches the part of an error that says why a send failed without quoting a message.
var httpStatus = regexp.MustCompile(`\bHTTP \d{3}\b`)

// recipient identifies a pair of a rendered address and a group. The zero value stands for the whole
// destination, and for the messages that have a fixed address and no group.
type recipient [sha256.Size]byte

// recipientOf takes the result of [Sender.AddressKey].
func recipientOf(address, group string) recipient {
	if address == "" && group == "" {
		return recipient{}
	}
	return sha256.Sum256([]byte(address + "\x00" + group))
}

// streak describes consecutive failures that leave their messages in the queue. A long streak
// becomes the destination's fault in the diagnosis. It has no effect on sending.
type streak struct {
	recipient   recipient
	failures    int
	first, last time.Time
	// message, text and throttled belong to the last failure.
	message   storage.Ref
	text      string
	throttled bool
	// lookedUp is when message was last found in the queue.
	lookedUp time.Time
}

// streaks holds the current streaks of a destination.
type streaks struct {
	mu          sync.Mutex
	byRecipient *simplelru.LRU[recipient, *streak]
	// unroutableSince has the time from which the peer has reported that a recipient leads nowhere.
	unroutableSince *simplelru.LRU[recipient, time.Time]
}

func (s *streaks) init() (err error) {
	if s.byRecipient, err = simplelru.NewLRU[recipient, *streak](maxRecipients, nil); err != nil {
		return err
	}
	s.unroutableSince, err = simplelru.NewLRU[recipient, time.Time](maxRecipients, nil)
	return err
}

// extend adds a failure to the streaks of its recipient and of the whole destination.
func (s *streaks) extend(failure streak) {
	s.mu.Lock()
	defer s.mu.Unlock()
	add := func(to recipient) {
		next := failure
		next.recipient = to
		next.failures = 1
		next.first = failure.last
		next.lookedUp = failure.last
		if old, ok := s.byRecipient.Peek(to); ok {
			next.failures += old.failures
			next.first = old.first
		}
		s.byRecipient.Add(to, &next)
	}
	add(failure.recipient)
	if failure.recipient != (recipient{}) {
		add(recipient{})
	}
}

// end ends the streaks of a recipient and of the whole destination.
func (s *streaks) end(to recipient) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.byRecipient.Remove(to)
	s.byRecipient.Remove(recipient{})
}

// forget ends a streak, unless it has grown.
func (s *streaks) forget(old *streak) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if current, _ := s.byRecipient.Peek(old.recipient); current == old {
		s.byRecipient.Remove(old.recipient)
	}
}

// lasting returns the streaks that are too long to be a passing problem. That of the whole
// destination comes first.
func (s *streaks) lasting(now time.Time) (found []*streak) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, c := range s.byRecipient.Values() {
		if (c.failures == 1 && !c.throttled) || now.Sub(c.first) < fault.UsualGrace {
			continue
		}
		found = append(found, c)
		if c.recipient == (recipient{}) {
			found[len(found)-1] = found[0]
			found[0] = c
		}
	}
	return found
}

// unroutableFor notes whether a send found its recipient unroutable, and returns for how long all
// the sends to it have.
func (s *streaks) unroutableFor(to recipient, unroutable bool, now time.Time) time.Duration {
	s.mu.Lock()
	defer s.mu.Unlock()
	if !unroutable {
		s.unroutableSince.Remove(to)
		return 0
	}
	since, _ := s.unroutableSince.Get(to)
	since = cmp.Or(since, now)
	s.unroutableSince.Add(to, since)
	return now.Sub(since)
}

// report raises or clears the destination's fault. A hold by itself is only a notice.
func (d *destination) report(ctx context.Context) {
	now := d.relay.now()
	held := d.holds.report(now)
	lasting := d.streaks.lasting(now)
	for i, s := range lasting {
		if d.outlived(ctx, s) {
			d.streaks.forget(s)
			continue
		}

		what := fmt.Sprintf("Deliveries to %q are failing", d.name)
		if s.recipient != (recipient{}) {
			what += fmt.Sprintf(" for %d of its addresses or groups", len(lasting)-i)
		}
		summary := fmt.Sprintf("Deliveries to %q were failing.", d.name)
		if status := httpStatus.FindString(s.text); status != "" {
			summary += " The last response was " + status + "."
		}

		// The error can contain a response body, so quote it and limit its length.
		d.raise(fault.Fault{
			Cause:       api.CauseDestinationFailing,
			Partial:     s.recipient != (recipient{}) && d.heldFor() == 0,
			Age:         now.Sub(s.first),
			Description: strings.TrimSpace(fmt.Sprintf("%s. Last error, for message %s: %.200q. %s", what, wireid.Message(s.message), s.text, held)),
			Summary:     summary,
		})
		d.failing = true
		return
	}

	if d.failing || held == "" { // a notice must not replace the record of a failure
		d.clear(api.CauseDestinationFailing)
	}
	d.failing = false
	if held != "" {
		d.raise(fault.Fault{
			Cause:       api.CauseDestinationFailing,
			Notice:      true,
			Partial:     d.heldFor() == 0,
			Description: fmt.Sprintf("Destination %q is waiting. %s", d.name, held),
			Summary:     fmt.Sprintf("Deliveries to %q were held.", d.name),
		})
	}
}

// outlived reports whether the last message of s has left the queue. Another replica may have
// delivered it, and then this one has nothing left to try.
func (d *destination) outlived(ctx context.Context, s *streak) bool {
	now := d.relay.now()
	if now.Sub(s.lookedUp) < lookupInterval {
		return false
	}
	s.lookedUp = now // no other goroutine uses this field of a stored streak
	m, err := d.relay.admin.GetMessage(ctx, d.caller(), admin.GetRequest{Target: api.Target{Queue: d.queue, MessageID: wireid.Message(s.message)}})
	ended := !m.FinishTime.IsZero() || reasonOf(err) == api.ReasonMessageNotFound
	return m.State == storage.StateCompleted || (ended && now.Sub(s.last) > fault.UsualGrace)
}
