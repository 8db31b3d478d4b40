package sqlite_test

import (
	"os"
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
)

func TestWritable_ReadOnlyFileIsNotReady(t *testing.T) {
	if os.Geteuid() == 0 {
		t.Skip("root ignores file permissions")
	}
	path := filepath.Join(t.TempDir(), "q.db")
	s, err := sqlite.Open(t.Context(), sqlite.Config{Path: path})
	require.NoError(t, err)
	defer func() { require.NoError(t, s.Close()) }()
	require.NoError(t, os.Chmod(path, 0o400))
	require.ErrorIs(t, s.Ready(t.Context()), storage.ErrReadOnly)
	require.NoError(t, os.Chmod(path, 0o600))
	require.NoError(t, s.Ready(t.Context()))
}
