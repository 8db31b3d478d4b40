package api

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
)

// Bounds on queue settings.
const (
	LeaseFloor     = time.Millisecond
	LeaseCeiling   = 7 * 24 * time.Hour
	retentionFloor = 10 * time.Minute
	maxMultiplier  = 10
	minClaimRate   = 1e-5 // about one claim a day
	maxClaimRate   = 1e6
)

// MaxGroupOverrides limits the number of groups for which a queue has limits of their own.
const MaxGroupOverrides = 1000

// Settings validates queue settings after defaults have been applied.
func (v *Validator) Settings(s storage.QueueSettings) {
	start := len(v.Violations)
	v.Delay("default_lease_ms", s.DefaultLease)
	v.Delay("min_lease_ms", s.MinLease)
	v.Delay("max_lease_ms", s.MaxLease)
	v.Delay("max_attempt_duration_ms", s.MaxAttemptDuration)
	v.Delay("retry_policy.min_backoff_ms", s.Retry.Min)
	v.Delay("retry_policy.max_backoff_ms", s.Retry.Max)
	v.Delay("completed_retention_ms", s.CompletedRetention)
	v.Delay("dead_retention_ms", s.DeadRetention)
	if len(v.Violations) > start {
		// Skip the remaining checks. They compare durations with each other, so an invalid duration
		// could cause a false error for another field.
		return
	}

	if s.MinLease < LeaseFloor || s.MinLease > s.MaxLease {
		v.Invalid("min_lease_ms", "is %d; it must be between 1 and max_lease_ms (%d)", s.MinLease.Milliseconds(), s.MaxLease.Milliseconds())
	}
	if s.MaxLease > LeaseCeiling {
		v.Invalid("max_lease_ms", "is %d; it must not exceed 7 days", s.MaxLease.Milliseconds())
	}
	if s.DefaultLease < s.MinLease || s.DefaultLease > s.MaxLease {
		v.Invalid("default_lease_ms", "is %d; it must be between min_lease_ms (%d) and max_lease_ms (%d)",
			s.DefaultLease.Milliseconds(), s.MinLease.Milliseconds(), s.MaxLease.Milliseconds())
	}

	v.NonNegative("max_attempts", int64(s.MaxAttempts))
	if s.MaxAttemptDuration != 0 && s.MaxAttemptDuration < s.MinLease {
		v.Invalid("max_attempt_duration_ms", "is %d; it must be 0 (unlimited) or at least min_lease_ms (%d)",
			s.MaxAttemptDuration.Milliseconds(), s.MinLease.Milliseconds())
	}

	if s.Retry.Min > s.Retry.Max {
		v.Invalid("retry_policy.min_backoff_ms", "is %d; it must not exceed max_backoff_ms (%d)", s.Retry.Min.Milliseconds(), s.Retry.Max.Milliseconds())
	}
	v.between("retry_policy.multiplier", s.Retry.Multiplier, 1, maxMultiplier)
	v.between("retry_policy.jitter", s.Retry.Jitter, 0, 1)

	if s.Ordering != storage.OrderingSkipDead && s.Ordering != storage.OrderingBlockOnDead {
		v.Invalid("ordering_mode", "must be ORDERING_MODE_SKIP_DEAD or ORDERING_MODE_BLOCK_ON_DEAD")
	}
	if s.CompletedRetention < retentionFloor {
		v.Invalid("completed_retention_ms", "is %d; it must be at least 10 minutes", s.CompletedRetention.Milliseconds())
	}

	v.NonNegative("max_in_flight", int64(s.MaxInFlight))
	if s.MaxClaimsPerSecond != 0 {
		v.between("max_claims_per_second", s.MaxClaimsPerSecond, minClaimRate, maxClaimRate)
	}
	v.NonNegative("max_messages", s.MaxMessages)

	v.groupLimit("", "_per_group", s.PerGroup)
	overrides := s.GroupOverrides.Map()
	if len(overrides) > MaxGroupOverrides {
		v.Invalid("group_overrides", "has %d entries; at most %d are allowed", len(overrides), MaxGroupOverrides)
	} else if storage.NewGroupOverrides(overrides) != s.GroupOverrides {
		v.Invalid("group_overrides", "is malformed; build it with storage.NewGroupOverrides")
	}
	for _, name := range slices.Sorted(maps.Keys(overrides)) {
		if v.Text("group_overrides", name, MaxNameBytes) {
			v.groupLimit(fmt.Sprintf("group_overrides[%q].", name), "", overrides[name])
		}
	}
}

// groupLimit validates l, whose field names have the given prefix and suffix.
func (v *Validator) groupLimit(prefix, suffix string, l storage.GroupLimit) {
	v.between(prefix+"max_in_flight"+suffix, float64(l.MaxInFlight), 0, storage.MaxGroupLimit)
	if l.MaxClaimsPerSecond != 0 {
		v.between(prefix+"max_claims_per_second"+suffix, l.MaxClaimsPerSecond, minClaimRate, maxClaimRate)
	}
}

func (v *Validator) between(field string, x, low, high float64) {
	if math.IsNaN(x) || x < low || x > high {
		v.Invalid(field, "is %g; it must be between %g and %g", x, low, high)
	}
}

// LimitsGroups reports whether s limits any group.
func LimitsGroups(s *storage.QueueSettings) bool {
	return s.PerGroup != storage.GroupLimit{} || s.GroupOverrides != ""
}
