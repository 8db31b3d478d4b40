package mssql

import (
	"context"
	"database/sql"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// nullViolation is the number of the server error "Cannot insert the value NULL into column".
const nullViolation = 515

// insert implements sqlengine.Engine.Insert.
func insert(ctx context.Context, q sqlengine.Querier, st sqlengine.Statement, rows []sqlengine.MessageRow) ([]int64, error) {
	args, err := insertArgs(st, rows)
	if err != nil {
		return nil, err
	}
	return queryIDs(ctx, q, args)
}

// insertAndCommit implements sqlengine.Engine.InsertAndCommit. It sends the whole transaction as
// one batch. If a statement fails, the server skips the rest, including the COMMIT.
func insertAndCommit(ctx context.Context, conn *sql.Conn, st sqlengine.Statement, row sqlengine.MessageRow, next sqlengine.Call) (int64, error) {
	args, err := insertArgs(st, []sqlengine.MessageRow{row})
	if err != nil {
		return 0, err
	}

	_, args = join([]sqlengine.Call{{Args: args}, next})
	b := batch{text: beginTransaction}
	b.add(batchOf(args))
	b.add(batch{text: commitTransaction})

	ids, err := queryIDs(ctx, conn, b.args())
	if err == nil && len(ids) != 1 {
		err = fmt.Errorf("the database returned %d message ids, expected 1", len(ids))
	}
	if err == nil {
		return ids[0], nil
	}

	// XACT_ABORT does not roll back after a compile error, such as a missing table, so close the
	// connection to force a rollback. Keep the connection only after a duplicate key error: that
	// error is common in normal operation, and XACT_ABORT has already rolled the transaction back.
	if !(classifier{}).Duplicate(err) || hasError(err, errTransactionCount) {
		sqlengine.Discard(conn)
	}
	return 0, err
}

// insertAndCommit puts these statements at the start and end of its batch.
const (
	beginTransaction  = "BEGIN TRANSACTION;"
	commitTransaction = "COMMIT TRANSACTION;"
)

// insertArgs binds the rows as one JSON list and their concatenated payloads as a binary parameter.
func insertArgs(st sqlengine.Statement, rows []sqlengine.MessageRow) ([]any, error) {
	v := values{}
	list := make([][]any, len(rows))
	payloads := []byte{}
	for i := range rows {
		m := &rows[i]
		var content []any
		for _, text := range m.Columns() {
			content = append(content, orNull(text.String, text.Valid))
		}
		list[i] = []any{
			i, m.QueueID, m.Stage, -int64(m.Priority), timeText(m.ReadyTime), timeText(m.CreateTime), timeText(m.ExpireTime),
			orNull(m.KeyID, m.KeyID != 0), m.MaxAttempts, len(payloads) + 1, len(m.Payload), m.WireBytes,
			orNull(v.NameText(m.IdempotencyKey), m.IdempotencyKey != ""), content,
			orNull(v.NameText(m.Group.String), m.Group.String != ""), m.WaitsFor, orNull(0, m.InheritsLimit), m.Group.Valid,
			orNull(v.NameText(m.AfterBatch), m.AfterBatch != ""),
		}
		payloads = append(payloads, m.Payload...)
	}

	text, err := json.Marshal(list)
	if err != nil {
		return nil, err
	}
	return st.Bind([]sqlengine.Arg{{Name: "list", Value: v.List(text)}, {Name: "payloads", Value: v.Bytes(payloads)}}), nil
}

// queryIDs runs a batch that includes message_insert, and returns the ids of the
// inserted messages in increasing order. The ids must be the first result set. queryIDs reads the
// response to the end, because a later statement may fail.
func queryIDs(ctx context.Context, q sqlengine.Querier, args []any) (ids []int64, err error) {
	defer func() {
		if errorNumber(err) == nullViolation {
			ids = nil
			err = storage.ErrQueueNotFound
		}
	}()

	found, err := q.QueryContext(ctx, procedure, args...)
	if err != nil {
		return nil, err
	}
	defer func() { err = errors.Join(err, found.Close()) }()

	for found.Next() {
		var id int64
		if err := found.Scan(&id); err != nil {
			return nil, err
		}
		ids = append(ids, id)
	}

	// Read the remaining result sets, so that found.Err reports the failure of a later statement.
	for more := found.Err() == nil; more; {
		more = found.Next() || (found.Err() == nil && found.NextResultSet())
	}

	slices.Sort(ids)
	return ids, found.Err()
}

// timeText formats t as a datetime2 for OPENJSON. The zero time becomes null.
func timeText(t time.Time) any {
	return orNull(storable(t).Format("2006-01-02T15:04:05.000000"), !t.IsZero())
}

func orNull(v any, valid bool) any {
	if !valid {
		return nil
	}
	return v
}
