package postgres

import (
	"context"
	"errors"
	"math"
	"slices"
	"sync"
	"time"

	"github.com/jackc/pgx/v5"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	// keysAtOnce limits the keys that one SweepKeys transaction locks.
	keysAtOnce = 200
	// keyCost is the lookup time above which an unused key is deleted early. A slow lookup means
	// that an old snapshot retains many of the key's deleted messages, and recreating the key under
	// a new id avoids scanning them. Always deleting unused keys would bloat the name index
	// instead.
	keyCost = 50 * time.Microsecond
)

// SweepKeys implements storage.Maintenance. It scans a page without locking, then locks only the
// keys that need deletion or promotion.
func (s *Store) SweepKeys(ctx context.Context, p storage.SweepKeysParams) (storage.SweepKeysResult, error) {
	return s.sweepKeysAt(ctx, p, time.Now()) //nolint:forbidigo // Local pacing; never compared with database time.
}

func (s *Store) sweepKeysAt(ctx context.Context, p storage.SweepKeysParams, now time.Time) (storage.SweepKeysResult, error) {
	var out storage.SweepKeysResult
	limit := int64(max(p.Limit, 1))
	since := s.keyUse.since(now, p.IdleFor)
	for spent := time.Duration(0); p.After == 0 && spent < recheckBudget; {
		// Before the first page, recheck some skipped ranges.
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
	return out, s.repairKeys(ctx, page, &out)
}

// keysPage is the result of scanning a page of ordering keys.
type keysPage struct {
	now          time.Time
	queues       []int32
	next         int64
	idle, repair []int64 // keys to delete, and keys with a missing or wrong head
	transaction  int64   // next transaction id

	took   time.Duration
	newest int64
	rows   []storage.Ref // scanned rows in order; nil if the scan was cheap
}

func (s *Store) scanKeys(ctx context.Context, parts []indexRange, limit, since int64, slowPage time.Duration) (out keysPage, err error) {
	_, from, _, to := splitRanges(parts)
	err = s.read(ctx, "sweep keys", step{
		sql: s.sql.keyScan, args: []any{from, limit, since, to, s.keyCost.Microseconds(), slowPage.Microseconds()},
		scan: each(func() { out = keysPage{} }, func(r pgx.Rows) error {
			var (
				next, key, newest *int64
				isIdle            *bool
				us                int64
				rows              []int64
			)
			if err := r.Scan(&out.now, &out.queues, &next, &key, &isIdle, &out.transaction, &newest, &us, &rows); err != nil {
				return err
			}
			if next != nil {
				out.next = *next
			}
			if newest != nil {
				out.newest = *newest
			}
			if out.took = time.Duration(us) * time.Microsecond; out.took >= slowPage {
				out.rows = make([]storage.Ref, 0, len(rows))
				for _, id := range rows {
					out.rows = append(out.rows, storage.Ref{Position: id})
				}
			}
			switch {
			case key == nil:
			case is(isIdle):
				out.idle = append(out.idle, *key)
			default:
				out.repair = append(out.repair, *key)
			}
			return nil
		}),
	})
	return out, err
}

// repairKeys promotes heads and deletes idle keys. Promotions come first, because messages are
// waiting for them.
func (s *Store) repairKeys(ctx context.Context, page keysPage, out *storage.SweepKeysResult) error {
	out.Now = page.now.UTC()
	out.Queues = core.Union(out.Queues, page.queues...)
	for batch := range slices.Chunk(append(page.repair, page.idle...), keysAtOnce) {
		var (
			removed int64
			ready   []int32
		)
		err := s.write(
			ctx, "sweep keys",
			step{sql: s.sql.tryLockKeysByID, args: []any{batch}},
			step{sql: s.sql.removeKeys, scan: one(func(r pgx.Rows) error { return r.Scan(&removed) })},
			s.promoteStep(&ready),
		)
		if err != nil {
			return err
		}
		out.Removed += int(removed)
		out.Ready = core.Union(out.Ready, ready...)
	}
	return nil
}

// keyUse maps local times to transaction ids. A key's row records the last transaction that locked
// it, so this shows how long a key has been idle without a write on every use.
type keyUse struct {
	mu    sync.Mutex
	marks []keyMark // oldest first
}

// keyMark records the next transaction id at a point in time.
type keyMark struct {
	at   time.Time
	next int64
}

// keyMarks is the number of samples per idle period.
const keyMarks = 8

// since returns the lowest transaction id that counts as recent use of a key. It returns 0, which
// keeps every key, until the samples span the idle period.
func (u *keyUse) since(now time.Time, idle time.Duration) int64 {
	if idle <= 0 {
		return math.MaxInt64
	}
	u.mu.Lock()
	defer u.mu.Unlock()
	next := int64(0)
	for len(u.marks) > 0 && now.Sub(u.marks[0].at) >= idle {
		next = u.marks[0].next
		if len(u.marks) == 1 || now.Sub(u.marks[1].at) < idle {
			break
		}
		u.marks = u.marks[1:]
	}
	return next
}

// record samples the next transaction id.
func (u *keyUse) record(now time.Time, next int64, idle time.Duration) {
	u.mu.Lock()
	defer u.mu.Unlock()
	if n := len(u.marks); idle > 0 && (n == 0 || now.Sub(u.marks[n-1].at) >= idle/keyMarks) {
		u.marks = append(u.marks, keyMark{at: now, next: next})
	}
}
