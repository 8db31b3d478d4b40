//go:build !race

package hostile

import (
	"bytes"
	"compress/gzip"
	"io"
	"slices"
	"strings"

	"github.com/stretchr/testify/require"
	"golang.org/x/net/http2"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const (
	enqueue    = queueboxv1.ProducerService_Enqueue_FullMethodName
	serverInfo = queueboxv1.AdminService_GetServerInfo_FullMethodName
	maxStreams = 4096
)

// methods lists a unary RPC, a streaming RPC, and an RPC that needs no credentials.
var methods = []string{enqueue, queueboxv1.WorkerService_Heartbeat_FullMethodName, healthpb.Health_Check_FullMethodName}

// Each attack leaves its connections open.
var attacks = map[string]func(*attacker){
	"rapid resets": func(a *attacker) {
		body := encode(&queueboxv1.EnqueueRequest{Queue: "victim", Payload: []byte("x")})
		a.each(3, func(i int, c *rawConn) {
			for range 10_000 {
				id := c.open(methods[i])
				c.send(id, body[:len(body)-1])
				_ = c.WriteRSTStream(id, http2.ErrCodeCancel)
			}
		})
	},
	"oversized headers": func(a *attacker) {
		a.each(30, func(i int, c *rawConn) {
			c.call(enqueue, encode(&queueboxv1.EnqueueRequest{Queue: "victim"}), "x", strings.Repeat("x", 17<<10<<(i%7)))
		})
	},
	"CONTINUATION flood": func(a *attacker) {
		fields := bytes.Repeat([]byte{0, 1, 'x', 0}, maxFrame/4)
		a.each(30, func(_ int, c *rawConn) {
			err := c.WriteHeaders(http2.HeadersFrameParam{StreamID: 1, BlockFragment: fields})
			for err == nil {
				err = c.WriteContinuation(1, false, fields)
			}
		})
	},
	"HPACK bombs": func(a *attacker) {
		// HPACK encodes each repetition in one byte, and gRPC decodes each into a new string.
		headers := slices.Repeat([]string{"x-bin", strings.Repeat("A", 1000)}, 14)
		a.each(4, func(i int, c *rawConn) {
			for range maxStreams {
				c.open(methods[i%3], headers...)
			}
		})
	},
	"gzip bombs": func(a *attacker) {
		var bomb bytes.Buffer
		w := gzip.NewWriter(&bomb)
		_, _ = w.Write(make([]byte, 16<<20))
		_ = w.Close()
		body := append(prefix(bomb.Len()), bomb.Bytes()...)
		body[0] = 1 // compressed
		a.each(3, func(i int, c *rawConn) {
			for range 100 {
				c.call(methods[i], body, "grpc-encoding", "gzip")
			}
			c.awaitResponses(100)
		})
	},
	"streams without requests": func(a *attacker) {
		a.each(9, func(i int, c *rawConn) {
			for range maxStreams {
				c.open(methods[i%3])
			}
		})
	},
	"partial 16 MiB requests": func(a *attacker) {
		chunk := make([]byte, 250<<10)
		a.each(24, func(i int, c *rawConn) {
			id := c.open(methods[i%3])
			c.send(id, prefix(16<<20))
			for range 64 {
				c.send(id, chunk)
				c.sync() // gives the server time to extend the window
			}
		})
	},
	"full windows": func(a *attacker) {
		body := append(prefix(16<<20), make([]byte, 255<<10)...)
		a.each(3, func(i int, c *rawConn) {
			streams := maxStreams
			if a.token == "" && i < 2 {
				streams = 100 // the server discards this data, so more would only take time
			}
			for n := 0; n < streams && c.send(c.open(methods[i]), body); n++ {
			}
		})
	},
	"unread messages": func(a *attacker) {
		body := encode(&queueboxv1.GetMessageRequest{Queue: "victim", MessageId: a.largeID, IncludePayload: true})
		a.unread(queueboxv1.AdminService_GetMessage_FullMethodName, body)
	},
	"unread pages": func(a *attacker) {
		a.fill("large", 50)
		a.unread(queueboxv1.AdminService_ListMessages_FullMethodName, encode(&queueboxv1.ListMessagesRequest{Queue: "large", IncludePayload: true}))
	},
	"unread deliveries": func(a *attacker) {
		a.fill("large", 120)
		body := encode(&queueboxv1.ClaimRequest{Queue: "large", WorkerId: "w", MaxMessages: 3})
		a.each(2, func(_ int, c *rawConn) {
			for range 20 {
				c.call(queueboxv1.WorkerService_Claim_FullMethodName, body)
			}
			c.awaitResponses(20)
		})
	},
	"unread heartbeats": func(a *attacker) {
		// Each response repeats the claim token.
		renewals := []*queueboxv1.RenewItem{{ClaimToken: strings.Repeat("x", 120<<10)}}
		body := append(encode(&queueboxv1.HeartbeatRequest{Sequence: 1, Queue: "victim", Renewals: renewals}),
			encode(&queueboxv1.HeartbeatRequest{Sequence: 2, Queue: "victim", Renewals: renewals})...)
		a.each(8, func(_ int, c *rawConn) {
			for range 120 {
				c.send(c.open(queueboxv1.WorkerService_Heartbeat_FullMethodName), body)
			}
		})
	},
	"idle connections": func(a *attacker) {
		connections, cause := 2100, "max_client_connections"
		if a.token == "" {
			connections, cause = 600, "unauthenticated"
		}
		for range connections / 30 {
			a.each(30, func(_ int, c *rawConn) {
				_ = c.WriteSettings(http2.Setting{ID: http2.SettingInitialWindowSize, Val: maxFrame})
				<-c.acks
				c.call(serverInfo, prefix(0))
				c.awaitResponses(1)
			})
		}
		closed, _ := a.server.Metric(a.t, "queuebox_connections_closed_total", cause)
		require.Positive(a.t, closed, cause)
	},
	"stalled TLS handshakes": func(a *attacker) {
		// Three full records of a ClientHello that announces 65,535 bytes.
		record := append([]byte{22, 3, 1, 0x40, 0, 1, 0, 0xff, 0xff}, make([]byte, maxFrame-4)...)
		hello := bytes.Repeat(record, 3)
		for range 2000 {
			_, _ = a.dial(a.server.Addr).Write(hello)
		}
	},
	"metrics listener": func(a *attacker) {
		requests := []string{
			"GET /metrics HTTP/1.1\r\nX: " + strings.Repeat("x", 900<<10),
			"GET /metrics HTTP/1.1\r\nHost: localhost\r\nAccept-Encoding: gzip\r\n\r\n",
			"POST /livez HTTP/1.1\r\nHost: localhost\r\nContent-Length: 1000\r\n\r\n",
		}
		for i := range 600 {
			_, _ = io.WriteString(a.dial(a.server.HTTPAddr), requests[i%3])
		}
	},
}

// unread makes 400 unary calls and reads none of the responses.
func (a *attacker) unread(method string, body []byte) {
	a.each(2, func(_ int, c *rawConn) {
		for range 200 {
			c.call(method, body)
		}
		c.awaitResponses(200)
	})
}
