//go:build linux || darwin || freebsd

package sqlite

import "syscall"

// volumeSpace returns the available and total bytes of the file system that contains dir.
func volumeSpace(dir string) (free, total int64, err error) {
	var s syscall.Statfs_t
	err = syscall.Statfs(dir, &s)
	block := uint64(s.Bsize)
	return int64(s.Bavail) * int64(block), int64(s.Blocks * block), err
}
