// Package jsoncheck finds the information that encoding/json would lose when it encodes a value.
package jsoncheck

import (
	"cmp"
	"encoding"
	"encoding/json"
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"unicode/utf8"
)

// field is a struct field as JSON sees it.
type field struct {
	name  string
	index []int
}

func fieldsOf(t reflect.Type) (fields []field) {
	var opaque [][]int // embedded structs whose fields JSON does not promote
	for _, f := range reflect.VisibleFields(t) {
		tag := f.Tag.Get("json")
		name, _, _ := strings.Cut(tag, ",")
		if f.Anonymous && name != "" {
			opaque = append(opaque, f.Index)
		}
		promotes := f.Anonymous && name == "" && indirect(f.Type).Kind() == reflect.Struct
		hidden := slices.ContainsFunc(opaque, func(p []int) bool { return len(p) < len(f.Index) && slices.Equal(p, f.Index[:len(p)]) })
		if !f.IsExported() || tag == "-" || promotes || hidden {
			continue
		}
		fields = append(fields, field{cmp.Or(name, f.Name), f.Index})
	}
	return fields
}

func indirect(t reflect.Type) reflect.Type {
	for t.Kind() == reflect.Pointer {
		t = t.Elem()
	}
	return t
}

func implements[I any](t reflect.Type) bool { return t.Implements(reflect.TypeFor[I]()) }

func marshals(t reflect.Type) bool {
	return implements[json.Marshaler](t) || implements[encoding.TextMarshaler](t)
}

// Encodable returns an error that names the first part of v that JSON cannot hold.
func Encodable(v any) error { return encodable(reflect.ValueOf(v), "$", map[uintptr]bool{}) }

func encodable(v reflect.Value, path string, open map[uintptr]bool) (err error) {
	// encoding/json ignores the methods of *T, such as those of big.Int, if a T is not addressable.
	if !v.IsValid() || marshals(v.Type()) || (v.CanAddr() && marshals(v.Addr().Type())) {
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
			if key.Kind() == reflect.String && !utf8.ValidString(key.String()) {
				return fmt.Errorf("%s is a map with a key that is not valid UTF-8", path)
			}
			err = cmp.Or(err, encodable(item, fmt.Sprintf("%s.%v", path, key), open))
		}
	case reflect.Struct:
		if !v.IsZero() && !slices.ContainsFunc(reflect.VisibleFields(v.Type()), reflect.StructField.IsExported) {
			if marshals(reflect.PointerTo(v.Type())) {
				return fmt.Errorf("%s is a %v, which is encoded only through a pointer", path, v.Type())
			}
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
