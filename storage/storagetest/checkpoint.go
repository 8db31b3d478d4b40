package storagetest

import (
	"bytes"
	"context"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// checkpointTests covers checkpoints and progress (CP1 to CP3). fencePathTests covers lost claims.
func checkpointTests() []testCase {
	return []testCase{
		{name: "CP1_later_deliveries_carry_the_checkpoint", clocks: settable, run: checkpointDelivered},
		{name: "CP1_unset_keeps_and_empty_clears", clocks: settable, run: checkpointClears},
		{name: "CP1_each_item_of_a_batch_saves_its_own", clocks: settable, run: checkpointBatch},
		{name: "CP1_superseded_claim_saves_nothing", clocks: settable, run: checkpointSuperseded},
		{name: "CP2_lower_sequence_is_ignored", clocks: settable, run: checkpointSequence},
		{name: "CP2_renewals_of_one_claim_in_one_batch", clocks: settable, run: checkpointRepeated},
		{name: "CP3_survives_death_and_redrive_but_not_completion", clocks: settable, run: checkpointFinished},
		{name: "CP3_cancelled_message_keeps_it", clocks: settable, run: checkpointCancelled},
		{name: "CP3_E12_client_settlements", clocks: settable, run: checkpointMarks, stage: stageClientTx, needs: capClientTx},
		{name: "CP1_C13_counts_toward_the_response_size", clocks: settable, run: checkpointWireBytes},
	}
}

// saved returns a checkpoint whose data and progress are both text.
func saved(text string, sequence int64) storage.Checkpoint {
	return storage.Checkpoint{Data: []byte(text), HasData: true, Sequence: sequence, Progress: text, HasProgress: true}
}

func renewalWith(c storage.Claimed, cp storage.Checkpoint) storage.Renewal {
	r := renewal(c, lease)
	r.Checkpoint = cp
	return r
}

// checkpointWrite returns the write that saves a checkpoint.
func checkpointWrite() batchWrite {
	cp := saved("late", 1)
	return batchWrite{
		name: "renew_with_checkpoint", rules: "CP1",
		do: func(ctx context.Context, s storage.Store, cs []storage.Claimed, wait storage.LockWait) (got []itemResult, err error) {
			p := storage.RenewParams{LockWait: wait}
			for _, c := range cs {
				p.Items = append(p.Items, renewalWith(c, cp))
			}
			res, err := s.Renew(ctx, p)
			for _, item := range res.Items {
				got = append(got, itemResult{item.Status, item.Cause})
			}
			return got, err
		},
	}
}

func (e *env) saveCheckpoint(t *testing.T, c storage.Claimed, cp storage.Checkpoint) {
	t.Helper()
	require.Equal(t, storage.ItemApplied, e.renew(t, renewalWith(c, cp))[0].Status)
}

// settleWith saves a checkpoint, and then settles the claim without a delay.
func (e *env) settleWith(t *testing.T, c storage.Claimed, a storage.Action, cp storage.Checkpoint) {
	t.Helper()
	e.saveCheckpoint(t, c, cp)
	s := storage.Settlement{Ref: c.Message.Ref, Token: c.Token, Action: a, HasDelay: true}
	require.Equal(t, storage.ItemApplied, e.settle(t, s)[0].Status)
}

// requireCheckpoint checks what GetMessage and ListMessages return, with and without the payload.
func (e *env) requireCheckpoint(t *testing.T, ref storage.Ref, data, progress string) {
	t.Helper()
	for _, payload := range []bool{true, false} {
		got, err := e.store.GetMessage(t.Context(), ref, payload)
		require.NoError(t, err)
		listed := e.list(t, storage.ListMessagesParams{Refs: []storage.Ref{ref}, Limit: 10, Payload: payload})
		require.Len(t, listed, 1)
		for _, m := range []storage.Message{got, listed[0]} {
			require.Equal(t, progress, m.Progress)
			if payload {
				require.Equal(t, data, string(m.Checkpoint))
			} else {
				require.Nil(t, m.Checkpoint)
			}
		}
	}
}

// claimCheckpoint claims one message, which must carry the given checkpoint.
func (e *env) claimCheckpoint(t *testing.T, data string) storage.Claimed {
	t.Helper()
	c := e.claimOne(t)
	require.Equal(t, data, string(c.Message.Checkpoint))
	return c
}

func checkpointDelivered(t *testing.T, e *env) {
	attributes := map[string]string{"kind": "import"}
	ref := e.enqueueOne(t, maxAttempts(10), func(m *storage.NewMessage) { m.Attributes = attributes })
	data := bytes.Repeat([]byte{0, 0xff, '\\', '"'}, storage.MaxCheckpointBytes/4)
	progress := "𝄞'\"\\" + strings.Repeat("p", storage.MaxProgressBytes-7)
	e.saveCheckpoint(t, e.claimCheckpoint(t, ""), storage.Checkpoint{Data: data, HasData: true, Progress: progress, HasProgress: true})
	e.requireCheckpoint(t, ref, string(data), progress)
	e.advance(t, lease)
	e.settleWith(t, e.claimCheckpoint(t, string(data)), storage.ActionRetry, saved("retried", 0))
	e.settleWith(t, e.claimCheckpoint(t, "retried"), storage.ActionRelease, saved("1234", 0))
	e.requireCheckpoint(t, ref, "1234", "1234")
	require.Equal(t, "1234", string(e.list(t, storage.ListMessagesParams{Attributes: attributes, Limit: 1, Payload: true})[0].Checkpoint))
	for range 2 { // the second call is a replay
		claimed := e.claimWithID(t, "worker", claimID(1), 1).Messages
		require.Len(t, claimed, 1)
		require.Equal(t, "1234", string(claimed[0].Message.Checkpoint))
	}
}

func checkpointClears(t *testing.T, e *env) {
	ref := e.enqueueOne(t, maxAttempts(10))
	c := e.claimOne(t)
	for _, save := range []func(storage.Checkpoint){
		func(cp storage.Checkpoint) { e.saveCheckpoint(t, c, cp) },
		func(cp storage.Checkpoint) { e.settleWith(t, c, storage.ActionRelease, cp); c = e.claimOne(t) },
	} {
		save(saved("a", 0))
		save(storage.Checkpoint{})
		e.requireCheckpoint(t, ref, "a", "a")
		save(storage.Checkpoint{HasProgress: true})
		e.requireCheckpoint(t, ref, "a", "")
		save(storage.Checkpoint{Progress: strings.Repeat("p", storage.MaxProgressBytes), HasProgress: true})
		save(storage.Checkpoint{HasData: true})
		e.requireCheckpoint(t, ref, "", strings.Repeat("p", storage.MaxProgressBytes))
	}
}

func checkpointBatch(t *testing.T, e *env) {
	e.enqueueN(t, 3)
	cs := e.claimN(t, 3)
	e.renew(t, renewal(cs[0], lease), renewalWith(cs[1], saved("b", 1)), renewalWith(cs[2], saved("c", 1)))
	e.settle(t, settlement(cs[0], storage.ActionRetry), settlement(cs[1], storage.ActionRetry), settlement(cs[2], storage.ActionDeadLetter))
	for i, want := range []string{"", "b", "c"} {
		e.requireCheckpoint(t, cs[i].Message.Ref, want, want)
	}
}

func checkpointSuperseded(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	old := e.claimOne(t)
	e.advance(t, lease)
	e.saveCheckpoint(t, e.claimOne(t), saved("current", 0))
	require.Equal(t, storage.ItemLost, e.renew(t, renewalWith(old, saved("late", 1)))[0].Status)
	e.requireCheckpoint(t, ref, "current", "current")
}

func checkpointSequence(t *testing.T, e *env) {
	ref := e.enqueueOne(t, maxAttempts(3))
	c := e.claimOne(t)
	e.saveCheckpoint(t, c, saved("first", 5))
	e.saveCheckpoint(t, c, saved("equal", 5))
	e.advance(t, time.Second)
	e.saveCheckpoint(t, c, saved("lower", 3))
	e.saveCheckpoint(t, c, saved("still lower", 4))
	e.requireCheckpoint(t, ref, "equal", "equal")
	sameTime(t, e.now.Add(lease), e.get(t, ref).LeaseEnd, "the lease is renewed all the same")
	e.saveCheckpoint(t, c, storage.Checkpoint{Progress: "alone", HasProgress: true})
	e.settleWith(t, c, storage.ActionRetry, saved("lower", 4))
	e.requireCheckpoint(t, ref, "equal", "alone")

	// Each claim starts a new sequence, even after it has saved progress.
	c = e.claimOne(t)
	e.saveCheckpoint(t, c, storage.Checkpoint{HasProgress: true})
	e.saveCheckpoint(t, c, saved("second claim", 2))
	e.requireCheckpoint(t, ref, "second claim", "second claim")
	e.advance(t, lease)
	c = e.claimOne(t)
	e.saveCheckpoint(t, c, saved("third claim", 1))
	e.settleWith(t, c, storage.ActionRetry, saved("lower", 0))
	e.requireDead(t, ref, storage.DeadReasonAttemptsExhausted, 3)
	e.requireCheckpoint(t, ref, "third claim", "third claim")
}

func checkpointRepeated(t *testing.T, e *env) {
	ref := e.enqueueOne(t)
	c := e.claimOne(t)
	e.renew(t, renewalWith(c, saved("higher", 2)), renewalWith(c, saved("lower", 1)), renewal(c, lease))
	e.requireCheckpoint(t, ref, "higher", "higher")
}

func checkpointFinished(t *testing.T, e *env) {
	ref := e.enqueueOne(t, maxAttempts(1))
	c := e.claimOne(t)
	for _, kill := range []struct {
		want string
		do   func()
	}{
		{"last retry", func() { e.settle(t, settlement(c, storage.ActionRetry)) }},
		{"rejected", func() { e.settle(t, settlement(c, storage.ActionDeadLetter)) }},
		{"revoked", func() { e.mustRevoke(t, c, false) }},
		{"expired", func() { e.advance(t, lease); e.sweep(t, ref) }},
	} {
		e.saveCheckpoint(t, c, saved(kill.want, 1))
		kill.do()
		require.Equal(t, storage.StateDead, e.get(t, ref).State)
		e.requireCheckpoint(t, ref, kill.want, kill.want)
		e.redrive(t, 1, storage.RedriveParams{MaxAttempts: 1})
		e.requireCheckpoint(t, ref, kill.want, kill.want)
		c = e.claimCheckpoint(t, kill.want)
	}
	e.settle(t, storage.Settlement{Ref: ref, Token: c.Token, Action: storage.ActionComplete})
	e.requireCheckpoint(t, ref, "", "expired")

	ref = e.enqueueOne(t)
	c = e.claimOne(t)
	e.saveCheckpoint(t, c, saved("with result", 1))
	e.settle(t, settlement(c, storage.ActionComplete))
	e.requireCheckpoint(t, ref, "", "with result")
}

func checkpointCancelled(t *testing.T, e *env) {
	e.enqueueN(t, 2)
	cs := e.claimN(t, 2)
	e.cancel(t, cs[0].Message.Ref)
	for _, c := range cs {
		e.settleWith(t, c, storage.ActionRelease, saved("kept", 1))
	}
	e.cancel(t, cs[1].Message.Ref)
	for _, c := range cs {
		require.Equal(t, storage.StateCancelled, e.get(t, c.Message.Ref).State)
		e.requireCheckpoint(t, c.Message.Ref, "kept", "kept")
	}
}

func checkpointMarks(t *testing.T, e *env) {
	e.enqueueN(t, 3)
	cs, want := e.claimN(t, 3), []string{"", "kept", "kept"}
	for i, a := range []storage.Action{storage.ActionComplete, storage.ActionRetry, storage.ActionDeadLetter} {
		e.saveCheckpoint(t, cs[i], saved("kept", 1))
		e.commitMark(t, settlement(cs[i], a))
		e.requireCheckpoint(t, cs[i].Message.Ref, want[i], "kept")
	}
	e.finishMarks(t)
	for i, c := range cs {
		e.requireCheckpoint(t, c.Message.Ref, want[i], "kept")
	}
}

func checkpointWireBytes(t *testing.T, e *env) {
	e.enqueueN(t, 2, maxAttempts(1), func(m *storage.NewMessage) { m.WireBytes = 1000 })
	sized := func(n int) storage.Checkpoint { return storage.Checkpoint{Data: make([]byte, n), HasData: true} }
	claim := func(limit int64, want int) []storage.Claimed {
		t.Helper()
		cs := e.claimResult(t, storage.ClaimParams{
			Calls: []storage.ClaimCall{{Max: 2, Lease: lease, WorkerID: "worker"}}, MaxWireBytes: limit,
		}).Calls[0].Messages
		require.Len(t, cs, want, "limit %d", limit)
		return cs
	}
	// requireSize returns both claims after checking that together they have exactly this size.
	requireSize := func(size int64) []storage.Claimed {
		t.Helper()
		e.settleWith(t, claim(size-1, 1)[0], storage.ActionRelease, storage.Checkpoint{})
		return claim(size, 2)
	}
	cs := requireSize(2000)
	for _, c := range cs {
		e.saveCheckpoint(t, c, sized(700))
		e.saveCheckpoint(t, c, sized(500))
		e.settleWith(t, c, storage.ActionRelease, storage.Checkpoint{})
	}
	for _, c := range requireSize(3000) {
		e.settleWith(t, c, storage.ActionRelease, sized(0))
	}
	for _, c := range requireSize(2000) {
		e.settleWith(t, c, storage.ActionRetry, sized(300))
	}
	e.redrive(t, 2, storage.RedriveParams{MaxAttempts: 1})
	requireSize(2600)
}
