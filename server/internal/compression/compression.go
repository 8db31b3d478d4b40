// Package compression reads payloads that were sent with a Content-Encoding.
package compression

import (
	"bytes"
	"compress/gzip"
	"compress/zlib"
	"errors"
	"io"
	"regexp"
	"strings"
	"unicode/utf8"
)

// Attribute is the message attribute that holds the payload's encoding.
const Attribute = "content-encoding"

// charset matches a character set or transfer encoding at the end of an encoding.
var charset = regexp.MustCompile(`(?i)(^|[:,]) *(utf-?\d+\w*|(us-)?ascii|iso-8859-\d+|windows-\d+|binary|[78]bit)$`)

// Coding returns the part of encoding that HTTP allows in Content-Encoding. AMQP clients also use
// the field for a character set, as in "utf-8" (Celery) and "gzip:UTF-8" (Spring).
func Coding(encoding string) string { return charset.ReplaceAllString(encoding, "") }

// Decode decompresses data to at most limit bytes. It returns text unchanged, whatever the encoding
// claims.
func Decode(encoding string, data []byte, limit int64) (_ []byte, err error) {
	if encoding == "" {
		return data, nil
	}
	var r io.Reader
	switch strings.ToLower(Coding(encoding)) {
	case "", "identity":
		return data, nil
	case "gzip", "x-gzip":
		r, err = gzip.NewReader(bytes.NewReader(data))
	case "deflate":
		r, err = zlib.NewReader(bytes.NewReader(data))
	default:
		err = errors.ErrUnsupported
	}
	if err == nil {
		data, err = io.ReadAll(io.LimitReader(r, limit+1))
	} else if utf8.Valid(data) {
		return data, nil
	}
	if err != nil || int64(len(data)) > limit {
		return nil, errors.New("the encoding is unsupported, or the payload is corrupt or too large")
	}
	return data, nil
}
