package postgres_test

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// withKey assigns the ordering keys to messages round-robin.
func withKey(keys ...string) func(int, *storage.NewMessage) {
	return func(i int, m *storage.NewMessage) { m.OrderingKey = keys[i%len(keys)] }
}

func refsOf(items []storage.Enqueued) []storage.Ref {
	out := make([]storage.Ref, 0, len(items))
	for _, it := range items {
		out = append(out, it.Ref)
	}
	return out
}

func claimedRefs(claimed []storage.Claimed) []storage.Ref {
	out := make([]storage.Ref, 0, len(claimed))
	for _, c := range claimed {
		out = append(out, c.Message.Ref)
	}
	return out
}

// One batch can mix idempotency keys and ordering keys.
//
// Rules: O5
func TestOrder_MixedKeyKinds(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "both")
	send := func() []storage.Enqueued {
		return enqueue(t, d.store, q.ID, 4, func(i int, m *storage.NewMessage) {
			m.IdempotencyKey = []string{"x", "", "y", ""}[i]
			m.OrderingKey = []string{"a", "a", "", "b"}[i]
			m.ContentHash = [32]byte{byte(i)}
		})
	}
	first := refsOf(send())
	for i, r := range first {
		require.Equal(t, map[bool]int64{true: 0, false: 1}[i == 2], r.Position&1)
		require.True(t, i == 0 || first[i-1].Position < r.Position)
	}
	again := send()
	require.Equal(t, storage.EnqueueDuplicate, again[0].Status)
	require.Equal(t, first[0], again[0].Ref)
	require.Equal(t, storage.EnqueueInserted, again[1].Status)
	require.Equal(t, []storage.Ref{first[0], first[2], first[3]}, claimedRefs(claim(t, d.store, q.ID, 10, time.Minute)))
	require.Equal(t, []string{"3"}, d.lines(t, "SELECT count(*)::text FROM queuebox.message WHERE stage = 2"))
	m, err := d.store.GetMessage(t.Context(), first[1], false)
	require.NoError(t, err)
	require.Equal(t, storage.StatePending, m.State)
	require.Equal(t, "a", m.OrderingKey)
}

// An enqueue that names a missing queue creates no messages or ordering keys (E9).
func TestOrder_FailedEnqueueCreatesNoKey(t *testing.T) {
	d := newDatabase(t, false)
	q := queue(t, d.store, "there")
	before := d.dump(t)
	_, err := d.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{
		{QueueID: q.ID, OrderingKey: "a"}, {QueueID: q.ID + 1000, OrderingKey: "a"},
	}})
	require.ErrorIs(t, err, storage.ErrQueueNotFound)
	require.Equal(t, before, d.dump(t))
}
