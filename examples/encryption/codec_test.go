package encryption

import (
	"bytes"
	"context"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/stretchr/testify/require"

	queuebox "github.com/queuebox/queuebox/client/go"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/servertest"
	"github.com/queuebox/queuebox/storage/sqlite"
)

// newCodec returns a codec with the given keys, of which the first is current.
func newCodec(t *testing.T, ids ...string) *Codec {
	t.Helper()
	keys := map[string][]byte{}
	for _, id := range ids {
		keys[id] = bytes.Repeat([]byte(id[:1]), 32)
	}
	c, err := NewCodec(ids[0], keys)
	require.NoError(t, err)
	return c
}

func TestWorkerDecryptsAndTheDatabaseHoldsNoPlaintext(t *testing.T) {
	ctx, dir := t.Context(), t.TempDir()
	store, err := sqlite.Open(ctx, sqlite.Config{Path: filepath.Join(dir, "q.db")})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	config := server.DefaultConfig()
	config.Store = store
	addr, _ := servertest.Serve(t, config, servertest.AnyPort)
	client, err := queuebox.Dial(addr)
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, client.Close()) })

	queue := queuebox.NewResultQueue[string, string](client, "cards")
	worker := queuebox.NewWorker(client, queuebox.WorkerConfig{})
	queue.WithCodec(newCodec(t, "old", "new")).Handle(worker, func(_ context.Context, job *queuebox.Job[string]) (string, error) {
		return strings.ToUpper(job.Data), nil
	})
	servertest.RunWorker(t, worker)
	// During a rotation, some producers already use the new key.
	for _, codec := range []*Codec{newCodec(t, "old"), newCodec(t, "new", "old")} {
		result, err := queue.WithCodec(codec).Call(ctx, "secret-card-number")
		require.NoError(t, err)
		require.Equal(t, "SECRET-CARD-NUMBER", result)
	}
	_, err = queuebox.NewResultQueue[string, string](client, "plain").Enqueue(ctx, "unencrypted-control")
	require.NoError(t, err)

	files, err := filepath.Glob(filepath.Join(dir, "q.db*"))
	require.NoError(t, err)
	var stored []byte
	for _, name := range files {
		data, err := os.ReadFile(name)
		require.NoError(t, err)
		stored = append(stored, bytes.ToLower(data)...)
	}
	require.True(t, bytes.Contains(stored, []byte("unencrypted-control")), "the search finds plaintext")
	require.False(t, bytes.Contains(stored, []byte("secret-card-number")))
}

func TestCodecRefusesAlteredAndForeignData(t *testing.T) {
	codec := newCodec(t, "new")
	altered, err := codec.Marshal("secret")
	require.NoError(t, err)
	altered[len(altered)-1] ^= 1
	retired, err := newCodec(t, "old").Marshal("secret")
	require.NoError(t, err)
	for _, data := range [][]byte{altered, retired, []byte(`"secret"`), []byte("new:")} {
		err := codec.Unmarshal(data, new(string))
		require.Error(t, err)
		require.NotContains(t, err.Error(), "secret")
	}
}
