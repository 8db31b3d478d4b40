package proxy

import (
	"encoding/binary"
	"strings"
	"sync"
)

// mysql parses the unencrypted, uncompressed MySQL protocol. Each packet starts with a three-byte
// length and a sequence number. Commands have sequence number zero; the client's login packets do
// not.
type mysql struct {
	mu sync.Mutex
	// preparing is the SQL that the client has asked to prepare. It is cleared when the server
	// responds.
	preparing       string
	prepared        map[uint32]string
	prepareResponse []byte // the part of the response to a prepare command received so far

	tail []byte
}

func newMySQL() protocol { return &mysql{prepared: map[uint32]string{}} }

// Commands that prepare or execute statements.
const (
	comQuery   = 0x03
	comPrepare = 0x16
	comExecute = 0x17
)

const headerSize = 4

// packet returns the size of the first packet in b, including its header, and whether b contains
// the whole packet.
func packet(b []byte) (size int, whole bool) {
	if len(b) < headerSize {
		return 0, false
	}
	size = headerSize + int(b[0]) + int(b[1])<<8 + int(b[2])<<16
	return size, len(b) >= size
}

func (m *mysql) next(pending []byte) (sql string, rest []byte, ok bool) {
	size, whole := packet(pending)
	if !whole {
		return "", pending, false
	}
	count, body := pending[3], pending[headerSize:size]
	if count == 0 && len(body) > 0 {
		sql = m.command(body[0], body[1:])
	}
	return sql, pending[size:], true
}

func (m *mysql) command(kind byte, body []byte) string {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.preparing, m.prepareResponse = "", nil
	switch kind {
	case comQuery:
		// A client that has negotiated query attributes sends an empty set before the text.
		return strings.TrimPrefix(string(body), "\x00\x01")
	case comPrepare:
		m.preparing = string(body)
	case comExecute:
		if len(body) >= 4 {
			return m.prepared[binary.LittleEndian.Uint32(body)]
		}
	}
	return ""
}

// observe looks for the response to a prepare command and records the prepared SQL under its
// statement id. In that response, a zero status byte means success and is followed by the id.
func (m *mysql) observe(response []byte) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.preparing == "" {
		return
	}
	m.prepareResponse = append(m.prepareResponse, response...)
	if len(m.prepareResponse) < headerSize+5 {
		return
	}
	if m.prepareResponse[headerSize] == 0 {
		m.prepared[binary.LittleEndian.Uint32(m.prepareResponse[headerSize+1:])] = m.preparing
	}
	m.preparing, m.prepareResponse = "", nil
}

// responseComplete takes the next bytes of the response and reports whether the server has executed
// the query. In a multi-statement query, the server may first send OK packets that announce more
// results. responseComplete skips those and returns true once it has a whole packet of any other
// kind.
func (m *mysql) responseComplete(response []byte) bool {
	m.tail = append(m.tail, response...)
	for {
		size, whole := packet(m.tail)
		if !whole || !announcesMore(m.tail[headerSize:size]) {
			return whole
		}
		m.tail = m.tail[size:]
	}
}

// announcesMore reports whether body is an OK packet with the flag SERVER_MORE_RESULTS_EXISTS.
func announcesMore(body []byte) bool {
	const moreResults = 0x08
	if len(body) == 0 || body[0] != 0 {
		return false
	}
	// The flags follow two length-encoded integers: the row count and the last insert id.
	at := 1
	for n := 0; n < 2 && at < len(body); n++ {
		at += 1 + map[byte]int{0xfc: 2, 0xfd: 3, 0xfe: 8}[body[at]]
	}
	return at < len(body) && body[at]&moreResults != 0
}
