package storage

import "encoding/json"

// Metadata holds the message fields that QueueBox stores and returns but never filters on.
// Backends keep it in one opaque column, so adding a field here changes no SQL and no backend.
//
// Metadata is not part of [ContentHash]: a retried enqueue that differs only in its metadata is a
// duplicate (E1, E3), and the first value is kept.
//
// The JSON names are stored and must never change. Every field must be comparable, and strings
// must be valid UTF-8.
type Metadata struct {
	// TraceParent is the producer's W3C Trace Context traceparent header.
	TraceParent string `json:"traceparent,omitempty"`
	// TraceState is the producer's W3C Trace Context tracestate header.
	TraceState string `json:"tracestate,omitempty"`
}

// Encode returns the stored form of m, a JSON object. For the zero Metadata it returns nil
// without allocating; backends store that as NULL.
func (m Metadata) Encode() []byte {
	if m == (Metadata{}) {
		return nil
	}
	data, _ := json.Marshal(m) // cannot fail for strings, integers and booleans
	return data
}

// DecodeMetadata is the inverse of [Metadata.Encode]. It ignores unknown fields, which a newer
// replica may have written. It also ignores malformed input, because an error would fail every
// claim that includes the row and so block the queue.
func DecodeMetadata(data []byte) Metadata {
	if len(data) == 0 {
		return Metadata{}
	}
	var m Metadata
	_ = json.Unmarshal(data, &m)
	return m
}
