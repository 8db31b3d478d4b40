package postgres_test

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/url"
	"os"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// logText is a log buffer that is safe for concurrent use.
type logText struct {
	mu   sync.Mutex
	text strings.Builder
}

func (l *logText) Write(p []byte) (int, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.text.Write(p)
}

func (l *logText) count(part string) int {
	l.mu.Lock()
	defer l.mu.Unlock()
	return strings.Count(l.text.String(), part)
}

// Connection errors state their cause without exposing the driver's error text.
func TestErrors_ConnectErrorCauses(t *testing.T) {
	dial := func(err error) error { return &net.OpError{Op: "dial", Net: "tcp", Err: err} }
	for want, err := range map[string]error{
		"connection refused":        dial(os.NewSyscallError("connect", syscall.ECONNREFUSED)),
		"no such host":              dial(&net.DNSError{Err: "no such host", Name: "db-hunter2", IsNotFound: true}),
		"DNS lookup timed out":      &net.DNSError{Err: "i/o timeout", Name: "db-hunter2", IsTimeout: true},
		"DNS lookup failed":         &net.DNSError{Err: "server misbehaving", Name: "db-hunter2", IsTemporary: true},
		"timeout":                   dial(os.ErrDeadlineExceeded),
		"timeout: context deadline": dial(context.DeadlineExceeded),
		"no route to host":          dial(os.NewSyscallError("connect", syscall.EHOSTUNREACH)),
		"closed by the database":    io.ErrUnexpectedEOF,
		"failed":                    errors.New("hunter2"),
	} {
		err := fmt.Errorf("user=u password=hunter2: %w", errors.Join(errors.New("hunter2"), err))
		got := postgres.ConnectCause(err)
		require.ErrorContains(t, got, "connection failed")
		require.ErrorContains(t, got, want)
		require.NotContains(t, got.Error(), "hunter2")
	}
	_, err := postgres.Open(t.Context(), postgres.Config{URL: "postgres://u:hunter2@127.0.0.1:1/q"})
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.ErrorContains(t, err, "connection failed: connection refused")
	require.NotContains(t, err.Error(), "hunter2")
}

func TestErrors_MissingPrivilegeErrorCitesDocs(t *testing.T) {
	d := newDatabase(t, false)
	u := d.role(t, "")
	for _, migrate := range []bool{false, true} {
		_, err := postgres.Open(t.Context(), postgres.Config{URL: u, Migrate: migrate})
		require.ErrorContains(t, err, "SQLSTATE 42501")
		require.ErrorContains(t, err, "docs/reference/postgres.md")
		require.NotContains(t, err.Error(), "not-a-secret")
	}
}

func TestErrors_MissingSchemaDiffersFromWrongVersion(t *testing.T) {
	d := newDatabase(t, false)
	d.exec(t, "INSERT INTO queuebox.queuebox_version VALUES (100, 'newer')")
	_, err := postgres.Open(t.Context(), postgres.Config{URL: d.url})
	require.ErrorIs(t, err, storage.ErrSchema)
	require.NotErrorIs(t, err, storage.ErrNoSchema)
	d.exec(t, "DROP SCHEMA queuebox CASCADE")
	_, err = postgres.Open(t.Context(), postgres.Config{URL: d.url})
	require.ErrorIs(t, err, storage.ErrNoSchema)
	require.ErrorIs(t, err, storage.ErrSchema)
}

// A notification outage is logged when it starts and ends, with retries at debug level.
func TestErrors_NotificationOutageLogging(t *testing.T) {
	d := newDatabase(t, false)
	u, err := url.Parse(d.url)
	require.NoError(t, err)
	p := proxy.New(t, u.Host)
	proxyURL, err := p.URL(d.url)
	require.NoError(t, err)
	var log logText
	l := listen(t, open(t, postgres.Config{URL: proxyURL, Logger: slog.New(slog.NewTextHandler(&log, &slog.HandlerOptions{Level: slog.LevelDebug}))}))
	require.True(t, await(t, l.ups, "up"))
	require.Zero(t, log.count("notification connection"), "the initial connection must not be logged")
	p.Refuse(true)
	p.Cut()
	require.False(t, await(t, l.ups, "down"))
	require.Eventually(t, func() bool { return log.count("level=DEBUG msg=\"notification connection lost\"") >= 3 },
		20*time.Second, 10*time.Millisecond, "the listener must keep retrying")
	p.Refuse(false)
	require.True(t, await(t, l.ups, "up again"))
	require.Equal(t, 1, log.count("level=WARN"))
	require.Equal(t, 1, log.count(`level=INFO msg="notification connection restored"`))
}
