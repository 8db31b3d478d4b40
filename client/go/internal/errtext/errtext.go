// Package errtext prepares error texts for storage.
package errtext

import (
	"cmp"
	"fmt"
	"path"
	"runtime"
	"strings"
)

// MaxBytes is how much of an error text the server stores.
const MaxBytes = 2000

// Clean removes NUL bytes from s, replaces invalid UTF-8 with U+FFFD and truncates the result to at
// most limit bytes.
func Clean(s string, limit int) string {
	s = strings.ToValidUTF8(strings.ReplaceAll(s, "\x00", ""), "\uFFFD")
	if len(s) > limit {
		s = strings.ToValidUTF8(s[:limit], "") // drop a split character
	}
	return s
}

// OfFailure returns the text to store for a failed attempt. It is never empty, because a worker
// takes a message without a last error for one that crashed its process (K19).
func OfFailure(s string) string {
	return cmp.Or(Clean(s, MaxBytes), "failed without an error text")
}

// Describe returns "Type: message" for err, and a "caused by" line for each error that it wraps.
// It omits the types of errors.New, fmt.Errorf and the SDK's own wrappers, which say nothing.
func Describe(err error) string {
	var lines []string
	// The limit ends a cycle of causes.
	for pending, n := []error{err}, 0; len(pending) > 0 && n < 16; pending, n = pending[1:], n+1 {
		if pending[0] == nil {
			continue
		}
		line := Clean(pending[0].Error(), MaxBytes)
		kind := fmt.Sprintf("%T", pending[0])
		if pkg, _, _ := strings.Cut(kind, "."); pkg != "*errors" && pkg != "*fmt" && pkg != "*queuebox" && pkg != "*decision" {
			line = kind + ": " + line
		}
		if len(lines) == 0 || line != lines[len(lines)-1] {
			lines = append(lines, line)
		}
		switch e := pending[0].(type) { //nolint:errorlint // this loop unwraps the error
		case interface{ Unwrap() error }:
			pending = append(pending, e.Unwrap())
		case interface{ Unwrap() []error }:
			pending = append(pending, e.Unwrap()...)
		}
	}
	return Clean(strings.Join(lines, "\ncaused by: "), MaxBytes)
}

// PanicFrames returns a line for each of the five innermost frames of a panic. The deferred function
// that recovers must call it directly.
func PanicFrames() string {
	var text strings.Builder
	callers := make([]uintptr, 16)
	frames := runtime.CallersFrames(callers[:runtime.Callers(3, callers)])
	for n, more := 0, true; n < 5 && more; {
		var f runtime.Frame
		if f, more = frames.Next(); !strings.HasPrefix(f.Function, "runtime.") {
			fmt.Fprintf(&text, "\n  at %s (%s:%d)", f.Function, path.Base(f.File), f.Line)
			n++
		}
	}
	return text.String()
}
