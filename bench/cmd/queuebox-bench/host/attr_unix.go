//go:build unix

package host

import "syscall"

// procAttr puts a child process in its own process group and runs it as owner, if not nil.
func procAttr(owner *account) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Setpgid: true}
	if owner != nil {
		attr.Credential = &syscall.Credential{Uid: owner.uid, Gid: owner.gid}
	}
	return attr
}
