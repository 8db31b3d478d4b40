package core

import (
	"context"
	"slices"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// Rules: E12
func TestTurns_LargePayloadsEndTheTurnOfTheirQueue(t *testing.T) {
	large := storage.Incoming{Queue: "large", QueueID: 1, PayloadBytes: TxBytes}
	d := &creationLocked{rows: append(slices.Repeat([]storage.Incoming{large}, 5), storage.Incoming{Queue: "small", QueueID: 2})}
	res, err := Ingest(t.Context(), d, &IngestTurns{}, storage.IngestParams{Rows: storage.IncomingFilter{Limit: 10}, MaxPayloadBytes: TxBytes})
	require.NoError(t, err)
	require.Equal(t, 2, res.Inserted)
	require.True(t, res.More)
	require.True(t, res.Left)
}

// firstRowLocked is an [IngestDriver] that cannot move the row whose Seq is 0.
type firstRowLocked struct{ creationLocked }

func (d *firstRowLocked) MoveIncoming(ctx context.Context, rows []storage.Incoming) (Moved, error) {
	if rows[0].Seq == 0 {
		return Moved{}, storage.ErrLocked
	}
	return d.creationLocked.MoveIncoming(ctx, rows)
}

// Rules: E12
func TestTurns_LargePayloadThatCannotMoveEndsNoTurn(t *testing.T) {
	d := &firstRowLocked{}
	d.rows = []storage.Incoming{{Queue: "q", QueueID: 1, PayloadBytes: TxBytes}, {Seq: 1, Queue: "q", QueueID: 1, PayloadBytes: 1}}
	res, err := Ingest(t.Context(), d, &IngestTurns{}, storage.IngestParams{Rows: storage.IncomingFilter{Limit: 10}, MaxPayloadBytes: TxBytes})
	require.ErrorIs(t, err, storage.ErrLocked)
	require.Equal(t, 1, res.Inserted)
}

// Queue 1 has almost a page of marks that cannot be applied, and queue 2 a page that fails. Queue 3
// must still get whole pages.
func TestTurns_StuckMarksTakeNoOtherQueuesTurn(t *testing.T) {
	const page = 4
	waiting := slices.Concat(slices.Repeat([]int64{1}, page-1), slices.Repeat([]int64{2}, page), slices.Repeat([]int64{3}, 2*page))
	var applied []int
	marks := Marks[int64]{
		List: func(turn Turn[int64], limit int) ([]int64, error) {
			_, rest := partition(waiting, func(queue int64) bool { return queue <= turn.After })
			return rest[:min(limit, len(rest))], nil
		},
		QueueID: func(queue int64) int64 { return queue },
		Apply: func(batch []int64) (int, error) {
			switch batch[len(batch)-1] {
			case 1:
				return 0, nil
			case 2:
				return 0, storage.ErrRefused
			}
			waiting = waiting[:len(waiting)-len(batch)]
			applied = append(applied, len(batch))
			return len(batch), nil
		},
	}
	var turns Turns[int64]
	for _, want := range []bool{true, true, false} {
		more, err := marks.ApplyInTurns(t.Context(), &turns, page)
		require.ErrorIs(t, err, storage.ErrRefused)
		require.Equal(t, want, more)
	}
	require.Equal(t, []int{page, page}, applied)
}

func TestTurns_DeletedQueuesAreClearedInTurn(t *testing.T) {
	var (
		c      Clearing
		served []int64
	)
	endless := func(id int64) (bool, error) {
		served = append(served, id)
		return true, nil
	}
	for range 4 {
		more, err := c.ClearDeleted([]Tombstone{{QueueID: 7}, {QueueID: 3}, {QueueID: 5}}, endless, nil)
		require.NoError(t, err)
		require.True(t, more)
	}
	require.Equal(t, []int64{7, 3, 5, 7}, served)
}
