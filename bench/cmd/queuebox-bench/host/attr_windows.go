package host

import "syscall"

// procAttr puts a child process in its own process group. Windows never needs to switch users.
func procAttr(*account) *syscall.SysProcAttr {
	return &syscall.SysProcAttr{CreationFlags: syscall.CREATE_NEW_PROCESS_GROUP}
}
