//go:build !linux

package dbserver

import (
	"os"
	"syscall"
)

// These functions let the package compile on other systems, where newServer skips the test.

func processAttributes(syscall.Signal) *syscall.SysProcAttr { return nil }

func chown(string) error { return nil }

func tempRoot() string { return os.TempDir() }

func killTree(p *os.Process) { _ = p.Kill() }

func removeSharedMemory(int, string) {}
