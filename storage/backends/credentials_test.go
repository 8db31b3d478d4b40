package backends_test

import (
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/backends"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

func TestCredentials_PostgresConnectsWithTheCurrentPassword(t *testing.T) {
	t.Parallel()
	pg := dbserver.StartPostgres(t, dbserver.Options{})
	pg.Exec("CREATE ROLE app LOGIN")
	pg.Exec("CREATE DATABASE q OWNER app")
	raw := migrateAsApp(t, pg.URL("q"))
	rules := "host all app 127.0.0.1/32 scram-sha-256\nhost all all 127.0.0.1/32 trust\n"
	require.NoError(t, os.WriteFile(filepath.Join(pg.DataDir, "pg_hba.conf"), []byte(rules), 0o600))
	pg.Restart()
	setPassword := func(password string) { pg.Exec("ALTER ROLE app PASSWORD '" + password + "'") }

	for _, listenURL := range []bool{false, true} {
		s := rotatePassword(t, raw, listenURL, setPassword)
		var (
			listening atomic.Bool
			wg        sync.WaitGroup
		)
		t.Cleanup(wg.Wait)
		wg.Go(func() { assert.NoError(t, s.Listen(t.Context(), func(storage.Notice) {}, listening.Store)) })
		poll(t, "the listener connects", listening.Load)
	}
}

func TestCredentials_MariaDBConnectsWithTheCurrentPassword(t *testing.T) {
	t.Parallel()
	m := dbserver.StartMariaDB(t, dbserver.Options{})
	m.Exec("CREATE USER app@'127.0.0.1'")
	m.Exec("GRANT ALL ON q.* TO app@'127.0.0.1'")
	rotatePassword(t, migrateAsApp(t, m.URL("q")), false, func(password string) {
		m.Exec("ALTER USER app@'127.0.0.1' IDENTIFIED BY '" + password + "'")
	})
}

// rotatePassword opens a store as the user app, changes that user's password and closes the store's
// connections. It checks that the store fails until it is given the new password.
func rotatePassword(t *testing.T, raw string, listenURL bool, setPassword func(string)) storage.Store {
	t.Helper()
	network, through := proxy.ForURL(t, raw)
	u, err := url.Parse(through)
	require.NoError(t, err)
	var current atomic.Value
	publish := func(password string) {
		u.User = url.UserPassword("app", password)
		current.Store(u.String())
	}
	setPassword("first")
	publish("first")
	c := storage.Config{URL: u.String(), CurrentURL: func() string { return current.Load().(string) }}
	if listenURL {
		c.ListenURL = c.URL
		c.CurrentListenURL = c.CurrentURL
	}
	s, err := backends.Open(t.Context(), c)
	require.NoError(t, err)
	t.Cleanup(func() { _ = s.Close() })

	setPassword("second")
	network.Cut()
	require.Error(t, createQueue(t.Context(), s))
	publish("second")
	require.NoError(t, createQueue(t.Context(), s))

	current.Store("unusable")
	network.Cut()
	poll(t, "the last usable password works", func() bool { return createQueue(t.Context(), s) == nil })
	publish("second")
	return s
}

func TestCredentials_CheckReplacementAcceptsOnlyNewCredentials(t *testing.T) {
	for _, previous := range []string{
		"postgres://app:secret@db:5432/q?schema=a",
		"mysql://app:secret@db:5432/q?tls=false",
		"sqlserver://app:secret@db:5432?database=q",
		"mongodb://app:secret@db:5432,other:5432/q?authSource=admin",
	} {
		next := strings.Replace(previous, "app:secret", "new:p%40ss", 1)
		require.NoError(t, backends.CheckReplacement(previous, next))
		for end := range len(next) {
			require.ErrorIs(t, backends.CheckReplacement(previous, next[:end]), backends.ErrURL, next[:end])
		}
		for _, change := range [][2]string{{"@db", "@db2"}, {"5432", "5433"}, {"q", "r"}, {"%40", "%zz"}, {"%40", "/"}} {
			at := strings.LastIndex(next, change[0])
			changed := next[:at] + change[1] + next[at+len(change[0]):]
			require.ErrorIs(t, backends.CheckReplacement(previous, changed), backends.ErrURL, changed)
		}
	}
	require.NoError(t, backends.CheckReplacement("postgres://db/q?user=a&password=b", "postgres://db/q?user=c&password=d"))
	require.Error(t, backends.CheckReplacement("postgres://db/q?password=b&host=a", "postgres://db/q?password=b&host=b"))
	require.Error(t, backends.CheckReplacement("sqlite://a@q.db", "sqlite://b@q.db"))
}
