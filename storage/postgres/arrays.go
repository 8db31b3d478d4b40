package postgres

import (
	"encoding/binary"

	"github.com/jackc/pgx/v5/pgtype"
)

// arrayCodec encodes []T directly in the binary array format. It replaces pgx's generic codec,
// which inspects and boxes each element and accounted for a third of the time spent sending a
// batch. Other Go types and the text format fall back to the generic codec.
type arrayCodec[T any] struct {
	*pgtype.ArrayCodec

	// size returns the encoded length of an element, excluding its length prefix. put appends the
	// length prefix and the element to buf.
	size func(v T) int
	put  func(buf []byte, v T) []byte
}

// PlanEncode implements pgtype.Codec.
func (a arrayCodec[T]) PlanEncode(m *pgtype.Map, oid uint32, format int16, value any) pgtype.EncodePlan {
	if _, ok := value.([]T); ok && format == pgtype.BinaryFormatCode {
		return a
	}
	return a.ArrayCodec.PlanEncode(m, oid, format, value)
}

const (
	arrayHeaderSize = 20 // dimensions, flags, type, length, lower bound
	nullSize        = ^uint32(0)
)

// Encode implements pgtype.EncodePlan. A nil slice encodes as NULL.
func (a arrayCodec[T]) Encode(value any, buf []byte) ([]byte, error) {
	values := value.([]T) //nolint:forcetypeassert // Checked by PlanEncode.
	if values == nil {
		return nil, nil
	}
	need := arrayHeaderSize
	for _, v := range values {
		need += 4 + a.size(v)
	}
	if cap(buf)-len(buf) < need {
		buf = append(make([]byte, 0, len(buf)+need+arraySlack), buf...)
	}
	buf = binary.BigEndian.AppendUint32(buf, 1)
	// The has-nulls flag can stay 0: the server detects nulls from the element lengths.
	buf = binary.BigEndian.AppendUint32(buf, 0)
	buf = binary.BigEndian.AppendUint32(buf, a.ElementType.OID)
	buf = binary.BigEndian.AppendUint32(buf, uint32(len(values)))
	buf = binary.BigEndian.AppendUint32(buf, 1)
	for _, v := range values {
		buf = a.put(buf, v)
	}
	return buf, nil
}

// arraySlack is extra buffer capacity for the parameters that follow an array.
const arraySlack = 512

func fixedSize[T any](n int) func(T) int { return func(T) int { return n } }

// registerArrayCodecs replaces pgx's codecs for the array types used on the hot path.
func registerArrayCodecs(m *pgtype.Map) {
	registerArrayCodec(m, pgtype.Int4ArrayOID, fixedSize[int32](4), func(buf []byte, v int32) []byte {
		return binary.BigEndian.AppendUint32(binary.BigEndian.AppendUint32(buf, 4), uint32(v))
	})
	registerArrayCodec(m, pgtype.Int8ArrayOID, fixedSize[int64](8), func(buf []byte, v int64) []byte {
		return binary.BigEndian.AppendUint64(binary.BigEndian.AppendUint32(buf, 8), uint64(v))
	})
	registerArrayCodec(m, pgtype.UUIDArrayOID, fixedSize[[16]byte](16), func(buf []byte, v [16]byte) []byte {
		return append(binary.BigEndian.AppendUint32(buf, 16), v[:]...)
	})
	registerArrayCodec(m, pgtype.ByteaArrayOID, func(v []byte) int { return len(v) }, func(buf []byte, v []byte) []byte {
		if v == nil {
			return binary.BigEndian.AppendUint32(buf, nullSize)
		}
		return append(binary.BigEndian.AppendUint32(buf, uint32(len(v))), v...)
	})
}

func registerArrayCodec[T any](m *pgtype.Map, oid uint32, size func(T) int, put func([]byte, T) []byte) {
	t, ok := m.TypeForOID(oid)
	if !ok {
		return
	}
	if standard, ok := t.Codec.(*pgtype.ArrayCodec); ok {
		m.RegisterType(&pgtype.Type{Name: t.Name, OID: oid, Codec: arrayCodec[T]{standard, size, put}})
	}
}
