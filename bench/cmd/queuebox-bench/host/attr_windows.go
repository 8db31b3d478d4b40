package host

import "syscall"

// procAttr returns attributes that put a child process in its own process group. It ignores the
// account, because on Windows the benchmark runs every child as the current user.
func procAttr(*account) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: syscall.CREATE_NEW_PROCESS_GROUP}
}
