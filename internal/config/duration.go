package config

import (
	"fmt"
	"math"
	"reflect"
	"regexp"
	"time"

	"github.com/alecthomas/kong"
)

// leadingDays splits a duration such as "1d12h" into the number of days and the rest.
var leadingDays = regexp.MustCompile(`^([0-9.]+)d([0-9].*)?$`)

// ParseDuration is like [time.ParseDuration], but it also accepts a leading number of days, as in
// "7d" or "1d12h". A day is always 24 hours.
func ParseDuration(s string) (time.Duration, error) {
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

// Durations returns an option that makes kong parse every time.Duration with [ParseDuration].
func Durations() kong.Option {
	return kong.TypeMapper(reflect.TypeFor[time.Duration](), kong.MapperFunc(DecodeDuration))
}

// DecodeDuration is the [kong.MapperFunc] for a time.Duration.
func DecodeDuration(ctx *kong.DecodeContext, target reflect.Value) error {
	var text string
	if err := ctx.Scan.PopValueInto("duration", &text); err != nil {
		return err
	}
	d, err := ParseDuration(text)
	target.SetInt(int64(d))
	return err
}
