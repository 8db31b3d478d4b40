package main

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
)

// explainStorage adds a remedy to a storage error. The remedy for a schema mismatch differs by
// command, so the caller supplies it as schemaHint.
func explainStorage(url, schemaHint string, err error) error {
	if errors.Is(err, backends.ErrURL) {
		return err // the error already says what to do
	}
	hint := ""
	switch {
	case storage.Advice(err) != "":
	case errors.Is(err, storage.ErrSchema):
		hint = schemaHint
	case errors.Is(err, storage.ErrUnsafeDurability):
		hint = "change that setting, or pass --allow-unsafe-durability if losing acknowledged messages is acceptable " +
			"or your provider's storage gives the same protection (see docs/guides/managed-databases.md)"
	case backends.File(url) != "":
		hint = fmt.Sprintf("check that the directory %s exists and is writable", filepath.Dir(absolute(backends.File(url))))
		// SQLAlchemy writes a relative path with three slashes.
		if rest, ok := strings.CutPrefix(url, "sqlite:///"); ok && !strings.HasPrefix(rest, "/") {
			hint += "; if the path is relative, write sqlite://" + rest
		}
	case errors.Is(err, storage.ErrUnavailable):
		hint = "check that the database is running and that --storage is correct"
	}
	if hint != "" {
		hint = "; " + hint
	}
	return fmt.Errorf("storage %s: %w%s", url, err, hint)
}

// checkStorage validates the values of --storage and --listen-url without connecting to the
// database. listenURL may be empty.
func checkStorage(url, listenURL string) error {
	if err := backends.Check(url); err != nil {
		return explainStorage(url, "", err)
	}
	if listenURL == "" {
		return nil
	}
	if err := backends.Check(listenURL); err != nil {
		return fmt.Errorf("listen-url: %w", err)
	}
	return nil
}

// describeStorage formats the storage URL for the banner. It labels a SQLite file that does not
// exist yet as "new", to help operators notice a mistyped path. Call it before opening the store,
// which creates the file.
func describeStorage(url string) string {
	file := backends.File(url)
	if file == "" {
		return url
	}
	state := ""
	if _, err := os.Stat(file); errors.Is(err, fs.ErrNotExist) {
		state = ", new"
	}
	return fmt.Sprintf("%s  (%s%s)", url, absolute(file), state)
}

// absolute returns the absolute form of path, or path itself on error.
func absolute(path string) string {
	if full, err := filepath.Abs(path); err == nil {
		return full
	}
	return path
}

// explainListen adds a remedy to a net.Listen error.
func explainListen(option, address string, err error) error {
	switch {
	case errors.Is(err, syscall.EADDRINUSE):
		return fmt.Errorf("%s %s: the port is in use, perhaps by another queuebox-server; stop that process or choose another --%s",
			option, address, option)
	case errors.Is(err, syscall.EACCES):
		return fmt.Errorf("%s %s: permission denied; choose a port above 1023 with --%s", option, address, option)
	}
	return fmt.Errorf("%s %s: %w", option, address, err)
}
