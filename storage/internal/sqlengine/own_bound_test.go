package sqlengine

import (
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The cursor skips deleted rows but never an existing row or a recently allocated id (E12, W7).
func TestE12_TheStartOfAScanPassesNoRow(t *testing.T) {
	at := time.Now()
	b := newOwnBound()
	b.now = func() time.Time { return at }
	require.Zero(t, b.start(), "the first scan is a full scan")
	b.saw(5, 9)
	move := func(first int64, some bool) int64 {
		at = at.Add(ownMove)
		_, due := b.due()
		require.True(t, due)
		_, due = b.due()
		require.False(t, due, "due once per interval")
		b.move(first, some)
		return b.from
	}
	require.Zero(t, move(5, true), "one probe cannot rule out an insert in progress")
	require.EqualValues(t, 5, move(9, true))
	require.EqualValues(t, 9, move(0, false), "must not pass the previous probe")
	require.EqualValues(t, 10, move(0, false))
	require.EqualValues(t, 10, b.start())
	at = at.Add(ownRescan)
	require.Zero(t, b.start(), "periodic full scan")
	require.EqualValues(t, 10, b.start())
	b.saw(3, 12)
	require.EqualValues(t, 3, b.start(), "a missed row rewinds the cursor")
	require.EqualValues(t, 10, move(13, true))
}

// The cursor misses no row when transactions commit out of order or roll back at random.
func TestE12_TheStartOfAScanAtRandom(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	b := newOwnBound()
	at := time.Now()
	b.now = func() time.Time { return at }
	b.start()
	type row struct{ committed bool }
	rows := map[int64]*row{}
	var next int64
	lowest := func(want func(*row) bool) (id int64, some bool) {
		for i, r := range rows {
			if want(r) && (!some || i < id) {
				id, some = i, true
			}
		}
		return id, some
	}
	for range 20_000 {
		switch random.IntN(4) {
		case 0:
			next++
			rows[next] = &row{committed: random.IntN(3) > 0}
		case 1: // late commits and rollbacks
			for id, r := range rows {
				if !r.committed && random.IntN(10) == 0 {
					r.committed = true
					if random.IntN(2) == 0 {
						delete(rows, id)
					}
				}
			}
		case 2: // scan and ingest
			from := b.start()
			if id, some := lowest(func(r *row) bool { return r.committed }); some {
				require.GreaterOrEqual(t, id, from, "the cursor skipped a committed row")
				var last int64
				for i, r := range rows {
					if r.committed {
						last = max(last, i)
						delete(rows, i)
					}
				}
				b.saw(id, last)
			}
		case 3: // probe; an uncommitted first row stops the cursor
			at = at.Add(time.Second)
			if _, due := b.due(); due {
				id, some := lowest(func(*row) bool { return true })
				if !some || rows[id].committed {
					b.move(id, some)
				}
			}
		}
	}
	require.Positive(t, b.from)
}
