package catalog

import (
	"cmp"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// RetentionNeed says for how long a queue must keep idempotency keys.
type RetentionNeed struct {
	Period time.Duration
	// Source names what needs the period, for error messages.
	Source string
}

// RequireRetention replaces the needs of the relay's stages, by queue name. A request that would
// give a queue a shorter retention fails. A queue that is created with the default settings gets
// at least that retention.
func (cat *Catalog) RequireRetention(needs map[string]RetentionNeed) { cat.retention.Store(&needs) }

// RelayNeed returns the retention that the relay's stages need of a queue.
func (cat *Catalog) RelayNeed(queue string) (need RetentionNeed) {
	if needs := cat.retention.Load(); needs != nil {
		need = (*needs)[queue]
	}
	return need
}

// KeyRetention returns how long a queue keeps idempotency keys, which are deleted with their messages.
func KeyRetention(s *storage.QueueSettings) time.Duration {
	return min(s.CompletedRetention, cmp.Or(s.DeadRetention, s.CompletedRetention))
}

// Check fails if the settings that a request asks for do not meet n.
func (n RetentionNeed) Check(s *storage.QueueSettings) error {
	kept := KeyRetention(s)
	field := "queue.dead_retention_ms"
	if kept >= n.Period {
		return nil
	}
	if kept == s.CompletedRetention {
		field = "queue.completed_retention_ms"
	}
	return api.InvalidField(api.ReasonInvalidArgument, field, "is %s, but %s needs at least %s to detect duplicates; keep that retention, or first change what needs it",
		duration.Format(kept), n.Source, duration.Format(n.Period))
}

// raise lengthens the retention in s so that it meets n.
func (n RetentionNeed) raise(s *storage.QueueSettings) {
	s.CompletedRetention = max(s.CompletedRetention, n.Period)
	if s.DeadRetention != 0 {
		s.DeadRetention = max(s.DeadRetention, n.Period)
	}
}
