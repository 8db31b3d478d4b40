package jsoncheck

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"
)

// Decoded returns an error if data, which was decoded into the pointer v, lacks or misspells a
// field, or has a null that became a zero value. data must be valid JSON.
func Decoded(data []byte, v any) error {
	t := reflect.TypeOf(v).Elem()
	root, ok := shapes.Load(t)
	if !ok {
		root, _ = shapes.LoadOrStore(t, shapeOf(t, map[reflect.Type]*shape{}))
	}
	w := walker{rest: data}
	if w.value(root.(*shape)) {
		return nil
	}
	slices.Reverse(w.problem)
	return errors.New("$" + strings.Join(w.problem, ""))
}

// shapes maps a reflect.Type to its *shape. Types never change, so all codecs share it.
var shapes sync.Map

// shape is what a Go type requires of JSON. A nil shape accepts anything.
type shape struct {
	typ      reflect.Type
	nullable bool
	elem     *shape   // of a slice, an array or a map
	fields   []field  // of a struct
	shapes   []*shape // of fields
}

func shapeOf(t reflect.Type, seen map[reflect.Type]*shape) *shape {
	if seen[t] != nil {
		return seen[t]
	}
	custom := implements[json.Unmarshaler](reflect.PointerTo(indirect(t)))
	// A type that decodes itself may have a meaning for null, but time.Time ignores it.
	s := &shape{typ: t, nullable: nilable(t) || t.Size() == 0 || custom && t != reflect.TypeFor[time.Time]()}
	seen[t] = s
	switch t = indirect(t); {
	case custom:
	case t.Kind() == reflect.Slice, t.Kind() == reflect.Array, t.Kind() == reflect.Map:
		s.elem = shapeOf(t.Elem(), seen)
	case t.Kind() == reflect.Struct:
		s.fields = fieldsOf(t)
		for _, f := range s.fields {
			s.shapes = append(s.shapes, shapeOf(t.FieldByIndex(f.index).Type, seen))
		}
	}
	return s
}

// walker compares valid JSON with a shape in one pass. Its methods that return a bool report
// whether the two match.
type walker struct {
	rest []byte
	// problem holds the description of a mismatch, followed by the steps of its path in reverse.
	problem []string
}

func (w *walker) fail(text string) bool {
	w.problem = append(w.problem, text)
	return false
}

// peek returns the first byte of the next value or closing bracket.
func (w *walker) peek() byte {
	for c := w.rest[0]; c <= ' ' || c == ',' || c == ':'; c = w.rest[0] {
		w.rest = w.rest[1:]
	}
	return w.rest[0]
}

// more reports whether the array or object has another element, and consumes its end otherwise.
func (w *walker) more() bool {
	if c := w.peek(); c != ']' && c != '}' {
		return true
	}
	w.rest = w.rest[1:]
	return false
}

// quoted consumes a string and returns it with its quotes.
func (w *walker) quoted() []byte {
	end := 1
	for ; w.rest[end] != '"'; end++ {
		if w.rest[end] == '\\' {
			end++
		}
	}
	text := w.rest[:end+1]
	w.rest = w.rest[end+1:]
	return text
}

func (w *walker) key() []byte {
	text := w.quoted()
	if bytes.IndexByte(text, '\\') < 0 {
		return text[1 : len(text)-1]
	}
	var key string
	_ = json.Unmarshal(text, &key) // the text is valid
	return []byte(key)
}

func (w *walker) value(s *shape) bool {
	var elem *shape
	if s != nil {
		elem = s.elem
	}
	switch c := w.peek(); {
	case c == '"':
		w.quoted()
	case c == '[':
		w.rest = w.rest[1:]
		for i := 0; w.more(); i++ {
			if !w.value(elem) {
				return w.fail("[" + strconv.Itoa(i) + "]")
			}
		}
	case c == '{' && s != nil && len(s.fields) > 0:
		return w.fields(s)
	case c == '{':
		for w.rest = w.rest[1:]; w.more(); {
			key := w.key()
			if !w.value(elem) {
				return w.fail("." + string(key))
			}
		}
	case c == 'n' && s != nil && !s.nullable:
		return w.fail(fmt.Sprintf(" is null, which a %v cannot hold; use a pointer", s.typ))
	default: // a number, true, false or null
		for len(w.rest) > 0 && w.rest[0] != ',' && w.rest[0] != ']' && w.rest[0] != '}' {
			w.rest = w.rest[1:]
		}
	}
	return true
}

// fields walks an object that was decoded into a struct.
func (w *walker) fields(s *shape) bool {
	found := make([]bool, len(s.fields))
	var unknown []string
	for w.rest = w.rest[1:]; w.more(); {
		key := w.key()
		null := w.peek() == 'n'
		start := w.rest
		known := false
		// encoding/json ignores the case of a key unless the key matches a field exactly.
		exact := slices.ContainsFunc(s.fields, func(f field) bool { return f.name == string(key) })
		for i, f := range s.fields {
			if f.name != string(key) && (exact || !strings.EqualFold(f.name, string(key))) {
				continue
			}
			found[i] = true
			known = true
			w.rest = start
			if null && !f.required {
				w.value(nil)
			} else if !w.value(s.shapes[i]) {
				return w.fail("." + f.name)
			}
		}
		if !known {
			unknown = append(unknown, string(key))
			w.value(nil)
		}
	}
	return w.absent(s.fields, found, unknown)
}

// absent checks the fields that were not found. A misspelled key explains more than a missing
// field, so it is reported first.
func (w *walker) absent(fields []field, found []bool, unknown []string) bool {
	plain := func(s string) string { return strings.ReplaceAll(strings.ReplaceAll(s, "_", ""), "-", "") }
	missing := ""
	for i, f := range fields {
		if found[i] {
			continue
		}
		for _, key := range unknown {
			if strings.EqualFold(plain(key), plain(f.name)) {
				return w.fail(fmt.Sprintf(".%s is missing, but the JSON has the key %q; use one spelling", f.name, key))
			}
		}
		if f.required && missing == "" {
			missing = f.name
		}
	}
	return missing == "" || w.fail("."+missing+" is missing; if it is optional, tag it omitempty")
}
