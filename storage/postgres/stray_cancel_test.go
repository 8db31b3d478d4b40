package postgres_test

import (
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// A late cancel request can hit the next statement on the connection. The store retries that
// statement transparently (C10).
func TestStrayCancel_IsRetriedOnce(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "stray")
	for _, key := range []string{"", "key"} {
		d.failInserts(t, "57014", 1)
		_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, IdempotencyKey: key}}})
		require.NoError(t, err)
		require.Equal(t, 2, d.tries(t))
		d.failInserts(t, "57014", 1000)
		_, err = d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, IdempotencyKey: key + "x"}}})
		require.ErrorIs(t, err, storage.ErrUnavailable)
		require.Equal(t, 2, d.tries(t), "only one retry, because a statement timeout has the same code")
	}
}
