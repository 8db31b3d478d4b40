package main

import (
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"strings"
	"sync"
	"time"
)

// failures maps an event type to the number of times that the downstream service fails each webhook
// of that type before accepting it.
var failures = map[string]int{
	"release":           2,
	"workflow_run":      1,
	"deployment_status": 1,
	"commit_comment":    always,
}

const (
	always = 1 << 30
	// workTime is how long the downstream service takes per request. Without this delay, one worker
	// could finish all the messages before another worker had claimed any.
	workTime = 60 * time.Millisecond
)

// downstream simulates the HTTP service that the workers call. It fails deterministically, and can
// block a request so that the demo can pause a worker mid-task.
type downstream struct {
	url    string
	server *http.Server

	mu       sync.Mutex
	calls    map[string]int // requests per deliveryKey
	accepted map[string]int // successful requests per deliveryKey

	arrived chan string   // receives the name of each worker whose request is blocked
	release chan struct{} // closed to unblock the requests that are waiting in d.hold
}

func startDownstream(ctx context.Context) (*downstream, error) {
	listener, err := (&net.ListenConfig{}).Listen(ctx, "tcp", "127.0.0.1:0")
	if err != nil {
		return nil, fmt.Errorf("downstream: %w", err)
	}
	d := &downstream{
		url:      "http://" + listener.Addr().String(),
		calls:    map[string]int{},
		accepted: map[string]int{},
		arrived:  make(chan string, 16),
		release:  make(chan struct{}),
	}
	mux := http.NewServeMux()
	mux.HandleFunc("POST /{queue}", d.handle)
	mux.HandleFunc("POST /{queue}/held/{name}", d.hold)
	d.server = &http.Server{Handler: mux, ReadHeaderTimeout: 10 * time.Second}
	go func() { _ = d.server.Serve(listener) }()
	return d, nil
}

func (d *downstream) close() { _ = d.server.Close() }

// handle responds to a webhook request. It fails each webhook as many times as the failures map
// specifies for its event type, and then accepts it.
func (d *downstream) handle(w http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		http.Error(w, "cannot read the request body", http.StatusBadRequest)
		return
	}
	select {
	case <-time.After(workTime):
	case <-r.Context().Done():
		return
	}
	d.mu.Lock()
	d.calls[deliveryKey(r)]++
	ok := d.calls[deliveryKey(r)] > failures[r.Header.Get("X-Github-Event")]
	if ok {
		d.accepted[deliveryKey(r)]++
	}
	d.mu.Unlock()
	if !ok {
		http.Error(w, "temporarily unavailable", http.StatusServiceUnavailable)
		return
	}
	w.WriteHeader(http.StatusNoContent)
}

// deliveryKey identifies a webhook by its queue name and X-GitHub-Delivery header. A real service
// would use this value to detect duplicates.
func deliveryKey(r *http.Request) string {
	return r.PathValue("queue") + " " + r.Header.Get("X-Github-Delivery")
}

// hold counts the webhook as accepted immediately, but delays the response until d.release is
// closed.
func (d *downstream) hold(w http.ResponseWriter, r *http.Request) {
	if _, err := io.Copy(io.Discard, r.Body); err != nil {
		http.Error(w, "cannot read the request body", http.StatusBadRequest)
		return
	}
	d.mu.Lock()
	d.accepted[deliveryKey(r)]++
	d.mu.Unlock()
	d.arrived <- r.PathValue("name")
	select {
	case <-d.release:
		w.WriteHeader(http.StatusNoContent)
	case <-r.Context().Done():
	}
}

// awaitHeld waits until a request from the named worker is blocked in d.hold.
func (d *downstream) awaitHeld(ctx context.Context, name string) error {
	select {
	case got := <-d.arrived:
		if got != name {
			return fmt.Errorf("the downstream service was called by %s, expected %s", got, name)
		}
		return nil
	case <-ctx.Done():
		return fmt.Errorf("%s never called the downstream service: %w", name, ctx.Err())
	}
}

// duplicates counts the given queue's webhooks that were accepted more than once.
func (d *downstream) duplicates(queue string) int {
	d.mu.Lock()
	defer d.mu.Unlock()
	n := 0
	for key, times := range d.accepted {
		if times > 1 && strings.HasPrefix(key, queue+" ") {
			n++
		}
	}
	return n
}
