package main

import (
	"log/slog"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"
)

// maxHTTPConnections limits the open connections on each of the metrics and debug listeners.
const maxHTTPConnections = 256

// newHTTPServer returns a server whose clients can use only a bounded amount of memory. At the
// connection limit it closes the oldest connection. If it refused new connections instead, an
// attacker could hold every connection open and make liveness probes fail.
func newHTTPServer(handler http.Handler, logger *slog.Logger) *http.Server {
	var mu sync.Mutex
	var open []net.Conn
	return &http.Server{
		Handler:        handler,
		MaxHeaderBytes: 16 << 10,
		ReadTimeout:    5 * time.Second,
		WriteTimeout:   time.Minute,
		IdleTimeout:    2 * time.Minute,
		ErrorLog:       slog.NewLogLogger(logger.Handler(), slog.LevelWarn),
		ConnState: func(conn net.Conn, state http.ConnState) {
			mu.Lock()
			defer mu.Unlock()
			if state == http.StateClosed {
				open = slices.DeleteFunc(open, func(c net.Conn) bool { return c == conn })
			}
			if state == http.StateNew {
				open = append(open, conn)
			}
			if len(open) > maxHTTPConnections {
				_ = open[0].Close()
				open = open[1:]
			}
		},
	}
}
