package queueboxtest

import (
	"bytes"
	"context"
	"crypto/rand"
	"database/sql"
	"fmt"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"testing"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/client/go/internal/clienttx"
)

// messageLog holds recorded messages.
type messageLog struct {
	table *commitTable // nil if every transaction is assumed to commit

	mu      sync.Mutex
	entries []entry
}

type entry struct {
	message Message
	// row is the number that the message's transaction wrote to the commitTable, or zero.
	row int64
}

// Record is called instead of tx.Insert.
func (l *messageLog) Record(ctx context.Context, tx queuebox.Tx, queue string, ms []queuebox.NewMessage) (err error) {
	var row int64
	if l.table != nil {
		if row, err = l.table.insert(ctx, tx); err != nil {
			return err
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, m := range ms {
		m.Payload = bytes.Clone(m.Payload)
		m.Attributes = maps.Clone(m.Attributes)
		m.Metadata = maps.Clone(m.Metadata)
		l.entries = append(l.entries, entry{message: Message{NewMessage: m, Queue: queue}, row: row})
	}
	return nil
}

// Savepoint implements faketx.Savepointer.
func (l *messageLog) Savepoint() (rollback func()) {
	l.mu.Lock()
	defer l.mu.Unlock()
	n := len(l.entries)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		l.entries = l.entries[:n]
	}
}

func (l *messageLog) messages() []Message {
	l.mu.Lock()
	entries := slices.Clone(l.entries)
	l.mu.Unlock()
	var messages []Message
	for _, e := range entries {
		if e.row == 0 || l.table.committed(e.row) {
			messages = append(messages, e.message)
		}
	}
	return messages
}

// commitTable shows which transactions have committed, which database/sql does not reveal. Its
// statements contain their numbers, because placeholders differ between databases.
type commitTable struct {
	tb   testing.TB
	db   *sql.DB
	name string
	rows atomic.Int64
}

func newCommitTable(tb testing.TB, db *sql.DB) *commitTable {
	tb.Helper()
	t := &commitTable{tb: tb, db: db, name: "queueboxtest_" + rand.Text()}
	if _, err := db.ExecContext(tb.Context(), "CREATE TABLE "+t.name+" (n bigint)"); err != nil {
		tb.Fatalf("queueboxtest: create the recorder's table: %v", err)
	}
	tb.Cleanup(func() {
		_, _ = db.ExecContext(context.Background(), "DROP TABLE "+t.name) // the test may have closed db
	})
	return t
}

func (t *commitTable) insert(ctx context.Context, tx queuebox.Tx) (int64, error) {
	outbox, ok := tx.(clienttx.Outbox)
	if !ok {
		return 0, fmt.Errorf("queueboxtest: %T is not a usable SQL transaction", tx)
	}
	row := t.rows.Add(1)
	return row, outbox.Execute(ctx, []clienttx.Statement{{SQL: fmt.Sprintf("INSERT INTO %s VALUES (%d)", t.name, row)}})
}

//nolint:contextcheck,nolintlint // a test may read its messages after its context has ended
func (t *commitTable) committed(row int64) bool {
	var count int
	query := fmt.Sprintf("SELECT count(*) FROM %s WHERE n = %d", t.name, row) //nolint:gosec // neither value is input
	if err := t.db.QueryRowContext(context.Background(), query).Scan(&count); err != nil {
		t.tb.Errorf("queueboxtest: read the recorder's table: %v", err)
	}
	return count > 0
}
