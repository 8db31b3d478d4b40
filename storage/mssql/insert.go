package mssql

import (
	"context"
	"encoding/json"
	"errors"
	"slices"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// nullViolation is the number of the server error "Cannot insert the value NULL into column".
const nullViolation = 515

// insert implements sqlengine.Engine.Insert. It sends the rows as one JSON list and the
// concatenated payloads as a separate binary parameter.
func insert(ctx context.Context, q sqlengine.Querier, st sqlengine.Statement, rows []sqlengine.MessageRow) (ids []int64, err error) {
	defer func() {
		if errorNumber(err) == nullViolation {
			ids, err = nil, storage.ErrQueueNotFound
		}
	}()
	v := values{}
	list := make([][]any, len(rows))
	payloads := []byte{}
	for i := range rows {
		m := &rows[i]
		list[i] = []any{
			i, m.QueueID, m.Stage, -int64(m.Priority), timeText(m.ReadyTime), timeText(m.CreateTime), timeText(m.ExpireTime),
			orNull(m.KeyID, m.KeyID != 0), m.MaxAttempts, len(payloads) + 1, len(m.Payload), m.WireBytes,
			m.ContentType, v.NameText(m.IdempotencyKey),
			orNull(m.Attributes.String, m.Attributes.Valid), orNull(m.Metadata.String, m.Metadata.Valid),
		}
		payloads = append(payloads, m.Payload...)
	}
	text, err := json.Marshal(list)
	if err != nil {
		return nil, err
	}
	found, err := q.QueryContext(ctx, st.Text, st.Bind([]sqlengine.Arg{
		{Name: "list", Value: v.List(text)}, {Name: "payloads", Value: v.Bytes(payloads)},
	})...)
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
