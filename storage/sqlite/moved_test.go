package sqlite_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
)

// SQLite keeps writing to an open file after it is moved or replaced. Those writes would be lost on
// restart, so the store must reject them.
//
// Rules: E10
func TestMoved_WritesFailAfterFileMoves(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	s, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
	require.NoError(t, err)
	defer func() { _ = s.Close() }()
	q, err := s.CreateQueue(t.Context(), "q", storage.QueueSettings{}, 0)
	require.NoError(t, err)
	enqueue := func() error {
		_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{
			{QueueID: q.ID, Payload: []byte("x"), WireBytes: 100},
		}})
		return err
	}
	require.NoError(t, enqueue())
	require.NoError(t, os.Rename(path, path+".moved"))
	require.ErrorIs(t, enqueue(), storage.ErrUnavailable, "file moved")
	require.NoError(t, os.WriteFile(path, nil, 0o600))
	require.ErrorIs(t, enqueue(), storage.ErrUnavailable, "file replaced")
	require.NoError(t, os.Remove(path))
	require.NoError(t, os.Rename(path+".moved", path))
	require.NoError(t, enqueue(), "file restored")
	stats, err := s.QueueStats(t.Context(), q.ID, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	require.EqualValues(t, 2, stats.Ready)
}
