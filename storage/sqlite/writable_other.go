//go:build !unix

package sqlite

import "os"

// writeAccess returns an error if the file has the read-only attribute.
func writeAccess(path string) error {
	file, err := os.Stat(path)
	if err == nil && file.Mode().Perm()&0o200 == 0 {
		return os.ErrPermission
	}
	return err
}
