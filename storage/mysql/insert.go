package mysql

import (
	"context"
	"database/sql"
	"errors"
	"strings"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// nullViolation is the number of the server error ER_BAD_NULL_ERROR.
const nullViolation = 1048

// insert inserts all rows in one statement by repeating its VALUES tuple, and returns their ids.
// InnoDB reports only the first id. The others are consecutive in every innodb_autoinc_lock_mode,
// because the row count is known in advance.
func insert(ctx context.Context, q sqlengine.Querier, st sqlengine.Statement, rows []sqlengine.MessageRow) ([]int64, error) {
	const before = "VALUES"
	at := strings.LastIndex(st.Text, before)
	if at < 0 {
		return nil, errors.New("the insert statement has no VALUES clause")
	}
	at += len(before)
	list := st.Text[at:]

	// The first value in the VALUES tuple is a subquery that locks the queue. Only the first row for
	// each queue needs that subquery.
	_, otherValues, _ := strings.Cut(list, ",")
	locked := make(map[int64]bool, 1)

	var (
		b    strings.Builder
		args []any
	)
	b.WriteString(st.Text[:at])
	for i := range rows {
		if i > 0 {
			b.WriteByte(',')
		}
		if id := rows[i].QueueID; locked[id] {
			b.WriteString("(?,")
			b.WriteString(otherValues)
		} else {
			locked[id] = true
			b.WriteString(list)
		}
		args = append(args, st.Bind(rows[i].AppendArgs(nil, values{}))...)
	}

	res, err := q.ExecContext(ctx, b.String(), args...)
	if errorNumber(err) == nullViolation {
		return nil, storage.ErrQueueNotFound
	}
	if err != nil {
		return nil, err
	}

	first, err := res.LastInsertId()
	if err != nil {
		return nil, err
	}
	ids := make([]int64, len(rows))
	for i := range ids {
		ids[i] = first + int64(i)
	}
	return ids, nil
}

// insertAndCommit implements sqlengine.Engine.InsertAndCommit. It sends the whole transaction as
// one multi-statement query. If a statement fails, the server skips the rest, including the COMMIT,
// and leaves the transaction open. insertAndCommit then rolls it back.
func insertAndCommit(ctx context.Context, conn *sql.Conn, st sqlengine.Statement, row sqlengine.MessageRow, next sqlengine.Call) (id int64, err error) {
	text := strings.Join([]string{startTransaction, st.Text, next.Text, "COMMIT", "SELECT LAST_INSERT_ID()"}, ";\n")
	if err = conn.QueryRowContext(ctx, text, append(st.Bind(row.AppendArgs(nil, values{})), next.Args...)...).Scan(&id); err == nil {
		return id, nil
	}
	if _, failed := conn.ExecContext(ctx, "ROLLBACK"); failed != nil {
		sqlengine.Discard(conn)
	}
	if errorNumber(err) == nullViolation {
		return 0, storage.ErrQueueNotFound
	}
	return 0, err
}
