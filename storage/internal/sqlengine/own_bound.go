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
	qOwnIncomingFirst statement = "ingest_first"
	qOwnMarkedFirst   statement = "mark_first"
)

const (
	// cursorAdvanceInterval is how often a cursor advances. It far exceeds the usual delay between
	// allocating a row's id and inserting the row.
	ownMove = 5 * time.Second
	// fullScanInterval is how often a scan ignores the cursor. This finds rows whose insert took
	// longer, and rows that reappear after a failover lost commits (W7).
	ownRescan = 30 * time.Second
)

// tableCursor is the id at which scans of the incoming or marked table start. It skips deleted rows
// that an old snapshot keeps in the index; 150,000 of them add 20 ms to a scan. Rows can commit out
// of id order, but an uncommitted row is locked, and the cursor never advances past a locked row.
type ownBound struct {
	mu sync.Mutex
	// from is the cursor, previous the first id found by the previous probe, and last the highest
	// id that a scan has returned.
	from, before, last int64
	moved, rescanned   time.Time
	now                func() time.Time
}

func newOwnBound() *ownBound {
	return &ownBound{now: time.Now} //nolint:forbidigo // Measures local intervals.
}

// start returns the id at which the next scan starts.
func (b *ownBound) start() int64 {
	b.mu.Lock()
	defer b.mu.Unlock()
	if at := b.now(); at.Sub(b.rescanned) >= ownRescan {
		b.rescanned = at
		return 0
	}
	return b.from
}

// observe records the id range that a scan returned.
func (b *ownBound) saw(first, last int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.from, b.last = min(b.from, first), max(b.last, last)
}

// due returns the cursor and reports true once per cursorAdvanceInterval.
func (b *ownBound) due() (from int64, due bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	at := b.now()
	if due = at.Sub(b.moved) >= ownMove; due {
		b.moved = at
	}
	return b.from, due
}

// advance moves the cursor to the first existing row or, if none was found, past all observed rows.
// It lags one probe behind, because a lower id may be allocated but not yet inserted.
func (b *ownBound) move(first int64, some bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !some {
		first = b.last + 1
	}
	if b.before > 0 {
		b.from = max(b.from, min(first, b.before))
	}
	b.before = first
}

// advanceCursor probes for the first row and advances the cursor, unless that row is locked.
func (s *Store) moveBound(ctx context.Context, what string, b *ownBound, q statement) {
	from, due := b.due()
	if !due {
		return
	}
	var first int64
	err := s.read(ctx, what+": first", func(c *session) error {
		return c.one(ctx, q, args(a("from", from)), &first)
	})
	switch {
	case err == nil:
		b.move(first, true)
	case errors.Is(err, sql.ErrNoRows):
		b.move(0, false)
	case !errors.Is(err, storage.ErrLocked):
		s.log.DebugContext(ctx, "cannot advance scan cursor", "scan", what, "error", err)
	}
}
