//go:build !unix

package main

import (
	"errors"
	"os"
	"syscall"
)

func pause(*os.Process) error {
	return errors.New("the demo requires SIGSTOP, which this operating system does not support")
}

func resume(*os.Process) error { return nil }

func terminate(p *os.Process) error { return p.Kill() }

func newProcessGroup() *syscall.SysProcAttr { return nil }
