package api

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Settings holds some of a queue's settings. A nil field is unset. Any other field means exactly its
// value, as in [storage.QueueSettings]. Declarations are stored under the JSON names.
type Settings struct {
	DefaultLease               *time.Duration          `json:"default_lease,omitempty"`
	MinLease                   *time.Duration          `json:"min_lease,omitempty"`
	MaxLease                   *time.Duration          `json:"max_lease,omitempty"`
	MaxAttempts                *int32                  `json:"max_attempts,omitempty"`
	MaxAttemptDuration         *time.Duration          `json:"max_attempt_duration,omitempty"`
	MinBackoff                 *time.Duration          `json:"min_backoff,omitempty"`
	MaxBackoff                 *time.Duration          `json:"max_backoff,omitempty"`
	Multiplier                 *float64                `json:"multiplier,omitempty"`
	Jitter                     *float64                `json:"jitter,omitempty"`
	MaxInFlight                *int32                  `json:"max_in_flight,omitempty"`
	MaxClaimsPerSecond         *float64                `json:"max_claims_per_second,omitempty"`
	Ordering                   *storage.OrderingMode   `json:"ordering,omitempty"`
	CompletedRetention         *time.Duration          `json:"completed_retention,omitempty"`
	DeadRetention              *time.Duration          `json:"dead_retention,omitempty"`
	MaxMessages                *int64                  `json:"max_messages,omitempty"`
	MaxInFlightPerGroup        *int32                  `json:"max_in_flight_per_group,omitempty"`
	MaxClaimsPerSecondPerGroup *float64                `json:"max_claims_per_second_per_group,omitempty"`
	GroupOverrides             *storage.GroupOverrides `json:"-"` // cannot be declared
}

// The API names of the settings that have rules of their own.
const (
	settingLease           = "default_lease_ms"
	settingMinLease        = "min_lease_ms"
	settingMaxLease        = "max_lease_ms"
	settingMaxAttempts     = "max_attempts"
	settingAttemptDuration = "max_attempt_duration_ms"
	settingMinBackoff      = "retry_policy.min_backoff_ms"
	settingMaxBackoff      = "retry_policy.max_backoff_ms"
	// SettingOrdering names the ordering mode.
	SettingOrdering = "ordering_mode"
	// SettingGroupOverrides names the limits of individual groups.
	SettingGroupOverrides = "group_overrides"
)

// fields is the table of settings. It pairs each field of o with that of s.
func (o *Settings) fields(s *storage.QueueSettings) []field {
	return []field{
		pair(settingLease, &o.DefaultLease, &s.DefaultLease),
		pair(settingMinLease, &o.MinLease, &s.MinLease),
		pair(settingMaxLease, &o.MaxLease, &s.MaxLease),
		pair(settingMaxAttempts, &o.MaxAttempts, &s.MaxAttempts),
		pair(settingAttemptDuration, &o.MaxAttemptDuration, &s.MaxAttemptDuration),
		pair(settingMinBackoff, &o.MinBackoff, &s.Retry.Min),
		pair(settingMaxBackoff, &o.MaxBackoff, &s.Retry.Max),
		pair("retry_policy.multiplier", &o.Multiplier, &s.Retry.Multiplier),
		pair("retry_policy.jitter", &o.Jitter, &s.Retry.Jitter),
		pair("max_in_flight", &o.MaxInFlight, &s.MaxInFlight),
		pair("max_claims_per_second", &o.MaxClaimsPerSecond, &s.MaxClaimsPerSecond),
		pair(SettingOrdering, &o.Ordering, &s.Ordering),
		pair("completed_retention_ms", &o.CompletedRetention, &s.CompletedRetention),
		pair("dead_retention_ms", &o.DeadRetention, &s.DeadRetention),
		pair("max_messages", &o.MaxMessages, &s.MaxMessages),
		pair("max_in_flight_per_group", &o.MaxInFlightPerGroup, &s.PerGroup.MaxInFlight),
		pair("max_claims_per_second_per_group", &o.MaxClaimsPerSecondPerGroup, &s.PerGroup.MaxClaimsPerSecond),
		pair(SettingGroupOverrides, &o.GroupOverrides, &s.GroupOverrides),
	}
}

// field is one setting, as an optional value and as a stored one.
type field struct {
	name string
	// optional is nil if the setting is unset.
	optional, stored any
	// store copies the optional value to the stored one, and load does the opposite.
	store, load func()
}

func pair[T comparable](name string, optional **T, stored *T) field {
	f := field{name: name, stored: *stored}
	f.load = func() { *optional = new(*stored) }
	f.store = func() {}
	if *optional != nil {
		f.optional = **optional
		f.store = func() { *stored = **optional }
	}
	return f
}

// Pick returns the settings of s that have the given API names.
func Pick(s *storage.QueueSettings, names ...string) (o Settings) {
	for _, f := range o.fields(s) {
		if slices.Contains(names, f.name) {
			f.load()
		}
	}
	return o
}

// settingNames returns the API names of all settings.
func settingNames() (names []string) {
	for _, f := range new(Settings).fields(&storage.QueueSettings{}) {
		names = append(names, f.name)
	}
	return names
}

// names returns the API names of the settings that o sets.
func (o Settings) names() (names []string) {
	for _, f := range o.fields(&storage.QueueSettings{}) {
		if f.optional != nil {
			names = append(names, f.name)
		}
	}
	return names
}

// over returns s with the settings that o sets.
func (o Settings) over(s storage.QueueSettings) storage.QueueSettings {
	for _, f := range o.fields(&s) {
		f.store()
	}
	return s
}

// String lists the settings that o sets, with the names and units of the API.
func (o Settings) String() string {
	var list []string
	for _, f := range o.fields(&storage.QueueSettings{}) {
		if f.optional != nil {
			list = append(list, f.name+"="+settingText(f.optional))
		}
	}
	return fmt.Sprint(list)
}

func settingText(value any) string {
	switch v := value.(type) {
	case time.Duration:
		return strconv.FormatInt(v.Milliseconds(), 10)
	case storage.OrderingMode:
		if v == storage.OrderingBlockOnDead {
			return "BLOCK_ON_DEAD"
		}
		return "SKIP_DEAD"
	default:
		return fmt.Sprint(value)
	}
}

// Difference describes a setting whose stored value is not the declared one. Field and the values
// have the names and units of the API.
type Difference struct{ Field, Declared, Stored string }

// Differences lists the settings that o sets and s does not have.
func (o Settings) Differences(s *storage.QueueSettings) (list []Difference) {
	for _, f := range o.fields(s) {
		if f.optional != nil && f.optional != f.stored {
			list = append(list, Difference{Field: f.name, Declared: settingText(f.optional), Stored: settingText(f.stored)})
		}
	}
	return list
}

// Owner says who chose the value of a setting. A greater Owner beats a lesser one.
type Owner int16

// Owner values. They match the protobuf enum.
const (
	OwnerDefault Owner = iota + 1
	OwnerDeclaration
	OwnerConfiguration
	OwnerOperator
)

// String returns the owner's name in lower case.
func (o Owner) String() string {
	switch o {
	case OwnerDefault:
		return "default"
	case OwnerDeclaration:
		return "declaration"
	case OwnerConfiguration:
		return "configuration"
	case OwnerOperator:
		return "operator"
	default:
		return strconv.Itoa(int(o))
	}
}

// choices is the content of [storage.QueueSettings.Owners].
type choices struct {
	Declared Settings `json:"declared,omitzero"`
	// Deferring is set if Declared came from a process that defers to workers.
	Deferring  bool     `json:"deferring,omitempty"`
	Configured Settings `json:"configured,omitzero"`
	// Operator is sorted, and has only names. The operator's values are always those in effect.
	Operator []string `json:"operator,omitempty"`
}

func choicesOf(s *storage.QueueSettings) (c choices) {
	if s.Owners != "" {
		_ = json.Unmarshal([]byte(s.Owners), &c) // only encode produces the text
	}
	return c
}

// encode requires that the settings in c have been validated.
func (c *choices) encode() string {
	data, _ := json.Marshal(c) //nolint:errchkjson // valid numbers are finite
	if string(data) == "{}" {
		return ""
	}
	return string(data)
}

func (c *choices) owners() map[string]Owner {
	owners := map[string]Owner{}
	assign := func(owner Owner, names []string) {
		for _, name := range names {
			owners[name] = owner
		}
	}
	assign(OwnerDefault, settingNames())
	assign(OwnerDeclaration, c.Declared.names())
	assign(OwnerConfiguration, c.Configured.names())
	assign(OwnerOperator, c.Operator)
	return owners
}

// OwnersOf returns the owner of each setting, by its API name.
func OwnersOf(s *storage.QueueSettings) map[string]Owner {
	c := choicesOf(s)
	return c.owners()
}

// HasDefaultAttempts reports whether nobody has chosen s.MaxAttempts.
func HasDefaultAttempts(s *storage.QueueSettings) bool {
	return OwnersOf(s)[settingMaxAttempts] == OwnerDefault
}

// resolve returns the settings that a queue has once its choices are c. The operator's values come
// from chosen. A setting that nobody owned before keeps its value, so that a replica with other
// defaults does not change it. The result has yet to be validated, and its Owners to be set.
func (c *choices) resolve(old, chosen, defaults storage.QueueSettings) storage.QueueSettings {
	before := OwnersOf(&old)
	owners := c.owners()
	var released []string
	for name, owner := range owners {
		if owner == OwnerDefault && before[name] != OwnerDefault {
			released = append(released, name)
		}
	}
	s := Pick(&defaults, released...).over(old)
	s = c.Declared.over(s)
	s = c.Configured.over(s)
	s = Pick(&chosen, c.Operator...).over(s)

	// A declared value yields to the operator's lease bounds.
	declared := func(name string) bool { return owners[name] == OwnerDeclaration || owners[name] == OwnerConfiguration }
	if declared(settingLease) {
		s.DefaultLease = min(max(s.DefaultLease, s.MinLease), s.MaxLease)
	}
	if declared(settingAttemptDuration) && s.MaxAttemptDuration != 0 {
		s.MaxAttemptDuration = max(s.MaxAttemptDuration, s.MinLease)
	}
	s.Retry = fitBackoff(s.Retry, old.Retry, defaults.Retry, owners[settingMinBackoff], owners[settingMaxBackoff])
	return s
}

// fitBackoff keeps p.Min from exceeding p.Max, by moving the bound that has the lesser owner.
func fitBackoff(p, old, defaults storage.RetryPolicy, minOwner, maxOwner Owner) storage.RetryPolicy {
	if old.Min == old.Max && p.Min != p.Max {
		// A default that had to move returns.
		if minOwner == OwnerDefault {
			p.Min = defaults.Min
		}
		if maxOwner == OwnerDefault {
			p.Max = defaults.Max
		}
	}
	switch {
	case p.Min <= p.Max:
	case minOwner < maxOwner:
		p.Min = max(p.Max, 0)
	case maxOwner < minOwner, maxOwner == OwnerDefault:
		p.Max = min(p.Min, maxDelay)
	}
	return p
}

// QueueSpec is an operator's request to create or update a queue.
type QueueSpec struct {
	Name string
	// Settings become the operator's, except those for which Owners names another owner and whose
	// values do not change. So a queue's settings and owners can be written back without effect.
	Settings Settings
	Owners   map[string]Owner
	// Paused applies only to a new queue.
	Paused bool
	// ETag is an optional precondition for an update. If it is set and differs from the queue's
	// current [admin.ETag], the update fails with ReasonETagMismatch.
	ETag string
}

// NewSettings validates spec and returns the settings of the queue to create. Those that Owners
// attributes to a declaration become the queue's declaration.
func (spec QueueSpec) NewSettings(defaults storage.QueueSettings) (storage.QueueSettings, error) {
	var v Validator
	v.NewQueue("queue.queue", spec.Name)
	declared := slices.DeleteFunc(spec.Settings.names(), func(name string) bool {
		return spec.Owners[name] != OwnerDeclaration || name == SettingGroupOverrides
	})
	c := choices{Declared: Pick(new(spec.Settings.over(defaults)), declared...)}
	defaults.Paused = defaults.Paused || spec.Paused
	return spec.apply(&v, c, defaults, defaults, nil)
}

// Update validates spec and returns what becomes of the settings old. The operator gives back the
// settings that reset names.
func (spec QueueSpec) Update(old, defaults storage.QueueSettings, reset []string) (storage.QueueSettings, error) {
	var v Validator
	v.Count("reset_settings", len(reset))
	if err := v.Err(); err != nil {
		return old, err
	}
	names := settingNames()
	changes := spec.Settings.Differences(&old)
	for i, name := range reset {
		path := fmt.Sprintf("reset_settings[%d]", i)
		if !slices.Contains(names, name) {
			v.Invalid(path, "is not a setting; use one of %v", names)
		} else if slices.ContainsFunc(changes, func(d Difference) bool { return d.Field == name }) {
			v.Invalid(path, "names %s, which the request also changes; do only one of the two", name)
		}
	}
	return spec.apply(&v, choicesOf(&old), old, defaults, reset)
}

func (spec QueueSpec) apply(v *Validator, c choices, old, defaults storage.QueueSettings, reset []string) (storage.QueueSettings, error) {
	owned := map[string]bool{}
	for _, name := range c.Operator {
		owned[name] = true
	}
	for _, name := range spec.Settings.names() {
		if owner := spec.Owners[name]; owner < OwnerDefault || owner >= OwnerOperator {
			owned[name] = true
		}
	}
	for _, name := range reset {
		delete(owned, name)
	}

	// The operator also takes each setting that would otherwise not have the requested value. That
	// can move another setting, so repeat until nothing more is taken.
	var s storage.QueueSettings
	for {
		c.Operator = slices.Sorted(maps.Keys(owned))
		s = c.resolve(old, spec.Settings.over(old), defaults)
		for _, d := range spec.Settings.Differences(&s) {
			if !slices.Contains(reset, d.Field) {
				owned[d.Field] = true
			}
		}
		if len(owned) == len(c.Operator) {
			break
		}
	}

	start := len(v.Violations)
	v.Settings(s)
	v.Qualify(start, "queue.")
	if err := v.Err(); err != nil {
		return old, err
	}

	s.Owners = c.encode()
	return s, nil
}

// CheckDeclaration validates a declaration by itself. Any lease that a queue could allow passes.
func CheckDeclaration(d Settings, defaults storage.QueueSettings) error {
	defaults.MinLease = LeaseFloor
	defaults.MaxLease = LeaseCeiling
	return checkAlone(d, defaults)
}

// checkAlone validates the settings that a queue would have if nothing but d changed base.
func checkAlone(d Settings, base storage.QueueSettings) error {
	base.Owners = ""
	c := choices{Operator: d.names()} // these values do not yield
	var v Validator
	v.Settings(c.resolve(base, d.over(base), base))
	return v.Err()
}

// DeclaredByWorker reports whether s has a declaration from a process that did not defer to workers.
func DeclaredByWorker(s *storage.QueueSettings) bool {
	c := choicesOf(s)
	return c.Declared != Settings{} && !c.Deferring
}

// Configured reports whether the operator or the configuration file has chosen any setting of s.
func Configured(s *storage.QueueSettings) bool {
	c := choicesOf(s)
	return len(c.Operator) > 0 || c.Configured != Settings{}
}

// Declares reports whether d is the application's declaration in s.
func Declares(s *storage.QueueSettings, d Settings) bool {
	return choicesOf(s).Declared.String() == d.String()
}

// Declare returns what becomes of the settings old if d replaces the previous declaration of owner,
// which is OwnerDeclaration or OwnerConfiguration. d must have passed [CheckDeclaration]. Declare
// refuses a lease outside the default bounds, but a conflict with an operator's value is no error.
// deferring is recorded for [DeclaredByWorker].
func Declare(old, defaults storage.QueueSettings, owner Owner, d Settings, deferring bool) (storage.QueueSettings, error) {
	c := choicesOf(&old)
	if owner == OwnerConfiguration {
		c.Configured = d
	} else {
		c.Declared = d
		c.Deferring = deferring && d != Settings{}
	}
	if c.encode() == old.Owners {
		return old, nil
	}
	owners := c.owners()
	if max(owners[settingLease], owners[settingMinLease], owners[settingMaxLease]) <= owner {
		if err := checkAlone(d, old); err != nil {
			return old, err
		}
	}
	s := c.resolve(old, old, defaults)
	s.DefaultLease = min(max(s.DefaultLease, s.MinLease), s.MaxLease) // the default yields too
	if s.MaxAttemptDuration != 0 {
		s.MaxAttemptDuration = max(s.MaxAttemptDuration, s.MinLease)
	}
	s.Owners = c.encode()
	return s, nil
}

// RaiseRetention returns s with at least the given retention of completed and dead messages. It
// leaves a retention that anyone has chosen.
func RaiseRetention(s storage.QueueSettings, period time.Duration) storage.QueueSettings {
	owners := OwnersOf(&s)
	if owners["completed_retention_ms"] == OwnerDefault {
		s.CompletedRetention = max(s.CompletedRetention, period)
	}
	if owners["dead_retention_ms"] == OwnerDefault && s.DeadRetention != 0 {
		s.DeadRetention = max(s.DeadRetention, period)
	}
	return s
}
