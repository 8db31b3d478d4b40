package mssql

import (
	"database/sql"
	"encoding/base64"
	"errors"
	"fmt"
	"reflect"
	"time"

	"github.com/golang-sql/civil"
	mssqldb "github.com/microsoft/go-mssqldb"

	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// typed pairs a statement parameter's value with the SQL type used to declare it, such as
// nvarchar(2000). The type does not vary with the value's length, because SQL Server would
// otherwise cache a separate query plan for each length.
type typed struct {
	declared string
	value    any
}

// values implements sqlengine.Values.
type values struct{}

var _ sqlengine.Values = values{}

// earliest and latest bound the timestamps that can be stored. The range excludes Go's zero time,
// which represents NULL.
var (
	earliest = time.Date(1, 1, 1, 0, 0, 0, 1000, time.UTC)
	latest   = time.Date(9999, 12, 31, 23, 59, 59, 999999000, time.UTC)
)

// Time implements sqlengine.Values. It declares the value as datetime2 to match the timestamp
// columns. With datetimeoffset, the driver's default, SQL Server would convert every column value
// in a comparison. Time truncates t to microseconds, because the database might otherwise round it
// up.
func (values) Time(t time.Time) any {
	out := typed{declared: "datetime2(6)", value: mssqldb.NullDateTime{}}
	if !t.IsZero() {
		out.value = civil.DateTimeOf(storable(t))
	}
	return out
}

func storable(t time.Time) time.Time {
	t = t.UTC().Truncate(time.Microsecond)
	switch {
	case t.Before(earliest):
		return earliest
	case t.After(latest):
		return latest
	}
	return t
}

// Token implements sqlengine.Values. mssqldb.UniqueIdentifier handles the wire byte order. The zero
// token is sent as a NULL sql.NullString, because driver v1.11.2 writes 16 extra bytes when it
// encodes NULL from a mssqldb.NullUniqueIdentifier.
func (values) Token(t [16]byte) any {
	out := typed{declared: "uniqueidentifier", value: sql.NullString{}}
	if t != ([16]byte{}) {
		out.value = mssqldb.UniqueIdentifier(t)
	}
	return out
}

// Bytes implements sqlengine.Values.
func (values) Bytes(b []byte) any { return typed{declared: "varbinary(max)", value: b} }

// Text implements sqlengine.Values.
func (values) Text(s string) any {
	out := typed{declared: "nvarchar(2000)", value: sql.NullString{}}
	if s != "" {
		out.value = s
	}
	return out
}

// Name implements sqlengine.Values. Names are sent as UTF-8 bytes; see the package documentation.
func (values) Name(s string) any {
	out := typed{declared: "varbinary(256)", value: []byte(nil)}
	if s != "" {
		out.value = []byte(s)
	}
	return out
}

// List implements sqlengine.Values.
func (values) List(json []byte) any {
	out := typed{declared: "nvarchar(max)", value: sql.NullString{}}
	if json != nil {
		out.value = mssqldb.NVarCharMax(json)
	}
	return out
}

// TokenText implements sqlengine.Values. It returns the GUID format, which OPENJSON reads as a
// uniqueidentifier.
func (values) TokenText(t [16]byte) string { return mssqldb.UniqueIdentifier(t).String() }

func (values) BytesText(b []byte) string { return base64.StdEncoding.EncodeToString(b) }

// NameText implements sqlengine.Values. It returns base64, which OPENJSON decodes into a varbinary
// column.
func (values) NameText(s string) string { return base64.StdEncoding.EncodeToString([]byte(s)) }

// ScanToken implements sqlengine.Values.
func (values) ScanToken(into *[16]byte) sql.Scanner { return (*tokenScanner)(into) }

type tokenScanner [16]byte

// Scan implements sql.Scanner.
func (s *tokenScanner) Scan(v any) error {
	if v == nil {
		*s = tokenScanner{}
		return nil
	}
	raw, ok := v.([]byte)
	if !ok {
		return fmt.Errorf("cannot scan %T into a claim token", v)
	}
	return (*mssqldb.UniqueIdentifier)(s).Scan(raw)
}

// declare returns v with the SQL type that corresponds to its Go type.
func declare(v any) (typed, error) {
	switch v := v.(type) {
	case typed:
		return v, nil
	case sql.NullInt64:
		return typed{"bigint", v}, nil
	case sql.NullInt32:
		return typed{"int", v}, nil
	case []byte:
		return typed{"varbinary(max)", v}, nil
	case nil:
		return typed{}, errors.New("cannot bind an untyped nil parameter; use a typed null such as sql.NullString")
	}

	r := reflect.ValueOf(v)
	switch r.Kind() {
	case reflect.Bool:
		return typed{"bit", r.Bool()}, nil
	case reflect.Int, reflect.Int64:
		return typed{"bigint", r.Int()}, nil
	case reflect.Int32:
		return typed{"int", int32(r.Int())}, nil
	case reflect.Int16:
		return typed{"smallint", int16(r.Int())}, nil
	case reflect.Int8:
		// Use smallint, because tinyint is unsigned.
		return typed{"smallint", int16(r.Int())}, nil
	case reflect.Uint8:
		return typed{"tinyint", uint8(r.Uint())}, nil
	case reflect.String:
		return typed{"nvarchar(2000)", r.String()}, nil
	case reflect.Float64:
		return typed{"float", r.Float()}, nil
	default:
		return typed{}, fmt.Errorf("cannot bind a parameter of Go type %T: it has no declared SQL type", v)
	}
}
