package sqlite

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"slices"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/doctor"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/internal/sqlrows"
)

// Diagnose examines the database without changing it. It also accepts a database that Open would
// refuse. Problems with the database are returned as findings, not as an error.
func Diagnose(ctx context.Context, c Config) ([]storage.Finding, error) {
	c, err := c.withDefaults()
	if err != nil {
		return nil, err
	}
	db, err := sql.Open("sqlite", c.inspectDSN())
	if err != nil {
		return nil, err
	}
	defer func() { _ = db.Close() }()

	expected, err := loadSchema(c)
	if err != nil {
		return nil, err
	}
	d := &doctor.Database{
		Query: sqlrows.Query(db, classify), Schema: expected, UnixTime: "unixepoch()", Age: "(unixepoch() - %s / 1000000)",
		Seconds: "(%s_us / 1000000)",
	}
	var file contents

	return doctor.Run(ctx, []doctor.Check{
		{Name: "connection", Run: func(ctx context.Context) (_ []storage.Finding, err error) {
			if _, err := os.Stat(c.Path); errors.Is(err, os.ErrNotExist) {
				return nil, storage.ErrNoSchema
			} else if err != nil {
				return nil, err
			}
			return nil, checkFormat(ctx, d.Query)
		}},
		{Name: doctor.Durability, Run: c.checkSynchronous},
		{Name: doctor.Writability, Run: func(ctx context.Context) ([]storage.Finding, error) { return checkWritable(ctx, db) }},
		{Name: "schema", Run: func(ctx context.Context) (_ []storage.Finding, err error) {
			file, err = readContents(ctx, d.Query, expected)
			if err != nil {
				return nil, err
			}
			if problem, remedy := file.obstacle(false); problem != "" {
				return []storage.Finding{doctor.Fault(problem, remedy)}, nil
			}
			return d.CheckSchema(ctx)
		}},
		{Name: "counters", Run: d.CheckCounters},
		{Name: "clock", Run: d.CheckClock},
		{Name: "snapshots", Run: c.checkLogSize},
		{Name: "maintenance", Run: d.CheckMaintenance},
		{Name: "disk", Run: func(ctx context.Context) ([]storage.Finding, error) { return diagnoseDisk(ctx, db, c, file) }},
	}), nil
}

// checkSynchronous reports an unsafe synchronous setting (D9). It does not check the journal mode,
// because Open always sets that to WAL.
func (c Config) checkSynchronous(context.Context) (found []storage.Finding, _ error) {
	level := slices.Index([]string{"OFF", "NORMAL", "FULL", "EXTRA"}, c.Synchronous)
	if _, err := checkDurability("wal", level, false); err != nil {
		found = append(found, doctor.Fault(err.Error(), "remove the synchronous parameter from the URL"))
	}
	return found, nil
}

// checkWritable tests whether the database can be written. It starts a write and rolls it back, so
// the file does not change.
func checkWritable(ctx context.Context, db *sql.DB) (found []storage.Finding, err error) {
	conn, err := db.Conn(ctx)
	if err != nil {
		return nil, err
	}
	defer sqlengine.Discard(conn) // closing the connection rolls back
	switch _, err := conn.ExecContext(ctx, "PRAGMA query_only = OFF; BEGIN IMMEDIATE; PRAGMA user_version = 0"); {
	case isBusy(err):
		// SQLite does not grant the write lock in arrival order, so this timeout can also mean that a
		// busy QueueBox server keeps taking the lock first.
		found = append(found, doctor.Warning("timed out waiting for the write lock", "if another program has an open write transaction, end it; a busy QueueBox server can also cause this timeout"))
	case err != nil:
		found = append(found, doctor.Fault(err.Error(), "make the directory, the file and its -wal and -shm files writable for this user"))
	}
	return found, nil
}

// checkLogSize warns if the write-ahead log exceeds 128 MiB, twice the largest journal_size_limit
// that the store sets. The likely cause is another program's long read transaction, which keeps
// SQLite from resetting the log. SQLite cannot list such transactions, so the size is the only
// sign.
func (c Config) checkLogSize(context.Context) (found []storage.Finding, _ error) {
	if log, err := os.Stat(c.Path + "-wal"); err == nil && log.Size() > 128<<20 {
		found = append(found, doctor.Warning(fmt.Sprintf("the write-ahead log has grown to %d MiB", log.Size()>>20),
			"end the long read transactions of other programs; the log shrinks after the next checkpoint"))
	}
	return found, nil
}
