package storagetest

import (
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func lookupTests() []testCase {
	return []testCase{
		{name: "E5_find_by_key", clocks: settable, run: findByKey},
		{name: "I4_unfinished", clocks: settable, run: unfinishedStates},
		{name: "E12_unfinished_omits_settling_message", clocks: settable, run: unfinishedMarked, needs: capMark},
		{name: "M2_attribute_filter", clocks: settable, run: attributeFilter},
	}
}

func findByKey(t *testing.T, e *env) {
	ref := e.enqueueOne(t, idempotent("order", "x"), ordered("a"))
	found := func(queueID int64, key string) bool {
		got, err := e.store.FindByKey(t.Context(), queueID, key)
		if err != nil {
			require.ErrorIs(t, err, storage.ErrMessageNotFound)
			return false
		}
		require.Equal(t, ref, got)
		return true
	}
	require.True(t, found(e.queue.ID, "order"))
	require.False(t, found(e.newQueue(t, settings()).ID, "order"))
	for _, key := range []string{"", "Order", "order "} {
		require.False(t, found(e.queue.ID, key), key)
	}
	e.complete(t, e.claimOne(t))
	require.True(t, found(e.queue.ID, "order"))
	e.advance(t, e.queue.CompletedRetention)
	require.False(t, found(e.queue.ID, "order"))
}

func (e *env) unfinished(t *testing.T, refs ...storage.Ref) map[storage.Ref]storage.State {
	t.Helper()
	states, err := e.store.Unfinished(t.Context(), refs)
	require.NoError(t, err)
	return states
}

func unfinishedStates(t *testing.T, e *env) {
	refs := e.enqueueN(t, 3)
	e.complete(t, e.claimN(t, 2)[0])
	other := e.withQueue(e.newQueue(t, settings()))
	keyed := other.enqueueOne(t, ordered("a"))
	refs[2].Created++ // with the wrong create time, the reference matches no message
	require.Equal(t, map[storage.Ref]storage.State{refs[1]: storage.StateProcessing, keyed: storage.StatePending}, e.unfinished(t, append(refs, keyed)...))
	_, err := e.store.DeleteQueue(t.Context(), other.queue.Name, true)
	require.NoError(t, err)
	require.Empty(t, e.unfinished(t, keyed))
}

func unfinishedMarked(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	e.claimOne(t)
	e.in.Mark(t, ref, e.now)
	require.Empty(t, e.unfinished(t, ref))
}

func attributed(attributes map[string]string) func(*storage.NewMessage) {
	return func(m *storage.NewMessage) { m.Attributes = attributes }
}

func attributeFilter(t *testing.T, e *env) {
	const name = `$."a"\`
	filter := storage.ListMessagesParams{Attributes: map[string]string{name: "é<", "flag": ""}}
	// Each iteration enqueues one message that matches the filter and several that almost match.
	// The first two iterations also settle their messages.
	var want []storage.Ref
	for _, action := range []storage.Action{storage.ActionComplete, storage.ActionDeadLetter, 0} {
		want = append(want, e.enqueueOne(t, payload([]byte("match")), attributed(map[string]string{name: "é<", "flag": "", "extra": "x"})))
		for _, miss := range []map[string]string{nil, {name: "é<"}, {name: "É<", "flag": ""}, {name: "é< ", "flag": ""}} {
			e.enqueueOne(t, attributed(miss))
		}
		if action != 0 {
			for _, c := range e.claimN(t, 10) {
				e.settle(t, settlement(c, action))
			}
		}
	}
	listed := e.list(t, storage.ListMessagesParams{Attributes: filter.Attributes, Limit: 2, Payload: true})
	require.Equal(t, []storage.Ref{want[2], want[1], want[0]}, messageRefs(listed))
	require.Equal(t, "match", string(listed[2].Payload))
	require.Equal(t, "result", string(listed[2].Result))
	require.Equal(t, 1, e.reschedule(t, storage.RescheduleParams{Messages: e.seen(t, filter), ReadyTime: e.now.Add(time.Hour)}).Count)
	e.redrive(t, 1, storage.RedriveParams{Messages: e.seen(t, filter)})
	e.purge(t, 3, filter)
	e.requireGone(t, want...)
}
