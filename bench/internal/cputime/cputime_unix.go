//go:build unix

package cputime

import (
	"syscall"
	"time"
)

// Self returns the user and system CPU time that this process has used.
func Self() time.Duration {
	var u syscall.Rusage
	_ = syscall.Getrusage(syscall.RUSAGE_SELF, &u) // fails only on invalid arguments
	return time.Duration(u.Utime.Nano() + u.Stime.Nano())
}
