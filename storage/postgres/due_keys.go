package postgres

import (
	"context"
	"errors"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// keyDriver implements core.KeyDriver.
type keyDriver struct {
	*Store

	// allWakes makes Woken ignore Store.firstWake.
	allWakes bool
	// batchWoken is set by Woken if the wake time of a batch has passed.
	batchWoken *bool
}

// newKeyDriver returns the driver for a call of SweepKeys at the local time now. About once per
// wakeMargin it looks at all wake times, because a restore or a failover can bring back old ones.
func (s *Store) newKeyDriver(now time.Time) keyDriver {
	last := s.allWakesRead.Load()
	all := last == nil || now.Sub(*last) >= wakeMargin
	if all {
		s.allWakesRead.Store(&now)
	}
	return keyDriver{Store: s, allWakes: all, batchWoken: new(bool)}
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

	Now, WakeTime, BatchWake, NextWake time.Time
	HasChangedQueue                    bool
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

	out := core.WokenKeys{Now: rows[0].Now, First: rows[0].WakeTime, Next: rows[0].NextWake, HasChangedQueue: rows[0].HasChangedQueue}
	*s.batchWoken = !rows[0].BatchWake.IsZero()
	s.firstWake.Store(core.Earlier(core.Earlier(out.First, rows[0].BatchWake), out.Now.Add(-wakeMargin)).UnixMicro())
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
	return s.outdatedGroups(ctx, ids, groupCheck{})
}

// Repair implements core.KeyDriver. Promoting a head can wait for its group, so the groups among
// ids are locked in a transaction of their own.
func (s keyDriver) Repair(ctx context.Context, ids []int64) (core.RepairedKeys, error) {
	out, groups, err := s.repairOrderingKeys(ctx, ids)
	if errors.Is(err, storage.ErrLocked) {
		err = nil // the keys stay woken
	}
	if err != nil {
		return out, err
	}
	if len(groups) == 0 {
		return out, nil
	}

	res, _, err := s.repairGroups(ctx, groups, groupCheck{})
	out.Locked += res.Locked
	out.Ready = core.Union(out.Ready, res.Ready...)
	out.More = out.More || res.More
	out.NextWake = core.Earlier(out.NextWake, res.NextWake)
	return out, err
}

type lockByIDRow struct{ Groups []int64 }

// repairOrderingKeys does what is due for the ordering keys among ids that it can lock at once. It
// returns the groups among ids.
func (s *Store) repairOrderingKeys(ctx context.Context, ids []int64) (out core.RepairedKeys, groups []int64, err error) {
	var row lockByIDRow
	t, err := s.change(ctx, "sweep keys", func(t *transaction) []step {
		out = core.RepairedKeys{}
		repair := func() []step {
			if out.Locked == 0 {
				return nil
			}
			return []step{t.resumeReplacements(), t.promote(), s.sql.KeysNextWake.one(none{}, &out.NextWake), t.finish()}
		}

		return append(
			setLockTimeout(sweepLockTimeout),
			s.sql.TryLockKeysByID.one(keyIDsArgs{KeyIDs: ids}, &row),
			s.sql.KeysRest.one(none{}, &out.Locked).andThen(repair),
		)
	})
	if err != nil {
		return core.RepairedKeys{}, row.Groups, err
	}

	out.Ready = t.ready
	out.More = t.more
	out.NextWake = core.Earlier(out.NextWake, t.nextWake)
	return out, row.Groups, nil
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
