package authn

import (
	"context"
	"fmt"
	"log/slog"
	"os"
	"reflect"
	"strings"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/internal/retry"
)

// pollInterval is how often each file is read. A change takes effect within two intervals.
const pollInterval = 500 * time.Millisecond

// watchedFile is a file that is reloaded when its contents change. A certificate and its key count
// as one file. Changes are detected by comparing contents, which works even when Kubernetes updates
// a mounted Secret by replacing a symbolic link.
type watchedFile struct {
	label, description string
	paths              []string
	// apply parses the contents of the files in paths and puts the result into effect. If it
	// returns an error, it must change nothing.
	apply  func(contents [][]byte) error
	usable prometheus.Gauge
	// attempted is the latest snapshot that was passed to load.
	attempted snapshot
}

// snapshot is the result of reading a watchedFile.
type snapshot struct {
	contents [][]byte
	err      error
}

func (a *Authenticator) loadFiles() error {
	for _, f := range []*watchedFile{
		{label: "auth", description: "auth file", paths: []string{a.cfg.AuthFile}, apply: a.setPrincipals},
		{label: "certificate", description: "TLS certificate and key", paths: []string{a.cfg.CertFile, a.cfg.KeyFile}, apply: a.setCertificate},
		{label: "client_ca", description: "client CA file", paths: []string{a.cfg.ClientCAFile}, apply: a.setClientCAs},
	} {
		if f.paths[0] == "" {
			continue
		}
		if err := f.load(f.read()); err != nil {
			return err
		}
		a.files = append(a.files, f)
	}
	return nil
}

func (a *Authenticator) setPrincipals(contents [][]byte) error {
	f, index, err := parse(contents[0])
	if err != nil {
		return err
	}
	issuers, err := a.loadIssuers(f.Issuers)
	if err != nil {
		return err
	}
	a.update(func() {
		a.index = index
		a.issuers = issuers
	})
	a.tokenExpiry.Reset()
	for _, t := range f.tokens() {
		if !t.Expires.IsZero() {
			a.tokenExpiry.WithLabelValues(t.Principal, t.ID).Set(float64(t.Expires.Unix()))
		}
	}
	a.auditChanges(&a.authFacts, f.facts(index))
	select {
	case a.reloaded <- struct{}{}:
	default:
	}
	return nil
}

func (f *watchedFile) read() snapshot {
	var s snapshot
	for _, path := range f.paths {
		data, err := os.ReadFile(path)
		if err != nil {
			return snapshot{err: err}
		}
		s.contents = append(s.contents, data)
	}
	return s
}

func (f *watchedFile) load(s snapshot) error {
	f.attempted = s
	if s.err != nil {
		return fmt.Errorf("%s: %w", f.description, s.err)
	}
	if err := f.apply(s.contents); err != nil {
		return fmt.Errorf("%s %s: %w", f.description, strings.Join(f.paths, ", "), err)
	}
	return nil
}

// watch polls the file and loads each change until ctx ends.
func (f *watchedFile) watch(ctx context.Context, log *slog.Logger, report func(description string, failed bool)) {
	current, failed := f.attempted, false
	for retry.Sleep(ctx, pollInterval) == nil {
		previous := current
		current = f.read()
		// A partly written file might parse without error, so load the file only after two
		// consecutive reads return the same contents. Repeat a failed load, because the cause may be
		// another file that this one names.
		repeated := reflect.DeepEqual(current, f.attempted)
		if !reflect.DeepEqual(current, previous) || (repeated && !failed) {
			continue
		}
		err := f.load(current)
		failed = err != nil
		if report != nil {
			report(f.description, failed)
		}
		if failed {
			if !repeated {
				log.ErrorContext(ctx, "reload failed; keeping the previous credentials", "file", f.label, "error", err)
			}
			f.usable.Set(0)
			continue
		}
		log.InfoContext(ctx, "reloaded credentials", "file", f.label, "path", f.paths[0])
		f.usable.Set(1)
	}
}
