// Package cost measures the server's own CPU time, allocations and memory, using an in-memory
// store. A default gRPC echo server is the baseline. Both servers run as child processes of the
// test binary, and their workloads are interleaved so that machine noise affects them equally.
package cost

import (
	"os"
	"testing"

	"github.com/queuebox/queuebox/test/testutil/leaktest"
)

func TestMain(m *testing.M) {
	if role := os.Getenv(roleVariable); role != "" {
		os.Exit(child(role))
	}
	leaktest.Main(m)
}
