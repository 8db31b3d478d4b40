//go:build !unix

package authn

import "os"

// copyOwner does nothing on non-Unix systems. On Windows, a new file inherits the permissions of
// its directory.
func copyOwner(*os.File, os.FileInfo) error { return nil }
