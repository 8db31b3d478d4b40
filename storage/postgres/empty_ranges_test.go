package postgres

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
)

// index simulates an index that keeps the entries of deleted rows.
type index struct{ live, dead refSet }

// refSet is a sorted set of references.
type refSet []storage.Ref

func (p *refSet) add(r storage.Ref) (added bool) {
	i, found := slices.BinarySearchFunc(*p, r, core.CompareRefs)
	if !found {
		*p = slices.Insert(*p, i, r)
	}
	return !found
}

// take removes and returns a random element.
func (p *refSet) take(rng *rand.Rand) storage.Ref {
	i := rng.IntN(len(*p))
	r := (*p)[i]
	*p = slices.Delete(*p, i, i+1)
	return r
}

func (p refSet) in(s indexRange) refSet {
	from, _ := slices.BinarySearchFunc(p, s.from, core.CompareRefs)
	to, _ := slices.BinarySearchFunc(p, s.to, core.CompareRefs)
	return p[from:max(from, to)]
}

// read returns up to limit live rows in p and a simulated cost of one microsecond per entry.
func (x *index) read(p indexRange, limit int) (rows refSet, took time.Duration) {
	rows = slices.Clone(x.live.in(p))
	if len(rows) > limit {
		rows = rows[:limit]
	}
	if len(rows) == limit && limit > 0 {
		p.to = rows[limit-1]
	}
	return rows, time.Duration(len(x.dead.in(p))+len(rows)) * time.Microsecond
}

// Simulate random inserts, deletes and redrives on an index that keeps the entries of deleted rows.
// Sweeps must see every live row within a minute, and their cost must stay bounded (C18).
//
// Rules: C18
func TestEmptyRanges_Simulation(t *testing.T) {
	for seed := range uint64(2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 18))
			var (
				s        = newEmptyRanges()
				x        index
				seen     = map[storage.Ref]time.Time{} // insert times of rows that no sweep has seen
				now      = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
				position int64
				longest  time.Duration // slowest sweep in the second simulated minute
			)
			s.slowPage = time.Millisecond
			live := func(r storage.Ref) {
				if x.live.add(r) {
					seen[r] = now
				}
			}
			for second := range 120 {
				now = now.Add(time.Second)
				for range 200 {
					position += 2
					r := storage.Ref{QueueID: 1 + rng.Int64N(3), Position: position}
					if rng.IntN(100) == 0 {
						live(r)
					} else {
						x.dead.add(r)
					}
				}
				if len(x.live) > 40 {
					r := x.live.take(rng)
					x.dead.add(r)
					delete(seen, r)
				}
				if rng.IntN(5) == 0 {
					live(x.dead.take(rng))
				}
				var pass time.Duration
				observe := func(rows refSet) {
					for _, r := range rows {
						delete(seen, r)
					}
				}
				for spent := time.Duration(0); spent < recheckBudget; {
					chunk, ok := s.nextRecheck(now)
					if !ok {
						break
					}
					rows, took := x.read(chunk, 10)
					observe(rows)
					s.recordRecheck(chunk, rows, len(rows) == 10, took)
					spent += max(took, recheckBudget/recheckChunks)
					pass += took
				}
				for last := (storage.Ref{}); ; {
					parts := s.toScan(last)
					var rows refSet
					var took time.Duration
					for _, p := range parts {
						more, n := x.read(p, 10-len(rows))
						rows, took = append(rows, more...), took+n
						if len(rows) == 10 {
							break
						}
					}
					observe(rows)
					newest := int64(0)
					for _, r := range rows {
						newest = max(newest, r.Position)
					}
					s.recordPage(now, parts, newest, rows, len(rows) == 10, took)
					pass += took
					if len(rows) < 10 {
						break
					}
					last = rows[9]
				}
				for r, since := range seen {
					require.Less(t, now.Sub(since), time.Minute, "%v at second %d", r, second)
				}
				for i := range s.empty {
					require.Negative(t, core.CompareRefs(s.empty[i].from, s.empty[i].to))
					require.True(t, i == 0 || core.CompareRefs(s.empty[i-1].to, s.empty[i].from) <= 0, "ranges must be sorted and disjoint")
				}
				if second >= 60 {
					longest = max(longest, pass)
				}
			}
			require.NotEmpty(t, s.empty)
			t.Logf("%d dead rows, slowest pass %s, %d ranges", len(x.dead), longest, len(s.empty))
			require.Less(t, longest, recheckBudget+10*time.Millisecond)
		})
	}
}

// Sweeps must not skip the index range just below a newly seen position until rangeLag has passed,
// because inserts in that range may be about to commit (C18, W7).
//
// Rules: C18
func TestEmptyRange_ExcludesRecentPositions(t *testing.T) {
	s := newEmptyRanges()
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	observe := func(positions ...int64) {
		var rows []storage.Ref
		for _, p := range positions {
			rows = append(rows, storage.Ref{QueueID: 1, Position: p})
		}
		s.recordPage(now, s.toScan(storage.Ref{}), positions[len(positions)-1], rows, false, 0)
	}
	observe(2)
	now = now.Add(rangeLag - time.Millisecond)
	observe(2, 10*minRangeWidth)
	now = now.Add(time.Millisecond)
	observe(2)
	require.Empty(t, s.empty)
	now = now.Add(rangeLag - time.Millisecond)
	observe(2)
	require.Empty(t, s.empty)
	now = now.Add(time.Millisecond)
	observe(2)
	require.NotEmpty(t, s.empty)
	last := s.empty[len(s.empty)-1].indexRange
	require.Equal(t, indexRange{storage.Ref{QueueID: 1, Position: 3}, storage.Ref{QueueID: 1, Position: 10 * minRangeWidth}}, last)
}
