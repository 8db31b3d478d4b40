// Package throttle limits how often a recurring problem is logged.
package throttle

import (
	"sync"
	"time"
)

// Interval is the minimum time between two log records of the same problem.
const Interval = 30 * time.Second

// Log remembers when each problem was last logged. The zero value is ready for concurrent use.
type Log struct {
	mu   sync.Mutex
	last map[string]time.Time
}

// Allow reports whether to log the problem now. The set of problems must be small.
func (l *Log) Allow(problem string) bool {
	l.mu.Lock()
	defer l.mu.Unlock()
	if time.Since(l.last[problem]) < Interval {
		return false
	}
	if l.last == nil {
		l.last = map[string]time.Time{}
	}
	l.last[problem] = time.Now() //nolint:forbidigo // Measures a local duration.
	return true
}
