package dispatch

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// A ready probe finds a message and rewinds the cursor while a scan that started past that message
// is still running. When the scan ends, it must not undo the rewind.
//
// Rules: W7
func TestCursors_ConcurrentScanKeepsProbeRewind(t *testing.T) {
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	f := &cursors{}
	var p storage.ClaimParams
	f.begin(&p, now, false, true)
	f.end(p.ScanFrom, storage.ClaimResult{Now: now, DueEnd: true, End: true})
	hidden := now.Add(-10 * time.Second) // skipped while its row was locked
	for range 2 {
		f.beginProbe()
		now = now.Add(time.Second)
		f.begin(&p, now, false, true)
		require.True(t, f.endProbe(storage.ProbeReadyResult{Now: now, Due: hidden}), "the probe must trigger a scan")
		f.end(p.ScanFrom, storage.ClaimResult{Now: now, DueEnd: true, End: true})
		f.begin(&p, now, false, true)
		require.Equal(t, hidden, p.DueFrom)
		f.end(p.ScanFrom, storage.ClaimResult{Now: now, DueEnd: true, End: true}) // this scan claims the message
	}
	require.False(t, f.hides(now))
	require.True(t, f.hides(hidden), "the cursor has advanced again")
}

// hides reports whether a cursor has passed the given ready time.
func (c *cursors) hides(ready time.Time) bool {
	for _, cur := range c.byPriority {
		if keyAt(ready).before(cur.sortKey) {
			return true
		}
	}
	return ready.Before(c.due)
}

// A due message keeps its ready time when a scan on any replica moves it to the ready set. The
// cursors therefore follow the first due message: they neither pass it nor stay behind (C9).
//
// Rules: C9
func TestCursors_StopAtFirstDueMessage(t *testing.T) {
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	due := now.Add(-time.Hour)
	f := &cursors{}
	var p storage.ClaimParams
	f.begin(&p, now, false, true)
	for _, res := range []storage.ClaimResult{
		{Now: now, FirstDue: due, FirstDuePosition: 200, End: true},
		{Now: now, FirstDue: due, FirstDuePosition: 400, End: true, DueEnd: true},
	} {
		f.end(p.ScanFrom, res)
		f.begin(&p, now, false, true)
		require.Equal(t, []storage.ScanCursor{{ReadyTime: due, Position: res.FirstDuePosition}}, p.ScanFrom)
		require.Equal(t, due, p.DueFrom)
		require.Equal(t, res.FirstDuePosition, p.DuePosition)
	}
	f.rewindDue(due)
	f.begin(&p, now, false, true)
	require.Zero(t, p.DuePosition)
}

// A ready probe does not search the delayed messages past their cursor. Another replica may move
// them to the ready set, so a cursor that the probe creates must not pass them (C9).
//
// Rules: C9
func TestCursors_ProbeCreatesNoCursorPastDueMessage(t *testing.T) {
	now := time.Date(2026, 1, 1, 12, 0, 0, 0, time.UTC)
	due := now.Add(-time.Hour)
	f := &cursors{}
	f.begin(&storage.ClaimParams{}, now, false, true)
	f.end(nil, storage.ClaimResult{Now: now, FirstDue: due, FirstDuePosition: 200})
	f.beginProbe()
	f.endProbe(storage.ProbeReadyResult{Now: now, Priorities: []storage.FirstReady{{Priority: 5}}})
	require.Equal(t, []storage.ScanCursor{{Priority: 5, ReadyTime: due, Position: 200}}, f.snapshot(now))
}
