package ops

import (
	"cmp"
	"errors"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/config"
)

// settingsFlags holds queue settings. A nil field means that the flag was omitted.
type settingsFlags struct {
	Lease              *time.Duration `group:"Settings" placeholder:"DURATION" help:"Lease duration for claims that do not request one."`
	MinLease           *time.Duration `group:"Settings" placeholder:"DURATION" help:"Minimum lease duration."`
	MaxLease           *time.Duration `group:"Settings" placeholder:"DURATION" help:"Maximum lease duration."`
	MaxAttempts        *int32         `type:"limit" group:"Settings" placeholder:"N" help:"Maximum delivery attempts before a message is dead-lettered, or 'unlimited'."`
	MaxAttemptDuration *time.Duration `type:"limit" group:"Settings" placeholder:"DURATION" help:"Maximum duration of one attempt, including renewals, or 'unlimited'."`
	RetryMin           *time.Duration `group:"Settings" placeholder:"DURATION" help:"Delay before the first retry."`
	RetryMax           *time.Duration `group:"Settings" placeholder:"DURATION" help:"Maximum retry delay."`
	RetryMultiplier    *float64       `group:"Settings" placeholder:"FACTOR" help:"Retry backoff multiplier (1 to 10)."`
	RetryJitter        *float64       `group:"Settings" placeholder:"FRACTION" help:"Fraction of each retry delay that is randomized (0 to 1)."`
	MaxInFlight        *int32         `type:"limit" group:"Settings" placeholder:"N" help:"Maximum number of concurrently claimed messages, or 'unlimited'."`
	MaxClaimsPerSecond *float64       `type:"limit" group:"Settings" placeholder:"N" help:"Maximum messages claimed per second, or 'unlimited'."`
	Ordering           *string        `group:"Settings" placeholder:"MODE" enum:"skip-dead,block-on-dead" help:"How a dead message affects its ordering key: skip-dead delivers the next message; block-on-dead waits for a redrive or purge."`
	CompletedRetention *time.Duration `group:"Settings" placeholder:"DURATION" help:"Retention period for completed messages (at least 10m). 0 uses the server's default."`
	DeadRetention      *time.Duration `type:"limit" group:"Settings" placeholder:"DURATION" help:"Retention period for dead messages, or 'unlimited'."`
	MaxMessages        *int64         `type:"limit" group:"Settings" placeholder:"N" help:"Maximum number of unfinished messages, or 'unlimited'."`

	MaxInFlightPerGroup        *int32   `type:"limit" group:"Settings" placeholder:"N" help:"Maximum number of concurrently claimed messages in each group, or 'unlimited'."`
	MaxClaimsPerSecondPerGroup *float64 `type:"limit" group:"Settings" placeholder:"N" help:"Maximum messages claimed per second in each group, or 'unlimited'."`
	GroupOverride              []string `group:"Settings" sep:"none" placeholder:"GROUP=N[,RATE]" help:"In-flight limit and claims per second of one group; 0 uses the queue's. Repeatable. Replaces all overrides; 'none' removes them."`
}

// setting connects a command-line flag to the Queue field that it sets.
type setting struct {
	flag, field string
	given       bool
	set         func() error
}

// settings returns the settings that copy the flags in f to q. Those of the retry policy write to p.
func (f *settingsFlags) settings(q *queueboxv1.Queue, p *queueboxv1.RetryPolicy) []setting {
	return []setting{
		length("lease", "default_lease_ms", f.Lease, &q.DefaultLeaseMs),
		length("min-lease", "min_lease_ms", f.MinLease, &q.MinLeaseMs),
		length("max-lease", "max_lease_ms", f.MaxLease, &q.MaxLeaseMs),
		number("max-attempts", "max_attempts", f.MaxAttempts, &q.MaxAttempts),
		length("max-attempt-duration", "max_attempt_duration_ms", f.MaxAttemptDuration, &q.MaxAttemptDurationMs),
		length("retry-min", "retry_policy.min_backoff_ms", f.RetryMin, &p.MinBackoffMs),
		length("retry-max", "retry_policy.max_backoff_ms", f.RetryMax, &p.MaxBackoffMs),
		number("retry-multiplier", "retry_policy.multiplier", f.RetryMultiplier, &p.Multiplier),
		number("retry-jitter", "retry_policy.jitter", f.RetryJitter, &p.Jitter),
		number("max-in-flight", "max_in_flight", f.MaxInFlight, &q.MaxInFlight),
		number("max-claims-per-second", "max_claims_per_second", f.MaxClaimsPerSecond, &q.MaxClaimsPerSecond),
		{"ordering", "ordering_mode", f.Ordering != nil, func() error {
			q.OrderingMode = queueboxv1.OrderingMode(queueboxv1.OrderingMode_value[wireName(orderingPrefix, *f.Ordering)])
			return nil
		}},
		length("completed-retention", "completed_retention_ms", f.CompletedRetention, &q.CompletedRetentionMs),
		length("dead-retention", "dead_retention_ms", f.DeadRetention, &q.DeadRetentionMs),
		number("max-messages", "max_messages", f.MaxMessages, &q.MaxMessages),
		number("max-in-flight-per-group", "max_in_flight_per_group", f.MaxInFlightPerGroup, &q.MaxInFlightPerGroup),
		number("max-claims-per-second-per-group", "max_claims_per_second_per_group", f.MaxClaimsPerSecondPerGroup, &q.MaxClaimsPerSecondPerGroup),
		{"group-override", "group_overrides", len(f.GroupOverride) > 0, func() (err error) {
			q.GroupOverrides, err = parseOverrides(f.GroupOverride)
			return err
		}},
	}
}

// settingFlags returns the flag and field names of all settings.
func settingFlags() []setting {
	return new(settingsFlags).settings(&queueboxv1.Queue{}, &queueboxv1.RetryPolicy{})
}

func length(flag, field string, from *time.Duration, to *int64) setting {
	return setting{flag, field, from != nil, func() (err error) {
		*to, err = milliseconds(flag, *from)
		return err
	}}
}

func number[N any](flag, field string, from, to *N) setting {
	return setting{flag, field, from != nil, func() error {
		*to = *from
		return nil
	}}
}

// apply copies the settings given on the command line to q and returns their update mask paths.
func (f *settingsFlags) apply(q *queueboxv1.Queue) ([]string, error) {
	var paths []string
	policy := cmp.Or(q.GetRetryPolicy(), &queueboxv1.RetryPolicy{})
	for _, s := range f.settings(q, policy) {
		if !s.given {
			continue
		}
		if err := s.set(); err != nil {
			return nil, err
		}
		path, _, inPolicy := strings.Cut(s.field, ".") // the retry policy is updated as a whole
		if inPolicy {
			q.RetryPolicy = policy
		}
		paths = append(paths, path)
	}
	return slices.Compact(paths), nil
}

// markUnlimited sets a limit or the retry jitter in q to -1 if the user set its flag to 0. On the
// command line, 0 turns the setting off. CreateQueue uses -1 for "off" and treats 0 as a request
// for the server's default. Call it after apply.
func (f *settingsFlags) markUnlimited(q *queueboxv1.Queue) {
	markIfZero(f.MaxAttempts, &q.MaxAttempts)
	markIfZero(f.MaxInFlight, &q.MaxInFlight)
	markIfZero(f.MaxClaimsPerSecond, &q.MaxClaimsPerSecond)
	markIfZero(f.MaxInFlightPerGroup, &q.MaxInFlightPerGroup)
	markIfZero(f.MaxClaimsPerSecondPerGroup, &q.MaxClaimsPerSecondPerGroup)
	markIfZero(f.MaxMessages, &q.MaxMessages)
	markIfZero(f.DeadRetention, &q.DeadRetentionMs)
	markIfZero(f.MaxAttemptDuration, &q.MaxAttemptDurationMs)
	if f.RetryJitter != nil {
		markIfZero(f.RetryJitter, &q.RetryPolicy.Jitter)
	}
}

func markIfZero[F, N ~int32 | ~int64 | ~float64](flag *F, field *N) {
	if flag != nil && *flag == 0 {
		*field = -1
	}
}

// Limits returns an option that defines the kong flag type "limit". Such a flag accepts the word
// "unlimited" as a synonym for 0. A parser for [Commands] requires this option.
func Limits() kong.Option {
	standard := kong.NewRegistry().RegisterDefaults().RegisterType(reflect.TypeFor[time.Duration](), kong.MapperFunc(config.DecodeDuration))
	return kong.NamedMapper("limit", kong.MapperFunc(func(ctx *kong.DecodeContext, target reflect.Value) error {
		if ctx.Scan.Peek().Value == "unlimited" {
			ctx.Scan.Pop()
			ctx.Scan.PushTyped("0", kong.FlagValueToken)
		}
		return standard.ForValue(target).Decode(ctx, target)
	}))
}

var errNoSetting = UsageError{errors.New("specify at least one setting to change, such as --max-attempts=5 (see queuebox-server queues update --help)")}

func limit[N int32 | int64](n N) string {
	if n == 0 {
		return "unlimited"
	}
	return count(int64(n))
}

func rate(r float64) string {
	if r == 0 {
		return "unlimited"
	}
	return strconv.FormatFloat(r, 'f', -1, 64) + "/s"
}
