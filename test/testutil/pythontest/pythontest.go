// Package pythontest locates a Python interpreter for tests.
package pythontest

import (
	"os/exec"
	"testing"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// Find returns an interpreter that has grpcio and protobuf, or calls [need.Missing].
func Find(tb testing.TB) string {
	tb.Helper()
	for _, candidate := range []string{"python3", "/usr/bin/python3"} {
		if exec.CommandContext(tb.Context(), candidate, "-c", "import grpc, google.protobuf").Run() == nil {
			return candidate
		}
	}
	need.Missing(tb, "python", "install python3 with grpcio (Debian: python3-grpcio)")
	return ""
}
