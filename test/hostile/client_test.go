//go:build !race

package hostile

import (
	"bytes"
	"encoding/binary"
	"net"
	"slices"

	"golang.org/x/net/http2"
	"golang.org/x/net/http2/hpack"
	"google.golang.org/protobuf/proto"
)

const maxFrame = 16 << 10

// rawConn is an HTTP/2 client that ignores the protocol's rules. Its flow-control window is zero,
// so the server cannot send it any response. It ignores write errors, because the server is
// expected to close the connection.
type rawConn struct {
	*http2.Framer
	token  string
	lastID uint32
	// acks receives each SETTINGS acknowledgment and headers the stream id of each HEADERS frame.
	// Both are closed with the connection.
	acks    chan struct{}
	headers chan uint32
}

func newRawConn(conn net.Conn, token string) *rawConn {
	c := &rawConn{Framer: http2.NewFramer(conn, conn), token: token, acks: make(chan struct{}, 1), headers: make(chan uint32, 8192)}
	_, _ = conn.Write([]byte(http2.ClientPreface))
	_ = c.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize})
	go func() {
		defer close(c.acks)
		defer close(c.headers)
		for {
			frame, err := c.ReadFrame()
			if err != nil {
				return
			}
			if f, ok := frame.(*http2.SettingsFrame); ok && f.IsAck() {
				c.acks <- struct{}{}
			}
			if h := frame.Header(); h.Type == http2.FrameHeaders && len(c.headers) < cap(c.headers) {
				c.headers <- h.StreamID
			}
		}
	}()
	<-c.acks
	return c
}

// sync waits until the server has read all earlier frames. It reports whether the connection is
// still open.
func (c *rawConn) sync() bool {
	_ = c.WriteSettings()
	_, open := <-c.acks
	return open
}

// awaitResponses waits until the server has begun to respond on n streams or closed the connection.
func (c *rawConn) awaitResponses(n int) {
	seen := map[uint32]bool{}
	for id := range c.headers {
		if seen[id] = true; len(seen) == n {
			return
		}
	}
}

// open starts an RPC and returns its stream id. extra holds alternating header names and values.
func (c *rawConn) open(method string, extra ...string) uint32 {
	fields := []string{":method", "POST", ":scheme", "https", ":authority", "localhost", ":path", method, "content-type", "application/grpc"}
	if c.token != "" {
		fields = append(fields, "authorization", "Bearer "+c.token)
	}
	var block bytes.Buffer
	encoder := hpack.NewEncoder(&block)
	for field := range slices.Chunk(append(fields, extra...), 2) {
		_ = encoder.WriteField(hpack.HeaderField{Name: field[0], Value: field[1]})
	}
	c.lastID = (c.lastID + 1) | 1
	part := block.Next(maxFrame)
	_ = c.WriteHeaders(http2.HeadersFrameParam{StreamID: c.lastID, BlockFragment: part, EndHeaders: block.Len() == 0})
	for block.Len() > 0 {
		part = block.Next(maxFrame)
		_ = c.WriteContinuation(c.lastID, block.Len() == 0, part)
	}
	return c.lastID
}

// send writes data without regard to flow control. It reports whether the writes succeeded.
func (c *rawConn) send(id uint32, data []byte) bool {
	for part := range slices.Chunk(data, maxFrame) {
		if c.WriteData(id, false, part) != nil {
			return false
		}
	}
	return true
}

// call sends a complete unary request.
func (c *rawConn) call(method string, body []byte, extra ...string) {
	id := c.open(method, extra...)
	c.send(id, body)
	_ = c.WriteData(id, true, nil)
}

// prefix returns the gRPC message prefix that announces size bytes.
func prefix(size int) []byte { return binary.BigEndian.AppendUint32([]byte{0}, uint32(size)) }

func encode(m proto.Message) []byte {
	data, _ := proto.MarshalOptions{}.MarshalAppend(prefix(proto.Size(m)), m)
	return data
}
