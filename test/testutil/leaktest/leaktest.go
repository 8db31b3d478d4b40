// Package leaktest fails a test binary that leaks goroutines.
package leaktest

import (
	"fmt"
	"os"
	"time"

	"go.uber.org/goleak"
)

// gracePeriod is how long goroutines may take to exit after the tests. The half second that goleak
// allows is too short for gRPC's stream workers on a busy machine.
const gracePeriod = 15 * time.Second

// Main runs the tests, checks for leaked goroutines and exits. Call it from TestMain.
func Main(m interface{ Run() int }) {
	code := m.Run()
	if code == 0 {
		if err := find(gracePeriod); err != nil {
			_, _ = fmt.Fprintf(os.Stderr, "goleak: goroutines still running %v after the tests: %v\n", gracePeriod, err)
			code = 1
		}
	}
	os.Exit(code)
}

// find retries the leak check until it passes or timeout elapses.
func find(timeout time.Duration) error {
	deadline := time.After(timeout)
	for {
		err := goleak.Find()
		if err == nil {
			return nil
		}
		select {
		case <-deadline:
			return err //nolint:wrapcheck // goleak's error lists the goroutines
		default:
		}
	}
}
