package dbserver

import (
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	_ "github.com/go-sql-driver/mysql" // registers the driver "mysql"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// MariaDB is a MariaDB server. Its superuser is root. Names in Options.Settings must use
// underscores, not hyphens.
type MariaDB struct{ *Server }

// StartMariaDB creates a data directory and starts a server on it.
func StartMariaDB(t testing.TB, o Options) *MariaDB {
	t.Helper()
	m := newMariaDB(t, o)
	m.Run("mariadb-install-db", "--no-defaults", "--datadir="+m.DataDir, "--tmpdir="+m.Dir, "--innodb-log-file-size=16M",
		"--auth-root-authentication-method=normal", "--skip-test-db", "--skip-name-resolve")
	m.Start()
	return m
}

func newMariaDB(t testing.TB, o Options) *MariaDB {
	t.Helper()
	m := &MariaDB{}
	m.Server = newServer(t, m, o)
	if m.BinDir == "" {
		program := os.Getenv("QUEUEBOX_TEST_MARIADBD")
		if program == "" {
			program = need.Program(t, "mariadbd")
			need.Program(t, "mariadb-install-db") // Debian installs it in another directory
		}
		m.BinDir = filepath.Dir(program)
	}
	return m
}

func (m *MariaDB) command() *exec.Cmd {
	args := []string{"--no-defaults"}
	for name, value := range merge(map[string]string{
		"datadir": m.DataDir, "tmpdir": m.Dir, "socket": filepath.Join(m.Dir, "socket"), "pid_file": filepath.Join(m.Dir, "pid"),
		"bind_address": "127.0.0.1", "port": strconv.Itoa(m.Port), "skip_name_resolve": "ON",
		"innodb_buffer_pool_size": "32M", "innodb_log_file_size": "16M", "innodb_use_native_aio": "OFF",
		"server_id": strconv.Itoa(m.Port), "sync_binlog": "1", "binlog_format": "ROW",
	}, m.Settings) {
		args = append(args, "--"+name+"="+value)
	}
	return m.Command("mariadbd", args...)
}

func (*MariaDB) signals() (clean, immediate syscall.Signal) { return syscall.SIGTERM, syscall.SIGKILL }

func (m *MariaDB) open() *sql.DB {
	db, err := sql.Open("mysql", m.DSN("mysql"))
	require.NoError(m.t, err)
	return db
}

// URL returns the superuser URL of a database in --storage format.
func (m *MariaDB) URL(database string) string {
	return "mysql://root@" + m.Addr() + "/" + database + "?tls=false"
}

// DSN returns the superuser data source name of a database for the driver "mysql".
func (m *MariaDB) DSN(database string) string { return "root@tcp(" + m.Addr() + ")/" + database }

// CreateDatabase creates an empty database and returns its URL.
func (m *MariaDB) CreateDatabase(name string) string {
	m.t.Helper()
	m.Exec("CREATE DATABASE " + name)
	return m.URL(name)
}

// Clone returns a stopped physical copy of m. The copy has its own port and no clock offset, and is
// removed when test t ends. If m is running, Clone stops it, copies the files and restarts it.
func (m *MariaDB) Clone(t testing.TB) *MariaDB {
	t.Helper()
	c := newMariaDB(t, m.Options)
	if m.cmd != nil {
		m.Stop()
		defer m.Start()
	}
	c.Run("cp", "-a", m.DataDir, c.DataDir)
	return c
}

// StartStandby starts a standby of m with read_only set. The root user can still write to the
// standby. StartStandby restarts m to copy the data and to enable the binary log. If r.Synchronous
// is set, the standby uses semisynchronous replication.
func (m *MariaDB) StartStandby(r Replication) *MariaDB {
	m.t.Helper()
	m.Settings["log_bin"], m.Settings["log_slave_updates"] = "binlog", "ON"
	s := m.Clone(m.t)
	s.Settings["read_only"], s.Settings["rpl_semi_sync_slave_enabled"] = "ON", "ON"
	s.Start()
	host, port := r.source(m.Server)
	s.Exec("SET GLOBAL gtid_slave_pos = @@gtid_binlog_pos")
	s.Exec(fmt.Sprintf(`CHANGE MASTER TO master_host = '%s', master_port = %s, master_user = 'root',
		master_use_gtid = slave_pos, master_connect_retry = 1`, host, port))
	if r.Synchronous {
		m.Exec(`SET GLOBAL rpl_semi_sync_master_wait_point = AFTER_SYNC, GLOBAL rpl_semi_sync_master_timeout = 86400000,
			GLOBAL rpl_semi_sync_master_enabled = ON`)
	}
	s.Exec("START SLAVE")
	s.waitFor("replication", func() bool { return s.replicaStatus()["Slave_IO_Running"] == "Yes" })
	s.CatchUp(m)
	return s
}

// CatchUp waits until the standby m has applied everything that primary has committed.
func (m *MariaDB) CatchUp(primary *MariaDB) {
	m.t.Helper()
	m.waitForGTID(primary.Query("SELECT @@gtid_binlog_pos"))
}

func (m *MariaDB) waitForGTID(position string) {
	m.t.Helper()
	m.waitFor("GTID "+position, func() bool { return m.Query("SELECT master_gtid_wait('"+position+"', 0)") == "0" })
}

// Promote waits until the standby m has applied the transactions that it has received, and then
// makes m writable. Promote does not stop the old primary.
func (m *MariaDB) Promote() {
	m.t.Helper()
	m.Exec("STOP SLAVE IO_THREAD")
	m.waitForGTID(m.replicaStatus()["Gtid_IO_Pos"])
	m.Exec("STOP SLAVE")
	m.Exec("RESET SLAVE ALL")
	m.Exec("SET GLOBAL read_only = OFF")
	delete(m.Settings, "read_only")
}

// replicaStatus returns the result of SHOW SLAVE STATUS by column name.
func (m *MariaDB) replicaStatus() map[string]string {
	m.t.Helper()
	status := map[string]string{}
	for line := range strings.Lines(m.Run("mariadb", "--no-defaults", "--socket=socket", "--user=root", "--vertical", "--execute=SHOW SLAVE STATUS")) {
		name, value, _ := strings.Cut(line, ":")
		status[strings.TrimSpace(name)] = strings.TrimSpace(value)
	}
	return status
}
