package core

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// countingQueue holds a message at each position from 1 to size, and counts the rows that it reads.
type countingQueue struct {
	size, every      int64 // the multiples of every are candidates
	scanned, fetched int
}

func (q *countingQueue) lister() Lister { return Lister{ScanRows: 5000, Find: q.find, Fetch: q.fetch} }

func (q *countingQueue) find(_ context.Context, _ *Prefilter, w *Window) ([]Candidate, error) {
	if len(w.Positions) > 0 {
		q.scanned += len(w.Positions)
		return Map(w.Positions, func(position int64) Candidate { return Candidate{Position: position} }), nil
	}
	var found []Candidate
	for position := w.After + 1; position <= q.size && w.contains(position); position++ {
		q.scanned++
		if position%q.every == 0 {
			found = append(found, Candidate{Position: position})
		}
		if position == w.After+int64(w.Rows) {
			w.EndAt(position)
		}
	}
	return found, nil
}

func (q *countingQueue) fetch(_ context.Context, _ int64, positions []int64, _ Content) ([]storage.Message, time.Time, error) {
	q.fetched += len(positions)
	return Map(positions, func(position int64) storage.Message {
		return storage.Message{Ref: storage.Ref{Position: position}}
	}), time.Time{}, nil
}

func TestList_BoundedPagesDoLinearWork(t *testing.T) {
	const size = 30_000
	for _, every := range []int64{1, 3, 17, 1000, size + 1} {
		q := countingQueue{size: size, every: every}
		p := storage.ListMessagesParams{Limit: 250, OldestFirst: true, Bounded: true}
		listed := 0
		for {
			before := q.scanned
			page, err := q.lister().List(t.Context(), p)
			require.NoError(t, err)
			require.LessOrEqual(t, q.scanned-before, q.lister().ScanRows)
			listed += len(page.Messages)
			if page.Next == 0 {
				break
			}
			require.Greater(t, page.Next, p.After)
			p.After = page.Next
		}
		require.EqualValues(t, size/every, listed)
		require.LessOrEqual(t, q.scanned, 4*size, "every %d", every)
		require.LessOrEqual(t, q.fetched, listed+listed/p.Limit, "every %d", every)
	}
}

func TestList_ReadsOnlyRequestedMessages(t *testing.T) {
	q := countingQueue{size: 30_000, every: 1}
	p := storage.ListMessagesParams{Limit: 250, Bounded: true}
	for i := range int64(p.Limit) {
		p.Refs = append(p.Refs, storage.Ref{Position: 1 + 100*i})
	}
	page, err := q.lister().List(t.Context(), p)
	require.NoError(t, err)
	require.Len(t, page.Messages, p.Limit)
	require.Zero(t, page.Next)
	require.Equal(t, p.Limit, q.scanned)
}
