// Package jsoncheck finds the information that encoding/json loses without an error.
package jsoncheck

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"maps"
	"math"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"
)

// field is a struct field as JSON sees it.
type field struct {
	name     string
	index    []int
	required bool
}

func fieldsOf(t reflect.Type) (fields []field) {
	var opaque [][]int // embedded structs whose fields JSON does not promote
	for _, f := range reflect.VisibleFields(t) {
		tag, tagged := f.Tag.Lookup("json")
		name, options, _ := strings.Cut(tag, ",")
		if f.Anonymous && name != "" {
			opaque = append(opaque, f.Index)
		}
		promotes := f.Anonymous && name == "" && indirect(f.Type).Kind() == reflect.Struct
		hidden := slices.ContainsFunc(opaque, func(p []int) bool { return len(p) < len(f.Index) && slices.Equal(p, f.Index[:len(p)]) })
		if !f.IsExported() || tag == "-" || promotes || hidden {
			continue
		}
		optional := strings.Contains(options, "omit") || t.Field(f.Index[0]).Type.Kind() == reflect.Pointer ||
			slices.Contains([]reflect.Kind{reflect.Pointer, reflect.Slice, reflect.Map, reflect.Interface}, f.Type.Kind())
		fields = append(fields, field{cmp.Or(name, f.Name), f.Index, tagged && !optional})
	}
	return fields
}

func indirect(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t
}

func implements[I any](t reflect.Type) bool {
	return reflect.PointerTo(t).Implements(reflect.TypeFor[I]())
}

// Encodable returns an error that names the first part of v that JSON cannot hold.
func Encodable(v any) error { return encodable(reflect.ValueOf(v), "$", map[uintptr]bool{}) }

func encodable(v reflect.Value, path string, open map[uintptr]bool) (err error) {
	if !v.IsValid() || implements[json.Marshaler](v.Type()) || implements[encoding.TextMarshaler](v.Type()) {
		return nil
	}
	if k := v.Kind(); k == reflect.Pointer || k == reflect.Map || k == reflect.Slice {
		if open[v.Pointer()] {
			return nil // encoding/json reports cycles
		}
		open[v.Pointer()] = true
		defer delete(open, v.Pointer())
	}
	switch v.Kind() {
	case reflect.Float32, reflect.Float64:
		if math.IsNaN(v.Float()) || math.IsInf(v.Float(), 0) {
			return fmt.Errorf("%s is %v, which JSON cannot hold", path, v.Float())
		}
	case reflect.String:
		if !utf8.ValidString(v.String()) {
			return fmt.Errorf("%s is not valid UTF-8; use []byte", path)
		}
	case reflect.Chan, reflect.Func:
		return fmt.Errorf("%s is a %v, which JSON cannot hold", path, v.Type())
	case reflect.Pointer, reflect.Interface:
		return encodable(v.Elem(), path, open)
	case reflect.Slice, reflect.Array:
		for i := 0; i < v.Len() && err == nil && v.Type().Elem().Kind() != reflect.Uint8; i++ {
			err = encodable(v.Index(i), fmt.Sprintf("%s[%d]", path, i), open)
		}
	case reflect.Map:
		for key, item := range v.Seq2() {
			err = cmp.Or(err, encodable(item, fmt.Sprintf("%s.%v", path, key), open))
		}
	case reflect.Struct:
		if !v.IsZero() && !slices.ContainsFunc(reflect.VisibleFields(v.Type()), reflect.StructField.IsExported) {
			return fmt.Errorf("%s is a %v, which has no exported field", path, v.Type())
		}
		for _, f := range fieldsOf(v.Type()) {
			item, _ := v.FieldByIndexErr(f.index) // invalid behind a nil embedded pointer
			err = cmp.Or(err, encodable(item, path+"."+f.name, open))
		}
	default:
	}
	return err
}

// Decoded returns an error if data, which was decoded into v, lacks or misspells a field.
func Decoded(data []byte, v any) error { return decoded(data, reflect.TypeOf(v), "$") }

func decoded(data []byte, t reflect.Type, path string) (err error) {
	if t = indirect(t); implements[json.Unmarshaler](t) || implements[encoding.TextUnmarshaler](t) {
		return nil
	}
	var list []json.RawMessage
	var object map[string]json.RawMessage
	switch t.Kind() {
	case reflect.Slice, reflect.Array:
		if t.Elem().Kind() != reflect.Uint8 && json.Unmarshal(data, &list) == nil {
			for i, item := range list {
				err = cmp.Or(err, decoded(item, t.Elem(), fmt.Sprintf("%s[%d]", path, i)))
			}
		}
	case reflect.Map:
		_ = json.Unmarshal(data, &object) // data has been decoded before
		for key, item := range object {
			err = cmp.Or(err, decoded(item, t.Elem(), path+"."+key))
		}
	case reflect.Struct:
		if json.Unmarshal(data, &object) == nil && object != nil {
			err = decodedFields(object, t, path)
		}
	default:
	}
	return err
}

func decodedFields(object map[string]json.RawMessage, t reflect.Type, path string) (err error) {
	var absent []field
	unknown := maps.Clone(object)
	for _, f := range fieldsOf(t) {
		found := false
		for key, item := range object {
			if strings.EqualFold(key, f.name) {
				found = true
				delete(unknown, key)
				err = cmp.Or(err, decoded(item, t.FieldByIndex(f.index).Type, path+"."+f.name))
			}
		}
		if !found {
			absent = append(absent, f)
		}
	}
	plain := func(s string) string { return strings.ReplaceAll(strings.ReplaceAll(s, "_", ""), "-", "") }
	for _, f := range absent {
		for key := range unknown {
			if strings.EqualFold(plain(key), plain(f.name)) {
				return fmt.Errorf("%s.%s is missing, but the JSON has the key %q; use one spelling", path, f.name, key)
			}
		}
		if f.required {
			err = cmp.Or(err, fmt.Errorf("%s.%s is missing; if it is optional, tag it omitempty", path, f.name))
		}
	}
	return err
}
