package faketds

import (
	"bufio"
	"bytes"
	"crypto/tls"
	"errors"
	"net"
)

// Values of the PRELOGIN option ENCRYPTION.
const (
	encryptNotSupported = 2
	encryptRequired     = 3
)

// recordHandshake is the first byte of a TLS connection.
const recordHandshake = 0x16

// prelogin returns the response to PRELOGIN. It has the options VERSION, ENCRYPTION, and
// FEDAUTHREQUIRED set to "optional".
func prelogin(encryption byte) []byte {
	return []byte{0, 0, 16, 0, 6, 1, 0, 22, 0, 1, 6, 0, 23, 0, 1, 0xff, 15, 0, 0, 0, 0, 0, encryption, 0}
}

// encrypt replaces c.conn with a TLS connection. In TDS 8.0, the handshake comes first. In TDS 7, it
// follows PRELOGIN and travels inside TDS packets. The client reports a failed handshake, so the
// server just drops the connection.
func (c *connection) encrypt() error {
	transport := &handshakeConn{Conn: c.conn, in: bufio.NewReader(c.conn)}
	first, err := transport.in.Peek(1)
	if err != nil {
		return err
	}
	if first[0] != recordHandshake {
		if _, err := read(transport.in); err != nil {
			return err
		}
		if err := c.write(prelogin(encryptRequired)); err != nil {
			return err
		}
		transport.framed = true
	}
	conn := tls.Server(transport, c.tls)
	if err := conn.HandshakeContext(c.t.Context()); err != nil {
		return errors.Join(errDropped, err)
	}
	transport.framed = false
	c.conn = conn
	return nil
}

// handshakeConn wraps the bytes that it carries in TDS packets while framed is set.
type handshakeConn struct {
	net.Conn

	in      *bufio.Reader
	framed  bool
	pending bytes.Buffer
}

func (h *handshakeConn) Read(p []byte) (int, error) {
	if !h.framed {
		return h.in.Read(p)
	}
	if h.pending.Len() == 0 {
		m, err := read(h.in)
		if err != nil {
			return 0, err
		}
		h.pending.Write(m.data)
	}
	return h.pending.Read(p)
}

func (h *handshakeConn) Write(p []byte) (int, error) {
	if !h.framed {
		return h.Conn.Write(p)
	}
	return len(p), (&connection{conn: h.Conn}).write(p)
}
