package relay

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
)

const (
	// ProbeInterval is how often a Consumer asks its peer whether all is well.
	ProbeInterval = 5 * time.Second
	// A connection that fails within stableAfter continues the outage that preceded it.
	stableAfter = 3 * ProbeInterval
	// skippedFor is how long skipped data is reported.
	skippedFor = time.Hour
)

// connection is the state of a Consumer's connection.
type connection struct {
	mu sync.Mutex
	// up is zero unless the source is connected. down is the start of the latest outage.
	up, down time.Time
}

// Connected reports that a Consumer can read from its peer, even if there is nothing to read.
func (s *Source) Connected() {
	s.connection.mu.Lock()
	defer s.connection.mu.Unlock()
	if s.connection.up.IsZero() {
		s.connection.up = s.relay.now()
		s.clear(api.CauseSourceDisconnected)
	}
}

// Disconnected reports a failed attempt to connect or read that a Consumer repeats by itself. The
// relay calls it with the errors that Consume returns.
func (s *Source) Disconnected(ctx context.Context, err error) {
	s.ReportError(ctx, err)
	c := &s.connection
	now := s.relay.now()
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.down.IsZero() || (!c.up.IsZero() && now.Sub(c.up) > stableAfter) {
		c.down = now
	}
	// Only a failure can raise the fault. A peer that is back while the source waits to retry does not.
	c.up = time.Time{}
	if now.Sub(c.down) >= fault.UsualGrace {
		s.raise(fault.Fault{Cause: api.CauseSourceDisconnected, Age: now.Sub(c.down), Description: fmt.Sprintf(
			"Source %q cannot read from its %s broker. Check the broker and the source's options. Last error: %.300q.", s.name, s.protocol.Name, s.errorText(err))})
	}
}

func (s *Source) isConnected() bool {
	s.connection.mu.Lock()
	defer s.connection.mu.Unlock()
	return !s.connection.up.IsZero()
}

// Skipped reports that the peer removed events before a Consumer had read them. The text says which.
func (s *Source) Skipped(ctx context.Context, text string) {
	s.failed(ctx, "skipped data", errors.New(text))
	s.raise(fault.Fault{Cause: api.CauseSourceSkippedData, Lasts: skippedFor, Description: fmt.Sprintf(
		"Source %q has skipped data: %s. Send the events again, and raise the broker's retention if they expired.", s.name, text)})
}

// PossiblySkipped is like Skipped, for a Consumer that cannot tell whether the peer removed events
// that it would have read.
func (s *Source) PossiblySkipped(ctx context.Context, text string) {
	s.failed(ctx, "possibly skipped data", errors.New(text))
	s.raise(fault.Fault{Cause: api.CauseSourceSkippedData, Lasts: skippedFor, Description: fmt.Sprintf(
		"Source %q has possibly skipped data: %s. Ask the producer whether events are missing, and raise the broker's retention if they expired.", s.name, text)})
}

// Now returns the time of the replica's clock.
func (s *Source) Now() time.Time { return s.relay.now() }

// SwapMark stores a short text that all replicas of the source share, and returns the previous one.
func (s *Source) SwapMark(ctx context.Context, text string) (string, error) {
	previous, err := s.relay.db.SwapMark(ctx, s.subject(), text)
	return string(previous.Body), err
}
