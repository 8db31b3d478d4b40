package sqlite

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/hex"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// shared lists the methods that Store gets from package sqlengine. Store overrides QueueStats and
// LiveStats with queries that suit SQLite's indexes.
type shared interface {
	storage.Queues
	storage.Inspector
	storage.Operator
	storage.Reports
	Sweep(ctx context.Context, p storage.SweepParams) (storage.SweepResult, error)
	SweepKeys(ctx context.Context, p storage.SweepKeysParams) (storage.SweepKeysResult, error)
	ClearDeleted(ctx context.Context, limit int) (bool, error)
	Ingest(ctx context.Context, p storage.IngestParams) (storage.IngestResult, error)
	Finish(ctx context.Context, p storage.FinishParams) (storage.FinishResult, error)
}

func newShared(r sqlengine.Runner, cfg Config) *sqlengine.Store {
	return sqlengine.NewWithRunner("sqlite", r, engineValues{}, sqlengine.Limits{
		SweepRows:  maintenanceRows,
		SweepPause: maintenancePause,
		// ListMessages fetches few rows at a time. SQLite has no network round trips to save, and a
		// large batch would read the payloads of more messages than the caller requested.
		FetchRows: 16,
		// Cancel and Revoke take the write lock twice for a message with an ordering key. Allow a
		// full BusyTimeout for each wait.
		MessageWait: 2*cfg.BusyTimeout + core.MaxRowWait,
	}, cfg.Logger)
}

// aliases lists the sqlengine statements that have no SQL file of their own, and maps each to an
// equivalent statement that does. On other databases, the two statements of a pair usually differ
// only in how they lock rows, and SQLite has no row locks.
var aliases = map[string]query{
	"guard_add":            "queue_create_lock",
	"guard_delete":         "queue_create_lock",
	"idempotency_reassign": "idempotency_add",
	"idempotency_try_lock": "idempotency_lock",
	"key_try_lock":         "key_lock",
	"limit_add":            "limit_set",
	"message_exists":       "message_lock",
	"message_try_lock":     "message_lock",
	"purge_keys_existing":  "purge_keys_lock",
	"purge_pending_delete": "message_delete",
	"queue_lock":           "queue_get",
}

// runner implements sqlengine.Runner with the store's readers and its single writer.
type runner struct{ s *Store }

func (r runner) Read(ctx context.Context, op string, fn func(sqlengine.Conn) error) error {
	return r.s.read(ctx, op, func(c *session) error { return fn(engineConn{s: r.s, c: c}) })
}

func (r runner) Write(ctx context.Context, op string, bulk bool, fn sqlengine.TxFunc) error {
	write := r.s.write
	if bulk {
		write = r.s.writeAlone
	}
	body := func(_ context.Context, c *session) (txAction, error) {
		keep, err := fn(engineConn{s: r.s, c: c, writing: true})
		return txAction(keep), err
	}
	err := write(ctx, op, body)
	if isFull(err) {
		err = write(ctx, op, body) // retry, because Store.onDiskFull may have freed disk space
	}
	return err
}

// Duplicate reports whether an insert failed because a concurrent transaction inserted the same
// key. It always returns false, because SQLite's write transactions never overlap.
func (runner) Duplicate(error) bool { return false }

// engineConn implements sqlengine.Conn. It ignores cancellation in a write transaction, because
// interrupting a statement could roll back other callers' writes in the same transaction.
type engineConn struct {
	s       *Store
	c       *session
	writing bool
}

// bind returns the name of the SQL file that implements a sqlengine statement, and converts the
// named arguments to positional ones. A missing file is reported later, when the query runs.
func (e engineConn) bind(name string, named []sqlengine.Arg) (query, []any) {
	q := cmp.Or(aliases[name], query(name))
	if bind, ok := e.s.binders[q]; ok {
		return q, bind(named)
	}
	return q, nil
}

func (e engineConn) Exec(ctx context.Context, name string, named []sqlengine.Arg) (int64, error) {
	q, a := e.bind(name, named)
	return e.c.exec(context.WithoutCancel(ctx), q, a...)
}

func (e engineConn) Query(ctx context.Context, name string, named []sqlengine.Arg, fn func(sqlengine.Row) error) error {
	if e.writing {
		ctx = context.WithoutCancel(ctx)
	}
	q, a := e.bind(name, named)
	return e.c.each(ctx, q, a, func(r *row) error { return fn(r) })
}

func (e engineConn) Insert(ctx context.Context, rows []sqlengine.MessageRow) ([]int64, error) {
	ctx = context.WithoutCancel(ctx)
	var last int64
	if err := e.c.one(ctx, qEnqueueIDs, args(len(rows)), &last); err != nil {
		return nil, err
	}
	ids := make([]int64, len(rows))
	for i := range rows {
		m := &rows[i]
		ids[i] = last - int64(len(rows)-1-i)
		_, err := e.c.exec(ctx, qEnqueueInsert, ids[i], m.QueueID, m.Stage, toInstant(m.ReadyTime), m.Priority, m.MaxAttempts,
			toInstant(m.CreateTime), toInstant(m.ExpireTime), m.WireBytes, m.ContentType, m.IdempotencyKey, orNull(m.KeyID, m.KeyID != 0),
			nullText(m.Attributes), len(m.Payload), blob(m.Payload), nullText(m.Metadata))
		if err != nil {
			return nil, err
		}
	}
	return ids, nil
}

// engineValues implements sqlengine.Values.
type engineValues struct{}

func (engineValues) Time(t time.Time) any        { return orNull(toInstant(t), !t.IsZero()) }
func (engineValues) Token(t [16]byte) any        { return orNull(t[:], t != [16]byte{}) }
func (engineValues) Bytes(b []byte) any          { return orNull(b, b != nil) }
func (engineValues) Text(s string) any           { return orNull(s, s != "") }
func (engineValues) Name(s string) any           { return orNull(s, s != "") }
func (engineValues) List(json []byte) any        { return orNull(string(json), len(json) > 0) }
func (engineValues) TokenText(t [16]byte) string { return hex.EncodeToString(t[:]) }
func (engineValues) BytesText(b []byte) string   { return hex.EncodeToString(b) }

// NameText encodes s as hexadecimal for use in a JSON list. An application that enqueues in its own
// transaction can store invalid UTF-8, which JSON encoding would alter.
func (engineValues) NameText(s string) string { return hex.EncodeToString([]byte(s)) }

func (engineValues) ScanToken(into *[16]byte) sql.Scanner { return (*tokenScanner)(into) }

type tokenScanner [16]byte

func (t *tokenScanner) Scan(v any) error {
	var b []byte
	err := fromValue(&b, v)
	clear(t[copy(t[:], b):])
	return err
}

// orNull returns v if valid is true, and otherwise a typed NULL, because sqlengine rejects an
// untyped nil.
func orNull(v any, valid bool) any {
	if !valid {
		return sql.NullString{}
	}
	return v
}
