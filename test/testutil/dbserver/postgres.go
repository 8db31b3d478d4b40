package dbserver

import (
	"database/sql"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	_ "github.com/jackc/pgx/v5/stdlib" // registers the driver "pgx"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// Postgres is a PostgreSQL server. Its superuser is postgres.
type Postgres struct{ *Server }

// StartPostgres creates a cluster and starts it. QUEUEBOX_PG_BIN sets the default for BinDir.
func StartPostgres(t testing.TB, o Options) *Postgres {
	t.Helper()
	p := newPostgres(t, o)
	// Small WAL segments make copies of the cluster cheap.
	p.Run("initdb", "-D", p.DataDir, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync", "--wal-segsize=1")
	p.Start()
	return p
}

func newPostgres(t testing.TB, o Options) *Postgres {
	t.Helper()
	p := &Postgres{}
	p.Server = newServer(t, p, o)
	if p.BinDir == "" {
		p.BinDir = postgresBinDir(t)
	}
	return p
}

func postgresBinDir(t testing.TB) string {
	t.Helper()
	if dir := os.Getenv("QUEUEBOX_PG_BIN"); dir != "" {
		return dir
	}
	for _, pattern := range []string{"/usr/lib/postgresql/*/bin/postgres", "/usr/pgsql-*/bin/postgres"} {
		if found, _ := filepath.Glob(pattern); len(found) > 0 {
			return filepath.Dir(found[len(found)-1])
		}
	}
	return filepath.Dir(need.Program(t, "postgres"))
}

func (p *Postgres) command() *exec.Cmd {
	p.writeConfig()
	return p.Command("postgres", "-D", p.DataDir)
}

// writeConfig writes the settings to a file. Passing them on the command line would prevent tests
// from overriding them with ALTER SYSTEM.
func (p *Postgres) writeConfig() {
	var conf strings.Builder
	for name, value := range merge(map[string]string{
		"listen_addresses": "127.0.0.1", "port": strconv.Itoa(p.Port), "unix_socket_directories": "",
		"shared_buffers": "32MB", "dynamic_shared_memory_type": "mmap", "timezone": "UTC",
		"max_wal_size": "1GB", "wal_keep_size": "256MB", "wal_retrieve_retry_interval": "100ms",
	}, p.Settings) {
		fmt.Fprintf(&conf, "%s = '%s'\n", name, strings.ReplaceAll(value, "'", "''"))
	}
	p.writeFile(filepath.Join(p.DataDir, "postgresql.conf"), conf.String())
}

func (*Postgres) signals() (clean, immediate syscall.Signal) { return syscall.SIGINT, syscall.SIGQUIT }

func (p *Postgres) open() *sql.DB {
	db, err := sql.Open("pgx", p.URL("postgres"))
	require.NoError(p.t, err)
	return db
}

// URL returns the superuser URL of a database.
func (p *Postgres) URL(database string) string {
	return "postgres://postgres@" + p.Addr() + "/" + database + "?sslmode=disable"
}

// CreateDatabase creates an empty database and returns its URL.
func (p *Postgres) CreateDatabase(name string) string {
	p.t.Helper()
	p.Exec("CREATE DATABASE " + name)
	return p.URL(name)
}

// Clone returns a stopped physical copy of p. The copy has its own port and no clock offset, and is
// removed when test t ends. If p is running, Clone uses pg_basebackup.
func (p *Postgres) Clone(t testing.TB) *Postgres {
	t.Helper()
	c := newPostgres(t, p.Options)
	delete(c.Settings, "synchronous_standby_names")
	if p.cmd == nil {
		c.Run("cp", "-a", p.DataDir, c.DataDir)
	} else {
		c.Run("pg_basebackup", "-d", p.URL("postgres"), "-D", c.DataDir, "--checkpoint=fast", "--wal-method=fetch", "--no-sync", "--no-manifest")
	}
	return c
}

// Replication configures a standby.
type Replication struct {
	// Synchronous makes each commit on the primary wait until the standby has received it.
	Synchronous bool
	// Via is the address of a proxy for the primary. A test can stall that proxy to create
	// replication lag. By default the standby connects directly.
	Via string
}

// source returns the host and port from which the standby replicates.
func (r Replication) source(primary *Server) (host, port string) {
	if r.Via == "" {
		r.Via = primary.Addr()
	}
	host, port, err := net.SplitHostPort(r.Via)
	require.NoError(primary.t, err)
	return host, port
}

// StartStandby starts a hot standby and waits until it is streaming from p.
func (p *Postgres) StartStandby(r Replication) *Postgres {
	p.t.Helper()
	s := p.Clone(p.t)
	name := "standby" + strconv.Itoa(s.Port)
	host, port := r.source(p.Server)
	s.Settings["primary_conninfo"] = fmt.Sprintf("host=%s port=%s user=postgres sslmode=disable application_name=%s", host, port, name)
	s.writeFile(filepath.Join(s.DataDir, "standby.signal"), "")
	s.Start()
	state := "async"
	if r.Synchronous {
		state = "sync"
		p.Settings["synchronous_standby_names"] = name
		p.writeConfig()
		p.Exec("SELECT pg_reload_conf()")
	}
	s.waitFor("streaming replication", func() bool {
		return p.Query(fmt.Sprintf(`SELECT count(*) FROM pg_stat_replication
			WHERE application_name = '%s' AND state = 'streaming' AND sync_state = '%s'`, name, state)) != "0"
	})
	if r.Synchronous {
		// Commits do not become synchronous until the checkpointer process reloads the
		// configuration. CHECKPOINT waits for that, because the checkpointer handles a pending
		// reload before it starts a checkpoint.
		p.Exec("CHECKPOINT")
	}
	return s
}

// CatchUp waits until the standby p has applied everything that primary has committed.
func (p *Postgres) CatchUp(primary *Postgres) {
	p.t.Helper()
	lsn := primary.Query("SELECT pg_current_wal_flush_lsn()::text")
	p.waitFor("WAL replay", func() bool { return p.Query("SELECT pg_last_wal_replay_lsn() >= '"+lsn+"'") == "true" })
}

// Promote makes the standby p writable. It does not stop the old primary.
func (p *Postgres) Promote() {
	p.t.Helper()
	p.Exec("SELECT pg_promote(wait => false)")
	p.waitFor("promotion", func() bool { return p.Query("SELECT pg_is_in_recovery()") == "false" })
}
