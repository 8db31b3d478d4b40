package sqlite

import (
	"context"
	"database/sql"
	"fmt"
	"strconv"
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
)

// enqueueRow is a message that waits in enqueueBatch.pending for a multi-row INSERT.
type enqueueRow struct {
	shared  enqueueShared
	id      int64
	keyID   sql.NullInt64 // the row id of the ordering key
	message *storage.NewMessage
	encoded column.Encoded
}

// enqueueShared holds the columns that are usually identical across a batch.
type enqueueShared struct {
	queueID     int64
	stage       int
	priority    int32
	ready       int64
	maxAttempts int32
	created     int64
	expire      any // an int64, or nil
	contentType string
	// keyed is set for a message with an idempotency key or an ordering key. Other messages use
	// statements with fewer parameters.
	keyed bool
}

// insertSizes lists the row counts of the prepared INSERT statements, largest first.
var insertSizes = []int{32, 8, 1}

// buffer adds r to the rows awaiting a multi-row INSERT. It inserts the buffered rows first if r
// has different shared columns or does not have the next id.
func (b *enqueueBatch) buffer(ctx context.Context, r enqueueRow) error {
	if n := len(b.pending); n > 0 && (b.pending[0].shared != r.shared || b.pending[n-1].id+1 != r.id) {
		if err := b.flush(ctx, 1); err != nil {
			return err
		}
	}
	if b.pending = append(b.pending, r); len(b.pending) < insertSizes[0] {
		return nil
	}
	return b.flush(ctx, insertSizes[0])
}

// flush inserts the buffered rows with the fixed-size INSERT statements listed in insertSizes. It
// uses only statements of atLeast rows or more, and leaves any remaining rows in the buffer.
func (b *enqueueBatch) flush(ctx context.Context, atLeast int) error {
	rows := b.pending
	for _, n := range insertSizes {
		for n >= atLeast && len(rows) >= n {
			if err := b.c.insertRows(ctx, rows[:n]); err != nil {
				return err
			}
			rows = rows[n:]
		}
	}
	b.pending = append(b.pending[:0], rows...)
	return nil
}

// insertRows inserts rows that have consecutive ids and identical shared columns. It binds
// the shared columns once, because binding a value costs about as much as writing it.
func (c *session) insertRows(ctx context.Context, rows []enqueueRow) error {
	s := rows[0].shared
	args := append(make([]any, 0, sharedColumns+perRowColumns*len(rows)),
		rows[0].id, s.queueID, s.stage, s.priority, s.ready, s.maxAttempts, s.created, s.expire, s.contentType)
	for i := range rows {
		r, m := &rows[i], rows[i].message
		if s.keyed {
			args = append(args, m.IdempotencyKey, r.keyID)
		}
		args = append(args, m.WireBytes, nullText(r.encoded.Attributes), nullText(r.encoded.Metadata), len(m.Payload), blob(m.Payload))
	}
	prefix, keys := "enqueue_rows_", "'', NULL"
	if s.keyed {
		prefix, keys = "enqueue_keyed_rows_", "?, ?"
	}
	name := query(prefix + strconv.Itoa(len(rows)))
	if _, ok := c.stmts[name]; !ok {
		order := make([]int, len(args))
		for i := range order {
			order[i] = i
		}
		if _, err := c.prepareAs(ctx, name, insertRowsText(len(rows), keys), order); err != nil {
			return err
		}
	}
	n, err := c.exec(ctx, name, args...)
	if err == nil && n != int64(len(rows)) {
		err = fmt.Errorf("insert messages: inserted %d rows, expected %d", n, len(rows))
	}
	return err
}

// insertRows binds sharedColumns parameters once per statement, plus at most perRowColumns
// parameters for each row.
const (
	sharedColumns = 9
	perRowColumns = 7
)

// insertRowsText returns the INSERT statement that insertRows uses for n rows. keys is the SQL
// for the values of idempotency_key and key_id.
func insertRowsText(n int, keys string) string {
	var b strings.Builder
	b.WriteString(`INSERT INTO message (id, queue_id, stage, priority, ready_time, max_attempts, create_time, expire_time,
	content_type, idempotency_key, key_id, wire_bytes, attributes, metadata, payload_bytes, payload) VALUES`)
	for i := range n {
		if i > 0 {
			b.WriteByte(',')
		}
		fmt.Fprintf(&b, "\n(?1 + %d, ?2, ?3, ?4, ?5, ?6, ?7, ?8, ?9, %s, ?, ?, ?, ?, ?)", i, keys)
	}
	return b.String()
}
