package ops

import (
	"errors"
	"reflect"
	"slices"
	"strconv"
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
}

// setting describes one queue setting: its command-line flag, the Queue field that the flag sets,
// and that field's path in the UpdateQueue field mask.
type setting struct {
	flag  string
	field string
	path  string
	given func(f *settingsFlags) bool
	set   func(f *settingsFlags, q *queueboxv1.Queue) error
}

func settingFlags() []setting {
	length := func(flag, field, path string, from func(*settingsFlags) *time.Duration, to func(*queueboxv1.Queue) *int64) setting {
		return setting{
			flag, field, path,
			func(f *settingsFlags) bool { return from(f) != nil },
			func(f *settingsFlags, q *queueboxv1.Queue) error {
				ms, err := milliseconds(flag, *from(f))
				*to(q) = ms
				return err
			},
		}
	}
	const retry = "retry_policy"
	return []setting{
		length("lease", "default_lease_ms", "default_lease_ms",
			func(f *settingsFlags) *time.Duration { return f.Lease }, func(q *queueboxv1.Queue) *int64 { return &q.DefaultLeaseMs }),
		length("min-lease", "min_lease_ms", "min_lease_ms",
			func(f *settingsFlags) *time.Duration { return f.MinLease }, func(q *queueboxv1.Queue) *int64 { return &q.MinLeaseMs }),
		length("max-lease", "max_lease_ms", "max_lease_ms",
			func(f *settingsFlags) *time.Duration { return f.MaxLease }, func(q *queueboxv1.Queue) *int64 { return &q.MaxLeaseMs }),
		number("max-attempts", "max_attempts", "max_attempts",
			func(f *settingsFlags) *int32 { return f.MaxAttempts }, func(q *queueboxv1.Queue) *int32 { return &q.MaxAttempts }),
		length("max-attempt-duration", "max_attempt_duration_ms", "max_attempt_duration_ms",
			func(f *settingsFlags) *time.Duration { return f.MaxAttemptDuration }, func(q *queueboxv1.Queue) *int64 { return &q.MaxAttemptDurationMs }),
		length("retry-min", "retry_policy.min_backoff_ms", retry,
			func(f *settingsFlags) *time.Duration { return f.RetryMin }, func(q *queueboxv1.Queue) *int64 { return &policy(q).MinBackoffMs }),
		length("retry-max", "retry_policy.max_backoff_ms", retry,
			func(f *settingsFlags) *time.Duration { return f.RetryMax }, func(q *queueboxv1.Queue) *int64 { return &policy(q).MaxBackoffMs }),
		number("retry-multiplier", "retry_policy.multiplier", retry,
			func(f *settingsFlags) *float64 { return f.RetryMultiplier }, func(q *queueboxv1.Queue) *float64 { return &policy(q).Multiplier }),
		number("retry-jitter", "retry_policy.jitter", retry,
			func(f *settingsFlags) *float64 { return f.RetryJitter }, func(q *queueboxv1.Queue) *float64 { return &policy(q).Jitter }),
		number("max-in-flight", "max_in_flight", "max_in_flight",
			func(f *settingsFlags) *int32 { return f.MaxInFlight }, func(q *queueboxv1.Queue) *int32 { return &q.MaxInFlight }),
		number("max-claims-per-second", "max_claims_per_second", "max_claims_per_second",
			func(f *settingsFlags) *float64 { return f.MaxClaimsPerSecond }, func(q *queueboxv1.Queue) *float64 { return &q.MaxClaimsPerSecond }),
		{
			"ordering", "ordering_mode", "ordering_mode",
			func(f *settingsFlags) bool { return f.Ordering != nil },
			func(f *settingsFlags, q *queueboxv1.Queue) error {
				q.OrderingMode = queueboxv1.OrderingMode(queueboxv1.OrderingMode_value[wireName(orderingPrefix, *f.Ordering)])
				return nil
			},
		},
		length("completed-retention", "completed_retention_ms", "completed_retention_ms",
			func(f *settingsFlags) *time.Duration { return f.CompletedRetention }, func(q *queueboxv1.Queue) *int64 { return &q.CompletedRetentionMs }),
		length("dead-retention", "dead_retention_ms", "dead_retention_ms",
			func(f *settingsFlags) *time.Duration { return f.DeadRetention }, func(q *queueboxv1.Queue) *int64 { return &q.DeadRetentionMs }),
		number("max-messages", "max_messages", "max_messages",
			func(f *settingsFlags) *int64 { return f.MaxMessages }, func(q *queueboxv1.Queue) *int64 { return &q.MaxMessages }),
	}
}

func number[N any](flag, field, path string, from func(*settingsFlags) *N, to func(*queueboxv1.Queue) *N) setting {
	return setting{
		flag, field, path,
		func(f *settingsFlags) bool { return from(f) != nil },
		func(f *settingsFlags, q *queueboxv1.Queue) error {
			*to(q) = *from(f)
			return nil
		},
	}
}

func policy(q *queueboxv1.Queue) *queueboxv1.RetryPolicy {
	if q.GetRetryPolicy() == nil {
		q.RetryPolicy = &queueboxv1.RetryPolicy{}
	}
	return q.GetRetryPolicy()
}

// apply copies the settings given on the command line to q and returns their update mask paths.
func (f *settingsFlags) apply(q *queueboxv1.Queue) ([]string, error) {
	var paths []string
	for _, s := range settingFlags() {
		if !s.given(f) {
			continue
		}
		if err := s.set(f, q); err != nil {
			return nil, err
		}
		if !slices.Contains(paths, s.path) {
			paths = append(paths, s.path)
		}
	}
	return paths, nil
}

// markUnlimited sets a limit or the retry jitter in q to -1 if the user set its flag to 0. On the
// command line, 0 turns the setting off. CreateQueue uses -1 for "off" and treats 0 as a request
// for the server's default.
func (f *settingsFlags) markUnlimited(q *queueboxv1.Queue) {
	markIfZero(f.MaxAttempts, &q.MaxAttempts)
	markIfZero(f.MaxInFlight, &q.MaxInFlight)
	markIfZero(f.MaxClaimsPerSecond, &q.MaxClaimsPerSecond)
	markIfZero(f.MaxMessages, &q.MaxMessages)
	markIfZero(f.DeadRetention, &q.DeadRetentionMs)
	markIfZero(f.MaxAttemptDuration, &q.MaxAttemptDurationMs)
	if f.RetryJitter != nil {
		markIfZero(f.RetryJitter, &policy(q).Jitter)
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
