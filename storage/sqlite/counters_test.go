package sqlite

import (
	"path/filepath"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func TestCounters_MessageSequenceIsRepaired(t *testing.T) {
	cfg := Config{Path: filepath.Join(t.TempDir(), "q.db")}
	s, err := Open(t.Context(), cfg)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	q, err := s.CreateQueue(t.Context(), "q", storage.QueueSettings{Ordering: storage.OrderingSkipDead}, 0)
	require.NoError(t, err)
	enqueue := func() storage.Ref {
		res, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID}}})
		require.NoError(t, err)
		return res.Items[0].Ref
	}
	for name, repair := range map[string]func() error{
		"running": func() error { return s.Ready(t.Context()) },
		"migrate": func() error { _, err := Migrate(t.Context(), cfg); return err },
	} {
		last := enqueue()
		_, err = s.Cancel(t.Context(), last)
		require.NoError(t, err)
		_, err = openDB(t, s, false).ExecContext(t.Context(), "UPDATE message_sequence SET last = 0")
		require.NoError(t, err)
		require.NoError(t, repair())
		require.Greater(t, enqueue().Position, last.Position, name)
	}
}
