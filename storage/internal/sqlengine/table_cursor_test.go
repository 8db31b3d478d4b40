package sqlengine

import (
	"io"
	"math/rand/v2"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// The cursor skips deleted rows but never an existing row or a recently allocated id (E12, W7).
//
// Rules: E12
func TestTableCursor_CursorSkipsOnlyDeletedRows(t *testing.T) {
	at := time.Now()
	b := newTableCursor()
	b.now = func() time.Time { return at }
	require.Zero(t, b.start(), "the first scan is a full scan")
	b.observe(5, 9)
	move := func(first int64, found bool) int64 {
		at = at.Add(cursorAdvanceInterval)
		_, due := b.due()
		require.True(t, due)
		_, due = b.due()
		require.False(t, due, "due once per interval")
		b.advance(first, found)
		return b.from
	}
	require.Zero(t, move(5, true), "one probe cannot rule out an insert in progress")
	require.EqualValues(t, 5, move(9, true))
	require.EqualValues(t, 9, move(0, false), "must not pass the previous probe")
	require.EqualValues(t, 10, move(0, false))
	require.EqualValues(t, 10, b.start())
	at = at.Add(fullScanInterval)
	require.Zero(t, b.start(), "periodic full scan")
	require.EqualValues(t, 10, b.start())
	b.observe(3, 12)
	require.EqualValues(t, 3, b.start(), "a missed row rewinds the cursor")
	require.EqualValues(t, 10, move(13, true))
}

// The cursor misses no row when transactions commit out of order or roll back at random.
//
// Rules: E12
func TestTableCursor_CursorWithRandomCommitOrder(t *testing.T) {
	random := rand.New(rand.NewPCG(1, 2))
	b := newTableCursor()
	at := time.Now()
	b.now = func() time.Time { return at }
	b.start()
	type row struct{ committed bool }
	rows := map[int64]*row{}
	var next int64
	lowest := func(want func(*row) bool) (id int64, found bool) {
		for i, r := range rows {
			if want(r) && (!found || i < id) {
				id, found = i, true
			}
		}
		return id, found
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
			if id, found := lowest(func(r *row) bool { return r.committed }); found {
				require.GreaterOrEqual(t, id, from, "the cursor skipped a committed row")
				var last int64
				for i, r := range rows {
					if r.committed {
						last = max(last, i)
						delete(rows, i)
					}
				}
				b.observe(id, last)
			}
		case 3: // advance the cursor, unless the first row is uncommitted
			at = at.Add(time.Second)
			if _, due := b.due(); due {
				id, found := lowest(func(*row) bool { return true })
				if !found || rows[id].committed {
					b.advance(id, found)
				}
			}
		}
	}
	require.Positive(t, b.from)
}

// After a restore, new rows get ids that the cursor has already passed.
func TestTableCursor_CursorFollowsIDsBack(t *testing.T) {
	at := time.Now()
	b := newTableCursor()
	b.now = func() time.Time { return at }
	scan := func(took time.Duration, err error) int64 {
		at = at.Add(time.Second)
		from := b.start()
		at = at.Add(took)
		b.finish(from, err)
		return from
	}
	ingest := func(id int64) {
		b.observe(id, id)
		b.advance(0, false)
		b.advance(0, false)
	}
	ingest(1000)
	require.Zero(t, scan(time.Millisecond, nil))
	require.Zero(t, scan(time.Second, nil), "the previous full scan was fast")
	require.EqualValues(t, 1001, scan(0, io.EOF), "the previous full scan was slow")
	require.Zero(t, scan(time.Second, nil), "the previous scan failed")
	ingest(5)
	require.EqualValues(t, 6, scan(0, nil))
}
