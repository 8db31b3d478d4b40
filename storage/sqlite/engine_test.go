package sqlite

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
	"github.com/queuebox/queuebox/storage/storagetest"
)

// pacedRunner counts write transactions. It checks that each is a bulk write and that the
// store pauses between them.
type pacedRunner struct {
	runner

	t      *testing.T
	before func() // if not nil, runs before each transaction
	writes int
	ended  time.Time
}

func (r *pacedRunner) Write(ctx context.Context, op string, kind sqlengine.TxKind, fn sqlengine.TxFunc) error {
	require.Equal(r.t, sqlengine.TxBulk, kind, "%s must not share a commit", op)
	require.GreaterOrEqual(r.t, time.Since(r.ended), maintenancePause, "%s must let other processes write", op)
	if r.before != nil {
		r.before()
	}
	err := r.runner.Write(ctx, op, kind, fn)
	r.writes, r.ended = r.writes+1, time.Now()
	return err
}

func TestEngine_SweepsPauseBetweenSmallTransactions(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := orderedQueue(t, s, "q", storage.OrderingSkipDead)
	messages := make([]storage.NewMessage, 2*sweepRows+1)
	for i := range messages {
		messages[i] = storage.NewMessage{QueueID: q.ID, OrderingKey: fmt.Sprint(i), ExpireTime: time.UnixMilli(1)}
	}
	_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: messages})
	require.NoError(t, err)

	r := &pacedRunner{runner: runner{s}, t: t}
	swept, err := newShared(r, s.cfg).Sweep(t.Context(), storage.SweepParams{Limit: 1000})
	require.NoError(t, err)
	require.Equal(t, len(messages), swept.Expired)
	require.Equal(t, 3, r.writes)

	r = &pacedRunner{runner: runner{s}, t: t}
	keys, err := newShared(r, s.cfg).SweepKeys(t.Context(), storage.SweepKeysParams{Limit: 1000})
	require.NoError(t, err)
	require.Equal(t, len(messages), keys.Removed)
	require.Equal(t, 3, r.writes)
}

// retainRows is the number of rows that sqlengine deletes in one retention transaction.
const retainRows = 500

// Retention transactions are limited by both rows and bytes.
//
// Rules: D6
func TestEngine_RetainPausesBetweenSmallTransactions(t *testing.T) {
	for _, c := range []struct{ rows, bytes, writes int }{{2*retainRows + 1, 1, 3}, {5, 3 * mib, 3}, {2, 100 * mib, 2}} {
		s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
		fillCompleted(t, s, retentionQueue(t, s, "q").ID, c.rows, 2*time.Hour)
		_, err := openDB(t, s, false).ExecContext(t.Context(), "UPDATE completed SET payload_bytes = ?", c.bytes)
		require.NoError(t, err)
		r := &pacedRunner{runner: runner{s}, t: t}
		res, err := newShared(r, s.cfg).Retain(t.Context(), storage.RetainParams{Limit: 10_000})
		require.NoError(t, err)
		require.Equal(t, c.rows, res.Deleted)
		require.Equal(t, c.writes, r.writes)
	}
}

// Completions with follow-ups are separate writes, which must be able to share one commit.
//
// Rules: S10
func TestEngine_CompletionsShareACommit(t *testing.T) {
	const n = 20
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := retentionQueue(t, s, "q")
	fill(t, s, q.ID, n, 0)
	c, err := s.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: n, Lease: time.Hour}}})
	require.NoError(t, err)
	g := &blockedWriter{t: t, s: s}
	g.hold()
	before := g.arrived()
	done := make(chan error, 1)
	go func() {
		_, err := s.Settle(t.Context(), storage.SettleParams{Items: core.Map(c.Calls[0].Messages, func(m storage.Claimed) storage.Settlement {
			return storage.Settlement{
				Ref: m.Message.Ref, Token: m.Token, Action: storage.ActionComplete, FollowUps: []storage.NewMessage{{QueueID: q.ID}},
			}
		})})
		done <- err
	}()
	assert.Eventually(t, func() bool { return g.arrived() == before+n }, DefaultBusyTimeout, time.Millisecond)
	g.release()
	require.NoError(t, <-done)
	require.Equal(t, n, count(t, s, "SELECT count(*) FROM completed"))
}

// A transaction that finds a conflict, such as a lease that ends between two of its statements, is
// rolled back and runs again.
func TestEngine_ConflictIsRetried(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	runs := 0
	require.NoError(t, runner{s}.Write(t.Context(), "test", sqlengine.TxShort, func(c sqlengine.Conn) (bool, error) {
		runs++
		if err := insertQueue(t.Context(), c.(*engineConn).c, fmt.Sprint("run ", runs)); err != nil || runs > 1 {
			return true, err
		}
		return true, sqlengine.ErrConflict
	}))
	require.Equal(t, 2, runs)
	require.Equal(t, 1, count(t, s, "SELECT count(*) FROM queue"))
}

func TestEngine_IdleCallsTakeNoWriteLock(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := retentionQueue(t, s, "q")
	fill(t, s, q.ID, 1, 0)
	fill(t, s, q.ID, 1, time.Hour)
	claim := func(id byte) []storage.Claimed {
		res, err := s.Claim(t.Context(), storage.ClaimParams{
			QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 10, Lease: time.Hour, ClaimID: storage.ClaimID{id}}},
		})
		require.NoError(t, err)
		return res.Calls[0].Messages
	}
	require.Len(t, claim(1), 1)
	writes := s.writer.arrived
	require.Empty(t, claim(2))
	_, err := s.Ingest(t.Context(), storagetest.IngestPage(10))
	require.NoError(t, err)
	_, err = s.ApplyMarks(t.Context(), storage.ApplyMarksParams{Limit: 10})
	require.NoError(t, err)
	require.Equal(t, writes, s.writer.arrived)
}

// A position's lowest bit says whether the message has an ordering key. A position with that bit
// flipped has the same row id, but must not match the message even with a valid token.
//
// Rules: S1
func TestEngine_PositionWithWrongKeyBit(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := orderedQueue(t, s, "q", storage.OrderingSkipDead)
	_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{
		{QueueID: q.ID}, {QueueID: q.ID, OrderingKey: "a"}, {QueueID: q.ID, OrderingKey: "b"},
	}})
	require.NoError(t, err)
	c, err := s.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 3, Lease: time.Hour}}})
	require.NoError(t, err)
	for _, action := range []storage.Action{storage.ActionComplete, storage.ActionRetry, storage.ActionDeadLetter} {
		res, err := s.Settle(t.Context(), storage.SettleParams{Items: core.Map(c.Calls[0].Messages, func(m storage.Claimed) storage.Settlement {
			m.Message.Ref.Position ^= 1
			return storage.Settlement{Ref: m.Message.Ref, Token: m.Token, Action: action}
		})})
		require.NoError(t, err)
		require.Len(t, res.Items, 3)
		for _, it := range res.Items {
			require.Equal(t, storage.ItemNotFound, it.Status)
		}
	}
}

// ListMessages scans by id range if a queue has more than 5,000 rows in a table.
func TestEngine_ListLargeQueue(t *testing.T) {
	const rows = 5100
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := retentionQueue(t, s, "q")
	fill(t, s, q.ID, rows, 0)
	fillCompleted(t, s, q.ID, rows, 0)
	next := int64(2 * rows)
	for p := (storage.ListMessagesParams{QueueID: q.ID, Limit: 1000}); ; {
		res, err := s.ListMessages(t.Context(), p)
		require.NoError(t, err)
		for _, m := range res.Messages {
			require.Equal(t, core.PositionOf(next, false), m.Ref.Position)
			next--
		}
		if p.Before = res.Next; res.Next == 0 {
			break
		}
	}
	require.Zero(t, next)
}
