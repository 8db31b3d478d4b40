package postgres

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	// maxKeysPerTx is the maximum number of ordering keys that one SweepKeys transaction locks.
	maxKeysPerTx = 200
	// slowKeyLookup is a threshold on the time to look up an unused ordering key's messages. If a
	// lookup takes this long, a long-running transaction is keeping index entries for many deleted
	// messages, so SweepKeys deletes the key immediately. The key's next use recreates it with a new
	// id, which has no such entries. SweepKeys keeps other unused keys for a while, because constantly
	// recreating keys would bloat the index on key names.
	slowKeyLookup = 50 * time.Microsecond
)

// SweepKeys implements storage.Maintenance. Its scan reads a batch of ordering keys without locking,
// then locks the keys that it must delete or repair. A key needs repair if its head (the one claimable
// message) is missing or wrong, or if the key is still marked as blocked by a dead message that no
// longer blocks it. A group needs repair if it has members to move, or its count is wrong.
func (s *Store) SweepKeys(ctx context.Context, p storage.SweepKeysParams) (storage.SweepKeysResult, error) {
	return s.sweepKeysAt(ctx, p, time.Now()) //nolint:forbidigo // Only schedules local work; never compared with database time.
}

func (s *Store) sweepKeysAt(ctx context.Context, p storage.SweepKeysParams, now time.Time) (storage.SweepKeysResult, error) {
	driver := s.newKeyDriver(now)
	out, err := s.dueKeys.Sweep(ctx, driver, p)
	if *driver.batchWoken {
		err = errors.Join(err, driver.sweepBatches(ctx, max(p.Limit, 1), &out))
	}
	if err != nil {
		return out, err
	}
	if p.SkipScan {
		return out, nil
	}

	limit := int64(max(p.Limit, 1))
	since := s.keyUse.since(now, p.IdleFor)
	// SweepKeys skips index ranges that were empty in an earlier scan (see [emptyRanges]), but a key
	// can appear in such a range later. At the start of each pass over the keys, spend about
	// recheckBudget scanning those ranges again.
	for spent := time.Duration(0); p.After == 0 && spent < recheckBudget; {
		chunk, ok := s.emptyKeys.nextRecheck(now)
		if !ok {
			break
		}

		page, err := s.scanKeys(ctx, []indexRange{chunk}, limit, since, 0)
		if err != nil {
			return out, err
		}
		s.emptyKeys.recordRecheck(chunk, page.rows, int64(len(page.rows)) >= limit, page.took)
		if err := s.repairKeys(ctx, page, &out); err != nil {
			return out, err
		}
		spent += max(page.took, recheckBudget/recheckChunks)
	}

	parts := s.emptyKeys.toScan(storage.Ref{Position: p.After})
	page, err := s.scanKeys(ctx, parts, limit, since, s.emptyKeys.slowPage)
	if err != nil {
		if errors.Is(ctx.Err(), context.DeadlineExceeded) {
			s.emptyKeys.recordTimeout()
		}
		return out, err
	}

	s.emptyKeys.recordPage(now, parts, page.newest, page.rows, page.next != 0, page.took)
	s.keyUse.record(now, page.transaction, p.IdleFor)
	out.Next = page.next
	if end := parts[len(parts)-1].to; out.Next == 0 && end != maxRef {
		out.Next = end.Position - 1
	}

	err = s.repairKeys(ctx, page, &out)
	return out, err
}

// keysPage is the result of scanning one batch of ordering keys with key_scan.
type keysPage struct {
	now          time.Time
	next         int64
	idle, repair []int64 // ids of the unused keys to delete, and of the keys to pass to "promote"
	groups       []int64 // ids of the groups
	unusedGroups []int64 // those of groups that no recent transaction has locked
	transaction  int64   // the database's next transaction id at the time of the scan

	took   time.Duration
	newest int64
	rows   []storage.Ref // scanned rows in order; nil if took is below the slowPage given to scanKeys
}

type keyScanArgs struct {
	FromKeys                 []int64
	Limit, SinceXID          int64
	ToKeys                   []int64
	SlowLookupUS, SlowPageUS int64
}

// keyScanRow is a row of key_scan: a summary that every row repeats, and at most one key.
type keyScanRow struct {
	Now                                  time.Time
	Scanned                              []int64
	ResumeAfter, NextXID, Newest, TookUS int64

	KeyID         int64 // 0 if the row holds no key
	Idle, IsGroup bool
}

func (s *Store) scanKeys(ctx context.Context, parts []indexRange, limit, since int64, slowPage time.Duration) (out keysPage, err error) {
	from, to := splitRanges(parts)
	args := keyScanArgs{
		FromKeys:     from.Positions,
		ToKeys:       to.Positions,
		Limit:        limit,
		SinceXID:     since,
		SlowLookupUS: s.slowKeyLookup.Microseconds(),
		SlowPageUS:   slowPage.Microseconds(),
	}

	reset := func() { out = keysPage{} }
	err = s.read(ctx, "sweep keys", s.sql.KeyScan.each(args, reset, func(row *keyScanRow) error {
		out.now = row.Now
		out.next = row.ResumeAfter
		out.transaction = row.NextXID
		out.newest = row.Newest
		out.took = us(row.TookUS)
		if out.took >= slowPage {
			out.rows = core.Map(row.Scanned, func(id int64) storage.Ref { return storage.Ref{Position: id} })
		}

		switch {
		case row.KeyID == 0:
		case row.IsGroup:
			out.groups = append(out.groups, row.KeyID)
			if row.Idle {
				out.unusedGroups = append(out.unusedGroups, row.KeyID)
			}
		case row.Idle:
			out.idle = append(out.idle, row.KeyID)
		default:
			out.repair = append(out.repair, row.KeyID)
		}
		return nil
	}))
	return out, err
}

type keyIDsArgs struct{ KeyIDs []int64 }

// repairKeys fixes the ordering keys in page whose head (the one claimable message) is missing or
// wrong, and deletes unused ordering keys. It fixes heads first, because those keys' messages
// cannot be delivered until then.
func (s *Store) repairKeys(ctx context.Context, page keysPage, out *storage.SweepKeysResult) error {
	out.Now = page.now
	for batch := range slices.Chunk(slices.Concat(page.repair, page.idle), maxKeysPerTx) {
		var removed int
		t, err := s.change(ctx, "sweep keys", func(t *transaction) []step {
			return []step{
				s.sql.TryLockKeysByID.exec(keyIDsArgs{KeyIDs: batch}),
				s.sql.RemoveKeys.one(none{}, &removed),
				t.promote(),
				t.finish(),
			}
		})
		if err != nil {
			return &storage.StepError{Step: "keys", Err: err}
		}

		out.Removed += removed
		out.Ready = core.Union(out.Ready, t.ready...)
	}

	check := groupCheck{recount: recountLimit, unused: page.unusedGroups}
	groups, err := s.outdatedGroups(ctx, page.groups, check)
	if err != nil {
		return &storage.StepError{Step: "keys", Err: err}
	}

	for batch := range slices.Chunk(groups, maxKeysPerTx) {
		res, removed, err := s.repairGroups(ctx, batch, check)
		if err != nil {
			return &storage.StepError{Step: "keys", Err: err}
		}
		out.Removed += removed
		out.Ready = core.Union(out.Ready, res.Ready...)
		out.NextWake = core.Earlier(out.NextWake, res.NextWake)
	}
	return nil
}

// keyUse lets SweepKeys tell how long an ordering key has been idle without storing a timestamp on
// every use. PostgreSQL already records in each ordering_key row the id of the last transaction
// that locked the row, so keyUse only needs to map local times to transaction ids.
type keyUse struct {
	mu      sync.Mutex
	samples []xidSample // oldest first
}

// xidSample records the next transaction id at a point in time.
type xidSample struct {
	at   time.Time
	next int64
}

// samplesPerIdlePeriod is the number of transaction id samples that keyUse takes per
// SweepKeysParams.IdleFor.
const samplesPerIdlePeriod = 8

// since returns the transaction id that was current at about the time now-idle. An ordering key
// counts as recently used if that transaction or a later one locked it. If no sample is old enough
// yet, since returns 0, so that every key counts as recently used. If idle is not positive, it
// returns math.MaxInt64, so that no key does.
func (u *keyUse) since(now time.Time, idle time.Duration) int64 {
	if idle <= 0 {
		return math.MaxInt64
	}
	u.mu.Lock()
	defer u.mu.Unlock()

	next := int64(0)
	for len(u.samples) > 0 && now.Sub(u.samples[0].at) >= idle {
		next = u.samples[0].next
		if len(u.samples) == 1 || now.Sub(u.samples[1].at) < idle {
			break
		}
		u.samples = u.samples[1:]
	}
	return next
}

// record stores the database's next transaction id with the current time, at most
// samplesPerIdlePeriod times per idle period.
func (u *keyUse) record(now time.Time, next int64, idle time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	n := len(u.samples)
	sampleDue := n == 0 || now.Sub(u.samples[n-1].at) >= idle/samplesPerIdlePeriod
	if idle > 0 && sampleDue {
		u.samples = append(u.samples, xidSample{at: now, next: next})
	}
}
