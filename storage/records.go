package storage

import (
	"cmp"
	"context"
	"time"
)

// Records stores small values that replicas share, such as stored schedules and lists of workers. A
// record is identified by its kind and name. Both are UTF-8 without NUL, start with an ASCII
// character, have at most 255 bytes, and compare bytewise. Only PutRecord may write.
type Records interface {
	// PutRecord creates, replaces or deletes a record. It fails with [ErrVersionMismatch], and
	// changes nothing, unless p.IfVersion matches.
	PutRecord(ctx context.Context, p PutRecordParams) error

	// GetRecords returns those of the named records that exist, in any order. The names are
	// distinct, and there are at most 1000.
	GetRecords(ctx context.Context, kind string, names []string) ([]Record, error)

	// ListRecords returns the first limit records of r, in name order. To get the next page, set
	// r.After to the last name.
	ListRecords(ctx context.Context, r RecordRange, limit int) ([]Record, error)

	// CountRecords returns the number of records in r.
	CountRecords(ctx context.Context, r RecordRange) (int64, error)

	// RecordVersions returns the versions, by name, of the records whose write time is since or
	// later. Its cost MUST NOT depend on the number of older records. A write becomes visible some
	// time after its write time, so a caller that follows changes must overlap its calls.
	RecordVersions(ctx context.Context, kind string, since time.Time) (map[string]int64, error)
}

// Record is a value stored through [Records].
type Record struct {
	Name string
	// Version is a random positive number that every write replaces. It therefore does not repeat
	// after the record is re-created or the database is restored.
	Version int64
	// WriteTime is the database time of the latest write, and Age is the time since then.
	WriteTime time.Time
	Age       time.Duration
	Body      []byte
}

// AnyVersion makes [Records.PutRecord] unconditional.
const AnyVersion = -1

// PutRecordParams is the input to [Records.PutRecord].
type PutRecordParams struct {
	Kind, Name string
	// Body is opaque and at most 1 MiB. An empty body deletes the record.
	Body []byte
	// IfVersion is the version that the record must have, 0 to create a record that must not exist,
	// or [AnyVersion].
	IfVersion int64
}

// RecordRange selects the records of one kind whose names sort strictly between After and Before.
// An empty bound is open.
type RecordRange struct{ Kind, After, Before string }

// End returns r.Before or, if that is empty, a string that sorts after every name.
func (r RecordRange) End() string { return cmp.Or(r.Before, "\u0080") }
