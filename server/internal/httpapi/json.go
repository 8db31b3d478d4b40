package httpapi

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/proto"
	"google.golang.org/protobuf/reflect/protoreflect"
	"google.golang.org/protobuf/types/dynamicpb"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/grpcapi/scan"
)

// wholeRequest is the field path of an error that concerns no single field.
const wholeRequest = "(request)"

// messageFilter is the type whose fields must not be empty.
const messageFilter = "queuebox.v1.MessageFilter"

// maxWellKnownBytes limits the JSON size of a value of a protobuf well-known type.
const maxWellKnownBytes = 4 << 10

// marshalJSON encodes msg, including fields with zero values. An empty list thus appears as []
// instead of being omitted, and a script can iterate over it without checking that it exists.
func marshalJSON(msg proto.Message) ([]byte, error) {
	data, err := protojson.MarshalOptions{EmitDefaultValues: true}.Marshal(msg)
	return append(data, '\n'), err
}

// unmarshalJSON decodes a request strictly. Its errors name the offending field. Unlike those of
// protojson, they never quote a value, which could be a payload or a claim token.
func unmarshalJSON(data []byte, msg proto.Message) error {
	desc := msg.ProtoReflect().Descriptor()
	if err := scanJSON(data, desc, false); err != nil {
		return err
	}
	if protojson.Unmarshal(data, msg) == nil {
		return nil
	}
	return cmp.Or(scanJSON(data, desc, true), invalid(wholeRequest, "is not a valid %s; send a JSON object", desc.FullName()))
}

// scanner checks a JSON request before protojson decodes it. It limits the number of list items and
// map entries, because even an empty object in a list ("{},") takes hundreds of bytes once decoded.
type scanner struct {
	*json.Decoder
	data  []byte
	items int // list items and map entries so far
	// checkValues makes the scanner decode each field, to find the one that protojson rejected.
	checkValues bool
}

func scanJSON(data []byte, desc protoreflect.MessageDescriptor, checkValues bool) error {
	s := scanner{Decoder: json.NewDecoder(bytes.NewReader(data)), data: data, checkValues: checkValues}
	err := s.message(desc, "")
	if _, ok := errors.AsType[*api.Error](err); ok {
		return err
	}
	if err == nil {
		if _, err = s.Token(); errors.Is(err, io.EOF) {
			return nil
		}
	}
	return invalid(wholeRequest, "is not valid JSON after byte %d; send one complete JSON object", s.InputOffset())
}

// container reads an array or object, or null, and calls item to read each element.
func (s *scanner) container(open json.Delim, path string, item func(index int) error) error {
	token, err := s.Token()
	if err != nil || token == nil {
		return err
	}
	if token != open {
		kind := "object"
		if open == '[' {
			kind = "array"
		}
		return invalid(cmp.Or(path, wholeRequest), "must be a JSON %s", kind)
	}
	for i := 0; s.More(); i++ {
		if err := item(i); err != nil {
			return err
		}
	}
	_, err = s.Token()
	return err
}

func (s *scanner) message(desc protoreflect.MessageDescriptor, path string) error {
	// seen holds the fields and oneofs that have appeared in the object so far.
	seen := map[protoreflect.Descriptor]bool{}
	return s.container('{', path, func(int) error {
		token, err := s.Token()
		if err != nil {
			return err
		}
		name, _ := token.(string)
		field := cmp.Or(desc.Fields().ByJSONName(name), desc.Fields().ByTextName(name))
		if field == nil {
			return invalid(join(path, clip(name)), "is not a field of %s; check the spelling or upgrade the server", desc.FullName())
		}

		path := join(path, string(field.Name()))
		start := s.InputOffset()
		if seen[field] {
			return invalid(path, "is repeated; send it once")
		}
		seen[field] = true

		if err := s.field(field, path); err != nil {
			return err
		}
		// Decoding would turn an empty condition into an absent one, and so widen the filter (M2).
		if desc.FullName() == messageFilter && emptyValue(s.data[start:s.InputOffset()]) {
			return invalid(path, "is empty; give it a value or omit it")
		}

		if !s.checkValues {
			return nil
		}

		alone := dynamicpb.NewMessage(desc)
		if protojson.Unmarshal(fmt.Appendf(nil, "{%q%s}", name, s.data[start:s.InputOffset()]), alone) != nil {
			return invalid(path, "has an invalid value; want %s", expected(field))
		}
		if oneof := field.ContainingOneof(); oneof != nil && alone.Has(field) {
			if seen[oneof] {
				return invalid(path, "conflicts with another field of %s; set only one", oneof.Name())
			}
			seen[oneof] = true
		}
		return nil
	})
}

// emptyValue reports whether data, the valid JSON that follows a field's name, is null, [] or {}.
func emptyValue(data []byte) bool {
	rest := bytes.Trim(data, ":[]{} \t\r\n")
	return len(rest) == 0 || string(rest) == "null"
}

func (s *scanner) field(field protoreflect.FieldDescriptor, path string) error {
	switch {
	case field.IsMap():
		limit := api.MaxAttributes
		if field.MapValue().Message() != nil {
			limit = api.MaxGroupOverrides
		}
		return s.container('{', path, func(i int) error {
			if err := s.count(path, i, limit); err != nil {
				return err
			}
			if _, err := s.Token(); err != nil {
				return err
			}
			return s.value(field.MapValue(), path)
		})
	case field.IsList():
		return s.container('[', path, func(i int) error {
			if err := s.count(path, i, api.MaxBatchItems); err != nil {
				return err
			}
			return s.value(field, fmt.Sprintf("%s[%d]", path, i))
		})
	}
	return s.value(field, path)
}

func (s *scanner) count(path string, index, limit int) error {
	if index == limit {
		return invalid(path, "has more than %d items; at most %d are allowed", limit, limit)
	}
	s.items++
	if s.items > scan.MaxElements {
		return invalid(wholeRequest, "has more than %d items in total; split it into smaller requests", scan.MaxElements)
	}
	return nil
}

func (s *scanner) value(field protoreflect.FieldDescriptor, path string) error {
	desc := field.Message()
	if desc != nil && desc.ParentFile().Package() != "google.protobuf" {
		return s.message(desc, path)
	}
	start := s.InputOffset()
	if err := s.Decode(&skipped{}); err != nil {
		return err
	}
	if desc != nil && s.InputOffset()-start > maxWellKnownBytes {
		return invalid(path, "is too long; want %s", expected(field))
	}
	return nil
}

// skipped discards a JSON value without copying it.
type skipped struct{}

func (*skipped) UnmarshalJSON([]byte) error { return nil }

// expected describes the JSON form of a field's values.
func expected(field protoreflect.FieldDescriptor) string {
	switch {
	case field.IsMap() && field.MapValue().Kind() != protoreflect.StringKind:
		return "an object with distinct keys, each with " + expected(field.MapValue())
	case field.IsMap():
		return "an object with distinct keys and string values"
	case field.Kind() == protoreflect.BytesKind:
		return "a base64 string"
	case field.Kind() == protoreflect.StringKind:
		return "a string of valid UTF-8"
	case field.Enum() != nil:
		return "a name from the enum " + string(field.Enum().Name())
	case field.Message() == nil:
		return "a value of type " + field.Kind().String()
	case field.Message().Name() == "Timestamp":
		return `an RFC 3339 time such as "2030-01-31T12:00:00Z"`
	}
	return "a " + string(field.Message().Name()) + " object"
}

func join(path, name string) string { return strings.TrimPrefix(path+"."+name, ".") }

// clip truncates a client-supplied name to 64 characters and replaces invalid UTF-8 with "?", so
// that an error message can include the name.
func clip(name string) string { return strings.ToValidUTF8(fmt.Sprintf("%.64s", name), "?") }

func invalid(field, format string, args ...any) error {
	return api.InvalidField(api.ReasonInvalidArgument, field, format, args...)
}
