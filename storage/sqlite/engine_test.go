package sqlite

import (
	"context"
	"fmt"
	"path/filepath"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/internal/core"
	"github.com/queuebox/queuebox/storage/internal/sqlengine"
)

// pacedRunner counts write transactions. It checks that each has the bulk flag set and that the
// store pauses between them.
type pacedRunner struct {
	runner

	t      *testing.T
	writes int
	ended  time.Time
}

func (r *pacedRunner) Write(ctx context.Context, op string, bulk bool, fn sqlengine.TxFunc) error {
	require.True(r.t, bulk, "%s must not share a commit", op)
	require.GreaterOrEqual(r.t, time.Since(r.ended), maintenancePause, "%s must let other processes write", op)
	err := r.runner.Write(ctx, op, bulk, fn)
	r.writes, r.ended = r.writes+1, time.Now()
	return err
}

func TestSweepsPauseBetweenSmallTransactions(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := orderedQueue(t, s, "q", storage.OrderingSkipDead)
	messages := make([]storage.NewMessage, 2*maintenanceRows+1)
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

func TestC11_IdleIngestAndFinishTakeNoWriteLock(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	_, err := s.Ingest(t.Context(), storage.IngestParams{Limit: 10})
	require.NoError(t, err)
	_, err = s.Finish(t.Context(), storage.FinishParams{Limit: 10})
	require.NoError(t, err)
	require.Zero(t, s.writer.arrived)
}

// A position's lowest bit says whether the message has an ordering key. A position with that bit
// flipped has the same row id, but must not match the message even with a valid token.
func TestS1_PositionWithWrongKeyBit(t *testing.T) {
	s := openAt(t, filepath.Join(t.TempDir(), "q.db"))
	q := orderedQueue(t, s, "q", storage.OrderingSkipDead)
	_, err := s.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{
		{QueueID: q.ID}, {QueueID: q.ID, OrderingKey: "a"}, {QueueID: q.ID, OrderingKey: "b"},
	}})
	require.NoError(t, err)
	c, err := s.Claim(t.Context(), storage.ClaimParams{QueueID: q.ID, Calls: []storage.ClaimCall{{Max: 3, Lease: time.Hour}}})
	require.NoError(t, err)
	for _, action := range []storage.Action{storage.ActionComplete, storage.ActionRetry, storage.ActionDeadLetter} {
		for _, indexes := range [][]int{{0, 1}, {0, 2}} { // consecutive and non-consecutive ids use different SQL
			res, err := s.Settle(t.Context(), storage.SettleParams{Items: core.Map(indexes, func(i int) storage.Settlement {
				m := c.Calls[0].Messages[i]
				m.Message.Ref.Position ^= 1
				return storage.Settlement{Ref: m.Message.Ref, Token: m.Token, Action: action}
			})})
			require.NoError(t, err)
			for _, it := range res.Items {
				require.Equal(t, storage.ItemNotFound, it.Status)
			}
		}
	}
}

// ListMessages scans by id range if a queue has more than 5,000 rows in a table.
func TestListLargeQueue(t *testing.T) {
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
