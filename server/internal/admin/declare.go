package admin

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// Declaration lists the settings that an application expects its queue to have. A nil field is not
// compared, and has the server's default in a new queue. Zero removes a limit. Retention and
// MaxMessages cannot be declared, because they bound what a queue costs the operator.
type Declaration struct {
	Name                                 string
	MaxAttempts, MaxInFlight             *int32
	MinBackoff, MaxBackoff, DefaultLease *time.Duration
	Multiplier, Jitter                   *float64
	MaxClaimsPerSecond                   *float64
	MaxInFlightPerGroup                  *int32
	MaxClaimsPerSecondPerGroup           *float64
	BlockOnDead                          *bool
}

// Declared is the result of [Admin.DeclareQueue].
type Declared struct {
	// Applied is true if the call created or configured the queue.
	Applied bool
	// Differences is empty if Applied is true.
	Differences []Difference
}

// Difference describes a setting whose stored value is not the declared one. Field and the values
// have the names and units of the API.
type Difference struct{ Field, Declared, Stored string }

// DeclareQueue creates a missing queue with the declared settings. It also applies them to a queue
// that an enqueue created and that nobody has configured since, because a producer often starts
// before the worker that declares. Otherwise it only reports the differences. Without
// Config.CreateQueues it never changes a queue, and fails with [api.ReasonQueueNotFound] if there is none.
func (a *Admin) DeclareQueue(ctx context.Context, c access.Caller, d Declaration) (res Declared, err error) {
	defer api.WrapError(ctx, &err)
	if ctx, err = a.access.Begin(ctx, &c, access.ActDeclareQueue); err != nil {
		return res, err
	}
	// A queue's own lease bounds must not make a mere comparison fail.
	unbounded := a.cfg.QueueDefaults
	unbounded.MinLease = api.LeaseFloor
	unbounded.MaxLease = api.LeaseCeiling
	if _, err := d.validSettings(unbounded); err != nil {
		return res, err
	}
	q, err := a.catalog.For(c).Direct(ctx, d.Name, func(ctx context.Context, store storage.Queues) (q storage.Queue, err error) {
		for range updateAttempts {
			q, err = store.GetQueue(ctx, d.Name)
			missing := errors.Is(err, storage.ErrQueueNotFound)
			if !a.cfg.CreateQueues || !missing && (err != nil || !a.unconfigured(q)) {
				return q, err
			}
			s, invalid := d.validSettings(a.cfg.QueueDefaults)
			switch {
			case invalid != nil:
				return q, invalid
			case missing:
				q, err = a.create(ctx, &c, store, d.Name, s)
			default:
				q, err = store.UpdateQueue(ctx, d.Name, s, q.Version)
			}
			raced := errors.Is(err, storage.ErrQueueExists) || errors.Is(err, storage.ErrVersionMismatch) ||
				errors.Is(err, storage.ErrQueueNotFound)
			res.Applied = err == nil
			if !raced {
				break
			}
		}
		return q, err
	})
	if err != nil {
		return Declared{}, err
	}
	if res.Applied {
		a.access.Audit(ctx, c, d.Name, nil, "settings", access.AuditText(q.QueueSettings))
		a.broker.QueueChanged(q.ID)
	}
	_, res.Differences = d.apply(q.QueueSettings)
	return res, nil
}

// unconfigured reports whether q is as an enqueue would have created it (I8).
func (a *Admin) unconfigured(q storage.Queue) bool {
	return q.Version == q.ID && q.QueueSettings == a.cfg.QueueDefaults
}

// validSettings returns base with the declared settings, or an error that names an invalid field.
func (d Declaration) validSettings(base storage.QueueSettings) (storage.QueueSettings, error) {
	s := base
	s.Retry.Min = 0
	s.Retry.Max = 0
	s, _ = d.apply(s)
	var v api.Validator
	v.NewQueue("queue", d.Name)
	// UpdateQueue reads a zero bound as the default, so a stored zero would not survive an update.
	if d.MinBackoff != nil && *d.MinBackoff == 0 {
		v.Invalid("min_backoff_ms", "is 0; it must be at least 1")
	}
	if d.MaxBackoff != nil && *d.MaxBackoff == 0 {
		v.Invalid("max_backoff_ms", "is 0; it must be at least 1")
	}
	s.Retry = api.WithDefaultBounds(s.Retry, base.Retry)
	v.Settings(s)
	for i := range v.Violations {
		v.Violations[i].Field = strings.TrimPrefix(v.Violations[i].Field, "retry_policy.")
	}
	return s, v.Err()
}

// apply returns s with the declared settings, and lists those that it changed.
func (d Declaration) apply(s storage.QueueSettings) (_ storage.QueueSettings, changed []Difference) {
	declare(&changed, "max_attempts", d.MaxAttempts, &s.MaxAttempts)
	declare(&changed, "min_backoff_ms", d.MinBackoff, &s.Retry.Min)
	declare(&changed, "max_backoff_ms", d.MaxBackoff, &s.Retry.Max)
	declare(&changed, "multiplier", d.Multiplier, &s.Retry.Multiplier)
	declare(&changed, "jitter", d.Jitter, &s.Retry.Jitter)
	declare(&changed, "default_lease_ms", d.DefaultLease, &s.DefaultLease)
	declare(&changed, "max_in_flight", d.MaxInFlight, &s.MaxInFlight)
	declare(&changed, "max_claims_per_second", d.MaxClaimsPerSecond, &s.MaxClaimsPerSecond)
	declare(&changed, "max_in_flight_per_group", d.MaxInFlightPerGroup, &s.PerGroup.MaxInFlight)
	declare(&changed, "max_claims_per_second_per_group", d.MaxClaimsPerSecondPerGroup, &s.PerGroup.MaxClaimsPerSecond)
	blocks := s.Ordering == storage.OrderingBlockOnDead
	declare(&changed, "block_on_dead", d.BlockOnDead, &blocks)
	s.Ordering = storage.OrderingSkipDead
	if blocks {
		s.Ordering = storage.OrderingBlockOnDead
	}
	return s, changed
}

func declare[T comparable](changed *[]Difference, field string, declared, stored *T) {
	if declared == nil || *declared == *stored {
		return
	}
	text := func(value any) string {
		if d, ok := value.(time.Duration); ok {
			return strconv.FormatInt(d.Milliseconds(), 10)
		}
		return fmt.Sprint(value)
	}
	*changed = append(*changed, Difference{Field: field, Declared: text(*declared), Stored: text(*stored)})
	*stored = *declared
}
