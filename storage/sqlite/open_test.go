package sqlite_test

import (
	"context"
	"database/sql"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// An unsupported schema version fails Open and makes a running store report not ready.
func TestOpen_OtherSchemaVersion(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	s := openFile(t, path)
	require.NoError(t, s.Ready(t.Context()))

	outside := openOutside(t, path)
	_, err := outside.ExecContext(t.Context(), "INSERT INTO queuebox_version VALUES (999, 'newer')")
	require.NoError(t, err)
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrSchema)

	_, err = sqlite.Open(t.Context(), sqlite.Config{Path: path})
	require.ErrorIs(t, err, storage.ErrSchema)
	require.ErrorContains(t, err, "999")

	_, err = outside.ExecContext(t.Context(), "DELETE FROM queuebox_version WHERE version_id = 999")
	require.NoError(t, err)
	require.NoError(t, s.Ready(t.Context()), "ready once the version is restored")
}

func TestOpen_RejectsUnusablePaths(t *testing.T) {
	t.Run("non-database file is left unchanged", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "notes.txt")
		text := []byte("This is a plain text file. It is longer than the 100-byte SQLite header, but it is not a database of any kind.")
		require.NoError(t, os.WriteFile(path, text, 0o600))
		_, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
		require.ErrorIs(t, err, storage.ErrSchema)
		require.ErrorContains(t, err, "not a SQLite database")
		after, err := os.ReadFile(path)
		require.NoError(t, err)
		require.Equal(t, text, after)
	})
	t.Run("unrelated database is left unchanged", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "other.db")
		db, err := sql.Open("sqlite", path)
		require.NoError(t, err)
		_, err = db.ExecContext(t.Context(), "CREATE TABLE customer (id INTEGER PRIMARY KEY)")
		require.NoError(t, err)
		_, err = sqlite.Open(t.Context(), sqlite.Config{Path: path})
		require.ErrorIs(t, err, storage.ErrSchema)
		require.ErrorContains(t, err, "another program")
		var tables int
		require.NoError(t, db.QueryRowContext(t.Context(), "SELECT count(*) FROM sqlite_schema").Scan(&tables))
		require.Equal(t, 1, tables)
		require.NoError(t, db.Close())
	})
	t.Run("UTF-16 database", func(t *testing.T) {
		path := filepath.Join(t.TempDir(), "utf16.db")
		db, err := sql.Open("sqlite", path)
		require.NoError(t, err)
		_, err = db.ExecContext(t.Context(), "PRAGMA encoding = 'UTF-16'; CREATE TABLE t (id); DROP TABLE t")
		require.NoError(t, err)
		require.NoError(t, db.Close())
		_, err = sqlite.Open(t.Context(), sqlite.Config{Path: path})
		require.ErrorIs(t, err, storage.ErrSchema)
		require.ErrorContains(t, err, "UTF-16")
	})
	t.Run("missing directory", func(t *testing.T) {
		_, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "no", "q.db")})
		require.ErrorIs(t, err, storage.ErrUnavailable)
		require.ErrorContains(t, err, "q.db")
	})
	t.Run("path is a directory", func(t *testing.T) {
		_, err := sqlite.Open(t.Context(), sqlite.Config{Path: t.TempDir()})
		require.ErrorIs(t, err, storage.ErrUnavailable)
	})
	t.Run("memory", func(t *testing.T) {
		_, err := sqlite.Open(t.Context(), sqlite.Config{Path: ":memory:"})
		require.ErrorContains(t, err, "use the path of a file")
	})
	t.Run("a read-only directory", func(t *testing.T) {
		if os.Geteuid() == 0 {
			t.Skip("root ignores directory permissions")
		}
		dir := t.TempDir()
		require.NoError(t, os.Chmod(dir, 0o500))
		_, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(dir, "q.db")})
		require.ErrorIs(t, err, storage.ErrUnavailable)
	})
}

// Stores that race to create and migrate the same file must all succeed.
func TestOpen_Concurrent(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	var wg sync.WaitGroup
	errs := make([]error, 8)
	stores := make([]*sqlite.Store, len(errs))
	for i := range errs {
		wg.Go(func() { stores[i], errs[i] = sqlite.Open(t.Context(), sqlite.Config{Path: path}) })
	}
	wg.Wait()
	for i, err := range errs {
		require.NoError(t, err)
		require.NoError(t, stores[i].Ready(t.Context()))
	}
	for _, s := range stores {
		require.NoError(t, s.Close())
	}
	entries, err := os.ReadDir(filepath.Dir(path))
	require.NoError(t, err)
	require.Len(t, entries, 1, "the last Close must checkpoint and remove the WAL")
}

// A write that cannot get the lock before the busy timeout or its deadline fails without effect.
// The store works again once the lock is released.
//
// Rules: D3
func TestOpen_LockedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	s, err := sqlite.Open(t.Context(), sqlite.Config{Path: path, BusyTimeout: 50 * time.Millisecond})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	_, err = s.CreateQueue(t.Context(), "one", settings(), 0)
	require.NoError(t, err)

	release := lockFile(t, openOutside(t, path), storage.Ref{}, 0)
	_, err = s.CreateQueue(t.Context(), "two", settings(), 0)
	require.ErrorIs(t, err, storage.ErrUnavailable)
	_, err = s.GetQueue(t.Context(), "one")
	require.NoError(t, err, "reads must not block")

	other := openFile(t, path)
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Millisecond)
	defer cancel()
	_, err = other.CreateQueue(ctx, "three", settings(), 0)
	require.ErrorIs(t, err, storage.ErrUnavailable)
	release()

	_, err = other.CreateQueue(t.Context(), "three", settings(), 0)
	require.NoError(t, err)
	queues, err := s.ListQueues(t.Context(), "", 10)
	require.NoError(t, err)
	require.Len(t, queues, 2)
}

// Rules: D5
func TestOpen_BusyWriterDoesNotStarvePeer(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	busy, peer := openFile(t, path), openFile(t, path)
	q, err := busy.CreateQueue(t.Context(), "turns", settings(), 0)
	require.NoError(t, err)
	p := storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, Payload: []byte("x")}}}
	ctx, stop := context.WithCancel(t.Context())
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() {
			for ctx.Err() == nil {
				_, _ = busy.Enqueue(ctx, p)
			}
		})
	}
	for range 50 {
		_, err := peer.Enqueue(t.Context(), p)
		require.NoError(t, err)
	}
	stop()
	wg.Wait()
}

// SQLite does not notice that its file was moved, so Ready must check the path.
func TestReady_FileIsGone(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	s := openFile(t, path)
	require.NoError(t, s.Ready(t.Context()))
	require.NoError(t, os.Rename(path, path+".away"))
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrUnavailable)
	require.NoError(t, os.WriteFile(path, nil, 0o600))
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrUnavailable)
	require.NoError(t, os.Rename(path+".away", path))
	require.NoError(t, s.Ready(t.Context()))
}

func TestClose(t *testing.T) {
	s, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "q.db")})
	require.NoError(t, err)
	require.NoError(t, s.Close())
	require.NoError(t, s.Close(), "a second Close does nothing")
	_, err = s.GetQueue(t.Context(), "x")
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.ErrorIs(t, s.Listen(t.Context(), nil, nil), storage.ErrNotSupported)
}

// Splitting a batch cannot avoid the file's write lock, so Ingest must wait for it only once.
//
// Rules: E12
func TestOpen_IngestDoesNotSplitOnLockedFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	s, err := sqlite.Open(t.Context(), sqlite.Config{Path: path, BusyTimeout: 50 * time.Millisecond})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	q, err := s.CreateQueue(t.Context(), "q", settings(), 0)
	require.NoError(t, err)
	client, err := s.TransactionSQL(q.Name)
	require.NoError(t, err)
	enqueue := client.Statements[slices.IndexFunc(client.Statements, func(s storage.TransactionStatement) bool {
		return s.Name == storage.TransactionEnqueue
	})]
	args := make([]any, len(enqueue.Parameters))
	args[0] = []byte("x")
	db := openOutside(t, path)
	for range 4 {
		_, err := db.ExecContext(t.Context(), enqueue.SQL, args...)
		require.NoError(t, err)
	}

	release := lockFile(t, db, storage.Ref{}, 0)
	_, err = s.Ingest(t.Context(), storagetest.IngestPage(10))
	release()
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.Equal(t, 1, strings.Count(err.Error(), "holds the write lock"), "lock timeouts")

	res, err := s.Ingest(t.Context(), storagetest.IngestPage(10))
	require.NoError(t, err)
	require.Equal(t, 4, res.Inserted)
}
