package queuebox

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"

	"github.com/queuebox/queuebox/client/go/internal/jsoncheck"
)

// Codec converts a [Queue]'s payloads and results to and from bytes. It must be safe for concurrent
// use.
type Codec interface {
	// ContentType returns the media type to store with each message.
	ContentType() string
	// Marshal encodes v.
	Marshal(v any) ([]byte, error)
	// Unmarshal decodes data into the value that v points to.
	Unmarshal(data []byte, v any) error
}

// JSONCodec is the default [Codec]. Unmarshal is that of encoding/json: it ignores unknown fields
// and leaves missing ones zero, so a release can add a field. To validate payloads, give their
// type an UnmarshalJSON method or use another codec.
//
// Marshal does not escape HTML, and returns an error instead of losing information. It refuses NaN,
// infinities, invalid UTF-8 and a struct with only unexported fields.
type JSONCodec struct{}

// ContentType returns "application/json".
func (JSONCodec) ContentType() string { return "application/json" }

// Marshal implements Codec.
func (JSONCodec) Marshal(v any) ([]byte, error) {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(v)
	// encoding/json reports no path, and turns the other losses into an empty object or the
	// replacement character, which it escapes before Go 1.27.
	replaced := bytes.Contains(b.Bytes(), []byte(`\ufffd`)) || bytes.Contains(b.Bytes(), []byte("\ufffd"))
	if err != nil || replaced || bytes.Contains(b.Bytes(), []byte("{}")) {
		err = cmp.Or(jsoncheck.Encodable(v), err)
	}
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), err
}

// Unmarshal implements Codec.
func (JSONCodec) Unmarshal(data []byte, v any) error { return json.Unmarshal(data, v) }

// RawCodec is a [Codec] that stores a []byte or string unchanged.
type RawCodec struct{}

// ContentType returns "application/octet-stream".
func (RawCodec) ContentType() string { return "application/octet-stream" }

// Marshal implements Codec.
func (RawCodec) Marshal(v any) ([]byte, error) {
	switch v := v.(type) {
	case []byte:
		return v, nil
	case string:
		return []byte(v), nil
	default:
		return nil, fmt.Errorf("RawCodec cannot encode %T; use []byte or string", v)
	}
}

// Unmarshal implements Codec.
func (RawCodec) Unmarshal(data []byte, v any) error {
	switch v := v.(type) {
	case *[]byte:
		*v = data
	case *string:
		*v = string(data)
	case *any:
		*v = data
	default:
		return fmt.Errorf("RawCodec cannot decode into %T; use []byte or string", v)
	}
	return nil
}
