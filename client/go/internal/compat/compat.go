// Package compat stands in for features that Go 1.24, the oldest supported version, lacks.
package compat

import (
	"errors"
	"sync"
)

// AsType returns the first error of type E in the tree of err.
func AsType[E error](err error) (E, bool) {
	var target E
	ok := errors.As(err, &target)
	return target, ok
}

// Go runs f in a goroutine that wg waits for.
func Go(wg *sync.WaitGroup, f func()) {
	wg.Add(1)
	go func() {
		defer wg.Done()
		f()
	}()
}

// New returns a pointer to a copy of v.
func New[T any](v T) *T { return &v }
