package sqlite

import (
	"database/sql"
	"encoding/json"
	"fmt"
	"time"
)

// toMillis rounds a duration up to milliseconds, so that delays and leases never end early.
func toMillis(d time.Duration) int64 {
	ms := int64(d / time.Millisecond)
	if d%time.Millisecond > 0 {
		ms++
	}
	return ms
}

// toInstant rounds t up to Unix milliseconds. It returns nil for the zero time.
func toInstant(t time.Time) any {
	if t.IsZero() {
		return nil
	}
	ms := t.UnixMilli()
	if t.After(time.UnixMilli(ms)) {
		ms++
	}
	return ms
}

func fromMillis(ms int64) time.Time { return time.UnixMilli(ms).UTC() }

func fromNullMillis(ms sql.NullInt64) time.Time {
	if !ms.Valid {
		return time.Time{}
	}
	return fromMillis(ms.Int64)
}

func fromDuration(ms int64) time.Duration { return time.Duration(ms) * time.Millisecond }

// blob replaces nil, which the driver would bind as NULL, with an empty slice.
func blob(b []byte) []byte {
	if b == nil {
		return []byte{}
	}
	return b
}

// nullBlob returns b, or nil (SQL NULL) if b is empty.
func nullBlob(b []byte) any {
	if len(b) == 0 {
		return nil
	}
	return b
}

// toJSON encodes v as an argument for json_each.
func toJSON(v any) (string, error) {
	text, err := json.Marshal(v)
	if err != nil {
		return "", fmt.Errorf("list: %w", err)
	}
	return string(text), nil
}

// idList encodes ids as the :list parameter of queries/parts/listed_ids.sql.
func idList(ids []int64) (string, error) { return toJSON([][]int64{ids}) }

// nullText returns s as a plain string or nil, which can be bound to a statement without
// reflection.
func nullText(s sql.NullString) any {
	if !s.Valid {
		return nil
	}
	return s.String
}
