// Command relay sends signed GitHub-style webhooks, each twice, to a server configured by
// queuebox.yaml. The server stores them in a temporary SQLite file and routes them to an unreliable
// HTTP endpoint. The command fails unless the endpoint handles each event exactly once.
//
//	go run ./examples/relay
package main

import (
	"bytes"
	"context"
	"crypto/hmac"
	"crypto/rand"
	"crypto/sha256"
	_ "embed"
	"encoding/base64"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"os"
	"os/signal"
	"path/filepath"
	"strings"
	"sync"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"golang.org/x/sync/errgroup"

	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/webhook"
	"github.com/queuebox/queuebox/storage/sqlite"
)

//go:embed queuebox.yaml
var configFile []byte

const events = 6

// eventAt describes the ith sample webhook. It returns the delivery ID, the event type and the URL
// path to which the server should forward the webhook.
func eventAt(i int) (id, kind, path string) {
	id = fmt.Sprintf("delivery-%d", i+1)
	if i%2 == 0 {
		return id, "push", "/builds"
	}
	return id, "issues", "/triage"
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt)
	err := run(ctx, os.Stdout)
	stop()
	if err != nil {
		fmt.Fprintln(os.Stderr, "demo:", err)
		os.Exit(1)
	}
}

func run(ctx context.Context, out io.Writer) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()

	githubSecret := rand.Text()
	signingSecret := base64.StdEncoding.EncodeToString([]byte(rand.Text()))
	verifier, err := standardwebhooks.NewWebhook(signingSecret)
	if err != nil {
		return err
	}

	e := &endpoint{out: out, verifier: verifier, handled: map[string]int{}, done: make(chan struct{})}
	peer := httptest.NewServer(e)
	defer peer.Close()

	env := map[string]string{"GITHUB_WEBHOOK_SECRET": githubSecret, "SIGNING_SECRET": signingSecret}
	stages, err := relay.Parse(bytes.ReplaceAll(configFile, []byte("http://127.0.0.1:8080"), []byte(peer.URL)), relay.ParseOptions{
		Protocols: []relay.Protocol{webhook.Protocol()}, Getenv: func(name string) string { return env[name] },
	})
	if err != nil {
		return err
	}
	e.printf("Sending %d webhooks, each twice, through examples/relay/queuebox.yaml.\n\n", events)
	err = withServer(ctx, stages, func(ctx context.Context, inbox string) error {
		for i := range events {
			id, kind, _ := eventAt(i)
			for _, want := range []int{http.StatusAccepted, http.StatusOK} {
				status, err := post(ctx, inbox+"/inbox/github", githubSecret, id, kind)
				if err != nil {
					return err
				} else if status != want {
					return fmt.Errorf("the source responded to %s with status %d; want %d", id, status, want)
				}
			}
			e.printf("source    %s  %-7s  stored (202); the second copy is a duplicate (200)\n", id, kind)
		}

		select {
		case <-e.done:
			return nil
		case <-ctx.Done():
			return fmt.Errorf("wait for the deliveries: %w", ctx.Err())
		}
	})
	if err != nil {
		return err
	}
	return e.check()
}

// withServer runs a server until f returns. It passes f the URL at which the server accepts
// webhooks.
func withServer(ctx context.Context, stages *relay.Config, f func(ctx context.Context, inbox string) error) (err error) {
	dir, err := os.MkdirTemp("", "queuebox-demo-")
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, os.RemoveAll(dir)) }()

	store, err := sqlite.Open(ctx, sqlite.Config{Path: filepath.Join(dir, "queuebox.db")})
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, store.Close()) }()

	config := server.DefaultConfig()
	config.Store = store
	config.Relay = stages
	config.Logger = slog.New(slog.NewTextHandler(os.Stderr, &slog.HandlerOptions{Level: slog.LevelError}))
	s, err := server.New(config) //nolint:contextcheck // each request has its own context
	if err != nil {
		return err
	}

	inbox, err := new(net.ListenConfig).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return err
	}

	ctx, stop := context.WithCancel(ctx)
	defer stop()
	group, ctx := errgroup.WithContext(ctx)
	group.Go(func() error { return s.ServeListeners(ctx, server.Listeners{Inbox: inbox}) })
	group.Go(func() error {
		defer stop()
		return f(ctx, "http://"+inbox.Addr().String())
	})
	return group.Wait()
}

// post sends a webhook as GitHub does, and returns the status code of the response.
func post(ctx context.Context, url, secret, id, kind string) (int, error) {
	const body = `{"repository": {"full_name": "example/shop"}}`
	req, err := http.NewRequestWithContext(ctx, http.MethodPost, url, strings.NewReader(body))
	if err != nil {
		return 0, err
	}
	mac := hmac.New(sha256.New, []byte(secret))
	mac.Write([]byte(body))
	req.Header.Set("Content-Type", "application/json")
	req.Header.Set("X-GitHub-Delivery", id)
	req.Header.Set("X-GitHub-Event", kind)
	req.Header.Set("X-Hub-Signature-256", fmt.Sprintf("sha256=%x", mac.Sum(nil)))
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err
	}
	return resp.StatusCode, resp.Body.Close()
}

// endpoint is the HTTP service to which the server forwards webhooks. It verifies signatures and
// fails the first attempt of each event.
//
// This endpoint does not deduplicate, so that the demo can detect duplicates. A real endpoint must
// deduplicate by X-Message-Id, because QueueBox sends a message again if a response is lost.
type endpoint struct {
	verifier *standardwebhooks.Webhook
	done     chan struct{} // closed when every event has been handled

	mu       sync.Mutex
	out      io.Writer
	handled  map[string]int // number of successful requests per delivery ID and URL path
	failures int
}

func (e *endpoint) printf(format string, args ...any) {
	e.mu.Lock()
	defer e.mu.Unlock()
	fmt.Fprintf(e.out, format, args...)
}

func (e *endpoint) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if body, err := io.ReadAll(r.Body); err != nil || e.verifier.Verify(body, r.Header) != nil {
		http.Error(w, "invalid signature", http.StatusUnauthorized)
		return
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	id := r.Header.Get("X-Idempotency-Key")
	attempt := r.Header.Get("X-Attempt")
	result := "handled"
	if attempt == "1" {
		e.failures++
		result = "failed (500)"
		w.WriteHeader(http.StatusInternalServerError)
	} else {
		key := id + r.URL.Path
		e.handled[key]++
		if e.handled[key] == 1 && len(e.handled) == events {
			close(e.done)
		}
	}
	fmt.Fprintf(e.out, "endpoint  %s  %-7s  attempt %s %s\n", id, r.URL.Path, attempt, result)
}

// check returns an error unless each event was handled once, at the right path.
func (e *endpoint) check() error {
	e.mu.Lock()
	defer e.mu.Unlock()
	for i := range events {
		if id, _, path := eventAt(i); e.handled[id+path] != 1 {
			return fmt.Errorf("%s was handled %d times at %s; want once", id, e.handled[id+path], path)
		}
	}
	fmt.Fprintf(e.out, "\n%d requests, %d events, %d failed attempts: each event was handled once.\n", 2*events, len(e.handled), e.failures)
	return nil
}
