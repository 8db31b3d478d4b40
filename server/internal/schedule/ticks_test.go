package schedule

import (
	"strings"
	"testing"
	"time"
	_ "time/tzdata"

	"github.com/stretchr/testify/require"
)

func TestTicks_CronTicks(t *testing.T) {
	const layout = "2006-01-02T15:04Z07:00"
	// The first time of each case is the starting point, and the others are consecutive ticks.
	for name, c := range map[string]struct{ cron, zone, times string }{
		"skipped time":          {"30 2 * * *", "Europe/Berlin", "2026-03-28T02:30+01:00 2026-03-29T03:00+02:00 2026-03-30T02:30+02:00"},
		"several skipped times": {"0,30 2,3 * * *", "Europe/Berlin", "2026-03-29T01:00+01:00 2026-03-29T03:00+02:00 2026-03-29T03:30+02:00 2026-03-30T02:00+02:00"},
		"repeated time":         {"0,30 2,3 * * *", "Europe/Berlin", "2026-10-25T01:00+02:00 2026-10-25T02:00+02:00 2026-10-25T02:30+02:00 2026-10-25T03:00+01:00"},
		"every hour, skipped":   {"30 * * * *", "Europe/Berlin", "2026-03-29T01:30+01:00 2026-03-29T03:30+02:00"},
		"every hour, repeated":  {"@hourly", "America/New_York", "2026-11-01T00:00-04:00 2026-11-01T01:00-04:00 2026-11-01T01:00-05:00 2026-11-01T02:00-05:00"},
		"skipped midnight":      {"@daily", "America/Santiago", "2026-09-05T00:00-04:00 2026-09-06T01:00-03:00 2026-09-07T00:00-03:00"},
		"skipped half hour":     {"15 2 * * *", "Australia/Lord_Howe", "2026-10-03T02:15+10:30 2026-10-04T02:30+11:00 2026-10-05T02:15+11:00"},
		"end of a leap year":    {"0 12 * * *", "Europe/Berlin", "2040-12-30T12:00+01:00 2040-12-31T12:00+01:00 2041-01-01T12:00+01:00 2041-01-02T12:00+01:00"},
		"leap day":              {"0 0 29 2 *", "Europe/Berlin", "2040-02-29T00:00+01:00 2044-02-29T00:00+01:00"},
		"step in a day field":   {"0 0 */2 * 1", "UTC", "2026-01-09T00:00Z 2026-01-11T00:00Z 2026-01-12T00:00Z 2026-01-13T00:00Z"},
		"either day field":      {"0 0 13 * FRI", "UTC", "2026-01-08T00:00Z 2026-01-09T00:00Z 2026-01-13T00:00Z 2026-01-16T00:00Z"},
	} {
		t.Run(name, func(t *testing.T) {
			zone, err := time.LoadLocation(c.zone)
			require.NoError(t, err)
			next, err := cronTicks(c.cron, zone)
			require.NoError(t, err)
			times := strings.Fields(c.times)
			for i, want := range times[1:] {
				from, err := time.Parse(layout, times[i])
				require.NoError(t, err)
				// Replicas start at different times, and all must find the same tick.
				tick := next(from)
				for step := max(time.Minute, tick.Sub(from)/2000); from.Before(tick); from = from.Add(step) {
					require.Equal(t, want, next(from).In(zone).Format(layout), "after %v", from)
				}
				require.Equal(t, want, next(tick.Add(-time.Nanosecond)).In(zone).Format(layout))
			}
		})
	}
}

func TestTicks_CronExtensionsAreRefusedWithAdvice(t *testing.T) {
	for _, expression := range []string{"0 0 L * *", "0 0 l-2 * *", "0 0 15W * *", "0 0 LW * *", "0 0 * * 5L", "0 0 * * FRI#3", "H * * * *"} {
		_, err := cronTicks(expression, time.UTC)
		require.ErrorContains(t, err, "let the worker skip the others", expression)
	}
	for _, expression := range []string{"0 0 1 JUL WED", "0 0 * * THU", "@weekly", "@hourly"} {
		_, err := cronTicks(expression, time.UTC)
		require.NoError(t, err, expression)
	}
}
