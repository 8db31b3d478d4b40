package dbserver

import (
	"cmp"
	"database/sql"
	"fmt"
	"net/url"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// PgBouncer is a connection pooler for PostgreSQL. Its default pool_mode is transaction. Its Exec
// method sends a command to the administration console.
type PgBouncer struct {
	*Server
	upstream *url.URL
}

// StartPgBouncer starts a pooler in front of the PostgreSQL server at the URL upstream. Clients
// must connect as the user in that URL.
func StartPgBouncer(t testing.TB, upstream string, o Options) *PgBouncer {
	t.Helper()
	u, err := url.Parse(upstream)
	require.NoError(t, err)
	b := &PgBouncer{upstream: u}
	b.Server = newServer(t, b, o)
	if b.BinDir == "" {
		b.BinDir = filepath.Dir(need.Program(t, "pgbouncer"))
	}
	b.Start()
	return b
}

func (b *PgBouncer) command() *exec.Cmd {
	user := b.upstream.User.Username()
	password, _ := b.upstream.User.Password()
	b.writeFile(filepath.Join(b.Dir, "users"), fmt.Sprintf("%q %q\n", user, password))
	var conf strings.Builder
	fmt.Fprintf(&conf, "[databases]\n* = host=%s port=%s\n[pgbouncer]\n", b.upstream.Hostname(), cmp.Or(b.upstream.Port(), "5432"))
	for name, value := range merge(map[string]string{
		"listen_addr": "127.0.0.1", "listen_port": strconv.Itoa(b.Port), "unix_socket_dir": "",
		"auth_type": "trust", "auth_file": "users", "admin_users": user,
		"pool_mode": "transaction", "max_client_conn": "500", "server_login_retry": "0.2",
	}, b.Settings) {
		fmt.Fprintf(&conf, "%s = %s\n", name, value)
	}
	b.writeFile(filepath.Join(b.Dir, "pgbouncer.ini"), conf.String())
	return b.Command("pgbouncer", "pgbouncer.ini")
}

// signals returns SIGKILL for both kinds of shutdown. After SIGTERM, recent PgBouncer versions
// would wait for their clients to disconnect.
func (*PgBouncer) signals() (clean, immediate syscall.Signal) {
	return syscall.SIGKILL, syscall.SIGKILL
}

func (b *PgBouncer) open() *sql.DB {
	db, err := sql.Open("pgx", fmt.Sprintf("postgres://%s@%s/pgbouncer?sslmode=disable", b.upstream.User, b.Addr()))
	require.NoError(b.t, err)
	return db
}

// URL returns the upstream URL with the pooler's address as its host.
func (b *PgBouncer) URL() string {
	u := *b.upstream
	u.Host = b.Addr()
	return u.String()
}
