package core

import (
	"log/slog"
	"sync"
)

// Reloader provides the settings, of type T, for each new connection. It parses the URL every
// time, because the files that a URL names, such as a client certificate, can change on their own.
type Reloader[T any] struct {
	url   func() string
	parse func(url string) (T, error)
	log   *slog.Logger

	mu      sync.Mutex
	last    T
	failing bool
}

// NewReloader returns a Reloader for url, of which first is the parsed form. current, if not nil,
// returns later versions of url. The errors of parse must not contain credentials.
func NewReloader[T any](first T, url string, current func() string, parse func(url string) (T, error), log *slog.Logger) *Reloader[T] {
	if current == nil {
		current = func() string { return url }
	}
	return &Reloader[T]{url: current, parse: parse, log: log, last: first}
}

// Get returns the current settings or, if they are unusable, the last usable ones.
func (r *Reloader[T]) Get() T {
	settings, err := r.parse(r.url())

	r.mu.Lock()
	defer r.mu.Unlock()
	if err == nil {
		r.last = settings
	} else if !r.failing {
		r.log.Error("cannot reload the database credentials; keeping the previous ones", "error", err)
	}
	r.failing = err != nil
	return r.last
}
