package postgres_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// If a batch renews the same claim many times, every renewal must succeed. The duplicates must not
// be mistaken for locked rows (R5).
//
// Rules: R5
func TestRenew_ManyDuplicateRenewals(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "twice")
	enqueue(t, d.store, q.ID, 1)
	got := claim(t, d.store, q.ID, 1, time.Minute)
	p := storage.RenewParams{Items: make([]storage.Renewal, 1000)}
	for i := range p.Items {
		p.Items[i] = storage.Renewal{Ref: got[0].Message.Ref, Token: got[0].Token, Lease: time.Minute}
	}
	r, err := d.store.Renew(t.Context(), p)
	require.NoError(t, err)
	for i, item := range r.Items {
		require.Equal(t, storage.ItemApplied, item.Status, "item %d", i)
	}
}
