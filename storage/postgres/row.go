package postgres

import (
	"database/sql"
	"encoding/binary"
	"math"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/column"
)

// row decodes a result row directly from PostgreSQL's binary format, because pgx's Scan allocates
// several times per column. Text-format values, as used behind a pooler, fall back to pgx. err
// holds the first error.
type row struct {
	values [][]byte
	fields []pgconn.FieldDescription
	types  *pgtype.Map
	err    error
}

func rawRow(r pgx.Rows) row {
	return row{values: r.RawValues(), fields: r.FieldDescriptions(), types: r.Conn().TypeMap()}
}

func (r *row) null(i int) bool { return r.values[i] == nil }

// scan decodes column i with pgx.
func (r *row) scan(i int, into any) {
	f := &r.fields[i]
	if err := r.types.Scan(f.DataTypeOID, f.Format, r.values[i], into); err != nil && r.err == nil {
		r.err = err
	}
}

func (r *row) binary(i int) bool { return r.fields[i].Format == pgx.BinaryFormatCode }

// int reads an integer of any size; null is 0.
func (r *row) int(i int) int64 {
	v := r.values[i]
	if v == nil {
		return 0
	}
	if r.binary(i) {
		switch len(v) {
		case 8:
			return int64(binary.BigEndian.Uint64(v))
		case 4:
			return int64(int32(binary.BigEndian.Uint32(v)))
		case 2:
			return int64(int16(binary.BigEndian.Uint16(v)))
		}
	}
	var n int64
	r.scan(i, &n)
	return n
}

func (r *row) int32(i int) int32 { return int32(r.int(i)) }

// bool reads a boolean; null is false.
func (r *row) bool(i int) bool {
	v := r.values[i]
	if v == nil {
		return false
	}
	if r.binary(i) && len(v) == 1 {
		return v[0] != 0
	}
	var b bool
	r.scan(i, &b)
	return b
}

// epoch is PostgreSQL's timestamp epoch, 2000-01-01, in Unix seconds.
const epoch = 946684800

// time reads a timestamptz in UTC; null is the zero time.
func (r *row) time(i int) time.Time {
	v := r.values[i]
	if v == nil {
		return time.Time{}
	}
	if r.binary(i) && len(v) == 8 {
		us := int64(binary.BigEndian.Uint64(v))
		if us > math.MinInt64 && us < math.MaxInt64 {
			s, rest := us/1_000_000, us%1_000_000
			return time.Unix(epoch+s, rest*1000).UTC()
		}
	}
	var t time.Time
	r.scan(i, &t)
	return t.UTC()
}

// text reads a string; null is "".
func (r *row) text(i int) string {
	v := r.values[i]
	if v == nil {
		return ""
	}
	switch r.fields[i].DataTypeOID {
	case pgtype.TextOID, pgtype.VarcharOID:
		return string(v) // the binary and text formats are identical
	}
	var s string
	r.scan(i, &s)
	return s
}

// sharedText is like text, but avoids an allocation by returning its string argument if the column
// has the same value.
func (r *row) sharedText(i int, before string) string {
	if v := r.values[i]; v != nil && string(v) == before {
		return before
	}
	return r.text(i)
}

// bytes returns a copy of a bytea value; null is nil.
func (r *row) bytes(i int) []byte {
	v := r.values[i]
	if v == nil {
		return nil
	}
	if r.binary(i) {
		return append(make([]byte, 0, len(v)), v...)
	}
	var b []byte
	r.scan(i, &b)
	return b
}

func (r *row) nullText(i int) sql.NullString {
	return sql.NullString{String: r.text(i), Valid: !r.null(i)}
}

// content reads the columns of column.Content, which start at index at, into m. It reuses strings
// of previous as sharedText does.
func (r *row) content(at int, m, previous *storage.Message) {
	var err error
	m.ContentType, m.Flow = r.sharedText(at, previous.ContentType), storage.DecodeFlow(r.text(at+3))
	m.Attributes, m.Metadata, err = column.Encoded{Attributes: r.nullText(at + 1), Metadata: r.nullText(at + 2)}.Decode()
	if r.err == nil {
		r.err = err
	}
}

// claimed reads the message that "claim", claim_ready and claim_replay return. The parameter at is
// the index of the message's first column. To save allocations, claimed reuses some strings from
// previous if their values are the same.
func (r *row) claimed(at int, queueID int64, workerID string, previous *storage.Message) storage.Message {
	payload, created := r.bytes(at+2), r.time(at+10)
	m := storage.Message{
		Ref:            storage.Ref{QueueID: queueID, Position: r.int(at), Created: created.UnixMicro()},
		IdempotencyKey: r.text(at + 1),
		Payload:        payload,
		PayloadBytes:   int64(len(payload)),
		Priority:       r.int32(at + 7),
		State:          storage.StateProcessing,
		Attempt:        r.int32(at + 8),
		MaxAttempts:    r.int32(at + 9),
		CreateTime:     created,
		ReadyTime:      r.time(at + 11),
		ExpireTime:     r.time(at + 12),
		LastError:      r.sharedText(at+13, previous.LastError),
		ReasonCode:     r.sharedText(at+14, previous.ReasonCode),
		WorkerID:       workerID,
		LeaseEnd:       r.time(at + 15),
		OrderingKey:    r.sharedText(at+16, previous.OrderingKey),
		ClaimTime:      r.time(at + 17),
		Checkpoint:     r.bytes(at + 18),
	}
	m.OrderingKey, m.GroupKey = storage.SplitKey(m.OrderingKey)
	r.content(at+3, &m, previous)
	return m
}

// scanMessage reads the columns that the fragment message_columns lists.
func scanMessage(rows pgx.Rows) (storage.Message, error) {
	r := rawRow(rows)
	created := r.time(14)
	m := storage.Message{
		Ref:            storage.Ref{QueueID: r.int(0), Position: r.int(1), Created: created.UnixMicro()},
		IdempotencyKey: r.text(2),
		Payload:        r.bytes(3),
		PayloadBytes:   r.int(4),
		OrderingKey:    r.text(9),
		Priority:       r.int32(10),
		State:          storage.State(r.int(11)),
		Attempt:        r.int32(12),
		MaxAttempts:    r.int32(13),
		CreateTime:     created,
		ReadyTime:      r.time(15),
		ExpireTime:     r.time(16),
		LastError:      r.text(17),
		DeadReason:     storage.DeadReason(r.int(18)),
		ReasonCode:     r.text(19),
		WorkerID:       r.text(20),
		LeaseEnd:       r.time(21),
		FinishTime:     r.time(22),
		Result:         r.bytes(23),
		ClaimTime:      r.time(24),
		Blocked:        r.bool(25),
		FailedAttempts: column.DecodeAttempts(r.text(26)),
		Progress:       r.text(27),
		Checkpoint:     r.bytes(28),
	}
	m.OrderingKey, m.GroupKey = storage.SplitKey(m.OrderingKey)
	r.content(5, &m, &storage.Message{})
	return m, r.err
}
