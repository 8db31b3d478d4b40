package sqlite

import (
	"database/sql"
	"database/sql/driver"
	"fmt"
	"reflect"
	"time"
)

// row is one result row. The driver copies byte slices, so callers may retain them.
type row struct{ values []driver.Value }

// Scan copies the columns into dest, like [sql.Rows.Scan].
func (r *row) Scan(dest ...any) error {
	if len(dest) != len(r.values) {
		return fmt.Errorf("cannot scan %d columns into %d destinations", len(r.values), len(dest))
	}
	for i, d := range dest {
		if err := fromValue(d, r.values[i]); err != nil {
			return fmt.Errorf("column %d: %w", i+1, err)
		}
	}
	return nil
}

func fromValue(dest any, v driver.Value) error {
	switch d := dest.(type) {
	case *int64:
		if n, ok := v.(int64); ok {
			*d = n
			return nil
		}
	case *int32:
		if n, ok := v.(int64); ok && n == int64(int32(n)) {
			*d = int32(n)
			return nil
		}
	case *string:
		if s, ok := v.(string); ok {
			*d = s
			return nil
		}
	case *[]byte:
		switch b := v.(type) {
		case []byte:
			*d = b
			return nil
		case nil:
			*d = nil
			return nil
		}
	case *bool:
		if n, ok := v.(int64); ok {
			*d = n != 0
			return nil
		}
	case *float64:
		switch f := v.(type) {
		case float64:
			*d = f
			return nil
		case int64:
			*d = float64(f)
			return nil
		}
	case *sql.NullInt64:
		n, ok := v.(int64)
		if ok || v == nil {
			*d = sql.NullInt64{Int64: n, Valid: ok}
			return nil
		}
	case *sql.NullString:
		s, ok := v.(string)
		if ok || v == nil {
			*d = sql.NullString{String: s, Valid: ok}
			return nil
		}
	case *time.Time:
		if us, ok := v.(int64); ok {
			*d = time.UnixMicro(us).UTC()
			return nil
		}
	case *sql.NullTime:
		*d = sql.NullTime{Valid: v != nil}
		if !d.Valid {
			return nil
		}
		return fromValue(&d.Time, v)
	case sql.Scanner:
		return d.Scan(v)
	default:
		return fromInteger(dest, v)
	}
	return fmt.Errorf("cannot scan %T into %T", v, dest)
}

// fromInteger uses reflection to scan into an integer type that fromValue has no case for, such as
// a named type.
func fromInteger(dest any, v driver.Value) error {
	n, ok := v.(int64)
	if !ok {
		return fmt.Errorf("cannot scan %T into %T", v, dest)
	}
	d := reflect.ValueOf(dest)
	if d.Kind() != reflect.Pointer {
		return fmt.Errorf("scan destination %T is not a pointer", dest)
	}
	switch d = d.Elem(); {
	case d.CanInt() && !d.OverflowInt(n):
		d.SetInt(n)
	case d.CanUint() && n >= 0 && !d.OverflowUint(uint64(n)):
		d.SetUint(uint64(n))
	default:
		return fmt.Errorf("cannot store %d in %T", n, dest)
	}
	return nil
}

// toValue converts an argument to a driver value, avoiding reflection for common types.
func toValue(a any) (driver.Value, error) {
	switch v := a.(type) {
	case nil, int64, string, []byte, bool, float64:
		return v, nil
	case int:
		return int64(v), nil
	case int32:
		return int64(v), nil
	case int8:
		return int64(v), nil
	case driver.Valuer:
		return v.Value()
	default:
		return driver.DefaultParameterConverter.ConvertValue(a)
	}
}
