package mysql

import (
	"database/sql"
	"encoding/base64"
	"encoding/hex"
	"fmt"
	"time"
)

// values implements sqlengine.Values.
type values struct{}

// latest is the maximum DATETIME.
var latest = time.Date(9999, 12, 31, 23, 59, 59, 999999000, time.UTC)

// earliest is the minimum DATETIME.
var earliest = time.Date(1000, 1, 1, 0, 0, 0, 0, time.UTC)

// Time implements sqlengine.Values. It truncates t to microseconds, because the database might
// otherwise round it up to a later time.
func (values) Time(t time.Time) any {
	switch {
	case t.IsZero():
		return sql.NullTime{}
	case t.After(latest):
		return latest
	case t.Before(earliest):
		return earliest
	}
	return t.UTC().Truncate(time.Microsecond)
}

// Token implements sqlengine.Values.
func (values) Token(t [16]byte) any {
	if t == ([16]byte{}) {
		return []byte(nil)
	}
	return t[:]
}

// Bytes implements sqlengine.Values.
func (values) Bytes(b []byte) any { return b }

// Text implements sqlengine.Values.
func (values) Text(s string) any {
	if s == "" {
		return sql.NullString{}
	}
	return s
}

// Name implements sqlengine.Values.
func (v values) Name(s string) any { return v.Text(s) }

func (values) BytesText(b []byte) string { return base64.StdEncoding.EncodeToString(b) }

// NameText implements sqlengine.Values.
func (values) NameText(s string) string { return s }

// List implements sqlengine.Values. It returns a string, because the driver sends a []byte as a
// binary string, which the server refuses to parse as JSON.
func (values) List(json []byte) any {
	if json == nil {
		return sql.NullString{}
	}
	return string(json)
}

// TokenText implements sqlengine.Values. Statements decode the result with UNHEX.
func (values) TokenText(t [16]byte) string { return hex.EncodeToString(t[:]) }

// ScanToken implements sqlengine.Values.
func (values) ScanToken(into *[16]byte) sql.Scanner { return &tokenScanner{into} }

type tokenScanner struct{ into *[16]byte }

// Scan implements sql.Scanner.
func (s *tokenScanner) Scan(v any) error {
	switch v := v.(type) {
	case nil:
		*s.into = [16]byte{}
		return nil
	case []byte:
		if len(v) == len(s.into) {
			copy(s.into[:], v)
			return nil
		}
	}
	return fmt.Errorf("cannot scan %T into a claim token", v)
}
