package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// volumeTests uses maximum-size batches. The tests need a separate database, because their many
// rows would slow down requireUnchanged, which dumps the whole database.
func volumeTests() []testCase {
	return []testCase{
		{name: "E9_1000_messages_over_many_queues", clocks: bothClocks, run: enqueueThousand},
		{name: "S3_S5_R5_1000_items_in_one_batch", clocks: bothClocks, run: settleThousand},
		{name: "large_key_does_not_block_others", clocks: bothClocks, run: orderingLargeKey},
		{name: "C2_more_covers_all_due_messages", clocks: settable, run: claimDelayed},
	}
}

func enqueueThousand(t *testing.T, e *env) {
	other := e.withQueue(e.newQueue(t, settings()))
	var ms []storage.NewMessage
	for i := range 1000 {
		from := e
		if i%2 == 1 {
			from = other
		}
		if i%3 == 0 {
			ms = append(ms, from.message(idempotent("key-"+string(rune('a'+i%26))+time.Duration(i).String(), "content")))
			continue
		}
		ms = append(ms, from.message())
	}
	refs := e.enqueue(t, ms...)
	var evens []storage.Ref
	for i := 0; i < len(refs); i += 2 {
		evens = append(evens, refs[i])
	}
	require.Equal(t, evens, refsOf(e.claimN(t, 1000)))
	require.Len(t, other.claimN(t, 1000), 500)
}

func settleThousand(t *testing.T, e *env) {
	const n = 1000
	refs := e.enqueueN(t, n)
	cs := e.claimAs(t, "A", n, time.Hour)
	require.Equal(t, refs, refsOf(cs))
	renewals := make([]storage.Renewal, n)
	settlements := make([]storage.Settlement, n)
	for i, c := range cs {
		renewals[i] = renewal(c, time.Hour)
		settlements[i] = settlement(c, actions[i%4].action)
	}
	for i, got := range e.renew(t, renewals...) {
		require.Equal(t, storage.ItemApplied, got.Status, "item %d", i)
	}
	for i, got := range e.settle(t, settlements...) {
		require.Equal(t, storage.ItemApplied, got.Status, "item %d", i)
		require.Equal(t, actions[i%4].outcome, got.Outcome, "item %d", i)
	}
	for i, got := range e.settle(t, settlements...) {
		require.Equal(t, storage.ItemAlreadySettled, got.Status, "item %d", i)
		require.Equal(t, actions[i%4].outcome, got.Outcome, "item %d", i)
	}
}

func claimDelayed(t *testing.T, e *env) {
	// If many delays end at once, one Claim call may make only some of the messages ready. Claiming
	// until ClaimResult.More is false must still find them all.
	const n = 2500
	e.enqueueN(t, n, delay(time.Second))
	e.advance(t, time.Second)
	got := 0
	for range n {
		res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 1000, time.Hour)}})
		got += len(res.Calls[0].Messages)
		if !res.More {
			break
		}
	}
	require.Equal(t, n, got)
	e.requireEmptyClaim(t)
}

// orderingLargeKey enqueues thousands of messages with one ordering key. Claims must still find
// other messages, and the key's own messages must still become claimable one at a time.
func orderingLargeKey(t *testing.T, e *env) {
	const n = 3000
	head := e.enqueueOne(t, ordered("crowd"), priority(9))
	var backlog []storage.Ref
	for range n / 1000 {
		backlog = append(backlog, e.enqueueN(t, 1000, ordered("crowd"), priority(9))...)
	}
	c := e.claimExactly(t, head)[0]
	others := e.enqueue(t, e.message(ordered("a")), e.message(), e.message(ordered("b")))
	res := e.claimResult(t, storage.ClaimParams{Calls: []storage.ClaimCall{call("A", 10, time.Hour)}})
	require.Equal(t, others, refsOf(res.Calls[0].Messages))
	require.False(t, res.More, "nothing else is ready")
	st, err := e.store.QueueStats(t.Context(), e.queue.ID, storage.CountOptions{Completed: true})
	require.NoError(t, err)
	require.EqualValues(t, n, st.Blocked)
	require.EqualValues(t, 4, st.Running)
	require.Zero(t, st.Ready+st.Delayed())
	for _, ref := range backlog[:20] {
		e.completeHead(t, c)
		c = e.claimExactly(t, ref)[0]
	}
}

func listVolumeTests() []testCase {
	return []testCase{{name: "list_pages_through_a_large_queue", clocks: settable, run: listLargeQueue, slow: true}}
}

// listLargeQueue lists more than 5,000 messages. Above that size, some backends scan ranges of the
// table instead of fetching the messages by id.
func listLargeQueue(t *testing.T, e *env) {
	const batches, size = 6, 850
	other := e.withQueue(e.newQueue(t, settings()))
	refs := e.enqueueN(t, 1, ordered("oldest"))
	for range batches {
		refs = append(refs, e.enqueueN(t, size)...)
		other.enqueueOne(t)
	}
	check := func(state storage.State) {
		p := storage.ListMessagesParams{States: []storage.State{state}, Limit: 1000}
		require.Equal(t, newest(refs...), messageRefs(e.list(t, p)))
		oldestFirst := p
		oldestFirst.OldestFirst = true
		oldestFirst.Bounded = true
		require.Equal(t, refs, messageRefs(messagesOf(e.pages(t, oldestFirst))))
		p.OrderingKey = "oldest"
		require.Equal(t, refs[:1], messageRefs(e.list(t, p)), "the only match follows 5,100 other messages")
	}
	check(storage.StatePending)
	for range batches {
		items := make([]storage.Settlement, 0, size+1)
		for _, c := range e.claimN(t, size+1) {
			items = append(items, settlement(c, storage.ActionComplete))
		}
		e.settle(t, items...)
	}
	check(storage.StateCompleted)
}
