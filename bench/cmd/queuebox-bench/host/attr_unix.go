//go:build unix

package host

import "syscall"

// procAttr returns attributes that put a child process in its own process group. If owner is not
// nil, the child runs as that user.
func procAttr(owner *account) *syscall.SysProcAttr {
	attr := &syscall.SysProcAttr{Setpgid: true}
	if owner != nil {
		attr.Credential = &syscall.Credential{Uid: owner.uid, Gid: owner.gid}
	}
	return attr
}
