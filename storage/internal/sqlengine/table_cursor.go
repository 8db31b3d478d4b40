package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/storage"
)

const (
	qIngestFirst statement = "ingest_first"
	qMarkFirst   statement = "mark_first"
)

const (
	// cursorAdvanceInterval is how often a cursor advances. It far exceeds the usual delay between
	// allocating a row's id and inserting the row.
	cursorAdvanceInterval = 5 * time.Second
	// A full scan ignores the cursor. It finds rows with ids below the cursor: those inserted more
	// than cursorAdvanceInterval after their id was allocated, and those that a restore or failover
	// put there.
	//
	// The time between full scans is the last one's duration multiplied by fullScanPace, up to
	// fullScanInterval. While full scans are fast, nearly every scan is a full scan.
	fullScanInterval            = 30 * time.Second
	fullScanPace     retry.Pace = 20
)

// tableCursor tracks the id at which scans of a table start. It is used for the two tables in which
// client transactions record their enqueues and settlements. The cursor lets scans skip deleted
// rows, which stay in the index while a long-running transaction can still see them. Reading past
// 150,000 such rows takes 20 ms.
//
// Rows can commit out of id order. Scans do not miss a row that commits late, because an
// uncommitted row is locked and the cursor never advances past a locked row.
type tableCursor struct {
	mu sync.Mutex
	// from is the id at which scans start. previous is the target id of the latest call to
	// [tableCursor.advance]. last is the highest id returned by the latest scan that found rows.
	from, previous, last int64
	moved, rescanned     time.Time
	interval             time.Duration // between full scans
	now                  func() time.Time
}

func newTableCursor() *tableCursor {
	return &tableCursor{interval: fullScanInterval, now: time.Now} //nolint:forbidigo // Measures local intervals.
}

// start returns the id at which the next scan starts, or 0 if the scan must read the whole table.
func (b *tableCursor) start() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	if at := b.now(); b.from == 0 || at.Sub(b.rescanned) >= b.interval {
		b.rescanned = at
		return 0
	}
	return b.from
}

// finish records the end of a scan that started at the given id. If the scan failed, the next scan
// reads the whole table, because the cause may be a failover, which can put rows below the cursor.
func (b *tableCursor) finish(from int64, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if err != nil {
		b.interval = 0
	} else if from == 0 {
		b.interval = fullScanPace.UpTo(b.now().Sub(b.rescanned), fullScanInterval)
	}
}

// rescan makes the next scan read the whole table.
func (b *tableCursor) rescan() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.interval = 0
}

// observe records the id range that a scan returned.
func (b *tableCursor) observe(first, last int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.from = min(b.from, first)
	b.last = last
}

// due returns the cursor's current id and reports whether the cursor should advance now. It reports
// true at most once per cursorAdvanceInterval.
func (b *tableCursor) due() (from int64, due bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	at := b.now()
	due = at.Sub(b.moved) >= cursorAdvanceInterval
	if due {
		b.moved = at
	}
	return b.from, due
}

// advance moves the cursor toward a target: the id of the table's first row or, if no row was
// found, the id after the last one seen. The cursor moves no further than the previous call's
// target. This lag gives a transaction that has already allocated a lower id time to insert its
// row.
func (b *tableCursor) advance(first int64, found bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !found {
		first = b.last + 1
	}
	if b.previous > 0 {
		b.from = max(b.from, min(first, b.previous))
	}
	b.previous = first
}

// advanceCursor moves cursor b toward the table's first remaining row, which query q finds. It does
// nothing if b is not due to advance or another transaction has locked that row.
func (s *Store) advanceCursor(ctx context.Context, op string, b *tableCursor, q statement) {
	from, due := b.due()
	if !due {
		return
	}

	var first int64
	err := s.read(ctx, op+": advance cursor", func(c *session) error {
		return c.one(ctx, q, args(arg("from", from)), &first)
	})
	switch {
	case err == nil:
		b.advance(first, true)
	case errors.Is(err, sql.ErrNoRows):
		b.advance(0, false)
	case !errors.Is(err, storage.ErrLocked):
		s.log.DebugContext(ctx, "cannot advance scan cursor", "scan", op, "error", err)
	}
}
