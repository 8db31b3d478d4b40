package maintenance

import (
	"context"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
)

const (
	// keyIdleTime is roughly how long an ordering key's row is kept after the key's last message
	// has finished.
	keyIdleTime = time.Minute
	// idleScanPause is the usual pause between two batches of the scan of all keys.
	idleScanPause = 30 * time.Second
	// yieldPause separates the steps of urgent work, so that other writers get the locks in between.
	yieldPause = 10 * time.Millisecond
)

// groupSet holds the groups from which this replica has claimed. The zero value is ready to use.
type groupSet struct {
	mu     sync.Mutex
	groups map[storage.GroupRef]bool
}

func (s *groupSet) add(groups ...storage.GroupRef) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.groups == nil {
		s.groups = map[storage.GroupRef]bool{}
	}
	for _, g := range groups {
		s.groups[g] = true
	}
}

// take removes and returns up to limit groups.
func (s *groupSet) take(limit int) (groups []storage.GroupRef) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for g := range s.groups {
		if len(groups) == limit {
			break
		}
		groups = append(groups, g)
		delete(s.groups, g)
	}
	return groups
}

// Claimed tells the keys job about messages that this replica has claimed. A claim does not lock
// their groups, so the job admits the members for which it made room (G6). It does so at once if
// groupRate reports that their queue has a group rate.
func (r *Runner) Claimed(messages []storage.Claimed, groupRate bool) {
	for i := range messages {
		m := &messages[i].Message
		member := m.InGroup()
		if member {
			r.claimed.add(storage.GroupRef{QueueID: m.Ref.QueueID, Name: m.GroupKey})
		}
		if member && groupRate {
			r.WakeKeys(0)
		}
		if member || m.OrderingKey != "" {
			r.hurryScan.Store(true)
		}
	}
}

// GroupLimitsChanged wakes the keys job, and makes it scan at full pace for a while. A transaction
// that has read the old limits can commit after storage has applied the new ones, and only the scan
// finds the groups that it leaves outdated (G5).
func (r *Runner) GroupLimitsChanged() {
	r.hurryScan.Store(true)
	r.WakeKeys(0)
}

// keys returns the job that calls SweepKeys. Every step does the work that is due (G5, G6, O9), and
// the steps follow each other without a real pause while some remains. A step also runs when more
// work is known to fall due.
//
// Some steps also scan a batch of all keys, to delete the unused ones. No delivery waits for the
// scan, so it is slow unless this replica is using keys, the scan finds some to delete, group
// limits have changed or the clock was set back.
func (r *Runner) keys() job {
	var (
		cursor              int64
		more                bool
		nextScan, busyUntil time.Time
		lockedPause         time.Duration
	)

	next := func(ctx context.Context, woken bool) (time.Duration, error) {
		interval := r.jitter(keysInterval, 20)
		if !woken && r.postponed(&r.noKeys) > 0 {
			more = false
			return interval, nil
		}

		began := r.cfg.Now()
		p := storage.SweepKeysParams{
			Limit:    pageSize,
			Claimed:  r.claimed.take(pageSize),
			SkipScan: more || began.Before(nextScan),
			After:    cursor,
			IdleFor:  keyIdleTime,
		}
		res, err := r.cfg.Store.SweepKeys(ctx, p)
		r.announce(res.Ready, began, res.Now)
		if failedEntirely(err) {
			r.claimed.add(p.Claimed...)
			if !p.SkipScan {
				// The scan may be what failed, and due work must not wait for its retries.
				nextScan = r.cfg.Now().Add(idleScanPause)
			}
			return 0, err
		}

		r.claimed.add(res.Retry...)
		now := r.cfg.Now()
		lockedPause = r.setKeysAlarm(&res, now.Sub(began), lockedPause)

		if r.hurryScan.Swap(false) || res.Removed > 0 {
			if now.After(busyUntil) {
				nextScan = now
			}
			busyUntil = now.Add(2 * keyIdleTime)
		}

		busy := now.Before(busyUntil)
		if !p.SkipScan {
			if err == nil || res.Next != 0 {
				cursor = res.Next
			}
			nextScan = now.Add(idleScanPause)
			if busy {
				nextScan = now.Add(pagePace.UpTo(now.Sub(began), maxPause))
			}
		}

		moreClaimed := len(p.Claimed) == pageSize && len(res.Retry) < pageSize
		more = res.More || moreClaimed
		switch {
		case more:
			return yieldPause, err
		case busy && cursor != 0:
			return min(interval, max(nextScan.Sub(now), yieldPause)), err
		}
		return interval, err
	}

	return job{name: "keys", timeout: r.cfg.StatementTimeout, step: r.keysAlarm.spaced(next), wake: r.keysAlarm.rings}
}

// setKeysAlarm wakes the keys job for the next work that a step has reported. Work that was already
// due may stay locked for hours, so its pause doubles from lockedPause, and is returned.
func (r *Runner) setKeysAlarm(res *storage.SweepKeysResult, took, lockedPause time.Duration) time.Duration {
	wait := res.NextWake.Sub(res.Now)
	switch {
	case res.NextWake.IsZero():
		return 0
	case wait > took || len(res.Ready) > 0:
		r.WakeKeys(wait)
		return 0
	}

	lockedPause = min(max(2*lockedPause, keysGap), keysInterval)
	if lockedPause < keysInterval {
		r.WakeKeys(lockedPause)
	}
	return lockedPause
}
