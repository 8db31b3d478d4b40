package relay

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/dustin/go-humanize/english"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/storage"
)

// This file reports the events that a source receives and does not store, whatever the reason.

// CodeUnauthenticated means that a webhook request failed verification.
const CodeUnauthenticated = "unauthenticated"

// ErrAnonymous marks an unverified request that does not even claim to come from the source's sender.
var ErrAnonymous = errors.New("the request is unsigned")

const (
	// refusalLasts is how long a webhook's refusal is reported. A later success does not end the
	// report, because it does not bring back the refused event.
	refusalLasts = 15 * time.Minute
	// unverifiedGap is the longest pause in a series of unverified requests. Some senders have few events.
	unverifiedGap = time.Hour
	// anonymousGap replaces it for anonymous requests, such as those of scanners.
	anonymousGap = fault.UsualGrace
	// strayRequests is the number of unverified requests that even a quiet source tolerates.
	strayRequests = 2
	// stallLasts ends the report of a Consumer that no longer tries to store its events.
	stallLasts = time.Minute
)

// series counts the refusals that have followed each other without a long pause.
type series struct {
	count       int
	first, last time.Time
	// problem stays set until the series ends.
	problem bool
}

func (s *series) add(now time.Time, gap time.Duration) {
	if s.count == 0 || now.Sub(s.last) > gap {
		*s = series{first: now}
	}
	s.count++
	s.last = now
}

func (s *series) sustained() bool { return s.last.Sub(s.first) >= fault.UsualGrace }

// refusals holds what a webhook source has refused on this replica.
type refusals struct {
	mu sync.Mutex
	// genuine counts verified events.
	genuine series
	// claimed and anonymous count the other requests since the last verified one, depending on whether
	// they claim to come from the sender.
	claimed, anonymous series
	// problemUntil is when the report of either series as a problem ends.
	problemUntil time.Time
	// compared is when either series was last compared with what other replicas have stored.
	compared time.Time
}

// ReportRefused reports a verified event that a Webhook has refused. The reason is a metric label, so
// it must be a constant. Accept reports its own failures.
func (s *Source) ReportRefused(ctx context.Context, reason string, err error) {
	s.verified()
	s.countRejection(reason)
	s.failed(ctx, "refused an event with "+reason, err)

	s.refusals.mu.Lock()
	defer s.refusals.mu.Unlock()
	g := &s.refusals.genuine
	g.add(s.relay.now(), refusalLasts)
	// A sender's retries can make up for a short series, but cannot make an event smaller.
	sender, known := s.webhook.(Resender)
	lost := reason == CodeTooLarge || (known && !sender.MayResend())
	g.problem = g.problem || g.sustained() || lost
	s.raise(fault.Fault{Cause: api.CauseSourceRejecting, Notice: !g.problem, Lasts: refusalLasts, Description: fmt.Sprintf(
		"Source %q has refused %s. Remove the cause, and have the events sent again unless the sender retries. Last error: %.300q.",
		s.name, english.Plural(g.count, "verified request", ""), s.errorText(err))})
}

// ReportUnverified reports a request that a Webhook has refused without learning that it is genuine.
// Anyone can send one, so such requests are a problem only while none is verified. The reason is as
// in ReportRefused.
func (s *Source) ReportUnverified(ctx context.Context, reason string, err error) {
	s.countRejection(reason)
	s.failed(ctx, "cannot verify a request", err)

	r := &s.refusals
	now := s.relay.now()
	unverified, gap := &r.claimed, unverifiedGap
	if errors.Is(err, ErrAnonymous) {
		unverified, gap = &r.anonymous, anonymousGap
	}

	r.mu.Lock()
	unverified.add(now, gap)
	seen := *unverified
	// The interval bounds the reads that strangers can cause.
	compare := seen.sustained() && seen.count > strayRequests && now.Sub(r.compared) >= ProbeInterval
	if compare {
		r.compared = now
	}
	r.mu.Unlock()
	elsewhere := compare && s.storedWithin(context.WithoutCancel(ctx), now.Sub(seen.first))

	r.mu.Lock()
	defer r.mu.Unlock()
	switch {
	case !unverified.first.Equal(seen.first): // a request was verified in the meantime
		return
	case elsewhere:
		*unverified = series{count: 1, first: now, last: now}
		r.problemUntil = time.Time{}
	case compare:
		unverified.problem = true
	}

	if unverified.problem {
		r.problemUntil = now.Add(refusalLasts)
	} else if now.Before(r.problemUntil) {
		return // a notice must not replace the problem
	}

	s.faultMu.RLock()
	defer s.faultMu.RUnlock()
	if !s.replaced {
		s.relay.faults.Raise(fault.Fault{
			Cause: api.CauseSourceRejecting, Subject: s.verification(), Queue: s.queue, Notice: !unverified.problem,
			Age: now.Sub(unverified.first), Grace: fault.UsualGrace, Lasts: refusalLasts,
			Description: fmt.Sprintf("Every recent request to source %q failed verification. Check its secret, unless strangers sent them. Last error: %.300q.", s.name, s.errorText(err)),
		})
	}
}

// storedWithin reports whether the queue's newest messages show that any replica has stored an event
// of the source within the period.
func (s *Source) storedWithin(ctx context.Context, period time.Duration) bool {
	const newest = 100
	call, cancel := s.relay.db.Statement(ctx)
	defer cancel()
	q, found, _ := s.relay.catalog.Find(call, s.queue)
	if !found {
		return false
	}
	page, err := s.relay.db.ListMessages(call, storage.ListMessagesParams{QueueID: q.ID, Limit: newest})
	return err == nil && slices.ContainsFunc(page.Messages, func(m storage.Message) bool {
		return m.Metadata[sourceMetadata] == s.name && page.Now.Sub(m.CreateTime) < period
	})
}

// verified ends the series of unverified requests.
func (s *Source) verified() {
	r := &s.refusals
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.claimed.count+r.anonymous.count > 0 {
		r.claimed = series{}
		r.anonymous = series{}
		r.problemUntil = time.Time{}
		s.relay.faults.Clear(api.CauseSourceRejecting, s.verification())
	}
}

// verification is the subject of a source's fault about unverified requests.
func (s *stage) verification() string { return s.subject() + " verification" }

// stalled reports a Consumer's failed attempt to store events. Its peer keeps them, so the report
// ends with the next success.
func (s *Source) stalled(ctx context.Context, err error) {
	s.failed(ctx, "cannot store events", err)
	s.raise(fault.Fault{Cause: api.CauseSourceRejecting, Grace: fault.UsualGrace, Lasts: stallLasts, Description: fmt.Sprintf(
		"Source %q cannot store events, so they wait in its %s broker. Last error: %.300q.", s.name, s.protocol.Name, s.errorText(err))})
}

func (s *Source) resumed() { s.clear(api.CauseSourceRejecting) }
