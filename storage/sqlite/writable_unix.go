//go:build unix

package sqlite

import "syscall"

// writeAccess returns an error if the file's permissions or its file system forbid writes. It must
// not open the file, because closing any descriptor for the file would release the POSIX locks that
// SQLite holds on it in this process.
func writeAccess(path string) error {
	const write = 2 // W_OK in access(2)
	return syscall.Access(path, write)
}
