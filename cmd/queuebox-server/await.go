package main

import (
	"context"
	"crypto/tls"
	"encoding/base64"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

const waitingForDatabase = "waiting for the database"

// listenerTLS maps listeners to their TLS configurations. A nil listener is ignored, and a nil
// configuration means plaintext.
type listenerTLS map[net.Listener]*tls.Config

// awaitStore opens the store, and tries again for as long as the database is temporarily
// unavailable. Meanwhile the listeners answer with the cause.
func awaitStore(ctx context.Context, listeners listenerTLS, c storage.Config) (store storage.Store, err error) {
	var cause atomic.Value
	stopAnswering := func() {}
	for n := range (retry.Policy{Delay: 100 * time.Millisecond, MaxDelay: 2 * time.Second, JitterPercent: 20}).Attempts(ctx) {
		if store, err = backends.Open(ctx, c); err == nil || ctx.Err() != nil || !backends.Temporary(c.URL, err) {
			break
		}
		if text := server.DescribeUnready(err); cause.Swap(text) != text {
			c.Logger.WarnContext(ctx, waitingForDatabase, slog.Any("error", explainStorage(c.URL, "", err)))
		}
		if n == 0 {
			stopAnswering = answerNotReady(listeners, &cause, c.Logger)
		}
	}
	stopAnswering()
	return store, err
}

// answerNotReady serves HTTP and gRPC until stop is called, which leaves the listeners open. Every
// request except /livez fails with the text in cause.
func answerNotReady(listeners listenerTLS, cause *atomic.Value, logger *slog.Logger) (stop func()) {
	web := newHTTPServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		text := cause.Load().(string)
		switch {
		case r.URL.Path == "/livez":
			_, _ = io.WriteString(w, "ok\n")
		case strings.HasPrefix(r.Header.Get("Content-Type"), "application/grpc"):
			w.Header().Set("Content-Type", "application/grpc")
			w.Header().Set("Grpc-Status", "14") // UNAVAILABLE
			w.Header().Set("Grpc-Message", url.PathEscape(text))
			w.Header().Set(server.HealthCauseTrailer, base64.RawStdEncoding.EncodeToString([]byte(text)))
		default:
			http.Error(w, text, http.StatusServiceUnavailable)
		}
	}), logger)
	web.Protocols = new(http.Protocols)
	web.Protocols.SetHTTP1(true)
	web.Protocols.SetHTTP2(true)
	web.Protocols.SetUnencryptedHTTP2(true)
	web.ErrorLog = slog.NewLogLogger(logger.Handler(), slog.LevelDebug) // any client can fail a TLS handshake

	var wg sync.WaitGroup
	for lis, config := range listeners {
		if tcp, ok := lis.(*net.TCPListener); ok {
			lis = borrowed{tcp}
			if config != nil {
				lis = tls.NewListener(lis, config)
			}
			wg.Go(func() {
				_ = web.Serve(lis)
				_ = tcp.SetDeadline(time.Time{})
			})
		}
	}

	return func() {
		_ = web.Close()
		wg.Wait()
	}
}

// borrowed is a listener whose Close only interrupts Accept.
type borrowed struct{ *net.TCPListener }

func (b borrowed) Close() error { return b.SetDeadline(time.Unix(1, 0)) }
