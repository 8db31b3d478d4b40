// Package isolation keeps a message that crashes its process from taking the same other messages
// with it on every attempt. It implements the limit of rule K19 in docs/reference/contract.md.
package isolation

import (
	"context"
	"math/rand/v2"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/client/go/internal/throttle"
)

const (
	// suspectAttempt is the first attempt on which a message can be a suspect.
	suspectAttempt = 3
	// One more suspect may run for every returnsPerPlace whose handlers have returned. That count
	// starts again after resetAfter without a suspect.
	returnsPerPlace = 8
	resetAfter      = time.Minute
	// maxAge is how long a suspect can hold up the others on suspectAttempt, unless that is its last.
	maxAge = 5 * time.Minute
	// A release has a random delay from minDelay to the age of the oldest running suspect, which is
	// taken as at least minSpread and at most maxSpread.
	minDelay  = time.Second
	minSpread = 5 * time.Second
	maxSpread = time.Minute
)

// IsSuspect reports whether a message's earlier attempts ended without a word, as after a crash.
func IsSuspect(attempt int32, lastError string) bool {
	return attempt >= suspectAttempt && lastError == ""
}

// Limit decides how many suspects run at once. The zero value is ready for concurrent use.
type Limit struct {
	mu       sync.Mutex
	places   []*Place // oldest first
	returned int
	active   time.Time // when a suspect last arrived or left
	warnings throttle.Log
}

// Place is the right of one suspect to run.
type Place struct {
	// Warn reports whether to log the suspect before it starts. It is always true while only one
	// may run, so that the log names the culprit of a crash.
	Warn bool

	limit  *Limit
	signal context.Context //nolint:containedctx // the handler's cancellation signal
	since  time.Time
	timed  bool // whether the place lapses after maxAge
}

// Admit returns a place for a suspect whose handler has the given context. The caller must leave the
// place. If none is free, Admit returns nil and the delay with which to release the message.
// maxAttempts is 0 if attempts are unlimited.
func (l *Limit) Admit(signal context.Context, attempt, maxAttempts int32) (*Place, time.Duration) {
	l.mu.Lock()
	defer l.mu.Unlock()
	now := time.Now() //nolint:forbidigo // Measures local durations.

	if len(l.places) == 0 && now.Sub(l.active) >= resetAfter {
		l.returned = 0
	}
	l.active = now
	l.places = slices.DeleteFunc(l.places, (*Place).lapsed)

	allowed := 1 + l.returned/returnsPerPlace
	if len(l.places) >= allowed {
		spread := min(max(now.Sub(l.places[0].since), minSpread), maxSpread)
		return nil, minDelay + rand.N(spread-minDelay) //nolint:gosec // jitter is not security sensitive
	}

	// If every place lapsed, a culprit would join a long job on each attempt, and kill it each time.
	last := maxAttempts > 0 && attempt >= maxAttempts
	p := &Place{
		Warn:   allowed == 1 || l.warnings.Allow("suspect"),
		limit:  l,
		signal: signal,
		since:  now,
		timed:  attempt == suspectAttempt && !last,
	}
	l.places = append(l.places, p)
	return p, 0
}

// Occupied reports whether any suspect has a place.
func (l *Limit) Occupied() bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	return slices.ContainsFunc(l.places, func(p *Place) bool { return !p.lapsed() })
}

// lapsed reports whether the suspect no longer counts, although its handler may still run.
func (p *Place) lapsed() bool {
	return p.signal.Err() != nil || (p.timed && time.Since(p.since) >= maxAge)
}

// Leave frees the place, after the handler has returned or when it will never start.
func (p *Place) Leave(returned bool) {
	l := p.limit
	l.mu.Lock()
	defer l.mu.Unlock()

	l.places = slices.DeleteFunc(l.places, func(other *Place) bool { return other == p })
	l.active = time.Now() //nolint:forbidigo // Measures local durations.
	if returned {
		l.returned++
	}
}
