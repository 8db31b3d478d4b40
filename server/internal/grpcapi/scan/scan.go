// Package scan checks the wire bytes of a request before it is decoded. An empty list item takes two
// bytes on the wire but hundreds in memory, so a request of a few megabytes could decode to
// gigabytes. The scanner rejects such oversized lists. It also notes whether a request may contain
// unknown fields. Only such requests need the slow, reflection-based search that names the field.
package scan

import (
	"fmt"

	"google.golang.org/protobuf/encoding/protowire"
	"google.golang.org/protobuf/reflect/protoreflect"

	"github.com/queuebox/queuebox/server/internal/api"
)

// MaxElements limits the list and map entries of a whole request. It allows 1000 messages with 64
// attributes each.
const MaxElements = 100_000

// Plan describes the fields of a protobuf message type, so that encoded requests can be checked
// without reflection.
type Plan struct {
	// fields is indexed by field number.
	fields []planField
	// lists is the number of repeated fields.
	lists int
}

type planField struct {
	known bool
	typ   protowire.Type
	// packed marks a repeated numeric field, which may use the packed encoding.
	packed bool
	// list is this field's 1-based index among the message's repeated fields, or 0 if it is not
	// repeated. limit is the maximum number of items in a repeated field.
	list, limit int
	// inner describes the field's type if it is a nested message. It is nil for maps whose entries
	// contain only strings.
	inner *Plan
	name  protoreflect.Name
}

// maxPlanned bounds the length of Plan.fields. The scanner treats protobuf field numbers of
// maxPlanned or more as unknown.
const maxPlanned = 256

// stackLists is the number of counters that Result.message keeps on the stack. The method uses one
// counter per repeated field to count that field's items. If a message type has more repeated
// fields than this, the method allocates the counters on the heap.
const stackLists = 8

// NewPlan returns the plan of a type. It adds that and the plans of the nested types to plans.
func NewPlan(desc protoreflect.MessageDescriptor, plans map[protoreflect.FullName]*Plan) *Plan {
	if p := plans[desc.FullName()]; p != nil {
		return p // already planned, or recursive
	}

	p := &Plan{}
	plans[desc.FullName()] = p

	fields := desc.Fields()
	for i := range fields.Len() {
		fd := fields.Get(i)
		if fd.Number() >= maxPlanned {
			continue
		}
		for len(p.fields) <= int(fd.Number()) {
			p.fields = append(p.fields, planField{})
		}

		f := planField{known: true, typ: wireType(fd.Kind()), name: fd.Name()}
		if fd.Cardinality() == protoreflect.Repeated {
			p.lists++
			f.list = p.lists
			f.limit = api.MaxBatchItems
			if IsStringMap(fd) {
				f.limit = api.MaxAttributes
			}
			f.packed = f.typ == protowire.VarintType || f.typ == protowire.Fixed32Type || f.typ == protowire.Fixed64Type
		}

		if fd.Kind() == protoreflect.MessageKind && !IsStringMap(fd) {
			f.inner = NewPlan(fd.Message(), plans)
		}
		p.fields[fd.Number()] = f
	}
	return p
}

// IsStringMap reports whether fd is a map such as a message's attributes.
func IsStringMap(fd protoreflect.FieldDescriptor) bool {
	return fd.IsMap() && fd.MapValue().Kind() == protoreflect.StringKind
}

func wireType(k protoreflect.Kind) protowire.Type {
	switch k {
	case protoreflect.Fixed32Kind, protoreflect.Sfixed32Kind, protoreflect.FloatKind:
		return protowire.Fixed32Type
	case protoreflect.Fixed64Kind, protoreflect.Sfixed64Kind, protoreflect.DoubleKind:
		return protowire.Fixed64Type
	case protoreflect.StringKind, protoreflect.BytesKind, protoreflect.MessageKind:
		return protowire.BytesType
	case protoreflect.GroupKind:
		return protowire.StartGroupType
	case protoreflect.BoolKind, protoreflect.EnumKind, protoreflect.Int32Kind, protoreflect.Sint32Kind, protoreflect.Uint32Kind,
		protoreflect.Int64Kind, protoreflect.Sint64Kind, protoreflect.Uint64Kind:
	}
	return protowire.VarintType
}

// Result is the result of checking one encoded request for oversized lists and unknown fields.
type Result struct {
	// Items counts the entries of all lists and maps.
	Items int
	// Suspect is set if the request is malformed or may contain an unknown field.
	Suspect bool

	field string // path of the oversized list
	limit int
}

// Check scans an encoded request. It returns an error if a list is too long. Malformed input is left
// for the decoder to report.
func (p *Plan) Check(data []byte) (Result, error) {
	var s Result
	s.message(data, p)
	return s, s.err()
}

func (s *Result) err() error {
	switch {
	case s.field != "":
		return api.InvalidField(api.ReasonInvalidArgument, s.field, "has more than %d items; at most %d are allowed", s.limit, s.limit)
	case s.Items > MaxElements:
		return api.InvalidField(api.ReasonInvalidArgument, "(request)", "has more than %d items in total; split it into smaller requests", MaxElements)
	}
	return nil
}

// message checks one encoded protobuf message and its nested messages. It returns false if the data
// is malformed or has too many list items.
func (s *Result) message(data []byte, p *Plan) bool {
	seen := make([]int, stackLists+1)
	if p.lists > stackLists {
		seen = make([]int, p.lists+1)
	}

	for len(data) > 0 {
		num, typ, n := protowire.ConsumeTag(data)
		if n < 0 {
			s.Suspect = true
			return false
		}
		data = data[n:]
		n = protowire.ConsumeFieldValue(num, typ, data)
		if n < 0 {
			s.Suspect = true
			return false
		}
		value := data[:n]
		data = data[n:]

		if int(num) >= len(p.fields) || !p.fields[num].known {
			s.Suspect = true
			continue
		}
		f := &p.fields[num]
		packed := f.packed && typ == protowire.BytesType
		if typ != f.typ && !packed {
			s.Suspect = true // protobuf treats a wrong wire type as an unknown field
		}

		if f.list > 0 {
			more := f.entries(typ, value)
			seen[f.list] += more
			s.Items += more
			if seen[f.list] > f.limit {
				s.field = string(f.name)
				s.limit = f.limit
				return false
			}
			if s.Items > MaxElements {
				return false
			}
		}

		if f.inner == nil || typ != protowire.BytesType {
			continue
		}
		inner, n := protowire.ConsumeBytes(value)
		if n < 0 {
			s.Suspect = true
			return false
		}
		if !s.message(inner, f.inner) {
			if s.field != "" {
				s.field = f.path(seen[f.list]) + "." + s.field
			}
			return false
		}
	}
	return true
}

// path returns the field's name. For a repeated field, it appends the index of the current item,
// given the count of items read so far.
func (f *planField) path(count int) string {
	if f.list == 0 {
		return string(f.name)
	}
	return fmt.Sprintf("%s[%d]", f.name, count-1)
}

// entries returns the number of list items in one encoded value.
func (f *planField) entries(typ protowire.Type, value []byte) int {
	if !f.packed || typ != protowire.BytesType {
		return 1
	}
	packed, n := protowire.ConsumeBytes(value)
	if n < 0 {
		return 1
	}

	count := 0
	for _, b := range packed {
		if b < 0x80 {
			count++ // the last byte of a varint
		}
	}
	return count
}
