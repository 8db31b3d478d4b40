package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// applyLimits returns how many messages, up to want, the queue's limits allow to be claimed (L1,
// L2). It records in k.res which limit, if any, restricts the claim. If the caller holds the write
// lock, no other claim can reduce the returned number before the caller commits.
func (k *claimTx) applyLimits(ctx context.Context, q storage.Queue, want int) (int, error) {
	var leased int
	var end sql.NullInt64
	if q.MaxClaimsPerSecond > 0 {
		err := k.c.one(ctx, qLimitBucket, args(q.ID), &k.bucket.Rate, &k.bucket.Full)
		if err != nil && !errors.Is(err, sql.ErrNoRows) {
			return 0, err
		}
		k.bucket = k.bucket.At(q.MaxClaimsPerSecond, k.res.Now)
	}
	if q.MaxInFlight > 0 {
		if err := k.c.one(ctx, qLimitLeased, args(q.ID), &leased, &end); err != nil {
			return 0, err
		}
	}
	allowed, limit := core.Allow(want, q.MaxInFlight, leased, k.bucket, k.res.Now)
	switch k.res.Limit = limit; limit {
	case storage.LimitRate:
		k.res.LimitEnd = k.bucket.Next()
	case storage.LimitInFlight:
		k.res.LimitEnd = fromNullMillis(end)
	case storage.LimitNone:
	}
	return allowed, nil
}

// chargeLimits records the claimed messages against the in-flight and rate limits.
func (k *claimTx) chargeLimits(ctx context.Context, q storage.Queue, allowed int, taken []storage.Claimed) error {
	if len(taken) < allowed {
		k.res.Limit, k.res.LimitEnd = storage.LimitNone, time.Time{}
	} else if k.res.Limit != storage.LimitNone {
		k.res.More = false
	}
	if q.MaxInFlight > 0 && len(taken) > 0 {
		if _, err := k.c.exec(ctx, qLimitPrune, q.ID); err != nil {
			return err
		}
		for _, m := range taken {
			if _, err := k.c.exec(ctx, qLimitSlot, q.ID, core.IDOf(m.Message.Ref.Position)); err != nil {
				return err
			}
			if end := m.Message.LeaseEnd; k.res.Limit == storage.LimitInFlight &&
				(k.res.LimitEnd.IsZero() || end.Before(k.res.LimitEnd)) {
				k.res.LimitEnd = end
			}
		}
	}
	if q.MaxClaimsPerSecond > 0 && len(taken) > 0 {
		k.bucket = k.bucket.Take(k.res.Now, len(taken))
		if k.res.Limit == storage.LimitRate {
			k.res.LimitEnd = k.bucket.Next()
		}
		if _, err := k.c.exec(ctx, qLimitBucketPut, q.ID, k.bucket.Rate, k.bucket.Full); err != nil {
			return err
		}
	}
	return nil
}
