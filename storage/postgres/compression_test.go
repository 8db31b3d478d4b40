package postgres_test

import (
	"bytes"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/postgres"
)

// Large payloads are compressed with LZ4, unless the operator has chosen a method.
func TestPayloadCompression(t *testing.T) {
	d := newDatabase(t, false)
	if len(d.lines(t, "SELECT name FROM pg_settings WHERE name = 'default_toast_compression' AND 'lz4' = ANY (enumvals)")) == 0 {
		t.Skip("requires a server that was built with LZ4")
	}
	configured := open(t, postgres.Config{URL: d.role(t, grants+"; ALTER ROLE % SET default_toast_compression = 'pglz'")})
	for want, s := range map[string]storage.Store{"lz4": d.store, "pglz": configured} {
		q := queue(t, s, want)
		enqueue(t, s, q.ID, 1, func(_ int, m *storage.NewMessage) { m.Payload = bytes.Repeat([]byte("payload "), 1000) })
		require.Equal(t, []string{want}, d.lines(t, "SELECT pg_column_compression(payload) FROM queuebox.large_payload WHERE queue_id = $1", q.ID))
	}
}
