package sqlite

import (
	"cmp"
	"context"
	"database/sql/driver"
	"errors"
	"fmt"
	"io/fs"
	"log/slog"
	"net/url"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"sync"
	"time"

	driversqlite "modernc.org/sqlite"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/schema"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// DefaultBusyTimeout is the default for [Config.BusyTimeout].
const DefaultBusyTimeout = 5 * time.Second

// defaultReaders is the default number of read connections. With fewer, two slow searches would
// hold up every other inspection. More would raise the memory that reads of large payloads take.
const defaultReaders = 6

// Config configures [Open] and [Migrate].
type Config struct {
	// Path is the database file. Its directory must exist and be writable, because SQLite creates
	// the write-ahead log there.
	Path string
	// Share lets [Open] add QueueBox's schema to a file that holds another program's tables, as
	// [Migrate] does. It is not needed once the file has the schema.
	Share bool
	// Adopt is [storage.Config.Adopt].
	Adopt bool
	// Synchronous sets PRAGMA synchronous: FULL (the default), EXTRA, NORMAL or OFF. The last two
	// can lose committed writes on power failure and require AllowUnsafeDurability.
	Synchronous string
	// AllowUnsafeDurability permits settings that can lose committed writes.
	AllowUnsafeDurability bool
	// BusyTimeout is how long a write waits for another process's write lock before it returns
	// [storage.ErrLocked]. 0 selects [DefaultBusyTimeout].
	BusyTimeout time.Duration
	// Readers is the number of read-only connections; 0 selects 6.
	Readers int
	// OnRestore, if not nil, receives the name of each missing schema object, such as an index,
	// that a migration recreates.
	OnRestore func(object string)
	// Logger receives warnings and background errors; nil discards them.
	Logger *slog.Logger
	// ClockExpr replaces the clock with a SQL expression in Unix microseconds. Use it only in
	// tests: leases are unsafe if processes that share a file use different clocks.
	ClockExpr string

	// volumeSpace lets tests simulate a small volume.
	volumeSpace func(dir string) (free, total int64, err error)
}

// Store is a storage.Store on one SQLite file.
type Store struct {
	shared

	cfg Config
	log *slog.Logger
	// queries holds the statements that sqlengine runs, by name.
	queries map[string]sqlengine.Statement
	// expected is the schema that this build requires.
	expected *schema.Schema
	// file identifies the opened file, to detect that it has been moved or replaced.
	file fs.FileInfo
	caps storage.Capabilities

	writeConnector driver.Connector
	readConnector  driver.Connector

	writer *writer
	disk   diskState
	// readers is the pool of read-only sessions. A nil entry is opened on first use.
	readers chan *session

	// open lets Close wait for operations in progress. Each operation holds this lock for reading,
	// and Close acquires it for writing.
	open   sync.RWMutex
	closed bool
}

var _ storage.Store = (*Store)(nil)

// Open opens the database file, creating and migrating it as needed. It returns
//   - [storage.ErrUnsafeDurability] if the settings can lose committed writes,
//   - [storage.ErrSchema] if the schema is too new, or the file belongs to another program (see
//     [Config.Share]), or
//   - [storage.ErrUnavailable] if the file is locked or cannot be opened.
func Open(ctx context.Context, cfg Config) (*Store, error) {
	cfg, err := cfg.withDefaults()
	if err != nil {
		return nil, err
	}

	v := cfg.volume()
	if v.free < mib {
		cfg.releaseReserve(ctx) // make room for SQLite's -shm file, which even a read needs
	}
	if _, err := migrate(ctx, cfg); err != nil {
		return nil, err
	}

	queries, err := loadQueries(cfg.ClockExpr)
	if err != nil {
		return nil, err
	}

	// Prefer fdatasync, as distribution builds of SQLite do. fsync also flushes the modification
	// time, which made commits about 14% slower. Platforms without fdatasync keep using fsync.
	if _, err := driversqlite.Fdatasync(true); err != nil && !errors.Is(err, driversqlite.ErrFdatasyncUnavailable) {
		return nil, fmt.Errorf("open %s: %w", cfg.Path, err)
	}

	s := &Store{
		cfg:     cfg,
		log:     cfg.Logger,
		queries: queries,
		readers: make(chan *session, cfg.Readers),
	}
	s.disk.exhausted.Store(v.free < v.workspace()/2)
	s.writer = newWriter(s)
	s.shared = newShared(runner{s}, cfg)
	if s.expected, err = loadSchema(cfg); err != nil {
		return nil, err
	}

	if s.writeConnector, err = newConnector(cfg, false); err != nil {
		return nil, fmt.Errorf("open %s: %w", cfg.Path, classify(err))
	}
	if s.readConnector, err = newConnector(cfg, true); err != nil {
		return nil, fmt.Errorf("open %s: %w", cfg.Path, classify(err))
	}
	for range cfg.Readers {
		s.readers <- nil
	}

	if err := s.verifySettings(ctx); err != nil {
		_ = s.Close()
		return nil, err
	}
	if s.file, err = os.Stat(cfg.Path); err != nil {
		_ = s.Close()
		return nil, fmt.Errorf("open %s: %w: %w", cfg.Path, storage.ErrUnavailable, err)
	}
	return s, nil
}

func (c Config) withDefaults() (Config, error) {
	if c.Path == "" || strings.HasPrefix(c.Path, ":memory:") {
		return c, fmt.Errorf("open sqlite: invalid path %q; use the path of a file, because in-memory databases are not durable", c.Path)
	}
	if c.Synchronous == "" {
		c.Synchronous = "FULL"
	}
	c.Synchronous = strings.ToUpper(c.Synchronous)
	switch c.Synchronous {
	case "EXTRA", "FULL", "NORMAL", "OFF":
	default:
		return c, fmt.Errorf("open sqlite: invalid synchronous value %q; use EXTRA, FULL, NORMAL or OFF", c.Synchronous)
	}
	if c.BusyTimeout <= 0 {
		c.BusyTimeout = DefaultBusyTimeout
	}
	if c.Readers <= 0 {
		c.Readers = defaultReaders
	}
	if c.Logger == nil {
		c.Logger = slog.New(slog.DiscardHandler)
	}
	if c.ClockExpr == "" {
		c.ClockExpr = clockExpr
	}
	return c, nil
}

// On macOS, only F_FULLFSYNC flushes the drive's cache. Other systems ignore the setting.
const defaultFullFsync = "ON"

// fullFsync is a variable only so that scripts/quick-test can turn it off with the linker. Tests
// kill processes but never the machine, and each such flush can take 20 ms.
var fullFsync = defaultFullFsync

// dsn returns the connection string.
func (c Config) dsn(readOnly bool) string {
	v := c.volume()
	pragmas := []string{
		"busy_timeout(" + strconv.FormatInt(c.BusyTimeout.Milliseconds(), 10) + ")",
		"journal_mode(WAL)",
		"synchronous(" + c.Synchronous + ")",
		"fullfsync(" + fullFsync + ")",
		"checkpoint_fullfsync(" + fullFsync + ")",
		"temp_store(MEMORY)",
		fmt.Sprintf("wal_autocheckpoint(%d)", v.walLimit()/4096), // in pages
		fmt.Sprintf("journal_size_limit(%d)", 4*v.walLimit()),
		"trusted_schema(OFF)",
	}
	if v.file == 0 {
		// auto_vacuum must be set before the first write to the file, and setting journal_mode is
		// such a write. The driver runs these two pragmas in alphabetical order, so auto_vacuum runs
		// first even though it comes later in the list.
		pragmas = append(pragmas, "auto_vacuum(INCREMENTAL)")
	}
	// Read-only connections keep the default 2 MB page cache. A larger one would gain little,
	// because every commit by the writer invalidates it.
	if !readOnly {
		pragmas = append(pragmas, "cache_size(-32768)") // in KiB
	}
	return c.uri(url.Values{"_pragma": pragmas})
}

// inspectDSN returns a connection string that neither creates the file nor changes its contents.
// It avoids mode=ro, because a read-only connection leaves the -wal and -shm files behind.
func (c Config) inspectDSN() string {
	return c.uri(url.Values{"mode": {"rw"}, "_pragma": {
		"busy_timeout(" + strconv.FormatInt(c.BusyTimeout.Milliseconds(), 10) + ")", "query_only(ON)",
	}})
}

// uri returns the file's URI with the given parameters.
func (c Config) uri(params url.Values) string {
	segments := strings.Split(filepath.ToSlash(c.Path), "/")
	for i, seg := range segments {
		segments[i] = url.PathEscape(seg)
	}
	if segments[0] == "" {
		segments[0] = "//" // an empty host, so that SQLite cannot take "//var" for one
	}
	return "file:" + strings.Join(segments, "/") + "?" + params.Encode()
}

// verifySettings opens the writer session and reads back the effective settings. SQLite can
// silently ignore one, such as WAL mode on a file system without shared memory.
func (s *Store) verifySettings(ctx context.Context) error {
	c, err := s.openWriter(ctx)
	if err != nil {
		return err
	}
	s.writer.session = c

	var journal, version string
	var synchronous int
	for text, to := range map[string]any{
		"PRAGMA journal_mode": &journal, "PRAGMA synchronous": &synchronous, "SELECT sqlite_version()": &version,
	} {
		if err := c.one(ctx, text, to); err != nil {
			return fmt.Errorf("read settings of %s: %w", s.cfg.Path, classify(err))
		}
	}

	durability, err := checkDurability(journal, synchronous, s.cfg.AllowUnsafeDurability)
	if err != nil {
		return err
	}

	// Leave the OddKeyed capability unset. It would make the server put messages with ordering keys
	// in separate batches, which gains nothing because SQLite runs one write at a time.
	s.caps = storage.Capabilities{
		Name:        "sqlite",
		ClockTick:   time.Microsecond,
		Durability:  durability,
		Version:     version,
		Connections: cap(s.readers),
	}
	return nil
}

// checkDurability describes the durability of the settings, and rejects unsafe ones unless allow is
// set (D9). In a power failure test, all 300 committed writes survived with synchronous=FULL and
// none with synchronous=NORMAL.
func checkDurability(journal string, synchronous int, allow bool) (string, error) {
	const full = 2
	var unsafe []string
	if !strings.EqualFold(journal, "wal") {
		unsafe = append(unsafe, "journal_mode="+journal+" (needs wal)")
	}
	if synchronous < full {
		name := "OFF"
		if synchronous == 1 {
			name = "NORMAL"
		}
		unsafe = append(unsafe, "synchronous="+name+" (needs FULL)")
	}
	if len(unsafe) == 0 {
		return "journal_mode=wal, synchronous=FULL: an acknowledged write survives a crash and a power cut", nil
	}
	what := strings.Join(unsafe, ", ")
	if !allow {
		return "", fmt.Errorf("%w: %s", storage.ErrUnsafeDurability, what)
	}
	return what + ": an acknowledged write may be lost on power failure", nil
}

// Capabilities implements storage.Lifecycle.
func (s *Store) Capabilities() storage.Capabilities { return s.caps }

// Ready implements [storage.Lifecycle]. It checks that the file is still at its path, is writable
// and has the expected schema. It also advances any id counter that is behind the stored ids.
func (s *Store) Ready(ctx context.Context) error {
	if err := cmp.Or(s.checkPath(), s.checkWritable()); err != nil {
		return fmt.Errorf("ready: %w", err)
	}
	if err := s.expected.Check(ctx, s.query); err != nil {
		return err
	}
	return s.expected.RepairCounters(ctx, s.query, s.log, func(text string) error {
		return s.write(ctx, "repair counter", func(txCtx context.Context, c *session) (txAction, error) {
			return commit, c.control(txCtx, text)
		})
	})
}

// query implements core.Query.
func (s *Store) query(ctx context.Context, text string) (rows [][]string, err error) {
	err = s.read(ctx, "check", func(c *session) error {
		rows = nil
		return c.each(ctx, text, nil, func(r *row) error {
			fields := make([]string, len(r.values))
			for i, v := range r.values {
				if v != nil {
					fields[i] = fmt.Sprint(v)
				}
			}
			rows = append(rows, fields)
			return nil
		})
	})
	return rows, err
}

// checkWritable returns an error if the database file is read-only. SQLite opens such a file
// without an error.
func (s *Store) checkWritable() error {
	if err := writeAccess(s.cfg.Path); err != nil {
		return &storage.CauseError{
			Cause: "the database file is read-only; correct its permissions or remount its volume, then restart the server",
			Err:   fmt.Errorf("%w: %w", storage.ErrReadOnly, err),
		}
	}
	return nil
}

// checkPath returns an error if the open file has been moved, deleted or replaced. SQLite would
// keep writing to it, and those writes would be lost on restart.
func (s *Store) checkPath() error {
	if file, err := os.Stat(s.cfg.Path); err != nil || !os.SameFile(file, s.file) {
		return fmt.Errorf("%w: the database file was moved, deleted or replaced; stop the server, restore the file and restart",
			storage.ErrUnavailable)
	}
	return nil
}

// Close implements [storage.Lifecycle]. The last process to close the file checkpoints the WAL.
func (s *Store) Close() error {
	s.open.Lock()
	defer s.open.Unlock()
	if s.closed {
		return nil
	}
	s.closed = true
	var errs []error
	for range cap(s.readers) {
		if c := <-s.readers; c != nil {
			errs = append(errs, c.close())
		}
	}
	errs = append(errs, s.writer.stop())
	if err := errors.Join(errs...); err != nil {
		return fmt.Errorf("close %s: %w", s.cfg.Path, err)
	}
	return nil
}
