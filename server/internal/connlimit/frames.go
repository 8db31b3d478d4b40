package connlimit

import (
	"encoding/binary"

	"golang.org/x/net/http2"
)

// frameScanner finds the frame headers in one direction of an HTTP/2 connection (RFC 9113, section
// 4.1). It does not validate them; gRPC does.
type frameScanner struct {
	header [9]byte
	filled int // bytes of header seen so far
	skip   int // bytes that precede the next header
}

// remaining returns the number of bytes left in the current header or payload.
func (s *frameScanner) remaining() int {
	if s.skip > 0 {
		return s.skip
	}
	return len(s.header) - s.filled
}

// scan consumes p and calls found for each header that p completes.
func (s *frameScanner) scan(p []byte, found func(http2.FrameHeader)) {
	for len(p) > 0 {
		n := min(len(p), s.remaining())
		if s.skip > 0 {
			s.skip -= n
		} else {
			s.filled += copy(s.header[s.filled:], p)
		}
		p = p[n:]
		if s.filled == len(s.header) {
			h := http2.FrameHeader{
				Length: binary.BigEndian.Uint32(s.header[:]) >> 8, Type: http2.FrameType(s.header[3]),
				Flags: http2.Flags(s.header[4]), StreamID: binary.BigEndian.Uint32(s.header[5:]) &^ (1 << 31),
			}
			s.filled = 0
			s.skip = int(h.Length)
			found(h)
		}
	}
}
