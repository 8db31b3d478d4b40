package postgres

import (
	"database/sql"
	"encoding/binary"
	"math"
	"reflect"
	"strconv"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgtype"
)

// row decodes the common types directly from PostgreSQL's wire format, because pgx's Scan allocates
// several times per column. Other types, and most text-format values as used behind a pooler, fall
// back to pgx.
type row struct {
	values [][]byte
	fields []pgconn.FieldDescription
	types  *pgtype.Map
}

func rawRow(r pgx.Rows) row {
	return row{values: r.RawValues(), fields: r.FieldDescriptions(), types: r.Conn().TypeMap()}
}

// decode sets into to the value of column i, or to its zero value if the column is NULL.
func (r *row) decode(i int, into reflect.Value) error {
	if r.values[i] == nil {
		into.SetZero()
		return nil
	}
	if into.CanInt() && r.isInteger(i) {
		n, err := r.integer(i)
		into.SetInt(n)
		return err
	}
	return r.scan(i, into.Addr().Interface())
}

func (r *row) isBinary(i int) bool { return r.fields[i].Format == pgx.BinaryFormatCode }

func (r *row) isInteger(i int) bool {
	oid := r.fields[i].DataTypeOID
	return oid == pgtype.Int2OID || oid == pgtype.Int4OID || oid == pgtype.Int8OID
}

func (r *row) integer(i int) (int64, error) {
	v := r.values[i]
	switch {
	case !r.isBinary(i):
		return strconv.ParseInt(string(v), 10, 64)
	case len(v) == 2:
		return int64(int16(binary.BigEndian.Uint16(v))), nil
	case len(v) == 4:
		return int64(int32(binary.BigEndian.Uint32(v))), nil
	}
	return int64(binary.BigEndian.Uint64(v)), nil
}

// scan decodes column i, which is not NULL, into the value that target points to.
func (r *row) scan(i int, target any) error {
	v := r.values[i]
	oid := r.fields[i].DataTypeOID
	switch to := target.(type) {
	case *time.Time:
		return r.scanTime(i, to)
	case *sql.NullString:
		to.Valid = true
		return r.scan(i, &to.String)
	case *sql.NullBool:
		to.Valid = true
		return r.scan(i, &to.Bool)
	case *string:
		if oid == pgtype.TextOID || oid == pgtype.VarcharOID { // both formats are the same
			if *to != string(v) { // keeping the previous row's string saves an allocation
				*to = string(v)
			}
			return nil
		}
	case *[]byte:
		if oid == pgtype.ByteaOID && r.isBinary(i) {
			*to = append(make([]byte, 0, len(v)), v...)
			return nil
		}
	case *bool:
		if oid == pgtype.BoolOID && r.isBinary(i) {
			*to = v[0] != 0
			return nil
		}
	}
	return r.types.Scan(oid, r.fields[i].Format, v, target)
}

// epoch is PostgreSQL's timestamp epoch, 2000-01-01, in Unix seconds.
const epoch = 946684800

// scanTime decodes a timestamptz in UTC.
func (r *row) scanTime(i int, to *time.Time) error {
	f := &r.fields[i]
	if f.DataTypeOID == pgtype.TimestamptzOID && r.isBinary(i) {
		us := int64(binary.BigEndian.Uint64(r.values[i]))
		if us > math.MinInt64 && us < math.MaxInt64 {
			*to = time.Unix(epoch+us/1_000_000, us%1_000_000*1000).UTC()
			return nil
		}
	}
	err := r.types.Scan(f.DataTypeOID, f.Format, r.values[i], to)
	*to = to.UTC()
	return err
}
