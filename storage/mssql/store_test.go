package mssql

import (
	"context"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
)

// queueRow returns a response with one queue row.
func queueRow(name string, paused bool) faketds.Response {
	return rows([]string{
		"queue_id", "name", "version", "create_time", "paused", "default_lease_us", "min_lease_us", "max_lease_us",
		"max_attempts", "retry_min_us", "retry_max_us", "retry_multiplier", "retry_jitter", "max_in_flight",
		"max_claims_per_second", "ordering_mode", "completed_retention_us", "dead_retention_us", "max_messages", "max_attempt_us",
		"group_max_in_flight", "group_max_claims_per_second", "group_overrides", "owners",
	}, []any{
		int64(7), []byte(name), int64(1), time.Unix(0, 0), paused, int64(1e6), int64(1e6), int64(1e6),
		int32(3), int64(1e6), int64(1e6), 2.0, 0.5, int32(0), 0.0, int32(1), int64(1e6), int64(1e6), int64(0), int64(0),
		int32(0), 0.0, nil, nil,
	})
}

// respondToQueueUpdate returns successful responses to the statements that update a queue.
func respondToQueueUpdate(r faketds.Request) faketds.Response {
	switch {
	case strings.Contains(r.Text, "@@ROWCOUNT AS changed"):
		return rows([]string{"changed"}, []any{int32(1)})
	case strings.Contains(r.Text, "FROM queuebox.queue AS q"):
		return queueRow("a ", false)
	}
	return faketds.Response{}
}

// firstN returns a handler that gives the supplied response to the first n matching requests. It
// passes all other requests to respondToQueueUpdate.
func firstN(n int32, match func(r faketds.Request) bool, a faketds.Response) func(r faketds.Request) faketds.Response {
	var seen atomic.Int32
	return func(r faketds.Request) faketds.Response {
		if match(r) && seen.Add(1) <= n {
			return a
		}
		return respondToQueueUpdate(r)
	}
}

func isPause(r faketds.Request) bool  { return strings.Contains(r.Text, "SET version = version + 1") }
func isCommit(r faketds.Request) bool { return r.Kind == faketds.Commit }

// count returns the number of recorded requests of a kind.
func count(s *faketds.Server, kind faketds.Kind) (n int) {
	for _, k := range kinds(s.Requests()) {
		if k == kind {
			n++
		}
	}
	return n
}

func TestStore_UpdateOnTheWire(t *testing.T) {
	store, s := open(t, respondToQueueUpdate)
	q, err := store.SetPaused(t.Context(), "a ", true)
	require.NoError(t, err)
	require.Equal(t, "a ", q.Name)
	require.EqualValues(t, 7, q.ID)
	sent := s.Requests()
	require.Equal(t, faketds.Begin, sent[0].Kind)
	require.Equal(t, faketds.Commit, sent[len(sent)-1].Kind)
	for _, r := range sent[1 : len(sent)-1] {
		require.Equal(t, procedure, r.Procedure)
		require.Equal(t, sent[1].Transaction, r.Transaction)
	}
	named := sent[1]
	require.Equal(t, "@name varbinary(256)", named.Declared)
	require.Equal(t, []faketds.Param{{Name: "name", Type: "varbinary(2)", Value: []byte("a ")}}, named.Params)
	pause := sent[index(sent, "SET version = version + 1")]
	require.Equal(t, "@paused bit, @queue_id bigint", pause.Declared)
}

// A deadlock victim is retried in a new transaction, a limited number of times.
func TestStore_DeadlockIsRetried(t *testing.T) {
	victim := failing(errDeadlock, "Transaction (Process ID 51) was deadlocked on lock resources with another process.")
	store, s := open(t, firstN(2, isPause, victim))
	_, err := store.SetPaused(t.Context(), "a ", true)
	require.NoError(t, err)
	require.Equal(t, 3, count(s, faketds.Begin))
	require.Equal(t, 1, count(s, faketds.Commit))
	require.Equal(t, 1, s.Conns())
	seen := map[uint64]bool{}
	for _, r := range s.Requests() {
		if isPause(r) {
			seen[r.Transaction] = true
		}
	}
	require.Len(t, seen, 3, "each attempt must use a new transaction")

	store, s = open(t, firstN(1000, isPause, victim))
	_, err = store.SetPaused(t.Context(), "a ", true)
	require.ErrorIs(t, err, storage.ErrUnavailable)
	require.NotErrorIs(t, err, storage.ErrLocked)
	require.Equal(t, 5, count(s, faketds.Begin))
	require.Zero(t, count(s, faketds.Commit))
}

func TestStore_ErrorMapping(t *testing.T) {
	for _, c := range []struct {
		name  string
		match func(r faketds.Request) bool
		a     faketds.Response
		n     int32
		want  error
		not   error
	}{
		{"lock timeout", isPause, failing(errLockTimeout, "Lock request time out period exceeded."), 1000, storage.ErrLocked, storage.ErrOutcomeUnknown},
		{"missing table", isPause, failing(errNoTable, "Invalid object name."), 1000, storage.ErrSchema, storage.ErrUnavailable},
		{"read-only database", isPause, failing(errReadOnly, `Failed to update database "q" because the database is read-only.`), 1000, storage.ErrUnavailable, storage.ErrLocked},
		{"log full", isPause, failing(errLogFull, "The transaction log for database 'q' is full."), 1000, storage.ErrUnavailable, storage.ErrOutcomeUnknown},
		{"connection lost", isPause, faketds.Response{Drop: true}, 1000, storage.ErrUnavailable, storage.ErrOutcomeUnknown},
		{"session killed", isPause, faketds.Response{Error: faketds.Error{Number: errKilledSession, Class: 21, Message: "killed", Fatal: true}}, 1000, storage.ErrUnavailable, storage.ErrOutcomeUnknown},
		{"connection lost during commit", isCommit, faketds.Response{Drop: true}, 1, storage.ErrOutcomeUnknown, storage.ErrUnavailable},
		{"service error during commit", isCommit, faketds.Response{Error: faketds.Error{Number: errServiceError, Message: "error"}}, 1, storage.ErrOutcomeUnknown, nil},
		{"connection lost during begin", func(r faketds.Request) bool { return r.Kind == faketds.Begin }, faketds.Response{Drop: true}, 1000, storage.ErrUnavailable, storage.ErrOutcomeUnknown},
	} {
		t.Run(c.name, func(t *testing.T) {
			store, _ := open(t, firstN(c.n, c.match, c.a))
			_, err := store.SetPaused(t.Context(), "a ", true)
			require.ErrorIs(t, err, c.want)
			if c.not != nil {
				require.NotErrorIs(t, err, c.not)
			}
			_, err = store.Now(t.Context())
			require.NotErrorIs(t, err, storage.ErrUnavailable, "the pool must remain usable")
		})
	}
}

// A transaction that loses its connection before the commit is retried on another connection.
func TestStore_ReplacesBrokenConnection(t *testing.T) {
	store, s := open(t, firstN(1, isPause, faketds.Response{Drop: true}))
	_, err := store.SetPaused(t.Context(), "a ", true)
	require.NoError(t, err)
	require.Equal(t, 2, s.Conns())
	require.Equal(t, 1, count(s, faketds.Commit))
}

// Rules: D8
func TestStore_UnknownCommitIsNotRetried(t *testing.T) {
	store, s := open(t, firstN(1000, isCommit, faketds.Response{Drop: true}))
	_, err := store.SetPaused(t.Context(), "a ", true)
	require.ErrorIs(t, err, storage.ErrOutcomeUnknown)
	require.Equal(t, 1, count(s, faketds.Commit))
}

// An error that follows result rows fails the call.
func TestStore_ErrorAfterRows(t *testing.T) {
	store, _ := open(t, func(r faketds.Request) faketds.Response {
		if r.Kind != faketds.RPC {
			return faketds.Response{}
		}
		a := queueRow("a", false)
		a.Error = faketds.Error{Number: errDeadlock, Message: "deadlock"}
		return a
	})
	_, err := store.GetQueue(t.Context(), "a")
	require.ErrorIs(t, err, storage.ErrUnavailable)
}

// Cancelling the context ends the call and cancels the running statement.
func TestStore_ContextCancelled(t *testing.T) {
	running, hold := make(chan struct{}, 1), make(chan struct{})
	store, s := open(t, func(r faketds.Request) faketds.Response {
		if isPause(r) {
			running <- struct{}{}
			return faketds.Response{Hold: hold, RolledBack: true}
		}
		return respondToQueueUpdate(r)
	})
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	go func() {
		<-running
		cancel()
	}()
	mustNotHang(t, func() {
		_, err := store.SetPaused(ctx, "a ", true)
		require.ErrorIs(t, err, storage.ErrUnavailable)
		require.NotErrorIs(t, err, storage.ErrOutcomeUnknown)
	})
	require.Equal(t, 1, s.Attentions())
	require.Zero(t, count(s, faketds.Commit))
}

// Connections that were closed while idle, as in a failover, are replaced without an error (D3).
//
// Rules: D3
func TestStore_ClosedWhileIdle(t *testing.T) {
	store, s := open(t, respondToQueueUpdate)
	const calls = 5
	for range 3 {
		var many sync.WaitGroup
		for range calls {
			many.Go(func() {
				_, err := store.SetPaused(t.Context(), "a ", true)
				assert.NoError(t, err)
			})
		}
		many.Wait()
		s.Disconnect()
		s.ClearRequests()
		for range calls {
			_, err := store.SetPaused(t.Context(), "a ", true)
			require.NoError(t, err)
		}
		require.Equal(t, calls, count(s, faketds.Begin), "no transaction may need a retry")
	}
}
