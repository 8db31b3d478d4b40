package host

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"slices"
	"strconv"
	"syscall"
	"time"

	"github.com/jackc/pgx/v5"
)

// ErrNoPostgres indicates that the PostgreSQL binaries were not found.
var ErrNoPostgres = errors.New("PostgreSQL not found: install it (Debian: postgresql) or set QUEUEBOX_PG_BIN to the directory that contains initdb")

// Settings returns the lines appended to postgresql.conf. They keep the default durability and
// checkpoint settings.
func Settings() []string {
	return []string{
		"fsync = on",
		"synchronous_commit = on",
		"full_page_writes = on",
		"shared_buffers = 1GB",
		"max_connections = 300",
		"shared_preload_libraries = 'pg_stat_statements'",
		"pg_stat_statements.track = top",
	}
}

// PostponedCheckpoints returns the settings that prevent checkpoints during short measurements. A
// checkpoint would slow down whichever queue was being measured at the time.
func PostponedCheckpoints() []string {
	return []string{"max_wal_size = '16GB'", "checkpoint_timeout = '1h'"}
}

// Postgres is a PostgreSQL server that the benchmark runs in a temporary directory.
type Postgres struct {
	// Version is the value of server_version.
	Version string

	dir     string
	address string
	process *Process
}

// BinDir returns the directory that contains initdb and postgres. It searches the same locations as
// scripts/with-postgres.
func BinDir() (string, error) {
	var dirs []string
	if dir := os.Getenv("QUEUEBOX_PG_BIN"); dir != "" {
		dirs = append(dirs, dir)
	}
	debian, _ := filepath.Glob("/usr/lib/postgresql/*/bin")
	slices.SortFunc(debian, func(a, b string) int {
		return debianVersion(b) - debianVersion(a)
	})
	dirs = append(dirs, debian...)
	for _, pattern := range []string{"/usr/pgsql-*/bin", "/opt/homebrew/opt/postgresql*/bin", "/usr/local/opt/postgresql*/bin"} {
		more, _ := filepath.Glob(pattern)
		dirs = append(dirs, more...)
	}
	if path, err := exec.LookPath("initdb"); err == nil {
		dirs = append(dirs, filepath.Dir(path))
	}
	for _, dir := range dirs {
		if executable(filepath.Join(dir, "initdb")) && executable(filepath.Join(dir, "postgres")) {
			return dir, nil
		}
	}
	return "", ErrNoPostgres
}

func debianVersion(dir string) int {
	v, _ := strconv.Atoi(filepath.Base(filepath.Dir(dir)))
	return v
}

func executable(path string) bool {
	info, err := os.Stat(path)
	return err == nil && info.Mode().IsRegular() && info.Mode()&0o111 != 0
}

// StartPostgres initializes and starts a cluster in a new directory under parent.
func StartPostgres(ctx context.Context, parent string) (_ *Postgres, err error) {
	bin, err := BinDir()
	if err != nil {
		return nil, err
	}

	dir, err := os.MkdirTemp(parent, "postgres-")
	if err != nil {
		return nil, fmt.Errorf("prepare PostgreSQL directory: %w", err)
	}
	p := &Postgres{dir: dir}
	defer func() {
		if err != nil {
			p.Stop()
		}
	}()

	owner, err := unprivileged(dir)
	if err != nil {
		return nil, err
	}
	data := filepath.Join(dir, "data")
	initdb := exec.CommandContext(ctx, filepath.Join(bin, "initdb"), "-D", data, "-U", "postgres", "-A", "trust", "-E", "UTF8", "--no-locale", "--no-sync")
	initdb.Dir = dir
	initdb.SysProcAttr = procAttr(owner)
	if out, err := initdb.CombinedOutput(); err != nil {
		return nil, fmt.Errorf("initdb: %w\n%s", err, out)
	}

	p.address, err = FreeAddress(ctx)
	if err != nil {
		return nil, err
	}
	_, port, _ := net.SplitHostPort(p.address)
	arguments := []string{"-D", data, "-c", "listen_addresses=127.0.0.1", "-c", "port=" + port, "-c", "unix_socket_directories="}
	if err := addSettings(filepath.Join(data, "postgresql.conf")); err != nil {
		return nil, err
	}

	cmd := exec.Command(filepath.Join(bin, "postgres"), arguments...)
	cmd.Dir = dir
	cmd.SysProcAttr = procAttr(owner)
	if p.process, err = Start("postgres", cmd); err != nil {
		return nil, err
	}

	err = p.process.WaitUntil(ctx, func(ctx context.Context) bool {
		text, err := os.ReadFile(filepath.Join(data, "postmaster.pid"))
		if err != nil || !bytes.Contains(text, []byte("\nready")) {
			return false
		}
		return p.Exec(ctx, "postgres", "SELECT 1") == nil
	})
	if err != nil {
		return nil, err
	}

	if err := p.Exec(ctx, "postgres", "CREATE EXTENSION pg_stat_statements"); err != nil {
		return nil, fmt.Errorf("%w: install the PostgreSQL contrib modules", err)
	}
	return p, p.Query(ctx, "postgres", "SHOW server_version", &p.Version)
}

// addSettings appends the lines returned by [Settings] to the configuration file at path.
func addSettings(path string) error {
	f, err := os.OpenFile(path, os.O_APPEND|os.O_WRONLY, 0)
	if err != nil {
		return fmt.Errorf("write postgresql.conf: %w", err)
	}
	for _, line := range Settings() {
		if _, err := f.WriteString(line + "\n"); err != nil {
			_ = f.Close()
			return fmt.Errorf("write postgresql.conf: %w", err)
		}
	}
	return f.Close()
}

// account identifies an operating system user.
type account struct{ uid, gid uint32 }

// unprivileged returns the user that should run PostgreSQL, or nil for the current user. PostgreSQL
// refuses to run as root. If the current user is root, unprivileged therefore returns the postgres
// user and makes that user the owner of dir.
func unprivileged(dir string) (*account, error) {
	if os.Getuid() != 0 {
		return nil, nil //nolint:nilnil // no other user is needed
	}
	u, err := user.Lookup("postgres")
	if err != nil {
		return nil, fmt.Errorf("cannot run PostgreSQL as root, and user postgres does not exist: %w", err)
	}
	uid, _ := strconv.Atoi(u.Uid)
	gid, _ := strconv.Atoi(u.Gid)
	if err := os.Chown(dir, uid, gid); err != nil {
		return nil, fmt.Errorf("prepare PostgreSQL directory: %w", err)
	}
	// The postgres user must be able to traverse the parent directory.
	if err := os.Chmod(filepath.Dir(dir), 0o711); err != nil {
		return nil, fmt.Errorf("prepare PostgreSQL directory: %w", err)
	}
	return &account{uid: uint32(uid), gid: uint32(gid)}, nil
}

// URL returns a superuser URL for a database.
func (p *Postgres) URL(database string) string {
	return "postgres://postgres@" + p.address + "/" + database + "?sslmode=disable"
}

// Address returns the server's host and port.
func (p *Postgres) Address() string { return p.address }

// Override applies settings of the form "name = value" on top of [Settings], without a restart. It
// removes the settings of earlier calls.
func (p *Postgres) Override(ctx context.Context, settings []string) error {
	if err := p.Exec(ctx, "postgres", "ALTER SYSTEM RESET ALL"); err != nil {
		return err
	}
	for _, setting := range settings {
		if err := p.Exec(ctx, "postgres", "ALTER SYSTEM SET "+setting); err != nil {
			return err
		}
	}
	return p.Exec(ctx, "postgres", "SELECT pg_reload_conf()")
}

// ID returns the postmaster's process id.
func (p *Postgres) ID() int { return p.process.ID() }

// CreateDatabase creates an empty database.
func (p *Postgres) CreateDatabase(ctx context.Context, name string) error {
	return p.Exec(ctx, "postgres", "CREATE DATABASE "+pgx.Identifier{name}.Sanitize())
}

// Exec runs statements in a database.
func (p *Postgres) Exec(ctx context.Context, database, sql string) error {
	conn, err := pgx.Connect(ctx, p.URL(database))
	if err != nil {
		return fmt.Errorf("connect to PostgreSQL: %w", err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	if _, err := conn.Exec(ctx, sql); err != nil {
		return fmt.Errorf("%.60s: %w", sql, err)
	}
	return nil
}

// Query runs a query in a database and scans its first row.
func (p *Postgres) Query(ctx context.Context, database, sql string, into ...any) error {
	conn, err := pgx.Connect(ctx, p.URL(database))
	if err != nil {
		return fmt.Errorf("connect to PostgreSQL: %w", err)
	}
	defer func() { _ = conn.Close(context.WithoutCancel(ctx)) }()
	if err := conn.QueryRow(ctx, sql).Scan(into...); err != nil {
		return fmt.Errorf("%.60s: %w", sql, err)
	}
	return nil
}

// Stop performs a fast shutdown and removes the data directory.
func (p *Postgres) Stop() {
	p.process.Stop(syscall.SIGINT, 20*time.Second)
	_ = os.RemoveAll(p.dir)
}
