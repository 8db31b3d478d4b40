package core

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func localNow(context.Context) (time.Time, error) { return time.Now(), nil }

// A queue whose batch times out and a queue with an endless backlog must not starve a third one.
func TestRetention_VisitsQueuesInTurn(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const hung, endless, small = 1, 2, 3
		visited := map[int64]bool{}
		r := Retention{
			Now: localNow,
			Search: func(_ context.Context, k RowKind) (map[int64]time.Time, error) {
				if k != HistoryRows {
					return nil, storage.ErrRefused
				}
				return map[int64]time.Time{hung: {}, endless: {}, small: {}}, nil
			},
			Delete: func(ctx context.Context, _ RowKind, id int64, _ time.Time, limit int) (DeletedBatch, error) {
				if visited[id] = true; id == hung {
					<-ctx.Done()
				}
				return DeletedBatch{Rows: limit, More: id == endless}, ctx.Err()
			},
		}
		for range 3 {
			ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
			_, _ = r.Retain(ctx, storage.RetainParams{Limit: 10})
			cancel()
		}
		require.Len(t, visited, 3)
	})
}

// While a long transaction keeps deleted rows visible, searches become slow and finally time out.
// Retain must keep deleting from its cursor, and must search less often.
//
// Rules: D6
func TestRetention_DoesNotRescanDeletedRows(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		searches, cursor := 0, time.Unix(0, 0)
		r := Retention{
			Now: localNow,
			Search: func(_ context.Context, k RowKind) (map[int64]time.Time, error) {
				if k != CompletedRows {
					return map[int64]time.Time{}, nil
				}
				time.Sleep(5 * time.Second)
				if searches++; searches > 1 {
					return nil, storage.ErrUnavailable
				}
				return map[int64]time.Time{1: cursor}, nil
			},
			Delete: func(_ context.Context, _ RowKind, _ int64, from time.Time, _ int) (DeletedBatch, error) {
				require.Equal(t, cursor, from)
				cursor = cursor.Add(time.Second)
				return DeletedBatch{Rows: 1, Last: cursor}, nil
			},
		}
		for range 30 {
			res, _ := r.Retain(t.Context(), storage.RetainParams{Limit: 10, SearchPause: 20})
			require.Equal(t, 1, res.Deleted)
			time.Sleep(10 * time.Second)
		}
		require.Equal(t, 3, searches)
	})
}

func TestRetention_BlockedStepDoesNotStopOthers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		left := 1000
		err := RunSteps(t.Context(),
			Step{Name: "blocked", Batch: func(ctx context.Context) (bool, error) { <-ctx.Done(); return true, ctx.Err() }},
			Step{Name: "long", Batch: func(ctx context.Context) (bool, error) { left--; return left > 0, ctx.Err() }},
		)
		require.EqualError(t, err, "step blocked: context deadline exceeded")
		require.Zero(t, left)
	})
}
