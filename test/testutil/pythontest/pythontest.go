// Package pythontest finds the Python that tests of the Python worker run.
package pythontest

import (
	"os/exec"
	"testing"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// Find returns an interpreter with grpcio and protobuf, or ends the test by Missing.
func Find(tb testing.TB) string {
	tb.Helper()
	for _, candidate := range []string{"python3", "/usr/bin/python3"} {
		if exec.CommandContext(tb.Context(), candidate, "-c", "import grpc, google.protobuf").Run() == nil { //nolint:gosec // one of the two names above
			return candidate
		}
	}
	need.Missing(tb, "python", "install python3 with grpcio (Debian: python3-grpcio)")
	return ""
}
