package main

import (
	"context"
	"log/slog"
	"os"
	"sync"
	"time"

	"github.com/queuebox/queuebox/internal/config"
	"github.com/queuebox/queuebox/internal/redact"
	"github.com/queuebox/queuebox/storage/backends"
)

// urlFileInterval is how often a urlFile is checked while the store opens no connection.
const urlFileInterval = 2 * time.Second

// urlFile is the file named by --storage-file or --listen-url-file, whose credentials may change
// while the server runs.
type urlFile struct {
	// name identifies the file in logs and faults.
	name string
	// path is empty if there is no file to read again.
	path    string
	secrets *redact.Secrets
	log     *slog.Logger

	mu      sync.Mutex
	url     string // the last usable contents
	failure string // why the present contents are unusable, or ""
}

// newURLFile returns the file from which the named option, whose value is url, was read.
func newURLFile(loader *config.Loader, option, url string, log *slog.Logger) *urlFile {
	f := &urlFile{name: option + " file", secrets: &loader.Secrets, log: log, url: url}
	path := loader.SecretFile(option)
	// A pipe, such as /dev/stdin, can be read only once.
	if info, err := os.Stat(path); err == nil && info.Mode().IsRegular() {
		f.path = path
	}
	return f
}

// source returns the value for storage.Config.CurrentURL.
func (f *urlFile) source() func() string {
	if f.path == "" {
		return nil
	}
	return func() string {
		url, _ := f.read()
		return url
	}
}

// read returns the URL in the file. If that is unusable, it returns the last usable URL and false.
func (f *urlFile) read() (url string, usable bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	url, err := config.ReadSecretFile(f.path)
	if err == nil && url != f.url {
		f.secrets.Relearn(f.name, f.url, url)
		err = backends.CheckReplacement(f.url, url)
	}
	if err != nil {
		if err.Error() != f.failure {
			f.log.Error("reload failed; keeping the previous credentials", slog.String("file", f.name), slog.Any("error", err))
		}
		f.failure = err.Error()
		return f.url, false
	}
	if url != f.url || f.failure != "" {
		f.log.Info("reloaded credentials", slog.String("file", f.name), slog.String("path", f.path))
	}
	f.url = url
	f.failure = ""
	return url, true
}

// watch reports the file's condition until ctx ends. The operator thus learns of a mistake before
// the open connections close.
func (f *urlFile) watch(ctx context.Context, report func(file string, failed bool)) {
	for f.path != "" {
		select {
		case <-ctx.Done():
			return
		case <-time.After(urlFileInterval):
		}
		_, usable := f.read()
		report(f.name, !usable)
	}
}
