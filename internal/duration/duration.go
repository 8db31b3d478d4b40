// Package duration parses and formats human-readable durations. Unlike package time, it supports
// days.
package duration

import (
	"fmt"
	"math"
	"regexp"
	"strconv"
	"time"
)

// leadingDays splits a duration such as "1d12h" into the number of days and the rest.
var leadingDays = regexp.MustCompile(`^([0-9.]+)d([0-9].*)?$`)

// Parse is like [time.ParseDuration], but it also accepts a leading number of days, as in
// "7d" or "1d12h". A day is always 24 hours.
func Parse(s string) (time.Duration, error) {
	if d, err := time.ParseDuration(s); err == nil {
		return d, nil
	}
	if m := leadingDays.FindStringSubmatch(s); m != nil {
		daysAsHours, daysErr := time.ParseDuration(m[1] + "h")
		rest, restErr := time.ParseDuration("0s" + m[2])
		if daysErr == nil && restErr == nil && daysAsHours <= (math.MaxInt64-rest)/24 {
			return 24*daysAsHours + rest, nil
		}
	}
	return 0, fmt.Errorf("expected duration such as 250ms, 30s, 12h or 7d, got %q", s)
}

// Format formats d using at most its two largest units, such as "4d4h".
func Format(d time.Duration) string {
	const day = 24 * time.Hour
	switch {
	case d < time.Second:
		return d.Round(time.Millisecond).String()
	case d < time.Minute:
		return strconv.FormatFloat(d.Truncate(100*time.Millisecond).Seconds(), 'f', -1, 64) + "s"
	case d < time.Hour:
		return units(d, time.Minute, "m", time.Second, "s")
	case d < day:
		return units(d, time.Hour, "h", time.Minute, "m")
	default:
		return units(d, day, "d", time.Hour, "h")
	}
}

func units(d, large time.Duration, largeName string, small time.Duration, smallName string) string {
	text := strconv.FormatInt(int64(d/large), 10) + largeName
	if rest := int64(d % large / small); rest > 0 {
		text += strconv.FormatInt(rest, 10) + smallName
	}
	return text
}
