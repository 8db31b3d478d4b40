package storagetest

import (
	"sync"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// clientTxLockedKeyOrder locks the idempotency key of a message that a client transaction enqueued,
// so that Ingest cannot process that message. Later messages with the same ordering key must wait
// for it. Messages with other ordering keys must not wait.
func clientTxLockedKeyOrder(t *testing.T, e *env) {
	end := e.in.LockIdempotencyKey(t, e.queue.ID, "key")
	release := sync.OnceFunc(func() { end(false) })
	defer release()
	e.commitEnqueue(t, e.message(ordered("order"), idempotent("key", "content"), payload([]byte("first"))))
	e.commitEnqueue(t, e.message(ordered("order"), payload([]byte("second"))), e.message(ordered("other"), payload([]byte("other"))))
	for _, store := range []storage.Store{e.store, e.replica} {
		_, err := store.Ingest(t.Context(), IngestPage(100))
		require.ErrorIs(t, err, storage.ErrUnavailable, "one row is still blocked")
	}
	c := e.claimOne(t)
	require.Equal(t, "other", string(c.Message.Payload))
	e.complete(t, c)
	e.requireEmptyClaim(t)
	release()
	require.Equal(t, 2, e.ingest(t).Inserted)
	for _, want := range []string{"first", "second"} {
		c := e.claimOne(t)
		require.Equal(t, want, string(c.Message.Payload))
		e.complete(t, c)
	}
}

// clientTxLockedKey makes Ingest repeatedly retry a row whose idempotency key is locked. Those
// retries must not block other operations on the row's ordering key.
func clientTxLockedKey(t *testing.T, e *env) {
	end := e.in.LockIdempotencyKey(t, e.queue.ID, "key")
	release := sync.OnceFunc(func() { end(false) })
	defer release()
	e.commitEnqueue(t, e.message(ordered("order"), idempotent("key", "content")))
	other := e.withStore(e.replica)
	stopped := make(chan struct{})
	stop := sync.OnceFunc(func() { close(stopped) })
	var ingesting sync.WaitGroup
	ingesting.Go(func() {
		for {
			select {
			case <-stopped:
				return
			default:
				_, _ = e.store.Ingest(t.Context(), IngestPage(100))
			}
		}
	})
	defer ingesting.Wait()
	defer stop()
	requireNoLockWaits(t, func() {
		other.enqueueOne(t, ordered("order"))
		other.complete(t, other.claimOne(t))
	})
	stop()
	ingesting.Wait()
	release()
	require.Equal(t, 1, e.ingest(t).Inserted)
}

// requireNoLockWaits asserts that round() does not wait for a lock timeout. Such a wait would add
// at least a second to every call. Only the fastest of 25 calls is checked, so that a slow machine
// does not fail the test.
func requireNoLockWaits(t *testing.T, round func()) {
	t.Helper()
	fastest := hangTimeout
	for range 25 {
		start := time.Now()
		round()
		fastest = min(fastest, time.Since(start))
	}
	require.Less(t, fastest, 800*time.Millisecond, "every call waited for a lock")
}
