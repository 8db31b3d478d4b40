package mysql_test

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Enqueue and Settle honor a LockWait below one second, although InnoDB's lock timeout is in whole
// seconds. They report which items of the batch need the locked ordering key (E6).
//
// Rules: E6
func TestLockedKeys_BatchSkipsLockedOrderingKey(t *testing.T) {
	d := newDatabase(t, false)
	s, p := openProxied(t, d)
	q := queue(t, s, "keys")
	message := func(key string) storage.NewMessage {
		return storage.NewMessage{QueueID: q.ID, OrderingKey: key, Payload: []byte("x")}
	}
	ms := []storage.NewMessage{message("held"), message("free"), message("free too")}
	_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms})
	require.NoError(t, err)
	claims, err := s.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 3, Lease: time.Hour}}})
	require.NoError(t, err)
	items := make([]storage.Settlement, 0, len(ms))
	for _, c := range claims.Calls[0].Messages {
		items = append(items, storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: storage.ActionComplete})
	}
	require.Len(t, items, 3)

	holder := d.begin(t)
	holder.lockKey(t, q.ID, "held")
	const wait = 20 * time.Millisecond
	var trips roundTrips
	trips.watch(p)
	_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms, LockWait: wait})
	require.ErrorIs(t, err, storage.ErrLocked)
	res, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms, LockWait: wait, FindLocked: true})
	require.NoError(t, err)
	require.Equal(t, []storage.EnqueueStatus{storage.EnqueueLocked, 0, 0},
		[]storage.EnqueueStatus{res.Items[0].Status, res.Items[1].Status, res.Items[2].Status})
	settled, err := s.Settle(t.Context(), storage.SettleParams{Items: items, LockWait: wait})
	require.NoError(t, err)
	only, err := s.Settle(t.Context(), storage.SettleParams{Items: items[:1], LockWait: wait})
	require.NoError(t, err)
	// No statement may wait for the ordering key's lock, and the store must stop retrying the lock
	// after LockWait.
	attempts := 0
	for text := range strings.SplitSeq(strings.Join(trips.drain(), ";"), ";") {
		if strings.Contains(text, "ordering_key") && strings.Contains(text, "FOR UPDATE") {
			require.Contains(t, text, "SKIP LOCKED")
			attempts++
		}
	}
	require.GreaterOrEqual(t, attempts, 4)
	require.LessOrEqual(t, attempts, 4*8)
	require.Equal(t, []storage.ItemStatus{storage.ItemLocked, storage.ItemApplied, storage.ItemApplied},
		[]storage.ItemStatus{settled.Items[0].Status, settled.Items[1].Status, settled.Items[2].Status})
	require.Equal(t, storage.ItemLocked, only.Items[0].Status)
	require.False(t, only.Now.IsZero())
	require.Equal(t, "1", d.lines(t, "SELECT COUNT(*) FROM message")[0], "nothing was inserted")

	holder.run(t, "ROLLBACK")
	settled, err = s.Settle(t.Context(), storage.SettleParams{Items: items, LockWait: wait})
	require.NoError(t, err)
	require.Equal(t, []storage.ItemStatus{storage.ItemApplied, storage.ItemAlreadySettled, storage.ItemAlreadySettled},
		[]storage.ItemStatus{settled.Items[0].Status, settled.Items[1].Status, settled.Items[2].Status})
	_, err = s.Enqueue(t.Context(), storage.EnqueueParams{Messages: ms, LockWait: wait})
	require.NoError(t, err)
}
