package storagetest

import (
	"fmt"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// metadataTests checks that a message keeps its storage.Metadata as it is enqueued and changes
// state.
func metadataTests() []testCase {
	return []testCase{
		{name: "survives_enqueue_claim_replay_and_complete", clocks: settable, run: metadataEnqueue},
		{name: "survives_every_transition", clocks: settable, stage: stageOperator, run: metadataTransitions},
		{name: "E14_is_not_compared_and_the_first_value_is_kept", clocks: settable, run: metadataDuplicate},
		{name: "E12_survives_settlement_marks", clocks: settable, run: metadataMarks, needs: capClientTx, stage: stageClientTx},
	}
}

// sampleMetadata returns a distinct value for each n, with characters that need escaping.
func sampleMetadata(n int) storage.Metadata {
	return storage.Metadata{"traceparent": fmt.Sprintf("00-%032x-00f067aa0ba902b7-01", n), "tracestate": "a=ü𝄞\"\\'\x00"}
}

func withMetadata(m *storage.NewMessage) { m.Metadata = sampleMetadata(0) }

// requireMetadata asserts that GetMessage and ListMessages both return the message with the given
// state and metadata.
func (e *env) requireMetadata(t *testing.T, ref storage.Ref, state storage.State, want storage.Metadata) {
	t.Helper()
	listed := e.list(t, storage.ListMessagesParams{Refs: []storage.Ref{ref}, Limit: 10})
	require.Len(t, listed, 1)
	for _, m := range []storage.Message{e.get(t, ref), listed[0]} {
		require.Equal(t, state, m.State)
		require.Equal(t, want, m.Metadata)
	}
}

func metadataEnqueue(t *testing.T, e *env) {
	// A backend may use a different insert statement for each of these cases, and every statement
	// must store the metadata.
	for _, tc := range []struct {
		name                            string
		n                               int
		idempotency, ordering, followUp bool
	}{
		{name: "single", n: 1},
		{name: "batch", n: 12},
		{name: "idempotency_keys", n: 4, idempotency: true},
		{name: "ordering_keys", n: 4, ordering: true},
		{name: "both_keys", n: 4, idempotency: true, ordering: true},
		{name: "follow_ups", n: 4, followUp: true},
		{name: "follow_ups_with_keys", n: 4, idempotency: true, ordering: true, followUp: true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			e := e.withQueue(e.newQueue(t, settings()))
			ms := make([]storage.NewMessage, tc.n)
			for i := range ms {
				ms[i] = e.message()
				if i != 1 { // a mix of distinct, empty and repeated values
					ms[i].Metadata = sampleMetadata(min(i, 3))
				}
				key := fmt.Sprintf("key-%d", i)
				if tc.idempotency {
					ms[i].IdempotencyKey = key
				}
				if tc.ordering {
					ms[i].OrderingKey = key
				}
			}
			var refs []storage.Ref
			if tc.followUp {
				e.enqueueOne(t)
				refs, _ = e.completeWith(t, e.claimOne(t), ms...)
			} else {
				refs = e.enqueue(t, ms...)
			}
			claimed := e.claimWithID(t, "worker", claimID(1), tc.n).Messages
			replayed := e.claimWithID(t, "worker", claimID(1), tc.n).Messages
			require.Equal(t, refs, refsOf(claimed))
			require.Equal(t, refs, refsOf(replayed))
			completions := make([]storage.Settlement, tc.n)
			for i, c := range claimed {
				require.Equal(t, ms[i].Metadata, c.Message.Metadata)
				require.Equal(t, ms[i].Metadata, replayed[i].Message.Metadata)
				completions[i] = storage.Settlement{Ref: refs[i], Token: c.Token, Action: storage.ActionComplete}
			}
			e.settle(t, completions...)
			for i, ref := range refs {
				e.requireMetadata(t, ref, storage.StateCompleted, ms[i].Metadata)
			}
		})
	}
}

func metadataTransitions(t *testing.T, e *env) {
	want := sampleMetadata(0)
	ref := e.enqueueOne(t, withMetadata, maxAttempts(3))
	claim := func() storage.Claimed {
		e.advance(t, time.Hour) // past any retry delay
		c := e.claimOne(t)
		require.Equal(t, want, c.Message.Metadata)
		return c
	}
	e.settle(t, settlement(claim(), storage.ActionRetry))
	e.settle(t, settlement(claim(), storage.ActionRelease))
	e.mustRevoke(t, claim(), false)
	for _, kill := range []func(storage.Claimed){
		func(c storage.Claimed) { e.mustRevoke(t, c, false) },
		func(c storage.Claimed) { e.settle(t, settlement(c, storage.ActionDeadLetter)) },
		func(c storage.Claimed) { e.advanceTo(t, c.Message.LeaseEnd); e.sweep(t, ref) },
	} {
		kill(claim())
		e.requireMetadata(t, ref, storage.StateDead, want)
		e.redrive(t, 1, storage.RedriveParams{MaxAttempts: 1})
		e.requireMetadata(t, ref, storage.StatePending, want)
	}
	withResult := settlement(claim(), storage.ActionComplete)
	withResult.Result = []byte("result")
	e.settle(t, withResult)
	e.requireMetadata(t, ref, storage.StateCompleted, want)

	ref = e.enqueueOne(t, withMetadata)
	e.cancel(t, ref)
	e.requireMetadata(t, ref, storage.StateCancelled, want)
}

func metadataDuplicate(t *testing.T, e *env) {
	for i, want := range []storage.EnqueueStatus{storage.EnqueueInserted, storage.EnqueueDuplicate} {
		m := e.message(payload([]byte("same")))
		m.IdempotencyKey, m.Metadata = "key", sampleMetadata(i)
		m.ContentHash = storage.ContentHash(&m)
		res, err := e.store.Enqueue(t.Context(), storage.EnqueueParams{Messages: []storage.NewMessage{m}})
		require.NoError(t, err)
		require.Equal(t, want, res.Items[0].Status)
		e.requireMetadata(t, res.Items[0].Ref, storage.StatePending, sampleMetadata(0))
	}
}

func metadataMarks(t *testing.T, e *env) {
	for action, state := range map[storage.Action]storage.State{
		storage.ActionComplete:   storage.StateCompleted,
		storage.ActionRetry:      storage.StatePending,
		storage.ActionDeadLetter: storage.StateDead,
	} {
		e := e.withQueue(e.newQueue(t, settings()))
		ref := e.enqueueOne(t, withMetadata)
		e.commitMark(t, settlement(e.claimOne(t), action))
		e.requireMetadata(t, ref, state, sampleMetadata(0))
		e.finishMarks(t)
		e.requireMetadata(t, ref, state, sampleMetadata(0))
	}
}
