package postgres

import (
	"context"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// keyDriver implements core.KeyDriver.
type keyDriver struct {
	*Store

	// allWakes makes Woken ignore Store.firstWake.
	allWakes bool
}

// newKeyDriver returns the driver for a call of SweepKeys at the local time now. About once per
// wakeMargin it looks at all wake times, because a restore or a failover can bring back old ones.
func (s *Store) newKeyDriver(now time.Time) keyDriver {
	last := s.allWakesRead.Load()
	all := last == nil || now.Sub(*last) >= wakeMargin
	if all {
		s.allWakesRead.Store(&now)
	}
	return keyDriver{Store: s, allWakes: all}
}

// wakeMargin exceeds the duration of any transaction that sets a wake time.
const wakeMargin = time.Minute

type wokenArgs struct {
	From  time.Time
	Limit int64
}

type wokenKeyRow struct{ KeyID, QueueID int64 }

// wokenRow is a row of keys_woken. KeyID is 0 if it holds no key.
type wokenRow struct {
	wokenKeyRow

	Now, WakeTime   time.Time
	HasChangedQueue bool
}

func (s keyDriver) wokenArgs(limit int) wokenArgs {
	return wokenArgs{From: time.UnixMicro(s.firstWake.Load()), Limit: int64(limit)}
}

// Woken implements core.KeyDriver.
func (s keyDriver) Woken(ctx context.Context, limit int) (core.WokenKeys, error) {
	args := s.wokenArgs(limit)
	if s.allWakes {
		args.From = time.Unix(0, 0)
	}
	var rows []wokenRow
	if err := s.read(ctx, "sweep keys", s.sql.KeysWoken.all(args, &rows)); err != nil {
		return core.WokenKeys{}, err
	}
	out := core.WokenKeys{Now: rows[0].Now, First: rows[0].WakeTime, HasChangedQueue: rows[0].HasChangedQueue}
	s.firstWake.Store(core.Earlier(out.First, out.Now.Add(-wakeMargin)).UnixMicro())
	for _, row := range rows {
		if row.KeyID != 0 {
			out.Keys = append(out.Keys, core.QueueKey{KeyID: row.KeyID, QueueID: row.QueueID})
		}
	}
	return out, nil
}

// WokenByQueue implements core.KeyDriver.
func (s keyDriver) WokenByQueue(ctx context.Context, _ time.Time, limit int) ([]core.QueueKey, error) {
	var rows []wokenKeyRow
	err := s.read(ctx, "sweep keys", s.sql.KeysWokenByQueue.all(s.wokenArgs(limit), &rows))
	return core.Map(rows, func(r wokenKeyRow) core.QueueKey { return core.QueueKey{KeyID: r.KeyID, QueueID: r.QueueID} }), err
}

type namedKeyRow struct {
	KeyID, QueueID int64
	Name           string
}

// ClaimedGroups implements core.KeyDriver.
func (s keyDriver) ClaimedGroups(ctx context.Context, groups []core.Key) ([]core.QueueKey, error) {
	var rows []namedKeyRow
	err := s.read(ctx, "sweep keys", s.sql.GroupsClaimed.all(namedKeys(groups).args(), &rows))
	return core.Map(rows, func(r namedKeyRow) core.QueueKey {
		return core.QueueKey{KeyID: r.KeyID, QueueID: r.QueueID, Name: r.Name}
	}), err
}

// ChangedQueues implements core.KeyDriver.
func (s keyDriver) ChangedQueues(ctx context.Context) (queues []core.ChangedQueue, err error) {
	err = s.read(ctx, "sweep keys", s.sql.QueuesChanged.all(none{}, &queues))
	return queues, err
}

type queueKeysArgs struct {
	QueueID int64
	After   string
	Limit   int64
}

// NextKeys implements core.KeyDriver.
func (s keyDriver) NextKeys(ctx context.Context, q core.ChangedQueue, limit int) (keys []core.QueueKey, err error) {
	args := queueKeysArgs{QueueID: q.QueueID, After: q.After, Limit: int64(limit)}
	err = s.read(ctx, "sweep keys", s.sql.QueueKeys.all(args, &keys))
	return keys, err
}

// Advance implements core.KeyDriver.
func (s keyDriver) Advance(ctx context.Context, q core.ChangedQueue) error {
	return s.write(ctx, "sweep keys", s.sql.QueueKeysAdvance.exec(q))
}

// OutdatedGroups implements core.KeyDriver.
func (s keyDriver) OutdatedGroups(ctx context.Context, ids []int64) ([]int64, error) {
	return s.outdatedGroups(ctx, ids)
}

// Repair implements core.KeyDriver.
func (s keyDriver) Repair(ctx context.Context, ids []int64) (out core.RepairedKeys, err error) {
	var groups []*group
	err = s.write(
		ctx, "sweep keys",
		s.sql.TryLockKeysByID.exec(keyIDsArgs{KeyIDs: ids}),
		s.sql.KeysRest.one(none{}, &out.Locked),
		s.promoteStep(&out.Ready),
		s.admitStep(&groups, false, &out.Ready),
	)
	if err != nil {
		return core.RepairedKeys{}, err
	}
	for _, g := range groups {
		out.More = out.More || g.More()
	}
	return out, nil
}

type changeKeysArgs struct {
	Name           string
	Version        int64
	OrderingMode   int16
	GroupInFlight  int32
	GroupRate      float64
	GroupOverrides string
}

// changeKeys returns the step that must precede a change of a queue's settings.
func (s *Store) changeKeys(name string, settings *storage.QueueSettings, version int64) step {
	return s.sql.QueueChangeKeys.exec(changeKeysArgs{
		Name:           name,
		Version:        version,
		OrderingMode:   int16(settings.Ordering),
		GroupInFlight:  settings.PerGroup.MaxInFlight,
		GroupRate:      settings.PerGroup.MaxClaimsPerSecond,
		GroupOverrides: string(settings.GroupOverrides),
	})
}
