package sqlite

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// blockedWriter wraps a store whose write lock is held by the test. Writes queue up until the test
// releases the lock, and then share one transaction.
type blockedWriter struct {
	t       *testing.T
	s       *Store
	release func()
	calls   []<-chan error
}

func newBlockedWriter(t *testing.T) *blockedWriter {
	t.Helper()
	s, err := Open(t.Context(), Config{Path: filepath.Join(t.TempDir(), "q.db"), BusyTimeout: time.Minute})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, s.Close()) })
	s.writer.groupTime = time.Hour
	g := &blockedWriter{t: t, s: s}
	g.hold()
	return g
}

// hold takes the write lock on a separate connection.
func (g *blockedWriter) hold() {
	g.t.Helper()
	conn, err := openDB(g.t, g.s, false).Conn(g.t.Context())
	require.NoError(g.t, err)
	_, err = conn.ExecContext(g.t.Context(), "BEGIN IMMEDIATE")
	require.NoError(g.t, err)
	g.release = func() {
		_, err := conn.ExecContext(g.t.Context(), "ROLLBACK")
		require.NoError(g.t, err)
		require.NoError(g.t, conn.Close())
	}
}

// call submits a write and waits until it is queued, so that writes arrive in a known order.
func (g *blockedWriter) call(ctx context.Context, fn writeFunc) <-chan error {
	return g.submit(&call{ctx: ctx, fn: fn, result: make(chan error, 1)})
}

func (g *blockedWriter) submit(k *call) <-chan error {
	g.t.Helper()
	result := make(chan error, 1)
	before := g.arrived()
	go func() { result <- g.s.submit("test", k) }()
	require.Eventually(g.t, func() bool { return g.arrived() > before }, time.Minute, time.Microsecond*100)
	g.calls = append(g.calls, result)
	return result
}

func (g *blockedWriter) arrived() uint64 {
	g.s.writer.mu.Lock()
	defer g.s.writer.mu.Unlock()
	return g.s.writer.arrived
}

// creates returns a write that creates the named queue.
func creates(name string) writeFunc {
	return func(txCtx context.Context, c *session) (txAction, error) {
		err := insertQueue(txCtx, c, name)
		return commit, err
	}
}

// createsThen returns a write that creates the named queue and then calls fn.
func createsThen(name string, fn writeFunc) writeFunc {
	return func(txCtx context.Context, c *session) (txAction, error) {
		if _, err := creates(name)(txCtx, c); err != nil {
			return rollback, err
		}
		return fn(txCtx, c)
	}
}

func (g *blockedWriter) has(name string) bool {
	g.t.Helper()
	_, err := g.s.GetQueue(g.t.Context(), name)
	if !errors.Is(err, storage.ErrQueueNotFound) {
		assert.NoError(g.t, err)
	}
	return err == nil
}

// When writes share a transaction, none of them returns or becomes visible before the COMMIT.
//
// Rules: E10
func TestWriter_GroupOfCallsIsOneTransaction(t *testing.T) {
	g := newBlockedWriter(t)
	first := g.call(t.Context(), creates("first"))
	last := g.call(t.Context(), createsThen("last", func(txCtx context.Context, c *session) (txAction, error) {
		var name string
		err := c.one(txCtx, "SELECT name FROM queue WHERE queue_id = 1", &name)
		assert.Equal(t, "first", name, "the calls must share a transaction: %v", err)
		assert.False(t, g.has("first"), "the first call must not be committed yet")
		assert.Empty(t, first, "the first call must not have returned yet")
		return commit, nil
	}))
	g.release()
	require.NoError(t, <-first)
	require.NoError(t, <-last)
	require.True(t, g.has("first"))
	require.True(t, g.has("last"))
}

// Rules: C10
func TestWriter_FailedCallDoesNotAffectGroup(t *testing.T) {
	failure := errors.New("refused")
	for name, c := range map[string]struct {
		fn    func(cancel func()) (txAction, error)
		check func(t *testing.T, err error)
	}{
		"error": {
			func(func()) (txAction, error) { return commit, failure },
			func(t *testing.T, err error) { t.Helper(); require.ErrorIs(t, err, failure) },
		},
		"rollback": {
			func(func()) (txAction, error) { return rollback, nil },
			func(t *testing.T, err error) { t.Helper(); require.NoError(t, err) },
		},
		"panic": {
			func(func()) (txAction, error) { panic("boom") },
			func(t *testing.T, err error) { t.Helper(); require.ErrorContains(t, err, "boom") },
		},
		"ctx": {
			func(cancel func()) (txAction, error) { cancel(); return commit, nil },
			func(t *testing.T, err error) { t.Helper(); require.ErrorIs(t, err, storage.ErrUnavailable) },
		},
	} {
		for _, order := range []string{"first", "middle"} {
			t.Run(name+" "+order, func(t *testing.T) {
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				g := newBlockedWriter(t)
				var before <-chan error
				if order == "middle" {
					before = g.call(t.Context(), creates("before"))
				}
				bad := g.call(ctx, createsThen("bad", func(context.Context, *session) (txAction, error) { return c.fn(cancel) }))
				after := g.call(t.Context(), creates("after"))
				g.release()
				c.check(t, <-bad)
				require.NoError(t, <-after)
				require.False(t, g.has("bad"))
				require.True(t, g.has("after"))
				if before != nil {
					require.NoError(t, <-before)
					require.True(t, g.has("before"))
				}
				_, err := g.s.CreateQueue(t.Context(), "later", storage.QueueSettings{}, 0)
				require.NoError(t, err, "the writer must remain usable")
			})
		}
	}
}

// A call that is cancelled while queued returns immediately and never runs.
//
// Rules: D8
func TestWriter_CancelWhileQueued(t *testing.T) {
	g := newBlockedWriter(t)
	ctx, cancel := context.WithCancel(t.Context())
	before := g.call(t.Context(), creates("before"))
	gone := g.call(ctx, creates("gone"))
	after := g.call(t.Context(), creates("after"))
	cancel()
	require.ErrorIs(t, <-gone, storage.ErrUnavailable)
	require.Empty(t, before)
	g.release()
	require.NoError(t, <-before)
	require.NoError(t, <-after)
	require.False(t, g.has("gone"))
}

// A write that is cancelled while waiting for COMMIT returns ErrOutcomeUnknown immediately. The
// shared transaction still commits.
//
// Rules: D8
func TestWriter_CancelBeforeCommit(t *testing.T) {
	g := newBlockedWriter(t)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	gone := g.call(ctx, creates("gone"))
	after := g.call(t.Context(), func(context.Context, *session) (txAction, error) {
		cancel()
		assert.ErrorIs(t, <-gone, storage.ErrOutcomeUnknown)
		return commit, nil
	})
	g.release()
	require.NoError(t, <-after)
	require.True(t, g.has("gone"), "it was committed with the others")
}

// If COMMIT fails, the outcome is unknown for every call that wrote.
//
// Rules: D8
func TestWriter_GroupCommitFails(t *testing.T) {
	g := newBlockedWriter(t)
	first := g.call(t.Context(), creates("first"))
	second := g.call(t.Context(), func(txCtx context.Context, c *session) (txAction, error) {
		// End the transaction early to make the writer's COMMIT fail.
		if err := c.control(txCtx, "ROLLBACK"); err != nil {
			return rollback, err
		}
		return commit, c.control(txCtx, "SAVEPOINT "+savepoint)
	})
	reader := g.call(t.Context(), func(context.Context, *session) (txAction, error) { return rollback, storage.ErrQueueExists })
	g.release()
	require.ErrorIs(t, <-first, storage.ErrOutcomeUnknown)
	require.ErrorIs(t, <-second, storage.ErrOutcomeUnknown)
	err := <-reader
	require.ErrorIs(t, err, storage.ErrUnavailable, "the call read uncommitted data")
	require.NotErrorIs(t, err, storage.ErrQueueExists)
	_, err = g.s.CreateQueue(t.Context(), "after", storage.QueueSettings{}, 0)
	require.NoError(t, err)
}

// If SQLite aborts the transaction, the outcome is known: nothing was committed.
//
// Rules: D8
func TestWriter_TransactionAborts(t *testing.T) {
	g := newBlockedWriter(t)
	first := g.call(t.Context(), creates("first"))
	second := g.call(t.Context(), func(txCtx context.Context, c *session) (txAction, error) {
		return rollback, c.control(txCtx, "ROLLBACK")
	})
	third := g.call(t.Context(), creates("third"))
	g.release()
	err := <-first
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.NotErrorIs(t, err, storage.ErrOutcomeUnknown)
	require.Error(t, <-second)
	require.NoError(t, <-third, "the next transaction must succeed")
	require.False(t, g.has("first"))
}

// A shared transaction ends when it reaches groupCalls writes or groupTime elapses. A write
// submitted by writeAlone gets its own transaction.
//
// Rules: E10
func TestWriter_GroupIsBounded(t *testing.T) {
	for name, bound := range map[string]func(g *blockedWriter){
		"calls": func(g *blockedWriter) { g.s.writer.groupCalls = 1 },
		"time":  func(g *blockedWriter) { g.s.writer.groupTime = 0 },
	} {
		t.Run(name, func(t *testing.T) {
			g := newBlockedWriter(t)
			bound(g)
			first := g.call(t.Context(), creates("first"))
			second := g.call(t.Context(), func(context.Context, *session) (txAction, error) {
				assert.True(t, g.has("first"))
				return rollback, nil
			})
			g.release()
			require.NoError(t, <-first)
			require.NoError(t, <-second)
		})
	}
	t.Run("alone", func(t *testing.T) {
		g := newBlockedWriter(t)
		first := g.call(t.Context(), creates("first"))
		alone := g.submit(&call{ctx: t.Context(), alone: true, result: make(chan error, 1), fn: createsThen("alone",
			func(context.Context, *session) (txAction, error) {
				assert.True(t, g.has("first"))
				return commit, nil
			})})
		last := g.call(t.Context(), func(context.Context, *session) (txAction, error) {
			assert.True(t, g.has("alone"))
			return rollback, nil
		})
		g.release()
		require.NoError(t, <-first)
		require.NoError(t, <-alone)
		require.NoError(t, <-last)
	})
}

// Rules: O1
func TestWriter_GroupRunsInArrivalOrder(t *testing.T) {
	g := newBlockedWriter(t)
	var order []int
	for i := range 50 {
		g.call(t.Context(), createsThen(fmt.Sprint("q", i), func(context.Context, *session) (txAction, error) {
			order = append(order, i)
			return txAction(i%3 > 0), nil
		}))
	}
	g.release()
	for _, result := range g.calls {
		require.NoError(t, <-result)
	}
	for i := range 50 {
		require.Equal(t, i, order[i])
		require.Equal(t, i%3 > 0, g.has(fmt.Sprint("q", i)))
	}
}

// If every write rolls back, the writer commits nothing and the WAL does not grow.
func TestWriter_EmptyGroupDoesNotCommit(t *testing.T) {
	g := newBlockedWriter(t)
	frames := func() (n int) {
		row := openDB(g.t, g.s, true).QueryRowContext(t.Context(), "PRAGMA wal_checkpoint(NOOP)")
		var busy, done int
		require.NoError(t, row.Scan(&busy, &n, &done))
		return n
	}
	before := frames()
	for range 3 {
		g.call(t.Context(), createsThen("nothing", func(context.Context, *session) (txAction, error) { return rollback, nil }))
	}
	g.release()
	for _, result := range g.calls {
		require.NoError(t, <-result)
	}
	require.Equal(t, before, frames())
}

// Two busy stores on one file must not starve each other.
//
// Rules: D5
func TestWriter_TwoWritersOnOneFile(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	stores := []*Store{openAt(t, path), openAt(t, path)}
	q, err := stores[0].CreateQueue(t.Context(), "q", storage.QueueSettings{MaxAttempts: 3}, 0)
	require.NoError(t, err)
	const callers, each = 8, 40
	var failed atomic.Pointer[error]
	var wg sync.WaitGroup
	for _, s := range stores {
		for range callers {
			wg.Go(func() {
				for range each {
					_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{{QueueID: q.ID, WireBytes: 1}}})
					if err != nil {
						failed.Store(&err)
					}
				}
			})
		}
	}
	wg.Wait()
	if err := failed.Load(); err != nil {
		require.NoError(t, *err)
	}
	st, err := stores[0].QueueStats(t.Context(), q.ID, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	require.EqualValues(t, 2*callers*each, st.Ready)
}

// The writer detects commits by another store, and ignores its own commits and all readers.
//
// Rules: D5
func TestWriter_DetectsPeer(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	s := openAt(t, path)
	create := func(s *Store, name string) {
		_, err := s.CreateQueue(t.Context(), name, storage.QueueSettings{}, 0)
		require.NoError(t, err)
		_, err = s.GetQueue(t.Context(), name)
		require.NoError(t, err)
	}
	wrote := func() bool {
		s.writer.mu.Lock()
		defer s.writer.mu.Unlock()
		for s.writer.running {
			s.writer.idle.Wait()
		}
		return !s.writer.peers.wrote.IsZero()
	}
	create(s, "own")
	create(s, "too")
	require.False(t, wrote())
	create(openAt(t, path), "other")
	create(s, "after")
	require.True(t, wrote())
}

// Close lets the transaction in progress commit, even if a caller has stopped waiting for it.
//
// Rules: D8
func TestWriter_CloseWaitsForTheWriter(t *testing.T) {
	path := filepath.Join(t.TempDir(), "q.db")
	s, err := Open(t.Context(), Config{Path: path})
	require.NoError(t, err)
	s.writer.groupTime = time.Hour
	ctx, cancel := context.WithCancel(t.Context())
	entered, answered, closing := make(chan struct{}), make(chan error), make(chan struct{})
	go func() { answered <- s.write(ctx, "test", creates("left")) }()
	go func() {
		_ = s.write(t.Context(), "test", func(context.Context, *session) (txAction, error) {
			close(entered)
			<-closing
			return rollback, nil
		})
	}()
	<-entered
	cancel()
	err = <-answered
	close(closing)
	require.NoError(t, s.Close())
	again := openAt(t, path)
	_, found := again.GetQueue(t.Context(), "left")
	switch {
	case err == nil, errors.Is(err, storage.ErrOutcomeUnknown):
		require.NoError(t, found)
	default:
		require.ErrorIs(t, err, storage.ErrUnavailable)
		require.ErrorIs(t, found, storage.ErrQueueNotFound)
	}
}
