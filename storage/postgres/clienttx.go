package postgres

import (
	"sync"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlfile"
)

const (
	// rescanInterval is how often the "incoming" and "marked" tables are scanned from the beginning
	// instead of from a cursor. This finds rows whose transaction ids are below the cursor, such as
	// rows copied from another database.
	rescanInterval = 30 * time.Second
	// clientTxRows is the maximum number of rows that ApplyMarks processes in one transaction.
	clientTxRows = 500
	// clientKeyTimeout limits how long Ingest and ApplyMarks wait for an ordering key while they have
	// other ordering keys locked. After a timeout, they continue without that key's messages.
	clientKeyTimeout = 100 * time.Millisecond
)

// xidCursor holds the transaction id at which the next scan for rows written by client transactions
// starts. The "incoming" and "marked" tables each have one cursor.
type xidCursor struct {
	mu         sync.Mutex
	xid        string
	until      time.Time   // time of the next full scan
	generation *generation // used to detect a restore or failover since the last scan
	now        func() time.Time
}

func newXIDCursor() *xidCursor {
	return &xidCursor{xid: "0", now: time.Now} //nolint:forbidigo // Only schedules local work; never compared with database time.
}

// scanStart returns the transaction id at which the next scan starts. It forces a full scan once
// per rescanInterval. It also forces one if g differs from the previous call's value, which means
// that the database was restored, failed over or moved (see [generation]).
func (b *xidCursor) scanStart(g *generation) string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if at := b.now(); g != b.generation || !at.Before(b.until) {
		b.until = at.Add(rescanInterval)
		b.xid = "0"
		b.generation = g
	}
	return b.xid
}

// peek is like scanStart, but returns nil instead of starting a full scan.
func (b *xidCursor) peek(g *generation) *string {
	b.mu.Lock()
	defer b.mu.Unlock()
	if g != b.generation || !b.now().Before(b.until) || b.xid == "0" {
		return nil
	}
	return new(b.xid)
}

// set stores the cursor that a scan returned. If scans run concurrently, the cursor can move
// backward. That is harmless: the next scan only rereads some obsolete row versions.
func (b *xidCursor) set(xid string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.xid = xid
}

// reset makes the next scan start at the beginning.
func (b *xidCursor) reset() {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.xid = "0"
}

// xidScanArgs holds the arguments of a scan of the "incoming" or "marked" table.
type xidScanArgs struct {
	FromXID string
	Limit   int64
}

// queueScanArgs holds the arguments of a scan of the queues that sort after a name or an id.
type queueScanArgs[Q any] struct {
	xidScanArgs
	After Q
}

// rowIDsArgs lists rows that client transactions wrote to the "incoming" or "marked" table.
type rowIDsArgs struct {
	XIDs []string
	Seqs []int64
}

// TransactionSQL implements storage.ClientTx.
func (s *Store) TransactionSQL(queue string) (storage.TransactionSQL, error) {
	types := sqlfile.ClientTypes{Bytes: "bytea", Millis: "bigint", Time: "timestamptz"}
	return sqlfile.ClientStatements(queue, types, func(name string) string { return s.sql.byName[name].sql })
}
