// Package faketds is a test server for TDS, the SQL Server protocol. It supports logins, batches,
// procedure calls, transactions and cancellation with the real driver. It does not interpret SQL:
// tests script the responses and inspect the requests.
package faketds

import (
	"bytes"
	"crypto/tls"
	"encoding/binary"
	"errors"
	"fmt"
	"io"
	"net"
	"sync"
	"testing"
	"unicode/utf16"
)

// Kind is the type of a request.
type Kind string

// Request kinds.
const (
	Login    Kind = "login"
	Token    Kind = "token"
	Batch    Kind = "batch"
	RPC      Kind = "rpc"
	Begin    Kind = "begin"
	Commit   Kind = "commit"
	Rollback Kind = "rollback"
)

// Request is a decoded request from the driver.
type Request struct {
	// User is the user name of a login.
	User string
	Conn int // connection number, starting at 1
	Kind Kind
	// Reset is true if the driver asked to reset the session first.
	Reset bool
	// Transaction is the descriptor of the transaction that the request belongs to, 0 if none.
	Transaction uint64
	// Text is the SQL of a batch or sp_executesql call, the database name of a login, or an
	// Entra ID access token.
	Text string
	// Procedure is the RPC name. Declared holds the parameter declarations of sp_executesql.
	Procedure string
	Declared  string
	Params    []Param
	// Isolation is the TDS isolation level of a Begin request; 2 is READ COMMITTED.
	Isolation byte
}

// Param returns the named parameter. The name excludes the @.
func (r Request) Param(name string) (Param, bool) {
	for _, p := range r.Params {
		if p.Name == name {
			return p, true
		}
	}
	return Param{}, false
}

// Server is a fake SQL Server that listens on the loopback interface.
type Server struct {
	t        testing.TB
	listener net.Listener
	respond  func(Request) Response
	tls      *tls.Config
	wait     sync.WaitGroup

	mu       sync.Mutex
	requests []Request
	// attentions counts the cancelled requests.
	attentions int
	open       map[net.Conn]bool
	conns      int
	next       uint64 // most recently assigned transaction descriptor
}

// Start starts a server that stops when the test ends. It calls respond for each request, possibly
// concurrently. If respond is nil, every request succeeds with no rows.
func Start(t testing.TB, respond func(Request) Response) *Server {
	t.Helper()
	return StartTLS(t, nil, respond)
}

// StartTLS is like [Start], but the server requires TLS unless config is nil.
func StartTLS(t testing.TB, config *tls.Config, respond func(Request) Response) *Server {
	t.Helper()
	listener, err := net.Listen("tcp", "127.0.0.1:0") //nolint:noctx // Closed when the test ends.
	if err != nil {
		t.Fatal(err)
	}
	s := &Server{t: t, listener: listener, respond: respond, tls: config, open: map[net.Conn]bool{}, next: 0x100}
	s.wait.Go(s.accept)
	t.Cleanup(s.Stop)
	return s
}

// URL returns the server's storage URL.
func (s *Server) URL() string {
	return "sqlserver://someone:secret@" + s.listener.Addr().String() + "?database=queuebox&encrypt=disable"
}

// Requests returns the recorded requests, excluding logins.
func (s *Server) Requests() []Request {
	s.mu.Lock()
	defer s.mu.Unlock()
	var out []Request
	for _, r := range s.requests {
		if r.Kind != Login {
			out = append(out, r)
		}
	}
	return out
}

// ClearRequests discards the recorded requests.
func (s *Server) ClearRequests() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.requests = nil
}

// Attentions returns the number of cancelled requests.
func (s *Server) Attentions() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.attentions
}

// Conns returns the number of connections accepted so far.
func (s *Server) Conns() int {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.conns
}

// Disconnect closes all connections, as a failover would. The server keeps listening.
func (s *Server) Disconnect() {
	s.mu.Lock()
	defer s.mu.Unlock()
	for conn := range s.open {
		_ = conn.Close()
	}
}

// Stop closes the listener and all connections and waits for their goroutines.
func (s *Server) Stop() {
	_ = s.listener.Close()
	s.Disconnect()
	s.wait.Wait()
}

func (s *Server) accept() {
	for {
		conn, err := s.listener.Accept()
		if err != nil {
			return
		}
		s.mu.Lock()
		s.conns++
		c := &connection{Server: s, conn: conn, id: s.conns}
		s.open[conn] = true
		s.mu.Unlock()
		s.wait.Go(func() {
			defer func() {
				_ = conn.Close()
				s.mu.Lock()
				delete(s.open, conn)
				s.mu.Unlock()
			}()
			if err := c.serve(); err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, net.ErrClosed) && !errors.Is(err, errDropped) {
				if _, broken := errors.AsType[*net.OpError](err); !broken {
					s.t.Errorf("fake SQL Server: connection %d: %v", c.id, err)
				}
			}
		})
	}
}

// TDS packet types, status flags and sizes.
const (
	packetBatch       = 1
	packetRPC         = 3
	packetReply       = 4
	packetAttention   = 6
	packetToken       = 8
	packetTransaction = 14
	packetLogin       = 16
	packetPrelogin    = 18

	statusLast  = 1
	statusReset = 8

	headerSize = 8
	packetSize = 4096
)

// errDropped ends a connection as requested by Response.Drop.
var errDropped = errors.New("dropped")

// message is a TDS message reassembled from its packets.
type message struct {
	kind  byte
	reset bool
	data  []byte
}

type connection struct {
	*Server
	conn net.Conn
	id   int
	tran uint64
	// incoming is filled by a separate goroutine, so that a cancellation can arrive while a request
	// is being handled.
	incoming chan message
	failed   error // the read error that closed the incoming channel
}

func (c *connection) serve() error {
	if c.tls != nil {
		if err := c.encrypt(); err != nil {
			return err
		}
	}

	c.incoming = make(chan message)
	done := make(chan struct{})
	var reader sync.WaitGroup
	reader.Go(func() {
		defer close(c.incoming)
		for {
			m, err := read(c.conn)
			if err != nil {
				c.failed = err
				return
			}
			select {
			case c.incoming <- m:
			case <-done:
				return
			}
		}
	})
	defer reader.Wait()
	defer func() { _ = c.conn.Close() }()
	defer close(done)

	for m := range c.incoming {
		if err := c.handle(m); err != nil {
			return err
		}
	}
	return c.failed
}

func (c *connection) handle(m message) error {
	switch m.kind {
	case packetPrelogin:
		return c.write(prelogin(encryptNotSupported))
	case packetAttention:
		// A cancellation must be acknowledged even if it arrives after the response.
		return c.ackAttention()
	}
	r, err := parse(m)
	if err != nil {
		return err
	}
	r.Conn = c.id
	c.mu.Lock()
	c.requests = append(c.requests, r)
	c.mu.Unlock()
	var a Response
	if c.respond != nil {
		a = c.respond(r)
	}
	return c.reply(r, a)
}

func read(r io.Reader) (message, error) {
	var m message
	for first := true; ; first = false {
		var h [headerSize]byte
		if _, err := io.ReadFull(r, h[:]); err != nil {
			return m, err
		}
		if first {
			m.kind = h[0]
			m.reset = h[1]&statusReset != 0
		}
		size := int(binary.BigEndian.Uint16(h[2:]))
		if size < headerSize || h[0] != m.kind {
			return m, fmt.Errorf("invalid TDS packet: got type %d and length %d; want type %d and a complete header", h[0], size, m.kind)
		}
		body := make([]byte, size-headerSize)
		if _, err := io.ReadFull(r, body); err != nil {
			return m, err
		}
		m.data = append(m.data, body...)
		if h[1]&statusLast != 0 {
			return m, nil
		}
	}
}

// write splits a response into packets and sends them.
func (c *connection) write(data []byte) error {
	var out bytes.Buffer
	for number := byte(1); ; number++ {
		n := min(len(data), packetSize-headerSize)
		status := byte(0)
		if n == len(data) {
			status = statusLast
		}
		out.Write([]byte{packetReply, status, byte((n + headerSize) >> 8), byte(n + headerSize), 0, 0, number, 0})
		out.Write(data[:n])
		data = data[n:]
		if status == statusLast {
			break
		}
	}
	_, err := c.conn.Write(out.Bytes())
	return err
}

// ucs2 encodes s as UTF-16LE.
func ucs2(s string) []byte {
	var out []byte
	for _, unit := range utf16.Encode([]rune(s)) {
		out = binary.LittleEndian.AppendUint16(out, unit)
	}
	return out
}

func fromUCS2(raw []byte) string {
	units := make([]uint16, len(raw)/2)
	for i := range units {
		units[i] = binary.LittleEndian.Uint16(raw[2*i:])
	}
	return string(utf16.Decode(units))
}
