package httpapi

import (
	"bufio"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/authn"
)

// limitedInbox serves a handler that reads the first 60 bytes of a body, signals progress and reads
// the rest. For the path /hold, it then signals again and waits for release.
type limitedInbox struct {
	t                 *testing.T
	addr              string
	progress, release chan struct{}
	refused           refusals
}

func newLimitedInbox(t *testing.T, maxConns int, maxBytes int64) *limitedInbox {
	t.Helper()
	in := &limitedInbox{t: t, progress: make(chan struct{}, 100), release: make(chan struct{}), refused: make(refusals, 10)}
	inbox := NewInbox(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		_, _ = io.CopyN(io.Discard, r.Body, 60)
		in.progress <- struct{}{}
		if _, err := io.Copy(io.Discard, r.Body); err == nil && r.URL.Path == "/hold" {
			in.progress <- struct{}{}
			select {
			case <-in.release:
			case <-t.Context().Done():
			}
		}
	}), func(*http.Request) bool { return false }, Config{Policy: in.refused, MaxConnections: maxConns, MaxBufferBytes: maxBytes, Logger: slog.New(slog.DiscardHandler)})
	s := httptest.NewUnstartedServer(nil)
	s.Config = inbox.http
	s.Start()
	t.Cleanup(s.Close)
	in.addr = s.Listener.Addr().String()
	return in
}

func (in *limitedInbox) dial() net.Conn {
	c, err := net.Dial("tcp", in.addr)
	require.NoError(in.t, err)
	in.t.Cleanup(func() { _ = c.Close() })
	require.NoError(in.t, c.SetDeadline(time.Now().Add(time.Minute)))
	return c
}

// send writes 60 bytes of a body of the given length, and waits until the handler has read them.
func (in *limitedInbox) send(c net.Conn, path string, length int) net.Conn {
	_, err := fmt.Fprintf(c, "POST %s HTTP/1.1\r\nHost: inbox\r\nContent-Length: %d\r\n\r\n%s", path, length, strings.Repeat("x", 60))
	require.NoError(in.t, err)
	<-in.progress
	return c
}

func (in *limitedInbox) requireResponse(c net.Conn) {
	resp, err := http.ReadResponse(bufio.NewReader(c), nil)
	require.NoError(in.t, err)
	require.NoError(in.t, resp.Body.Close())
}

func (in *limitedInbox) requireClosed(c net.Conn) {
	_, err := c.Read(make([]byte, 1))
	require.Error(in.t, err)
	require.NotErrorIs(in.t, err, os.ErrDeadlineExceeded)
}

// Rules: IN1
func TestInbox_SlowSendersDoNotBlockOthers(t *testing.T) {
	for name, in := range map[string]*limitedInbox{"connections": newLimitedInbox(t, 2, 1000), "bytes": newLimitedInbox(t, 100, 150)} {
		t.Log("limit on", name)
		oldest, slow := in.send(in.dial(), "/", 61), in.send(in.dial(), "/", 61)
		valid := in.dial()
		for range 3 { // each request must return its bytes
			in.requireResponse(in.send(valid, "/", 60))
		}
		in.requireClosed(oldest)
		_, err := io.WriteString(slow, "x")
		require.NoError(t, err)
		in.requireResponse(slow)
	}
}

// Rules: IN1
func TestInbox_LimitsSpareCompleteRequests(t *testing.T) {
	for name, in := range map[string]*limitedInbox{"connections": newLimitedInbox(t, 1, 1000), "bytes": newLimitedInbox(t, 100, 100)} {
		held := in.send(in.dial(), "/hold", 60)
		<-in.progress
		late := in.dial()
		if name == "bytes" {
			in.send(late, "/", 60)
		}
		in.requireClosed(late)
		close(in.release)
		in.requireResponse(held)
	}
}

// Rules: IN1
func TestInbox_FloodedSourceDoesNotDisplaceAnother(t *testing.T) {
	for limit, in := range map[string]*limitedInbox{"connections": newLimitedInbox(t, 3, 1000), "buffer_bytes": newLimitedInbox(t, 100, 200)} {
		oldest := in.send(in.dial(), "/other", 61)
		for range 3 {
			in.send(in.dial(), "/flooded", 61)
		}
		require.Equal(t, "/flooded "+limit, <-in.refused)
		_, err := io.WriteString(oldest, "x")
		require.NoError(t, err)
		in.requireResponse(oldest)
	}
}

func TestInbox_OnlyLoopbackListenersCheckTheHost(t *testing.T) {
	var log strings.Builder
	inbox := NewInbox(nil, nil, Config{Hosts: []string{"hooks.example"}, Authenticator: &authn.Authenticator{}, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	for _, tt := range []struct {
		listen, host string
		want         int
	}{
		{"127.0.0.1", "evil.example", 403},
		{"::1", "localhost.evil.example:7423", 403},
		{"127.0.0.1", "localhost:7423", 404},
		{"127.0.0.1", "10.0.0.1:7423", 404},
		{"127.0.0.1", "hooks.example", 404},
		{"127.0.0.1", "", 404},
		{"0.0.0.0", "queuebox.default.svc:7421", 404},
	} {
		w := httptest.NewRecorder()
		inbox.GuardHost(&net.TCPAddr{IP: net.ParseIP(tt.listen)}, http.NotFoundHandler()).ServeHTTP(w, &http.Request{Host: tt.host})
		require.Equal(t, tt.want, w.Code, tt)
	}
	require.Regexp(t, "evil.example.*--http-hosts", log.String())
}
