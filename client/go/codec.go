package queuebox

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"unicode/utf8"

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

// JSONCodec is the default [Codec]. It follows the rules of encoding/json, but does not escape HTML
// and returns an error instead of losing information.
//
// Marshal refuses NaN, infinities, invalid UTF-8 and a struct with only unexported fields.
// Unmarshal refuses invalid UTF-8, a key that differs from an absent field only in "_" or "-", a
// missing required field, and a null for a value that cannot be nil and is not an optional field.
// A field is required if it cannot be nil and has a json tag without omitempty or omitzero.
type JSONCodec struct{}

// ContentType returns "application/json".
func (JSONCodec) ContentType() string { return "application/json" }

// Marshal implements Codec.
func (JSONCodec) Marshal(v any) ([]byte, error) {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(v)
	// encoding/json reports no path, and turns the other losses into one of these two texts.
	if err != nil || bytes.Contains(b.Bytes(), []byte(`\ufffd`)) || bytes.Contains(b.Bytes(), []byte("{}")) {
		err = cmp.Or(jsoncheck.Encodable(v), err)
	}
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), err
}

// Unmarshal implements Codec.
func (JSONCodec) Unmarshal(data []byte, v any) error {
	if !utf8.Valid(data) {
		return errors.New("JSON text is not valid UTF-8")
	}
	if err := json.Unmarshal(data, v); err != nil {
		return err
	}
	return jsoncheck.Decoded(data, v)
}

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
