package authn

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"time"
)

// staleLockAge is the age at which a lock file is assumed to belong to a process that crashed.
const staleLockAge = time.Minute

// replaceFile atomically replaces a file with the result of change. It keeps the file's owner and
// mode, and follows symbolic links. A missing file is treated as empty and created with mode 0600.
//
// The new contents are written to PATH.lock, which is then renamed to PATH. A process waits while
// PATH.lock exists, so concurrent updates are serialized. If PATH.lock is older than staleLockAge,
// replaceFile returns an error instead of waiting.
func replaceFile(path string, change func([]byte) ([]byte, error)) error {
	if target, err := filepath.EvalSymlinks(path); err == nil {
		path = target
	}
	lock, err := createLock(path + ".lock")
	if err != nil {
		return err
	}
	if err = errors.Join(writeChanged(lock, path, change), lock.Close()); err == nil {
		err = os.Rename(lock.Name(), path)
	}
	if err != nil {
		_ = os.Remove(lock.Name())
		return err
	}
	// Make the rename durable. Ignore errors, because some systems cannot sync a directory.
	if dir, err := os.Open(filepath.Dir(path)); err == nil {
		_ = dir.Sync()
		_ = dir.Close()
	}
	return nil
}

func createLock(path string) (*os.File, error) {
	for {
		lock, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
		if !errors.Is(err, fs.ErrExist) {
			return lock, err
		}
		if info, err := os.Lstat(path); err == nil && time.Since(info.ModTime()).Abs() > staleLockAge {
			return nil, fmt.Errorf("the file is locked; if no other token command is running, delete %s", path)
		}
		time.Sleep(10 * time.Millisecond)
	}
}

func writeChanged(out *os.File, path string, change func([]byte) ([]byte, error)) error {
	data, err := os.ReadFile(path)
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if data, err = change(data); err != nil {
		return err
	}
	if info, err := os.Stat(path); err == nil {
		if err := errors.Join(copyOwner(out, info), out.Chmod(info.Mode().Perm())); err != nil {
			return fmt.Errorf("cannot keep the file's owner and mode: %w; run the command as the owner or as root", err)
		}
	}
	if _, err := out.Write(data); err != nil {
		return err
	}
	return out.Sync()
}
