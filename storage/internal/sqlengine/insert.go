package sqlengine

import (
	"context"
	"database/sql"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage/internal/column"
	"github.com/queuebox/queuebox/storage/internal/core"
)

const (
	qMessageInsert      statement = "message_insert"
	qIdempotencyAddLast statement = "idempotency_add_last"
)

// Values of the stage column, which says whether an unfinished message is ready, delayed or parked.
// A parked message cannot be claimed because it waits for its ordering key, its group or a batch.
const (
	stageReady   = 0
	stageDelayed = 1
	stageParked  = 2
)

// MessageRow is a message to insert. The database assigns its id.
type MessageRow struct {
	column.Encoded

	QueueID        int64
	Stage          int8
	Priority       int32
	ReadyTime      time.Time
	CreateTime     time.Time
	ExpireTime     time.Time // zero if the message never expires
	KeyID          int64     // zero unless the message has an ordering key
	Group          sql.NullString
	AfterBatch     string
	WaitsFor       int8
	MaxAttempts    int32
	InheritsLimit  bool
	WireBytes      int64
	IdempotencyKey string
	Payload        []byte
}

// isHead reports whether the message will be first in line for its ordering key. It is false for a
// message without an ordering key.
func (r MessageRow) isHead() bool { return r.KeyID != 0 && r.WaitsFor < waitsForKey }

func (r MessageRow) ties() ties {
	return ties{key: sql.NullInt64{Int64: r.KeyID, Valid: r.KeyID != 0}, group: r.Group, flow: r.Flow, waitsFor: r.WaitsFor}
}

// size returns the number of bytes in the columns that can be large.
func (r MessageRow) size() int64 {
	return int64(len(r.Payload) + len(r.Attributes.String) + len(r.Metadata.String))
}

// AppendArgs appends the arguments of the message_insert statement to list.
func (r *MessageRow) AppendArgs(list []Arg, v Values) []Arg {
	payload := r.Payload
	if payload == nil {
		payload = []byte{}
	}

	for name, value := range r.Columns() {
		list = append(list, arg(name, value))
	}
	return append(list,
		arg("queue_id", r.QueueID), arg("stage", r.Stage), arg("neg_priority", -int64(r.Priority)),
		arg("ready_time", v.Time(r.ReadyTime)), arg("create_time", v.Time(r.CreateTime)), arg("expire_time", v.Time(r.ExpireTime)),
		arg("key_id", sql.NullInt64{Int64: r.KeyID, Valid: r.KeyID != 0}), arg("max_attempts", r.MaxAttempts),
		arg("limit_base", sql.NullInt32{Valid: r.InheritsLimit}),
		arg("group_key", r.Group), arg("after_batch", v.Name(r.AfterBatch)), arg("waits_for", r.WaitsFor),
		arg("payload_bytes", len(r.Payload)), arg("wire_bytes", r.WireBytes),
		arg("idempotency_key", r.IdempotencyKey), arg("payload", payload),
	)
}

// Statement is the output of [Engine.Compile].
type Statement struct {
	Text string
	Bind func([]Arg) []any
}

// These limits keep an INSERT within the database's maximum packet size and prevent it from holding
// internal page latches for long.
const (
	maxInsertRows  = 500
	maxInsertBytes = 1 << 20
)

// insert inserts messages and returns their ids, which increase in row order.
func (c *session) insert(ctx context.Context, rows []MessageRow) ([]int64, error) {
	ids := make([]int64, 0, len(rows))
	for len(rows) > 0 {
		n := rowsPerInsert(rows)
		inserted, err := c.conn.Insert(ctx, rows[:n:n])
		if err != nil && c.store.runner.Duplicate(err) && slices.ContainsFunc(rows[:n], MessageRow.isHead) {
			// A unique index allows only one message to be first in line for each ordering key. The
			// earlier check (enqueue_keys) may have missed such a message, so retry the
			// transaction.
			err = fmt.Errorf("%w: %w", ErrConflict, err)
		}
		if err != nil {
			return nil, fmt.Errorf("%s: %w", qMessageInsert, err)
		}
		if len(inserted) != n {
			return nil, fmt.Errorf("%s: the database returned %d message ids, expected %d", qMessageInsert, len(inserted), n)
		}

		ids = append(ids, inserted...)
		rows = rows[n:]
	}
	return ids, nil
}

// insertWithKey inserts a message and its new idempotency key, and commits. The session must be in
// autocommit mode. The result holds the message's id.
func (c *session) insertWithKey(ctx context.Context, row MessageRow, hash []byte) ([]int64, error) {
	e := c.store.engine
	conn, ok := c.querier().(*sql.Conn)
	if !ok {
		return nil, fmt.Errorf("%s: the session is not in autocommit mode", qIdempotencyAddLast)
	}

	key := execStep(qIdempotencyAddLast, new(int64),
		arg("queue_id", row.QueueID), arg("name", e.Values.Name(row.IdempotencyKey)), arg("content_hash", e.Values.Bytes(hash)))
	insert := c.store.statements[qMessageInsert]
	id, err := e.InsertAndCommit(ctx, conn, Statement{Text: insert.text, Bind: insert.bind}, row, key.call(c.store.statements[key.q]))
	if err != nil && e.Errors.Duplicate(err) {
		return nil, ErrConflict
	}
	if err != nil {
		return nil, fmt.Errorf("%s: %w", qMessageInsert, err)
	}
	return []int64{id}, nil
}

// rowsPerInsert returns how many leading rows fit in one INSERT. The first row is included even if
// it exceeds maxInsertBytes.
func rowsPerInsert(rows []MessageRow) int {
	return core.Fit(rows, maxInsertRows, maxInsertBytes, (*MessageRow).size)
}
