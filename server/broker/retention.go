package broker

import (
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/internal/schedule"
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
func (b *Broker) RequireRetention(needs map[string]RetentionNeed) { b.env.retention.Store(&needs) }

func (e *env) relayNeed(queue string) (need RetentionNeed) {
	if needs := e.retention.Load(); needs != nil {
		need = (*needs)[queue]
	}
	return need
}

// keyRetention returns how long a queue keeps idempotency keys, which are deleted with their messages.
func keyRetention(s *storage.QueueSettings) time.Duration {
	return min(s.CompletedRetention, cmp.Or(s.DeadRetention, s.CompletedRetention))
}

// check fails if the settings that a request asks for do not meet n (A18).
func (n RetentionNeed) check(s *storage.QueueSettings) error {
	kept, field := keyRetention(s), "queue.dead_retention_ms"
	if kept >= n.Period {
		return nil
	}
	if kept == s.CompletedRetention {
		field = "queue.completed_retention_ms"
	}
	return InvalidField(ReasonInvalidArgument, field, "is %s, but %s needs at least %s to detect duplicates; keep that retention, or first change what needs it",
		duration.Format(kept), n.Source, duration.Format(n.Period))
}

// raise lengthens the retention in s so that it meets n.
func (n RetentionNeed) raise(s *storage.QueueSettings) {
	if s.CompletedRetention = max(s.CompletedRetention, n.Period); s.DeadRetention != 0 {
		s.DeadRetention = max(s.DeadRetention, n.Period)
	}
}

// checkRetentionUpdate fails if giving q the settings s would break a schedule or a source. It
// allows any update that does not shorten the retention, so that a queue can be repaired in steps.
func (qs *Queues) checkRetentionUpdate(ctx context.Context, c Caller, q *storage.Queue, s *storage.QueueSettings) error {
	if keyRetention(s) >= keyRetention(&q.QueueSettings) {
		return nil
	}
	need := qs.relayNeed(q.Name)
	err := qs.schedules.eachStored(ctx, c, q.Name, "", func(d *schedule.Definition) bool {
		if period := d.CatchUp + schedule.KeyMargin; period > need.Period {
			need = RetentionNeed{period, fmt.Sprintf("schedule %q", d.Name)}
		}
		return true
	})
	return cmp.Or(err, need.check(s))
}
