package schedule

import (
	"fmt"
	"maps"
	"path"
	"strings"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

const (
	// Each message has these attributes: the schedule's name, and the tick in UTC.
	nameAttribute, tickAttribute = "schedule", "scheduled-time"
	// KeyMargin allows for the time between reading the clock and committing an enqueue. A replica
	// may start to enqueue a tick up to CatchUp late. To detect that another replica has already
	// enqueued it, the queue must keep idempotency keys for CatchUp plus KeyMargin.
	KeyMargin = 30 * time.Minute
)

// Spec holds the options of a schedule.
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

	// StartPaused makes PutSchedule pause the schedule if it is new.
	StartPaused bool `json:"-"`
}

// Message returns the message to enqueue for a tick.
func (s *Spec) Message(tick time.Time) storage.NewMessage {
	at := tick.UTC().Format(time.RFC3339)
	m := storage.NewMessage{
		Queue: s.Queue, Payload: s.Payload, ContentType: s.ContentType, GroupKey: s.GroupKey, IdempotencyKey: api.TickKey(s.Name, tick),
		Attributes: map[string]string{nameAttribute: s.Name, tickAttribute: at},
		// AvailableTime keeps workers from claiming the message early if the database clock has
		// moved back since the runner read it.
		AvailableTime: tick,
	}
	maps.Copy(m.Attributes, s.Attributes)
	if s.Overlap != "allow" {
		m.OrderingKey = api.ScheduleKeyPrefix + s.Name // keeps the schedule's messages from running concurrently
	}
	return m
}

// Definition is one version of a schedule. Its JSON form is the record of a stored schedule.
type Definition struct {
	Spec
	Paused bool `json:"paused,omitempty"`
	// Since is the time after which a stored schedule has ticks.
	Since time.Time `json:"since,omitzero"`
	// Owner is the principal that last stored the schedule, if any. The schedule runs while the owner
	// may store it, and it and its messages count toward the owner's quotas.
	Owner owner `json:"owner,omitzero"`

	// id orders the schedules in a list. A stored schedule's id is the name of its record, and version
	// is the version of that record.
	id      string
	version int64
	// readOnly is set if the configuration file defines the schedule. Such a definition never changes.
	readOnly bool

	timing string
	zone   *time.Location
	next   ticks // nil unless compile has succeeded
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

// zoneCache lets schedules share time zones, which take kilobytes each. Its zero value is empty.
type zoneCache struct{ loaded sync.Map }

// load returns nil for an unknown zone, and for the host's own, which can differ between replicas.
func (z *zoneCache) load(name string) *time.Location {
	if zone, ok := z.loaded.Load(name); ok {
		return zone.(*time.Location)
	}
	zone, err := time.LoadLocation(name)
	// A zone file has any number of unclean paths, which would fill the cache.
	if err != nil || name == "Local" || name == "localtime" || (name != "" && name != path.Clean(name)) {
		return nil
	}
	z.loaded.Store(name, zone)
	return zone
}

// compile validates d.Spec, except as a message, and prepares d for computing ticks.
func (d *Definition) compile(zones *zoneCache) *Problem {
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

// nextRun returns the first tick after the given time, in the schedule's zone. It returns the
// zero time if there is none or compile has failed.
func (d *Definition) nextRun(after time.Time) time.Time {
	if d.next == nil {
		return time.Time{}
	}
	return d.next(after).In(d.zone)
}

// sameTicks reports whether two compiled definitions enqueue the same ticks, whatever their content.
func (d *Definition) sameTicks(o *Definition) bool {
	return d.timing == o.timing && d.Every == o.Every && d.CatchUp == o.CatchUp && d.Missed == o.Missed && d.Overlap == o.Overlap
}
