package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// clientTxOrder checks that messages with one ordering key are delivered in the order in which
// sequential client transactions enqueued them. This must hold for any replica and Ingest batch
// size.
func clientTxOrder(t *testing.T, e *env) {
	var want []string
	for i := range 4 {
		s := e.begin(t, e.anyLevel())
		for k := range 3 {
			text := string([]byte{'a' + byte(i), 'a' + byte(k)})
			m := e.message(ordered("key"), payload([]byte(text)))
			if k == 1 {
				m.IdempotencyKey = text // Ingest has a separate path for idempotency keys
			}
			require.NoError(t, e.enqueueInTx(s, t, m))
			want = append(want, text)
		}
		require.NoError(t, e.enqueueInTx(s, t, e.message(ordered("other"))))
		require.NoError(t, s.Commit())
		// Ingest small batches on both replicas between transactions.
		for _, store := range []storage.Store{e.store, e.replica} {
			_, err := store.Ingest(t.Context(), IngestPage(2))
			require.NoError(t, err)
		}
	}
	e.ingest(t)
	var got []string
	for len(got) < len(want) {
		batch := e.claimN(t, 10)
		require.NotEmpty(t, batch)
		ofKey := 0
		for _, c := range batch {
			if c.Message.OrderingKey == "key" {
				got = append(got, string(c.Message.Payload))
				ofKey++
			}
			e.complete(t, c)
		}
		require.LessOrEqual(t, ofKey, 1, "O3")
	}
	require.Equal(t, want, got)
}

// clientTxKeyAdvances settles the first message of an ordering key in a client transaction. ApplyMarks
// must then make the key's next message claimable, unless the first message is to be retried (O6).
func clientTxKeyAdvances(t *testing.T, e *env) {
	refs := e.enqueue(t, e.message(ordered("key")), e.message(ordered("key")), e.message(ordered("key")))
	for i, a := range []storage.Action{storage.ActionComplete, storage.ActionDeadLetter} {
		c := e.claimOne(t)
		require.Equal(t, refs[i], c.Message.Ref)
		e.commitMark(t, settlement(c, a))
		e.requireEmptyClaim(t)
		done := e.finishMarks(t)
		require.Contains(t, done.Ready, storage.QueueReady{QueueID: e.queue.ID, ReadyTime: e.now}, "the queue must be reported ready")
	}
	c := e.claimOne(t)
	behind := e.enqueueOne(t, ordered("key"))
	e.commitMark(t, settlement(c, storage.ActionRetry))
	e.finishMarks(t)
	e.requireEmptyClaim(t)
	e.advance(t, 7*time.Second)
	c = e.claimOne(t)
	require.Equal(t, refs[2], c.Message.Ref, "the head holds its key while it waits for its retry")
	e.commitMark(t, settlement(c, storage.ActionComplete))
	e.finishMarks(t)
	require.Equal(t, behind, e.claimOne(t).Message.Ref)
}

// clientTxBlocks checks that, under OrderingBlockOnDead, an ordering key is blocked when its first
// message is dead. It covers a message that a client transaction dead-letters and one that Ingest
// stores as a dead letter.
func clientTxBlocks(t *testing.T, e *env) {
	set := settings()
	set.Ordering = storage.OrderingBlockOnDead
	e = e.withQueue(e.newQueue(t, set))
	e.enqueue(t, e.message(ordered("key")), e.message(ordered("key")))
	e.commitMark(t, settlement(e.claimOne(t), storage.ActionDeadLetter))
	e.finishMarks(t)
	e.requireEmptyClaim(t)
	e.commitEnqueue(t, e.message(ordered("key")), e.message(ordered("free")))
	require.Equal(t, 2, e.ingest(t).Inserted)
	require.Equal(t, "free", e.claimOne(t).Message.OrderingKey, "other keys are unaffected")
	// Reuse an idempotency key with different content, so that Ingest stores a dead letter. The dead
	// letter is the first message of ordering key "third", so it blocks that key's next message.
	m := e.message(payload([]byte("first")), func(m *storage.NewMessage) { m.IdempotencyKey = "idem" })
	m.ContentHash = storage.ContentHash(&m)
	e.enqueue(t, m)
	e.complete(t, e.claimOne(t))
	m.Payload, m.OrderingKey = []byte("second"), "third"
	e.commitEnqueue(t, m, e.message(ordered("third")))
	done := e.ingest(t)
	require.Equal(t, [2]int{1, 1}, [2]int{done.Inserted, done.Reused})
	e.requireEmptyClaim(t)
}

// clientTxLateCommit checks that Ingest and ApplyMarks find the rows of a transaction that commits
// late. They must do so even if they have already processed rows from newer transactions.
func clientTxLateCommit(t *testing.T, e *env) {
	e.enqueueN(t, 12)
	claimed := e.claimN(t, 12)
	late := e.begin(t, e.anyLevel())
	require.NoError(t, e.enqueueInTx(late, t, e.message(payload([]byte("late")))))
	require.NoError(t, e.enqueueInTx(late, t, e.message(ordered("key"), payload([]byte("late too")))))
	rows, err := e.mark(late, t, claimed[0], storage.ActionComplete)
	require.NoError(t, err)
	require.Len(t, rows, 1)
	for _, c := range claimed[1:] {
		s := e.begin(t, e.anyLevel())
		require.NoError(t, e.enqueueInTx(s, t, e.message(ordered("key"))))
		_, err := e.mark(s, t, c, storage.ActionComplete)
		require.NoError(t, err)
		require.NoError(t, s.Commit())
		require.Equal(t, 1, e.ingest(t).Inserted)
		require.Len(t, e.finishMarks(t).Finished, 1)
	}
	// Call Ingest and ApplyMarks with nothing to process, because even those calls may advance the
	// cursor at which the backend's next scan starts.
	for range 3 {
		require.Zero(t, e.ingest(t).Inserted)
		require.Empty(t, e.finishMarks(t).Finished)
	}
	require.NoError(t, late.Commit())
	require.Equal(t, 2, e.ingest(t).Inserted)
	require.Equal(t, claimed[0].Message.Ref, e.finishMarks(t).Finished[0].Ref)
}
