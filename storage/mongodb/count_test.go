package mongodb

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// TestCounts_MessagesThatMove changes a message after QueueStats has read the queue's document, and
// before it reads the leases.
//
// Rules: L4
func TestCounts_MessagesThatMove(t *testing.T) {
	t.Parallel()
	h := new(hook)
	q := newQueue(t, newDatabase(t).open(t, h.options()), "moving")
	q.enqueue(t, 2, storage.NewMessage{})
	claimed := q.claim(t, 1, time.Hour)
	requireTotal := func(change func()) {
		t.Helper()
		h.before("aggregate", change)
		st, err := q.QueueStats(t.Context(), q.id, storage.CountOptions{})
		require.NoError(t, err)
		require.Nil(t, h.f.Load(), "the change must have happened")
		require.EqualValues(t, 2, st.Ready+st.Delayed()+st.Blocked+st.Running+st.LeaseExpired)
	}
	requireTotal(func() { q.claim(t, 1, time.Hour) })
	requireTotal(func() { q.settle(t, storage.ActionRelease, claimed...) })
}
