package core

import (
	"encoding/binary"
	"encoding/json"
	"fmt"
	"strings"

	"github.com/queuebox/queuebox/storage"
)

// Keyed reports whether a message is keyed: it has an ordering key, a group or a batch, or is a
// callback. It is valid only for backends that record this in the lowest bit of ref.Position (see
// [PositionOf]). They call it before they change a message, to learn without reading its row whether
// they must lock more than that row.
func Keyed(ref storage.Ref) bool { return ref.Position&1 == 1 }

// PositionOf returns the position for a message's row id: twice the id, plus one if the message is
// [Keyed].
func PositionOf(id int64, keyed bool) int64 {
	if keyed {
		return id<<1 | 1
	}
	return id << 1
}

// IDOf returns the row id for a position. It reverses [PositionOf].
func IDOf(position int64) int64 { return position >> 1 }

// Positions returns the position of each message.
func Positions(refs []storage.Ref) []int64 {
	return Map(refs, func(r storage.Ref) int64 { return r.Position })
}

// claimBytes is the size of an encoded claim: a big-endian position followed by the token.
const claimBytes = 8 + len(storage.Token{})

// EncodeClaims encodes the positions and tokens granted to one Claim request. Backends store the
// result so that they can return the same claims if the request is retried (C14).
func EncodeClaims(messages []storage.Claimed) []byte {
	data := make([]byte, 0, claimBytes*len(messages))
	for i := range messages {
		data = binary.BigEndian.AppendUint64(data, uint64(messages[i].Message.Ref.Position))
		data = append(data, messages[i].Token[:]...)
	}
	return data
}

// DecodeClaims reverses [EncodeClaims]. It leaves each Ref.Created zero.
func DecodeClaims(queueID int64, data []byte) (claims []storage.HeldClaim) {
	for ; len(data) >= claimBytes; data = data[claimBytes:] {
		ref := storage.Ref{QueueID: queueID, Position: int64(binary.BigEndian.Uint64(data))}
		claims = append(claims, storage.HeldClaim{Ref: ref, Token: storage.Token(data[8:])})
	}
	return claims
}

// EncodeRefs encodes refs as a JSON array of [queue id, position, created] triples.
func EncodeRefs(refs []storage.Ref) []byte {
	// Marshaling integers cannot fail.
	text, _ := json.Marshal(Map(refs, func(r storage.Ref) [3]int64 { return [3]int64{r.QueueID, r.Position, r.Created} }))
	return text
}

// DecodeRefs reverses [EncodeRefs]. It returns nil for an empty string.
func DecodeRefs(text string) ([]storage.Ref, error) {
	if text == "" {
		return nil, nil
	}
	var triples [][3]int64
	if err := json.Unmarshal([]byte(text), &triples); err != nil {
		return nil, fmt.Errorf("decode message references: %w", err)
	}
	return Map(triples, func(p [3]int64) storage.Ref { return storage.Ref{QueueID: p[0], Position: p[1], Created: p[2]} }), nil
}

// SanitizeText removes NUL bytes (S9) and replaces invalid UTF-8. Stored text can contain either if
// an application wrote it directly, in a client transaction. The result is never longer than s.
func SanitizeText(s string) string {
	return strings.ToValidUTF8(strings.ReplaceAll(s, "\x00", ""), "?")
}

// WithPayload returns m with a non-nil Payload if the caller requested the payload, and a nil one
// otherwise. This is needed because some drivers read an empty payload as nil.
func WithPayload(m storage.Message, requested bool) storage.Message {
	if !requested {
		m.Payload = nil
		m.Checkpoint = nil
	} else if m.Payload == nil {
		m.Payload = []byte{}
	}
	return m
}
