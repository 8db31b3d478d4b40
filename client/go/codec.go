package queuebox

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"reflect"
	"strings"
	"unicode/utf8"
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

// JSONCodec is the default [Codec]. It follows the rules of encoding/json, except that Marshal does
// not escape HTML and Unmarshal returns an error for invalid UTF-8. Unmarshal also returns an
// error if a struct field is absent and an unknown key differs from its name only in "_" or "-".
type JSONCodec struct{}

// ContentType returns "application/json".
func (JSONCodec) ContentType() string { return "application/json" }

// Marshal implements Codec.
func (JSONCodec) Marshal(v any) ([]byte, error) {
	var b bytes.Buffer
	encoder := json.NewEncoder(&b)
	encoder.SetEscapeHTML(false)
	err := encoder.Encode(v)
	return bytes.TrimSuffix(b.Bytes(), []byte("\n")), err
}

// Unmarshal implements Codec.
func (JSONCodec) Unmarshal(data []byte, v any) error {
	if !utf8.Valid(data) {
		return errors.New("JSON text is not valid UTF-8")
	}
	strict := json.NewDecoder(bytes.NewReader(data))
	strict.DisallowUnknownFields()
	if strict.Decode(v) == nil && strict.InputOffset() == int64(len(data)) {
		return nil
	}
	if err := json.Unmarshal(data, v); err != nil {
		return err
	}
	var tree any
	_ = json.Unmarshal(data, &tree) // only a huge number can fail, and the keys are still read
	return checkKeys(reflect.TypeOf(v), tree)
}

// checkKeys returns an error if tree misspells a field of t, which would silently stay zero.
func checkKeys(t reflect.Type, tree any) (err error) {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	if reflect.PointerTo(t).Implements(reflect.TypeFor[json.Unmarshaler]()) {
		return nil
	}
	object, _ := tree.(map[string]any)
	switch t.Kind() {
	case reflect.Slice, reflect.Array:
		list, _ := tree.([]any)
		for _, item := range list {
			err = cmp.Or(err, checkKeys(t.Elem(), item))
		}
	case reflect.Map:
		for _, item := range object {
			err = cmp.Or(err, checkKeys(t.Elem(), item))
		}
	case reflect.Struct:
		err = checkFields(t, object)
	default:
	}
	return err
}

func checkFields(t reflect.Type, object map[string]any) (err error) {
	absent, unknown := map[string]bool{}, maps.Clone(object)
	for _, f := range reflect.VisibleFields(t) {
		name, _, _ := strings.Cut(f.Tag.Get("json"), ",")
		if !f.IsExported() || name == "-" || f.Anonymous && name == "" {
			continue
		}
		name = cmp.Or(name, f.Name)
		absent[name] = true
		for key, value := range object {
			if strings.EqualFold(key, name) {
				delete(absent, name)
				delete(unknown, key)
				err = cmp.Or(err, checkKeys(f.Type, value))
			}
		}
	}
	plain := strings.NewReplacer("_", "", "-", "").Replace
	for name := range absent {
		for key := range unknown {
			if strings.EqualFold(plain(key), plain(name)) {
				return fmt.Errorf("field %q of %v is absent, but the JSON has the key %q; add a json tag", name, t, key)
			}
		}
	}
	return err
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
