package core

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// creationLocked is a backend in which another transaction holds the lock for creating queues.
type creationLocked struct {
	IngestDriver

	rows  []storage.Incoming
	waits int
}

func (d *creationLocked) ListIncoming(context.Context, storage.IncomingFilter) ([]storage.Incoming, error) {
	return d.rows, nil
}

func (d *creationLocked) CreateQueue(context.Context, string, storage.QueueSettings, int) (storage.Queue, error) {
	d.waits++
	return storage.Queue{}, storage.ErrLocked
}

func (d *creationLocked) MoveIncoming(_ context.Context, rows []storage.Incoming) (Moved, error) {
	return Moved{IngestResult: storage.IngestResult{Inserted: len(rows)}}, nil
}

func TestIngest_WaitsOnceForTheLockThatCreatesQueues(t *testing.T) {
	d := &creationLocked{rows: []storage.Incoming{{Queue: "a"}, {Queue: "b"}, {Queue: "c"}, {Queue: "existing", QueueID: 1}}}
	res, err := Ingest(t.Context(), d, &IngestTurns{}, storage.IngestParams{Rows: storage.IncomingFilter{Limit: 10}, NewQueue: &storage.QueueSettings{}})
	require.ErrorIs(t, err, storage.ErrLocked)
	require.Equal(t, 1, d.waits)
	require.Equal(t, 1, res.Inserted)
	require.True(t, res.Left)
}

// incomingTable is a backend whose rows leave the list when they are moved or refused.
type incomingTable struct {
	IngestDriver

	rows []storage.Incoming
	// locked reports whether moving a row needs a lock that another transaction holds.
	locked func(storage.Incoming) bool
	waits  int
}

func (d *incomingTable) ListIncoming(context.Context, storage.IncomingFilter) ([]storage.Incoming, error) {
	return slices.Clone(d.rows), nil
}

func (d *incomingTable) remove(rows []storage.Incoming) {
	d.rows = slices.DeleteFunc(d.rows, func(r storage.Incoming) bool { return slices.Contains(rows, r) })
}

func (d *incomingTable) RefuseIncoming(_ context.Context, rows []storage.Incoming, _ string) (int, error) {
	d.remove(rows)
	return len(rows), nil
}

func (d *incomingTable) MoveIncoming(_ context.Context, rows []storage.Incoming) (Moved, error) {
	if d.locked != nil && slices.ContainsFunc(rows, d.locked) {
		d.waits++
		return Moved{}, storage.ErrLocked
	}
	d.remove(rows)
	return Moved{IngestResult: storage.IngestResult{Inserted: len(rows)}}, nil
}

// Rules: E15
func TestIngestLock_RowWithoutHomeQueueDoesNotHoldUpItsKey(t *testing.T) {
	d := &incomingTable{rows: []storage.Incoming{
		{Seq: 1, Queue: "q", QueueID: 1, OrderingKey: "k", Batch: storage.BatchRef{Queue: "missing", Key: "b"}},
		{Seq: 2, Queue: "q", QueueID: 1, OrderingKey: "k"},
	}}
	res, err := Ingest(t.Context(), d, &IngestTurns{}, storage.IngestParams{Rows: storage.IncomingFilter{Limit: 10}})
	require.NoError(t, err)
	require.Equal(t, 1, res.Refused)
	require.Equal(t, 1, res.Inserted)
	require.False(t, res.Left)
}

// Rules: E12
func TestIngestLock_LockedGroupOrBatchIsNotAwaitedForEachRow(t *testing.T) {
	for _, row := range []storage.Incoming{{GroupKey: "g"}, {Batch: storage.BatchRef{QueueID: 2, Queue: "home", Key: "b"}}} {
		row.Queue = "q"
		row.QueueID = 1
		d := &incomingTable{
			rows:   append(slices.Repeat([]storage.Incoming{row}, 50), storage.Incoming{Queue: "q", QueueID: 1}),
			locked: func(r storage.Incoming) bool { return r == row },
		}
		res, err := Ingest(t.Context(), d, &IngestTurns{}, storage.IngestParams{Rows: storage.IncomingFilter{Limit: 100}})
		require.ErrorIs(t, err, storage.ErrLocked)
		require.Equal(t, 1, res.Inserted)
		require.Equal(t, 2, d.waits)
	}
}
