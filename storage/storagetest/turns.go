package storagetest

import (
	"slices"
	"strconv"
	"sync"
	"testing"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// turnTests checks that no queue or key delays the others in the jobs that process the rows of
// client transactions.
func turnTests() []testCase {
	return []testCase{
		{name: "E12_O10_queues_take_turns_in_ingestion", clocks: settable, run: turnsIngest},
		{name: "E12_O10_rows_behind_a_lock_stop_no_others", clocks: settable, run: turnsLockedKey, needs: capKeyLocks},
		{name: "E12_queues_take_turns_in_finish", clocks: settable, run: turnsFinish},
	}
}

// turnPage is the page size in these tests, and turnFlood the size of a backlog.
const turnPage, turnFlood = 3, 8 * turnPage

// commitFlood commits turnFlood rows of an ordering key, and returns their payloads.
func (e *env) commitFlood(t *testing.T, key string) (payloads []string) {
	t.Helper()
	var rows []storage.NewMessage
	for i := range turnFlood {
		payloads = append(payloads, strconv.Itoa(i))
		rows = append(rows, e.row(key, payloads[i]))
	}
	e.commitRows(t, rows...)
	return payloads
}

// The small queue's name is between those of the large ones, and its row is the newest.
func turnsIngest(t *testing.T, e *env) {
	e.ingest(t) // the rows of earlier tests
	before := e.withQueue(e.newQueue(t, settings()))
	small := e.withNewQueue(t, before.queue.Name+"a")
	after := e.withNewQueue(t, before.queue.Name+"b")
	want := before.commitFlood(t, "key")
	after.commitFlood(t, "")
	small.commitRows(t, small.row("", "small"))
	var served []int64
	for range 3 { // the oldest rows, and then a page for each of the first two queues
		res := e.ingestWith(t, IngestPage(turnPage))
		require.True(t, res.More)
		require.True(t, res.Left)
		require.LessOrEqual(t, res.Inserted, turnPage)
		served = append(served, res.InsertedQueues...)
	}
	require.Contains(t, served, small.queue.ID)
	require.Equal(t, 2*turnFlood+1-len(served), e.ingest(t).Inserted)
	require.Equal(t, want, before.delivered(t))
}

func turnsLockedKey(t *testing.T, e *env) {
	e.ingest(t) // the rows of earlier tests
	end := e.in.LockIdempotencyKey(t, e.queue.ID, "locked")
	release := sync.OnceFunc(func() { end(false) })
	defer release()
	e.commitRows(t, e.row("m", "first", idempotent("locked", "first")))
	want := append([]string{"first"}, e.commitFlood(t, "m")...)
	e.commitRows(t, e.row("a", "earlier key"), e.row("z", "later key"), e.row("", "no key"))
	other := e.withQueue(e.newQueue(t, settings()))
	other.commitRows(t, other.row("", "other queue"))
	for calls, more := 0, true; more; calls++ {
		require.Less(t, calls, 5, "rows that cannot move must not keep the job busy")
		res, err := e.store.Ingest(t.Context(), IngestPage(turnPage))
		require.True(t, res.Left)
		if err != nil {
			var step *storage.StepError
			require.ErrorAs(t, err, &step, "the job must not back off")
			require.Equal(t, e.queue.ID, step.QueueID)
		}
		more = res.More
	}
	require.Equal(t, []string{"other queue"}, other.delivered(t))
	require.ElementsMatch(t, []string{"earlier key", "later key", "no key"}, e.delivered(t))
	release()
	e.ingestPages(t, turnPage)
	require.Equal(t, want, e.delivered(t))
}

func turnsFinish(t *testing.T, e *env) {
	e.finishMarks(t) // the marks of earlier tests
	small := e.withQueue(e.newQueue(t, settings()))
	e.enqueueN(t, turnFlood)
	ref := small.enqueueOne(t)
	e.markCompleted(t, e.claimN(t, turnFlood)...)
	small.markCompleted(t, small.claimOne(t))
	var finished []storage.AppliedMark
	for range 3 { // the oldest marks, and then a page for each queue
		res, err := e.store.ApplyMarks(t.Context(), storage.ApplyMarksParams{Limit: turnPage})
		require.NoError(t, err)
		require.True(t, res.More)
		finished = append(finished, res.Finished...)
	}
	require.True(t, slices.ContainsFunc(finished, func(f storage.AppliedMark) bool { return f.Ref == ref }))
	require.Len(t, e.finishMarks(t).Finished, turnFlood+1-len(finished))
}

// markCompleted completes claims as a client transaction does, on a backend with or without SQL.
func (e *env) markCompleted(t *testing.T, claims ...storage.Claimed) {
	t.Helper()
	if e.in.ClientTx == nil {
		for _, c := range claims {
			e.in.Mark(t, c.Message.Ref, e.now)
		}
		return
	}
	s := e.begin(t, e.anyLevel())
	for _, c := range claims {
		_, err := e.mark(s, t, c, storage.ActionComplete)
		require.NoError(t, err)
	}
	require.NoError(t, s.Commit())
}
