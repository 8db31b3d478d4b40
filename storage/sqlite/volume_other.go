//go:build !linux && !darwin && !freebsd && !windows

package sqlite

import "errors"

func volumeSpace(string) (free, total int64, err error) { return 0, 0, errors.ErrUnsupported }
