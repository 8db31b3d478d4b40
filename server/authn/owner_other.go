//go:build !unix

package authn

import "os"

// copyOwner does nothing. On Windows, the new file inherits its directory's permissions.
func copyOwner(*os.File, os.FileInfo) error { return nil }
