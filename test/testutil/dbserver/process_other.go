//go:build !linux

package dbserver

import (
	"os"
	"syscall"
	"testing"
)

// These functions let the package compile on systems other than Linux. No server starts on those
// systems, because newServer skips or fails the test.

func processAttributes(syscall.Signal) *syscall.SysProcAttr { return nil }

func chown(string) error { return nil }

func tempRoot() string { return os.TempDir() }

func killTree(p *os.Process) { _ = p.Kill() }

// Suspend works only on Linux.
func Suspend(t testing.TB, _ int) (resume func()) {
	t.Helper()
	t.Skip("suspending a process works only on Linux")
	return nil
}

func removeSharedMemory(int, string) {}
