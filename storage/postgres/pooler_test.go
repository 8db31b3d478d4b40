package postgres_test

import (
	"context"
	"fmt"
	"net"
	"net/url"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"sync"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
	"github.com/queuebox/queuebox/storage/storagetest"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// The store works with pooler=transaction, in which it uses no session settings or prepared
// statements (W6).
func TestW6TransactionModeWithoutPooler(t *testing.T) {
	d := newDatabase(t, false)
	smokeTest(t, open(t, postgres.Config{URL: d.url + "&pooler=transaction"}), "sessionless")
}

// pgbouncer starts a transaction-mode pooler with three server connections and returns its URL.
func pgbouncer(t *testing.T, d *database) string {
	t.Helper()
	binary := need.Program(t, "pgbouncer")
	u, err := url.Parse(d.url)
	require.NoError(t, err)
	dir := t.TempDir()
	if os.Getuid() == 0 {
		// PgBouncer cannot run as root, so its unprivileged user needs access to the directory.
		for at := dir; at != os.TempDir() && len(at) > 1; at = filepath.Dir(at) {
			_ = os.Chmod(at, 0o755)
		}
	}
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	port := l.Addr().(*net.TCPAddr).Port
	require.NoError(t, l.Close())
	config := filepath.Join(dir, "pgbouncer.ini")
	require.NoError(t, os.WriteFile(config, fmt.Appendf(nil, `[databases]
* = host=%s port=%s user=%s
[pgbouncer]
listen_addr = 127.0.0.1
listen_port = %d
unix_socket_dir =
auth_type = any
pool_mode = transaction
default_pool_size = 3
max_client_conn = 200
ignore_startup_parameters = extra_float_digits
`, u.Hostname(), u.Port(), u.User.Username(), port), 0o644))
	args := []string{config}
	if os.Getuid() == 0 {
		args = []string{"-u", "nobody", config}
	}
	command := exec.CommandContext(t.Context(), binary, args...)
	command.Cancel = func() error { return command.Process.Signal(syscall.SIGTERM) }
	require.NoError(t, command.Start())
	t.Cleanup(func() {
		_ = command.Process.Kill()
		_ = command.Wait()
	})
	address := net.JoinHostPort("127.0.0.1", strconv.Itoa(port))
	require.Eventually(t, func() bool {
		c, err := net.Dial("tcp", address)
		if err == nil {
			_ = c.Close()
		}
		return err == nil
	}, 20*time.Second, 20*time.Millisecond, "pgbouncer does not listen")
	u.Host = address
	q := u.Query()
	q.Set("pooler", "transaction")
	u.RawQuery = q.Encode()
	return u.String()
}

// The store works behind a real pooler with more clients than server connections (W6).
func TestW6PgBouncer(t *testing.T) {
	d := newDatabase(t, false)
	s := open(t, postgres.Config{URL: pgbouncer(t, d), MaxConns: 20})
	const runs = 8
	var removed atomic.Int64
	t.Run("at once", func(t *testing.T) {
		for i := range runs {
			name := fmt.Sprintf("pooled %d", i)
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				removed.Add(int64(runSmokeTest(t, s, name)))
			})
		}
	})
	// Concurrent sweeps may have skipped locked ordering keys, so sweep once more.
	for after := int64(0); ; {
		swept, err := s.SweepKeys(t.Context(), storage.SweepKeysParams{After: after, Limit: 100})
		require.NoError(t, err)
		removed.Add(int64(swept.Removed))
		if after = swept.Next; after == 0 {
			break
		}
	}
	require.EqualValues(t, runs, removed.Load(), "each run's key must be removed exactly once")
	// Canceling running statements must not break the pooler.
	q := queue(t, s, "leaving")
	enqueue(t, s, q.ID, 50)
	var wg sync.WaitGroup
	for i := range 60 {
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Duration(i)*200*time.Microsecond)
			defer cancel()
			_, _ = s.Claim(ctx, storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 1, Lease: time.Hour}}})
		})
	}
	wg.Wait()
	require.NoError(t, s.Ready(t.Context()))
	smokeTest(t, s, "after cancellation")
	// Migrate also works through the pooler.
	_, _, err := postgres.Migrate(t.Context(), postgres.Config{URL: pgbouncer(t, d)})
	require.NoError(t, err)
}

// TestConformancePgBouncer runs the conformance suite behind the pooler. It doubles the test time,
// so it requires QUEUEBOX_TEST_POOLER_SUITE.
func TestConformancePgBouncer(t *testing.T) {
	if os.Getenv("QUEUEBOX_TEST_POOLER_SUITE") == "" {
		t.Skip("optional: set QUEUEBOX_TEST_POOLER_SUITE to repeat the suite behind PgBouncer")
	}
	storagetest.Run(t, storagetest.Backend{
		New: func(t *testing.T, clock bool) *storagetest.Instance {
			t.Helper()
			d := newDatabase(t, clock)
			d.config.URL, d.config.ListenURL, d.config.Migrate = pgbouncer(t, d), d.url, false
			d.store = open(t, d.config)
			return d.instance(clock)
		},
	})
}
