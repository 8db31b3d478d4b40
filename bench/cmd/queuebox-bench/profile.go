package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"os"
	"time"
)

// startProfile begins to profile i for a window of the given length. The returned function ends the
// profile. It writes the server's CPU profile, if i has a server, to prefix.server.pprof and the
// most expensive statements to prefix.statements.txt.
func (s *session) startProfile(ctx context.Context, i *instance, prefix string, length time.Duration) (finish func() error, err error) {
	if err := s.postgres.Exec(ctx, "postgres", "SELECT pg_stat_statements_reset()"); err != nil {
		return nil, err
	}
	debug := i.debugAddress
	if len(i.replicas) > 0 {
		debug = i.replicas[0].debugAddress
	}
	fetched := make(chan error, 1)
	go func() {
		if debug == "" {
			fetched <- nil
			return
		}
		url := fmt.Sprintf("http://%s/debug/pprof/profile?seconds=%d", debug, max(1, int(length.Seconds())))
		fetched <- download(ctx, url, prefix+".server.pprof")
	}()
	return func() error {
		text, err := s.counters.Statements(ctx, i.database)
		return errors.Join(err, os.WriteFile(prefix+".statements.txt", []byte(text), 0o600), <-fetched)
	}, nil
}

func download(ctx context.Context, url, path string) error {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, url, nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	if err != nil {
		return fmt.Errorf("read %s: %w", url, err)
	}
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s: %s", url, resp.Status)
	}
	return os.WriteFile(path, body, 0o600)
}
