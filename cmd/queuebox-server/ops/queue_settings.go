package ops

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/alecthomas/kong"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/config"
)

// settingsFlags holds queue settings. A nil field means that the flag was omitted.
type settingsFlags struct {
	File string `placeholder:"PATH" predictor:"file" help:"Read the settings from a file that holds the output of 'queues get -o json', or from standard input if PATH is -. Other flags override the file."`

	Lease              *time.Duration `group:"Settings" placeholder:"DURATION" help:"Lease duration for claims that do not request one."`
	MinLease           *time.Duration `group:"Settings" placeholder:"DURATION" help:"Minimum lease duration."`
	MaxLease           *time.Duration `group:"Settings" placeholder:"DURATION" help:"Maximum lease duration."`
	MaxAttempts        *int32         `type:"limit" group:"Settings" placeholder:"N" help:"Maximum delivery attempts before a message is dead-lettered, or 'unlimited'."`
	MaxAttemptDuration *time.Duration `type:"limit" group:"Settings" placeholder:"DURATION" help:"Maximum duration of one attempt, including renewals, or 'unlimited'."`
	RetryMin           *time.Duration `group:"Settings" placeholder:"DURATION" help:"Delay before the first retry."`
	RetryMax           *time.Duration `group:"Settings" placeholder:"DURATION" help:"Maximum retry delay."`
	RetryMultiplier    *float64       `group:"Settings" placeholder:"FACTOR" help:"Retry backoff multiplier (1 to 10)."`
	RetryJitter        *float64       `group:"Settings" placeholder:"FRACTION" help:"Largest fraction by which each retry delay is randomly shortened (0 to 1)."`
	MaxInFlight        *int32         `type:"limit" group:"Settings" placeholder:"N" help:"Maximum number of concurrently claimed messages, or 'unlimited'."`
	MaxClaimsPerSecond *float64       `type:"limit" group:"Settings" placeholder:"N" help:"Maximum messages claimed per second, or 'unlimited'."`
	Ordering           *string        `group:"Settings" placeholder:"MODE" enum:"skip-dead,block-on-dead" help:"What happens to later messages with the same ordering key when a message is dead-lettered: skip-dead delivers them, and block-on-dead holds them until you redrive or purge the dead message."`
	CompletedRetention *time.Duration `group:"Settings" placeholder:"DURATION" help:"Retention period for completed messages (at least 10m)."`
	DeadRetention      *time.Duration `type:"limit" group:"Settings" placeholder:"DURATION" help:"Retention period for dead messages, or 'unlimited'."`
	MaxMessages        *int64         `type:"limit" group:"Settings" placeholder:"N" help:"Maximum number of unfinished messages, or 'unlimited'."`

	MaxInFlightPerGroup        *int32   `type:"limit" group:"Settings" placeholder:"N" help:"Maximum number of concurrently claimed messages in each group, or 'unlimited'."`
	MaxClaimsPerSecondPerGroup *float64 `type:"limit" group:"Settings" placeholder:"N" help:"Maximum messages claimed per second in each group, or 'unlimited'."`
	GroupOverride              []string `group:"Settings" sep:"none" placeholder:"GROUP=N[,RATE]" help:"Give one group its own limits: at most N concurrently claimed messages and RATE claims per second. A limit that is 0 or omitted falls back to the queue's limit per group. GROUP=0 removes the override of that group, and 'none' removes those of all groups. Repeatable."`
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

func length(flag, field string, from *time.Duration, to **int64) setting {
	return setting{flag, field, from != nil, func() error {
		ms, err := milliseconds(flag, *from)
		*to = &ms
		return err
	}}
}

func number[N any](flag, field string, from *N, to **N) setting {
	return setting{flag, field, from != nil, func() error {
		*to = from
		return nil
	}}
}

// queue returns the named queue with the settings of the file and the flags, which take precedence.
// It reports whether there are any.
func (f *settingsFlags) queue(e *Env, name string) (q *queueboxv1.Queue, given bool, err error) {
	q = &queueboxv1.Queue{}
	if f.File != "" {
		given = true
		if err := readJSON(e, f.File, q); err != nil {
			return nil, false, err
		}
	}

	if q.GetQueue() != name {
		q.Etag = "" // it belongs to another queue
	}
	q.Queue = name
	if q.GetRetryPolicy() == nil {
		q.RetryPolicy = &queueboxv1.RetryPolicy{}
	}
	if q.GetOwners() == nil {
		q.Owners = map[string]queueboxv1.SettingOwner{}
	}

	for _, s := range f.settings(q, q.GetRetryPolicy()) {
		if !s.given {
			continue
		}
		if err := s.set(); err != nil {
			return nil, false, err
		}
		q.Owners[s.field] = queueboxv1.SettingOwner_SETTING_OWNER_OPERATOR
		given = true
	}
	return q, given, nil
}

// readJSON decodes the file that the flag --file names into m.
func readJSON(e *Env, path string, m proto.Message) (err error) {
	var data []byte
	if path == "-" {
		data, err = io.ReadAll(e.Stdin)
	} else {
		data, err = os.ReadFile(filepath.Clean(path))
	}
	if err == nil {
		err = protojson.Unmarshal(data, m)
	}
	if err != nil {
		return UsageError{fmt.Errorf("--file: %w", err)}
	}
	return nil
}

// settingFields converts the flag names that --reset lists to the API's names.
func settingFields(flags []string) ([]string, error) {
	all := settingFlags()
	fields := make([]string, len(flags))
	for i, flag := range flags {
		k := slices.IndexFunc(all, func(s setting) bool { return s.flag == flag })
		if k < 0 {
			return nil, UsageError{fmt.Errorf("--reset: %q is not a setting; use the name of its flag, such as max-attempts", flag)}
		}
		fields[i] = all[k].field
	}
	return fields, nil
}

// ownedBy lists the flags of the settings of q that have the given owner.
func ownedBy(q *queueboxv1.Queue, owner queueboxv1.SettingOwner) string {
	var flags []string
	for _, s := range settingFlags() {
		if q.GetOwners()[s.field] == owner {
			flags = append(flags, s.flag)
		}
	}
	return strings.Join(flags, ", ")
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
