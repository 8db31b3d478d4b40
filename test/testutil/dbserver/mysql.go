package dbserver

import (
	"database/sql"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/need"
)

// MySQL is a MySQL server that assigns global transaction ids. Its superuser is root.
type MySQL struct{ *Server }

// StartMySQL starts a server with a new data directory. QUEUEBOX_TEST_MYSQL_BIN names the directory
// that contains mysqld.
func StartMySQL(t testing.TB) *MySQL {
	t.Helper()
	m := &MySQL{}
	m.Server = newServer(t, m, Options{BinDir: os.Getenv("QUEUEBOX_TEST_MYSQL_BIN")})
	if m.BinDir == "" {
		need.Missing(t, "mysqld", "set QUEUEBOX_TEST_MYSQL_BIN")
	}
	m.Run("mysqld", "--no-defaults", "--initialize-insecure", "--datadir="+m.DataDir, "--tmpdir="+m.Dir, "--innodb-use-native-aio=OFF")
	m.Start()
	return m
}

func (m *MySQL) command() *exec.Cmd {
	port := strconv.Itoa(m.Port)
	return m.Command("mysqld", "--no-defaults", "--datadir="+m.DataDir, "--tmpdir="+m.Dir,
		"--socket="+filepath.Join(m.Dir, "socket"), "--bind-address=127.0.0.1", "--port="+port, "--mysqlx=OFF",
		"--innodb-use-native-aio=OFF", "--server-id="+port, "--gtid-mode=ON", "--enforce-gtid-consistency=ON",
		"--plugin-load=semisync_source.so;semisync_replica.so")
}

func (*MySQL) signals() (clean, immediate syscall.Signal) { return syscall.SIGTERM, syscall.SIGKILL }

func (m *MySQL) open() *sql.DB {
	db, err := sql.Open("mysql", "root@tcp("+m.Addr()+")/mysql")
	require.NoError(m.t, err)
	return db
}

// StartStandby starts a read-only server that replicates from m semisynchronously.
func (m *MySQL) StartStandby() *MySQL {
	m.t.Helper()
	s := StartMySQL(m.t)
	m.Exec("SET GLOBAL rpl_semi_sync_source_timeout = 86400000, GLOBAL rpl_semi_sync_source_enabled = ON")
	s.Exec("SET GLOBAL read_only = ON, GLOBAL rpl_semi_sync_replica_enabled = ON")
	s.Exec(fmt.Sprintf(`CHANGE REPLICATION SOURCE TO source_host = '127.0.0.1', source_port = %d,
		source_user = 'root', source_auto_position = 1, source_connect_retry = 1`, m.Port))
	s.Exec("START REPLICA")
	return s
}
