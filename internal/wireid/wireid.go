// Package wireid converts message references and claim tokens to and from the opaque strings used
// in the API.
//
// A message id encodes a whole [storage.Ref], so resolving it needs no lookup. A claim token
// encodes the claim's 128 random bits. Both end in a checksum, which distinguishes a mistyped
// string from the valid id of a deleted message. The checksum is not a security measure.
//
// The encoding is canonical: each value has exactly one valid string. The exception is the zero
// token, for which [ParseToken] also accepts the empty string.
package wireid

import (
	"encoding/binary"
	"errors"
	"hash/crc32"

	"github.com/queuebox/queuebox/storage"
)

// ErrMalformed means that a string is not a valid id or token. The error text omits the string,
// because a token is a secret.
var ErrMalformed = errors.New("wireid: malformed message id or claim token")

// The first character of an encoded string says whether it is a message id or a claim token. The
// checksum covers that character too.
const (
	kindMessage = 'm'
	kindToken   = 't'
)

const (
	queueBytes   = 7 // queue ids are below 2^53
	messageBytes = queueBytes + 8 + 8
	tokenBytes   = 16
	sumBytes     = 4
)

// MessageLen and TokenLen are the encoded lengths in bytes.
const (
	MessageLen = 1 + ((messageBytes+sumBytes)*8+4)/5
	TokenLen   = 1 + ((tokenBytes+sumBytes)*8+4)/5
)

// alphabet is Crockford's base32 in lower case. It is in ASCII order, so sorting one queue's message
// ids as strings sorts them by [storage.Ref.Position].
const alphabet = "0123456789abcdefghjkmnpqrstvwxyz"

// Message returns the message id for ref.
func Message(ref storage.Ref) string {
	var text [MessageLen]byte
	return string(AppendMessage(text[:0], ref))
}

// AppendMessage appends the message id for ref to dst.
func AppendMessage(dst []byte, ref storage.Ref) []byte {
	var raw [messageBytes + sumBytes]byte
	binary.BigEndian.PutUint64(raw[:], uint64(ref.QueueID)<<8)
	binary.BigEndian.PutUint64(raw[queueBytes:], uint64(ref.Position))
	binary.BigEndian.PutUint64(raw[queueBytes+8:], uint64(ref.Created))
	return encode(dst, kindMessage, raw[:])
}

// ParseMessage decodes a message id or returns [ErrMalformed].
func ParseMessage(id string) (storage.Ref, error) {
	var raw [messageBytes + sumBytes]byte
	if !decode(kindMessage, id, raw[:]) {
		return storage.Ref{}, ErrMalformed
	}
	ref := storage.Ref{
		QueueID:  int64(binary.BigEndian.Uint64(raw[:]) >> 8),
		Position: int64(binary.BigEndian.Uint64(raw[queueBytes:])),
		Created:  int64(binary.BigEndian.Uint64(raw[queueBytes+8:])),
	}
	if ref.QueueID > storage.MaxQueueID || ref.Position < 0 {
		return storage.Ref{}, ErrMalformed
	}
	return ref, nil
}

// Token returns the string form of token.
func Token(token storage.Token) string {
	var text [TokenLen]byte
	return string(AppendToken(text[:0], token))
}

// AppendToken appends the string form of token to dst.
func AppendToken(dst []byte, token storage.Token) []byte {
	var raw [tokenBytes + sumBytes]byte
	copy(raw[:], token[:])
	return encode(dst, kindToken, raw[:])
}

// ParseToken decodes a claim token or returns [ErrMalformed]. The empty string decodes to the zero
// token, which matches no claim. A request without a token is therefore reported as a lost claim
// rather than as malformed.
func ParseToken(s string) (storage.Token, error) {
	if s == "" {
		return storage.Token{}, nil
	}
	var raw [tokenBytes + sumBytes]byte
	if !decode(kindToken, s, raw[:]) {
		return storage.Token{}, ErrMalformed
	}
	return storage.Token(raw[:tokenBytes]), nil
}

// Read-only lookup tables. values[b] is the index of byte b in alphabet, or the constant invalid if
// alphabet does not contain b.
var (
	values     = letterValues()
	castagnoli = crc32.MakeTable(crc32.Castagnoli)
)

const invalid = 0xff

func letterValues() (v [256]byte) {
	for i := range v {
		v[i] = invalid
	}
	for i := range len(alphabet) {
		v[alphabet[i]] = byte(i)
	}
	return v
}

// encode writes the checksum into the last sumBytes of raw, then appends kind and the unpadded
// base32 encoding of raw to dst.
func encode(dst []byte, kind byte, raw []byte) []byte {
	sum := raw[len(raw)-sumBytes:]
	binary.BigEndian.PutUint32(sum, checksum(kind, raw[:len(raw)-sumBytes]))
	dst = append(dst, kind)
	var bits uint32
	nbits := 0
	for _, b := range raw {
		bits = bits<<8 | uint32(b)
		for nbits += 8; nbits >= 5; {
			nbits -= 5
			dst = append(dst, alphabet[bits>>nbits&31])
		}
	}
	if nbits > 0 {
		dst = append(dst, alphabet[bits<<(5-nbits)&31])
	}
	return dst
}

// decode decodes s into raw, including the checksum. It reports whether s has the given kind, is
// the canonical encoding of len(raw) bytes and has a correct checksum.
func decode(kind byte, s string, raw []byte) bool {
	if len(s) != 1+(len(raw)*8+4)/5 || s[0] != kind {
		return false
	}
	var bits uint32
	nbits, n := 0, 0
	for i := 1; i < len(s); i++ {
		v := values[s[i]]
		if v == invalid {
			return false
		}
		bits = bits<<5 | uint32(v)
		nbits += 5
		if nbits >= 8 {
			nbits -= 8
			raw[n] = byte(bits >> nbits)
			n++
		}
	}
	if bits&(1<<nbits-1) != 0 {
		return false
	}
	data := raw[:len(raw)-sumBytes]
	return binary.BigEndian.Uint32(raw[len(data):]) == checksum(kind, data)
}

// checksum returns the CRC-32C of kind and raw. It avoids crc32.Checksum, which makes its argument
// escape to the heap and is no faster on so few bytes.
func checksum(kind byte, raw []byte) uint32 {
	sum := castagnoli[byte(0xff)^kind] ^ 0xffffffff>>8
	for _, b := range raw {
		sum = castagnoli[byte(sum)^b] ^ sum>>8
	}
	return ^sum
}
