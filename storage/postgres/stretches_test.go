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

func (p refSet) in(s stretch) refSet {
	from, _ := slices.BinarySearchFunc(p, s.from, core.CompareRefs)
	to, _ := slices.BinarySearchFunc(p, s.to, core.CompareRefs)
	return p[from:max(from, to)]
}

// read returns up to limit live rows in p and a simulated cost of one microsecond per entry.
func (x *index) read(p stretch, limit int) (rows refSet, took time.Duration) {
	rows = slices.Clone(x.live.in(p))
	if len(rows) > limit {
		rows = rows[:limit]
	}
	if len(rows) == limit && limit > 0 {
		p.to = rows[limit-1]
	}
	return rows, time.Duration(len(x.dead.in(p))+len(rows)) * time.Microsecond
}

// Simulate random inserts, deletes and redrives under an old snapshot. Sweeps must see every live
// row within a minute, and their cost must stay bounded (C18).
func TestC18EmptyRangesSimulation(t *testing.T) {
	for seed := range uint64(2) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			rng := rand.New(rand.NewPCG(seed, 18))
			var (
				s        = newStretches()
				x        index
				seen     = map[storage.Ref]time.Time{} // insert times of rows that no sweep has seen
				now      = time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
				position int64
				longest  time.Duration // slowest pass in the second minute
			)
			s.costly = time.Millisecond
			live := func(r storage.Ref) {
				if x.live.add(r) {
					seen[r] = now
				}
			}
			for second := range 120 {
				now = now.Add(time.Second)
				for range 200 {
					position += 2
					r := storage.Ref{QueueID: 1 + rng.Int32N(3), Position: position}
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
				met := func(rows refSet) {
					for _, r := range rows {
						delete(seen, r)
					}
				}
				for spent := time.Duration(0); spent < lookTime; {
					piece, ok := s.again(now)
					if !ok {
						break
					}
					rows, took := x.read(piece, 10)
					met(rows)
					s.looked(piece, rows, len(rows) == 10, took)
					spent += max(took, lookTime/lookPieces)
					pass += took
				}
				for last := (storage.Ref{}); ; {
					parts := s.parts(last)
					var rows refSet
					var took time.Duration
					for _, p := range parts {
						more, n := x.read(p, 10-len(rows))
						rows, took = append(rows, more...), took+n
						if len(rows) == 10 {
							break
						}
					}
					met(rows)
					newest := int64(0)
					for _, r := range rows {
						newest = max(newest, r.Position)
					}
					s.met(now, parts, newest, rows, len(rows) == 10, took)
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
			require.Less(t, longest, lookTime+10*time.Millisecond)
		})
	}
}

// A range must not extend to a position until rangeLag has passed, because rows just below it may
// be about to commit (C18, W7).
func TestC18EmptyRangeExcludesRecentPositions(t *testing.T) {
	s := newStretches()
	now := time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC)
	met := func(positions ...int64) {
		var rows []storage.Ref
		for _, p := range positions {
			rows = append(rows, storage.Ref{QueueID: 1, Position: p})
		}
		s.met(now, s.parts(storage.Ref{}), positions[len(positions)-1], rows, false, 0)
	}
	met(2)
	now = now.Add(stretchLag - time.Millisecond)
	met(2, 10*wide)
	now = now.Add(time.Millisecond)
	met(2)
	require.Empty(t, s.empty)
	now = now.Add(stretchLag - time.Millisecond)
	met(2)
	require.Empty(t, s.empty)
	now = now.Add(time.Millisecond)
	met(2)
	require.NotEmpty(t, s.empty)
	last := s.empty[len(s.empty)-1].stretch
	require.Equal(t, stretch{storage.Ref{QueueID: 1, Position: 3}, storage.Ref{QueueID: 1, Position: 10 * wide}}, last)
}
