package sqlengine

import (
	"context"
	"database/sql"
	"errors"
	"sync"
	"time"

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
	// fullScanInterval is how often a scan ignores the cursor. This finds rows whose insert took
	// longer, and rows that reappear after a failover lost commits (W7).
	fullScanInterval = 30 * time.Second
)

// tableCursor is the id at which scans of the incoming or marked table start. It skips deleted rows
// that an old snapshot keeps in the index; 150,000 of them add 20 ms to a scan. Rows can commit out
// of id order, but an uncommitted row is locked, and the cursor never advances past a locked row.
type tableCursor struct {
	mu sync.Mutex
	// from is the cursor, previous the first id found by the previous probe, and last the highest
	// id that a scan has returned.
	from, previous, last int64
	moved, rescanned     time.Time
	now                  func() time.Time
}

func newTableCursor() *tableCursor {
	return &tableCursor{now: time.Now} //nolint:forbidigo // Measures local intervals.
}

// start returns the id at which the next scan starts.
func (b *tableCursor) start() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	if at := b.now(); at.Sub(b.rescanned) >= fullScanInterval {
		b.rescanned = at
		return 0
	}
	return b.from
}

// observe records the id range that a scan returned.
func (b *tableCursor) observe(first, last int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.from, b.last = min(b.from, first), max(b.last, last)
}

// due returns the cursor and reports true once per cursorAdvanceInterval.
func (b *tableCursor) due() (from int64, due bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	at := b.now()
	if due = at.Sub(b.moved) >= cursorAdvanceInterval; due {
		b.moved = at
	}
	return b.from, due
}

// advance moves the cursor to the first existing row or, if none was found, past all observed rows.
// It lags one probe behind, because a lower id may be allocated but not yet inserted.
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

// advanceCursor probes for the first row and advances the cursor, unless that row is locked.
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
