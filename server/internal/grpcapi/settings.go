package grpcapi

import (
	"time"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

func fromOptionalMillis(ms *int64) *time.Duration {
	if ms == nil {
		return nil
	}
	return new(fromMillis(*ms))
}

//nolint:protogetter // the getters cannot tell an unset field from zero
func fromQueue(q *queueboxv1.Queue) api.QueueSpec {
	if q == nil {
		return api.QueueSpec{}
	}

	s := api.Settings{
		DefaultLease:               fromOptionalMillis(q.DefaultLeaseMs),
		MinLease:                   fromOptionalMillis(q.MinLeaseMs),
		MaxLease:                   fromOptionalMillis(q.MaxLeaseMs),
		MaxAttempts:                q.MaxAttempts,
		MaxAttemptDuration:         fromOptionalMillis(q.MaxAttemptDurationMs),
		MaxInFlight:                q.MaxInFlight,
		MaxClaimsPerSecond:         q.MaxClaimsPerSecond,
		CompletedRetention:         fromOptionalMillis(q.CompletedRetentionMs),
		DeadRetention:              fromOptionalMillis(q.DeadRetentionMs),
		MaxMessages:                q.MaxMessages,
		MaxInFlightPerGroup:        q.MaxInFlightPerGroup,
		MaxClaimsPerSecondPerGroup: q.MaxClaimsPerSecondPerGroup,
	}
	if p := q.RetryPolicy; p != nil {
		s.MinBackoff = fromOptionalMillis(p.MinBackoffMs)
		s.MaxBackoff = fromOptionalMillis(p.MaxBackoffMs)
		s.Multiplier = p.Multiplier
		s.Jitter = p.Jitter
	}
	if q.OrderingMode != queueboxv1.OrderingMode_ORDERING_MODE_UNSPECIFIED {
		s.Ordering = new(fromEnum[storage.OrderingMode](q.OrderingMode))
	}

	owners := make(map[string]api.Owner, len(q.Owners))
	for name, owner := range q.Owners {
		owners[name] = fromEnum[api.Owner](owner)
	}
	if _, named := owners[api.SettingGroupOverrides]; named || len(q.GroupOverrides) > 0 {
		s.GroupOverrides = new(fromOverrides(q.GroupOverrides))
	}

	return api.QueueSpec{Name: q.Queue, Settings: s, Owners: owners, Paused: q.Paused, ETag: q.Etag}
}

func fromDeclaration(req *queueboxv1.DeclareQueueRequest) api.Settings {
	s := api.Settings{
		DefaultLease:               fromOptionalMillis(req.DefaultLeaseMs),
		MaxAttempts:                req.MaxAttempts,
		MinBackoff:                 fromOptionalMillis(req.MinBackoffMs),
		MaxBackoff:                 fromOptionalMillis(req.MaxBackoffMs),
		Multiplier:                 req.Multiplier,
		Jitter:                     req.Jitter,
		MaxInFlight:                req.MaxInFlight,
		MaxClaimsPerSecond:         req.MaxClaimsPerSecond,
		MaxInFlightPerGroup:        req.MaxInFlightPerGroup,
		MaxClaimsPerSecondPerGroup: req.MaxClaimsPerSecondPerGroup,
	}

	if req.GetBlockOnDead() {
		s.Ordering = new(storage.OrderingBlockOnDead)
	} else if req.BlockOnDead != nil {
		s.Ordering = new(storage.OrderingSkipDead)
	}
	return s
}

func toQueue(q storage.Queue) *queueboxv1.Queue {
	owners := map[string]queueboxv1.SettingOwner{}
	for name, owner := range api.OwnersOf(&q.QueueSettings) {
		owners[name] = queueboxv1.SettingOwner(owner)
	}

	return &queueboxv1.Queue{
		Queue:          q.Name,
		Paused:         q.Paused,
		DefaultLeaseMs: new(q.DefaultLease.Milliseconds()),
		MinLeaseMs:     new(q.MinLease.Milliseconds()),
		MaxLeaseMs:     new(q.MaxLease.Milliseconds()),
		MaxAttempts:    &q.MaxAttempts,
		RetryPolicy: &queueboxv1.RetryPolicy{
			MinBackoffMs: new(q.Retry.Min.Milliseconds()),
			MaxBackoffMs: new(q.Retry.Max.Milliseconds()),
			Multiplier:   &q.Retry.Multiplier,
			Jitter:       &q.Retry.Jitter,
		},
		MaxInFlight:                &q.MaxInFlight,
		MaxClaimsPerSecond:         &q.MaxClaimsPerSecond,
		OrderingMode:               queueboxv1.OrderingMode(q.Ordering),
		CompletedRetentionMs:       new(q.CompletedRetention.Milliseconds()),
		DeadRetentionMs:            new(q.DeadRetention.Milliseconds()),
		CreateTime:                 toTime(q.CreateTime),
		Etag:                       admin.ETag(q),
		MaxMessages:                &q.MaxMessages,
		MaxAttemptDurationMs:       new(q.MaxAttemptDuration.Milliseconds()),
		MaxInFlightPerGroup:        &q.PerGroup.MaxInFlight,
		MaxClaimsPerSecondPerGroup: &q.PerGroup.MaxClaimsPerSecond,
		GroupOverrides:             toOverrides(q.GroupOverrides),
		Owners:                     owners,
	}
}
