// Package schedule computes the times, called ticks, at which schedules enqueue messages, and runs
// the schedules. There is no leader: every replica enqueues every tick, and the tick's idempotency
// key ensures that only the first enqueue adds a message (SC1).
package schedule

import (
	"fmt"
	"maps"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
)

const (
	// Each message has these attributes: the schedule's name, and the tick in UTC.
	nameAttribute, tickAttribute = "schedule", "scheduled-time"
	// KeyMargin allows for the time between reading the clock and committing an enqueue. A replica
	// may start to enqueue a tick up to CatchUp late. To detect that another replica has already
	// enqueued it, the queue must keep idempotency keys for CatchUp plus KeyMargin (SC2).
	KeyMargin = 30 * time.Minute
)

// Spec defines a schedule. Its JSON form is stored in the database.
type Spec struct {
	Queue string `json:"queue"`
	Name  string `json:"name"`
	// Exactly one of Cron and Every is set. TimeZone is the IANA zone of Cron; the default is UTC.
	Cron     string        `json:"cron,omitempty"`
	TimeZone string        `json:"time_zone,omitempty"`
	Every    time.Duration `json:"every,omitempty"`
	// CatchUp is how late a tick may be enqueued, from a minute to 366 days.
	CatchUp time.Duration `json:"catch_up"`
	// Missed is "latest" or "all". Overlap is "allow", "wait" or "skip".
	Missed  string `json:"missed"`
	Overlap string `json:"overlap"`

	// The remaining fields are copied to each message.
	Payload     []byte            `json:"payload,omitempty"`
	ContentType string            `json:"content_type,omitempty"`
	Attributes  map[string]string `json:"attributes,omitempty"`
	GroupKey    string            `json:"group_key,omitempty"`
}

// Message returns the message to enqueue for a tick.
func (s *Spec) Message(tick time.Time) storage.NewMessage {
	// This idempotency key cannot collide with that of a relay source, because it has a slash before
	// its first colon. A source's keys start with "NAME:", and NAME cannot contain a slash.
	prefix := "schedule/" + s.Name
	at := tick.UTC().Format(time.RFC3339)
	m := storage.NewMessage{
		Queue: s.Queue, Payload: s.Payload, ContentType: s.ContentType, GroupKey: s.GroupKey, IdempotencyKey: prefix + "/" + at,
		Attributes: map[string]string{nameAttribute: s.Name, tickAttribute: at},
		// AvailableTime keeps workers from claiming the message early if the database clock has
		// moved back since the runner read it.
		AvailableTime: tick,
	}
	maps.Copy(m.Attributes, s.Attributes)
	if s.Overlap != "allow" {
		m.OrderingKey = prefix // keeps the schedule's messages from running concurrently (SC5)
	}
	return m
}

// Definition is one version of a schedule.
type Definition struct {
	Spec
	Paused bool `json:"paused,omitempty"`
	// Since is the time after which a stored schedule has ticks (SC7).
	Since time.Time `json:"since,omitzero"`
	// Owner is the principal that last stored the schedule, as it was then. The schedule and its
	// messages count toward its quotas (A17).
	Owner Owner `json:"owner,omitzero"`

	// ID identifies the schedule in a Runner, and Version changes whenever the definition does.
	ID      string `json:"-"`
	Version int64  `json:"-"`

	timing string
	zone   *time.Location
	next   ticks // nil unless Compile has succeeded
}

// Owner holds the parts of a principal that determine its quotas.
type Owner struct {
	Name     string       `json:"name"`
	Grants   []auth.Grant `json:"grants"`
	Messages int          `json:"messages,omitempty"`
}

// Problem describes an invalid Spec.
type Problem struct {
	// Option is the name that the field has in a configuration file. It is empty if the problem
	// concerns both Cron and Every.
	Option string
	Text   string
}

func problem(option, format string, args ...any) *Problem {
	return &Problem{option, fmt.Sprintf(format, args...)}
}

// Zones lets schedules share time zones, which take kilobytes each. The zero value is ready to use.
type Zones struct{ loaded sync.Map }

// load returns nil for an unknown zone, and for the host's own, which can differ between replicas.
func (z *Zones) load(name string) *time.Location {
	if zone, ok := z.loaded.Load(name); ok {
		return zone.(*time.Location)
	}
	zone, err := time.LoadLocation(name)
	// A zone file has any number of unclean paths, which would fill the cache.
	if err != nil || name == "Local" || name == "localtime" || name != "" && name != path.Clean(name) {
		return nil
	}
	z.loaded.Store(name, zone)
	return zone
}

// Compile validates d.Spec, except as a message, and prepares d for computing ticks.
func (d *Definition) Compile(zones *Zones) *Problem {
	for _, name := range []string{nameAttribute, tickAttribute} {
		if _, set := d.Attributes[name]; set {
			return problem("attributes."+name, "is set by the server; use another name")
		}
	}
	switch d.zone = zones.load(d.TimeZone); {
	case d.CatchUp < time.Minute || d.CatchUp > 366*24*time.Hour:
		return problem("catch-up", "is %s; use 1m to 366d", duration.Format(d.CatchUp))
	case d.Missed != "latest" && d.Missed != "all":
		return problem("missed", "is %q; use latest or all", d.Missed)
	case d.Overlap != "allow" && d.Overlap != "wait" && d.Overlap != "skip":
		return problem("overlap", "is %q; use allow, wait or skip", d.Overlap)
	case d.GroupKey != "" && d.Overlap != "allow":
		return problem("group-key", "requires overlap to be allow, because %s uses an ordering key", d.Overlap)
	case d.zone == nil:
		return problem("time-zone", "is %q; use an IANA name such as Europe/Berlin", d.TimeZone)
	case (d.Cron == "") == (d.Every == 0):
		return problem("", `set exactly one of the options "cron" and "every"`)
	case d.Cron != "":
		var err error
		if d.next, err = cronTicks(d.Cron, d.zone); err != nil {
			return problem("cron", "%q is invalid: %v", d.Cron, err)
		}
		d.timing = strings.Join(append(strings.Fields(d.Cron), d.zone.String()), " ")
	case d.TimeZone != "":
		return problem("time-zone", `has no effect on an interval; remove it, or use "cron" instead of "every"`)
	case d.Every < 0 || d.Every%time.Second != 0:
		return problem("every", "is %s; use a positive whole number of seconds", duration.Format(d.Every))
	default:
		d.next = intervalTicks(d.Every)
		d.timing = "every " + duration.Format(d.Every)
	}
	return nil
}

// Timing describes the ticks, such as "0 3 * * * Europe/Berlin" or "every 5m".
func (d *Definition) Timing() string { return d.timing }

// Next returns the first tick after the given time, in the schedule's zone. It returns the zero time
// if there is none or Compile has failed.
func (d *Definition) Next(after time.Time) time.Time {
	if d.next == nil {
		return time.Time{}
	}
	return d.next(after).In(d.zone)
}

// SameTicks reports whether two compiled definitions enqueue the same ticks, whatever their content.
func (d *Definition) SameTicks(o *Definition) bool {
	return d.timing == o.timing && d.Every == o.Every && d.CatchUp == o.CatchUp && d.Missed == o.Missed && d.Overlap == o.Overlap
}
