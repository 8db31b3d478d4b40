package schedule

import (
	"errors"
	"regexp"
	"strings"
	"time"

	cron "github.com/netresearch/go-cron"
)

// ticks returns the first time after the given one at which a schedule enqueues a message, or the
// zero time if there is none. These times, called ticks, depend only on the configuration, so all
// replicas compute the same ones.
type ticks func(after time.Time) time.Time

// intervalTicks returns ticks that fall on the multiples of every, counted from the Unix epoch. The
// interval must be a whole number of seconds.
func intervalTicks(every time.Duration) ticks {
	seconds := int64(every / time.Second)
	return func(after time.Time) time.Time { return time.Unix((after.Unix()/seconds+1)*seconds, 0) }
}

var extension = regexp.MustCompile(`(?i)#|(\b|\d)(L|W|LW|H)\b`)

// cronTicks parses a five-field cron expression whose times are local to zone.
func cronTicks(expression string, zone *time.Location) (ticks, error) {
	if strings.Contains(expression, "TZ=") {
		return nil, errors.New("set the time zone with the time-zone option")
	}
	// The library's own errors for these extensions name options that QueueBox does not have.
	if extension.MatchString(expression) {
		return nil, errors.New("the forms L, W, H and # are not supported; schedule every day that could match, such as 28-31 for the last of the month, and let the worker skip the others")
	}
	// DowOrDom selects the POSIX rule: if both day fields are restricted, either one may match.
	parsed, err := cron.MustNewParser(cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor | cron.DowOrDom).Parse(expression)
	if err != nil {
		return nil, err
	}
	spec, ok := parsed.(*cron.SpecSchedule)
	if !ok {
		return nil, errors.New("set an interval with the every option")
	}
	// The cron library mishandles daylight saving time. It matches a local time twice when the
	// clocks go back, and misses some local times when they go forward. Make the library work in
	// UTC, and pass it local dates and times labeled as UTC. zonedCron converts the results to real
	// instants.
	spec.Location = time.UTC
	if spec.Next(time.Unix(0, 0)).IsZero() {
		return nil, errors.New("no date matches; check the day and the month")
	}
	const allHours = 1<<24 - 1
	return (&zonedCron{spec, zone, spec.Hour&allHours == allHours}).next, nil
}

// zonedCron evaluates a cron expression in a time zone. The readings field yields the local
// dates and times that match the expression, and zonedCron converts them to instants.
type zonedCron struct {
	readings cron.Schedule
	zone     *time.Location
	// everyHour means that the expression matches all 24 hours. When daylight saving time starts or
	// ends, such a schedule has no tick for a skipped local time and two ticks for a repeated one.
	everyHour bool
}

// next implements ticks. It divides time into periods in which the zone has a constant offset from
// UTC, and searches them in order.
func (z *zonedCron) next(after time.Time) time.Time {
	for at := after; ; {
		start, end := at.In(z.zone).ZoneBounds()
		if !end.IsZero() && !end.After(at) {
			// On the last day of a leap year, ZoneBounds can return a period that has already
			// ended. Extend the period so that the loop advances.
			end = at.Add(24 * time.Hour)
		}
		offset := z.offset(at)
		beforeStart := start.Add(-time.Second)
		from := later(after, beforeStart).Add(offset)
		// Just after a change of the UTC offset, search from the last local time before the change.
		// If the clocks went forward, the search then includes the local times that were skipped.
		// If they went back, it excludes the second occurrence of the local times that are
		// repeated.
		if last := beforeStart.Add(z.offset(beforeStart)); !z.everyHour && (after.Before(start) || last.After(from)) {
			from = last
		}
		reading := z.readings.Next(from)
		if reading.IsZero() {
			return reading
		}
		if tick := later(reading.Add(-offset), start); end.IsZero() || tick.Before(end) {
			return tick
		}
		at = end
	}
}

func (z *zonedCron) offset(t time.Time) time.Duration {
	_, seconds := t.In(z.zone).Zone()
	return time.Duration(seconds) * time.Second
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
