package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/doctor"
)

// Claiming, settling and purging messages all need disk space. The store provides it in three ways:
//   - Enqueue rejects messages before the disk is full, leaving space to process the backlog.
//   - A reserve file holds space that other programs cannot take. The store deletes the file when
//     a write finds the disk full.
//   - Maintain returns unused pages to the file system.

const (
	mib = 1 << 20
	// reserveSuffix is appended to the database's path to name the reserve file, which sets disk
	// space aside for when the disk fills up.
	reserveSuffix = "-reserve"
	// messageGrowth estimates the bytes that claiming and completing add to one message.
	messageGrowth = 256
	// checkEvery is the number of bytes that can be enqueued between two checks of the free space.
	checkEvery = 256 << 10
	// vacuumTime limits how long one call of Maintain spends shrinking the file.
	vacuumTime = 3 * time.Second
)

// usageQuery returns the values that usage.fields lists. The last is the number of unfinished
// messages. Counting them would be slow, so the query estimates the number from the range of
// message ids. It ignores the 256 oldest messages, because a few very old ones would inflate the
// estimate.
const usageQuery = `SELECT (page_count - freelist_count) * page_size, freelist_count * page_size, auto_vacuum = 2,
	coalesce((SELECT max(id) FROM message) - (SELECT id FROM message ORDER BY id LIMIT 1 OFFSET 256), 0)
	FROM pragma_page_count, pragma_freelist_count, pragma_page_size, pragma_auto_vacuum`

// volume describes the database's files and their file system. Sizes are in bytes.
type volume struct {
	path               string // of the database file, with symbolic links resolved
	free, total        int64
	file, wal, reserve int64
}

// volume measures the database's files. A file system of unknown size is treated as unlimited.
func (c Config) volume() volume {
	v := volume{path: c.Path}
	if path, err := filepath.EvalSymlinks(c.Path); err == nil {
		v.path = path
	}
	v.file = fileSize(v.path)
	v.wal = fileSize(v.path + "-wal")
	v.reserve = fileSize(v.path + reserveSuffix)
	space := volumeSpace
	if c.volumeSpace != nil {
		space = c.volumeSpace
	}
	var err error
	if v.free, v.total, err = space(filepath.Dir(v.path)); err != nil || v.total <= 0 {
		v.free = 1 << 50
		v.total = 1 << 50
	}
	return v
}

// fileSize returns the size of a file, or 0 if it does not exist.
func fileSize(path string) int64 {
	if info, err := os.Stat(path); err == nil {
		return info.Size()
	}
	return 0
}

// walLimit is the WAL size at which SQLite checkpoints. A larger WAL is faster, because a page that
// many commits modify is copied to the database file only once.
func (v volume) walLimit() int64 { return min(v.total/32, 16*mib) }

// workspace is the temporary space that transactions need: for the WAL, and for copying a message to
// the completed table before deleting the original.
func (v volume) workspace() int64 { return min(v.total/4, 128*mib) }

// usage describes the used and free space in the database file and on its file system.
type usage struct {
	volume
	used, unused int64 // bytes in pages with and without data
	shrinkable   bool  // whether the file supports incremental vacuum
	backlog      int64 // estimated number of unfinished messages
}

func (u *usage) fields() []any { return []any{&u.used, &u.unused, &u.shrinkable, &u.backlog} }

func (s *Store) usage(ctx context.Context, c *session) (usage, error) {
	u := usage{volume: s.cfg.volume()}
	err := c.one(ctx, usageQuery, u.fields()...)
	return u, err
}

// wantReserve returns the intended size, in bytes, of the reserve file, which sets disk space aside
// for when the disk fills up. The size grows with the database, up to 32 MiB.
func (u *usage) wantReserve() int64 { return min((3*u.used/mib+1)*mib, u.total/8, 32*mib) }

// available is the space that is free once the reserve file has its intended size.
func (u *usage) available() int64 { return u.free + u.reserve - u.wantReserve() }

// spare returns the bytes available for new messages, or a negative number if the disk is too full
// to accept any. Unused pages of the database file count as available. The WAL cannot use those
// pages, so spare also keeps half of u.workspace() free in the file system.
func (u *usage) spare() int64 {
	growth := min(u.backlog*messageGrowth, u.total/2, 1024*mib)
	return min(u.available()+u.file-u.used-growth-u.workspace(), u.available()-u.workspace()/2)
}

// diskState is what a store remembers about disk space.
type diskState struct {
	// allowance is the number of bytes that can be enqueued before the next check of free space.
	allowance atomic.Int64
	// exhausted is set while there is no room for the reserve file.
	exhausted atomic.Bool
	resizing  sync.Mutex // serializes changes to the reserve file
}

const diskRemedy = "free or add disk space, or purge messages, including completed ones"

// admit checks the disk space after the transaction has inserted size bytes of messages. It returns
// ErrDiskFull if too little space remains for workers to claim and settle the queued messages.
func (s *Store) admit(ctx context.Context, c *session, size int64) error {
	if s.disk.allowance.Add(-size) >= 0 {
		return nil
	}
	u, err := s.usage(ctx, c)
	if err != nil {
		return err
	}
	if spare := u.spare(); spare >= 0 {
		s.resizeReserve(ctx, &u)
		s.disk.allowance.Store(min(spare, checkEvery))
		return nil
	}
	c.truncateWAL = u.wal > 2*u.walLimit()
	return &storage.CauseError{
		Cause: "the database's disk is almost full, so the server refuses new messages; workers can still process existing ones; " + diskRemedy,
		Err:   fmt.Errorf("%w: %w: %d MiB free for %s", storage.ErrUnavailable, storage.ErrDiskFull, u.free/mib, u.path),
	}
}

// resizeReserve sets the size of the reserve file to u.wantReserve(). If growing the file would
// leave too little free space for transactions, resizeReserve sets s.disk.exhausted instead.
func (s *Store) resizeReserve(ctx context.Context, u *usage) {
	s.disk.resizing.Lock()
	defer s.disk.resizing.Unlock()
	if u.reserve < u.wantReserve() && u.available() < u.workspace()/2 {
		s.disk.exhausted.Store(true)
		return
	}
	s.disk.exhausted.Store(false)
	if err := resizeFile(u.path+reserveSuffix, u.wantReserve()); err != nil {
		s.log.WarnContext(ctx, "cannot reserve disk space for recovery from a full disk", "error", err)
	}
}

// resizeFile sets a file's size. It grows the file by writing, because Truncate allocates no space.
func resizeFile(path string, size int64) error {
	have := fileSize(path)
	switch {
	case have == size:
		return nil
	case have > size:
		return os.Truncate(path, size)
	}
	f, err := os.OpenFile(filepath.Clean(path), os.O_WRONLY|os.O_CREATE, 0o600)
	if err != nil {
		return err
	}
	for zeros := make([]byte, 64<<10); have < size && err == nil; have += int64(len(zeros)) {
		_, err = f.WriteAt(zeros[:min(size-have, int64(len(zeros)))], have)
	}
	return errors.Join(err, f.Close())
}

// releaseReserve deletes the reserve file.
func (c Config) releaseReserve(ctx context.Context) {
	if path := c.volume().path + reserveSuffix; os.Remove(path) == nil {
		c.Logger.WarnContext(ctx, "the disk is full; deleted the reserve file so that messages can be processed or purged", "path", path)
	}
}

// onDiskFull runs after a write has found the disk full. It frees space by deleting the reserve
// file, and makes later writes check the free space and limit the database's growth.
func (s *Store) onDiskFull(ctx context.Context) {
	s.disk.resizing.Lock()
	defer s.disk.resizing.Unlock()
	s.cfg.releaseReserve(ctx)
	s.disk.allowance.Store(0)
	s.disk.exhausted.Store(true)
}

// limitGrowth runs before each write transaction. If the disk is too full to hold the reserve file,
// it checkpoints the WAL and caps the size of the database. Without the cap, a commit could add
// more pages to the WAL than the database file has room for. No checkpoint could then finish, so
// the WAL could never be reused and even a purge would fail.
func (s *Store) limitGrowth(ctx context.Context, c *session) error {
	exhausted := s.disk.exhausted.Load()
	if !exhausted && !c.limited {
		return nil
	}
	pages := int64(1<<32 - 2) // SQLite's default
	if exhausted {
		v := s.cfg.volume()
		c.checkpoint(ctx, v.wal > 2*v.walLimit())
		var pageSize int64
		if err := c.one(ctx, "PRAGMA page_size", &pageSize); err != nil {
			return err
		}
		// Set aside some of the free space for purges. Let the database file grow by only a third of
		// the remaining free space, because the WAL must also hold the new pages and the transaction's
		// other changes.
		v = s.cfg.volume()
		pages = (v.file + max(v.free-min(v.file, v.walLimit(), 2*mib), 0)/3) / pageSize
	}
	c.limited = exhausted
	return c.pragma(ctx, fmt.Sprint("max_page_count = ", pages))
}

// checkpoint copies the WAL into the database file and optionally empties the WAL file. It does not
// wait for readers. A failure loses nothing, and the next checkpoint repeats the work.
func (c *session) checkpoint(ctx context.Context, truncate bool) {
	mode := "PASSIVE"
	if truncate {
		mode = "TRUNCATE"
	}
	_ = c.pragma(ctx, "wal_checkpoint("+mode+")")
}

// Maintain implements [storage.Maintenance]. It also shrinks the file.
func (s *Store) Maintain(ctx context.Context) error {
	return errors.Join(s.shared.Maintain(ctx), s.shrink(ctx))
}

// shrink returns unused pages to the file system. It normally stops once three quarters of the file
// are in use, because a busy queue soon reuses the rest. If disk space is low, it keeps shrinking
// beyond that point.
func (s *Store) shrink(ctx context.Context) error {
	for start := time.Now(); ; time.Sleep(maintenancePause) { //nolint:forbidigo // measures elapsed time
		var u usage
		err := s.read(ctx, "shrink", func(c *session) (err error) {
			u, err = s.usage(ctx, c)
			return err
		})
		if err != nil {
			return err
		}

		s.resizeReserve(ctx, &u)
		if !u.shrinkable || u.unused < mib || (u.unused < u.used/3 && u.spare() > 0) || time.Since(start) > vacuumTime {
			return nil
		}

		err = s.writeAlone(ctx, "shrink", func(txCtx context.Context, c *session) (_ txAction, err error) {
			// Each step frees 16 pages and may write as many to the WAL, so run fewer steps if disk
			// space is low.
			steps := min(max(u.free/(mib/2), 1), 256)
			for began := time.Now(); err == nil && steps > 0; steps-- { //nolint:forbidigo // bounds the transaction
				err = c.pragma(txCtx, "incremental_vacuum(16)")
				if time.Since(began) > 2*groupTime {
					break
				}
			}
			c.truncateWAL = true // the file shrinks only at a checkpoint
			return commit, err
		})
		if err != nil {
			return err
		}
	}
}

// diagnoseDisk reports whether the database's volume has room for new messages.
func diagnoseDisk(ctx context.Context, db *sql.DB, c Config, file contents) ([]storage.Finding, error) {
	u := usage{volume: c.volume()}
	if err := db.QueryRowContext(ctx, usageQuery).Scan(u.fields()...); err != nil {
		return nil, classify(err)
	}
	var found []storage.Finding
	problem := fmt.Sprintf("the disk of %s has %d of %d MiB free", u.path, u.free/mib, u.total/mib)
	switch spare := u.spare(); {
	case spare < mib:
		found = append(found, doctor.Fault(problem+", which is too little for new messages", diskRemedy))
	case spare < u.workspace():
		found = append(found, doctor.Warning(fmt.Sprintf("%s; the server will refuse new messages after about %d MiB more is used", problem, spare/mib), diskRemedy))
	}
	// The setting of a shared file is the application's choice, and VACUUM could change its rowids.
	if !u.shrinkable && file.others == 0 {
		f := doctor.Warning("auto_vacuum is not INCREMENTAL, so QueueBox cannot shrink the file", "stop the server and rebuild the file")
		f.SQL = "PRAGMA auto_vacuum = INCREMENTAL; VACUUM;"
		found = append(found, f)
	}
	return found, nil
}
