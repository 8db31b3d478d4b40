//go:build !unix

package sdk

import "syscall"

// newProcessGroup lets the package compile. The scenarios need Unix signals.
func newProcessGroup() *syscall.SysProcAttr { return nil }
