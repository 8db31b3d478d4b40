package cputime

import (
	"syscall"
	"time"
)

// Self returns the user and kernel CPU time that this process has used.
func Self() time.Duration {
	var u syscall.Rusage
	self, _ := syscall.GetCurrentProcess()
	_ = syscall.GetProcessTimes(self, &u.CreationTime, &u.ExitTime, &u.KernelTime, &u.UserTime)
	duration := func(t syscall.Filetime) time.Duration {
		return time.Duration(int64(t.HighDateTime)<<32|int64(t.LowDateTime)) * 100 * time.Nanosecond
	}
	return duration(u.KernelTime) + duration(u.UserTime)
}
