package storagetest

import (
	"math"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

// sampleTests covers SampleQueue, which the server uses for the ExplainQueue RPC.
func sampleTests() []testCase {
	return []testCase{
		{name: "messages", clocks: settable, run: sampleMessages},
		{name: "limits", clocks: settable, run: sampleLimits},
		{name: "keys", clocks: settable, run: sampleKeys},
	}
}

func (e *env) sample(t *testing.T, limit int) (s storage.QueueSample) {
	t.Helper()
	e.requireUnchanged(t, func() {
		var err error
		s, err = e.replica.SampleQueue(t.Context(), storage.SampleParams{QueueID: e.queue.ID, Rows: limit, Keys: limit})
		require.NoError(t, err)
	})
	return s
}

func sampleMessages(t *testing.T, e *env) {
	e.withQueue(e.newQueue(t, settings())).enqueueN(t, 2, ordered("another queue"))
	require.Equal(t, storage.QueueSample{Now: e.now}, e.sample(t, 10))

	start := e.now
	e.enqueueN(t, 2, priority(-3))
	e.claimOneAs(t, "expires", 10*time.Second)
	due := e.enqueueOne(t, delay(5*time.Second))
	e.enqueueOne(t, delay(2*time.Hour))
	next := e.enqueueOne(t, delay(time.Hour))
	e.advance(t, time.Second)
	held, claimed := e.claimOneAs(t, "wörker", time.Hour), e.now
	e.advance(t, time.Minute)
	e.renew(t, renewal(held, time.Minute))
	e.enqueueOne(t)

	s := e.sample(t, 10)
	require.Equal(t, []storage.SampledMessage{{
		Ref: held.Message.Ref, State: storage.StateProcessing, Priority: -3, ReadyTime: start,
		WorkerID: "wörker", ClaimTime: claimed, LeaseEnd: e.now.Add(time.Minute), Lease: time.Minute,
	}}, s.Leased)
	require.EqualValues(t, 3, s.Ready, "a new message, an ended delay and an expired lease")
	require.Equal(t, due, s.OldestReady.Ref)
	require.Equal(t, next, s.NextDelayed.Ref)
	require.False(t, s.MoreReady || s.MoreLeased || s.MoreKeys)
	sameTime(t, claimed, e.counts(t).OldestClaim, "the oldest claim with a live lease")
}

func sampleLimits(t *testing.T, e *env) {
	e.enqueueN(t, 10, priority(math.MinInt32))
	e.claimOne(t)
	e.enqueueN(t, 10, priority(math.MaxInt32))
	s := e.sample(t, 3)
	require.Len(t, s.Leased, 1, "a backlog with a higher priority must not hide the lease")
	ready := 5
	if e.in.Indexed {
		ready++ // the leased message does not count toward the limit on scanned rows
	}
	require.EqualValues(t, ready, s.Ready)
	require.True(t, s.MoreReady)
	require.False(t, s.MoreLeased)
	e.claimN(t, 4)
	require.True(t, e.sample(t, 3).MoreLeased)

	e = e.withQueue(e.newQueue(t, settings()))
	for p := range int32(10) {
		e.enqueueOne(t, priority(p))
	}
	s = e.sample(t, 1)
	require.EqualValues(t, 8, s.Ready, "the number of pages is limited")
	require.Equal(t, !e.in.Indexed, s.MoreLeased)
}

func sampleKeys(t *testing.T, e *env) {
	s := settings()
	s.Ordering = storage.OrderingBlockOnDead
	e = e.withQueue(e.newQueue(t, s))
	dead := e.enqueueN(t, 2, ordered("dead"))[0]
	e.settle(t, settlement(e.claimOne(t), storage.ActionDeadLetter))
	running := e.enqueueN(t, 3, ordered("running"))[0]
	e.claimOne(t)
	delayed := e.enqueueN(t, 2, ordered("delayed"), delay(time.Hour))[0]
	e.enqueueOne(t, ordered("alone"))

	got := e.sample(t, 10)
	want := []storage.BlockedKey{
		{Name: "dead", Head: dead, State: storage.StateDead, NextReadyTime: e.now},
		{Name: "delayed", Head: delayed, State: storage.StatePending, ReadyTime: e.now.Add(time.Hour), NextReadyTime: e.now.Add(time.Hour)},
		{Name: "running", Head: running, State: storage.StateProcessing, ReadyTime: e.now, NextReadyTime: e.now},
	}
	require.ElementsMatch(t, want, got.Keys)
	require.Equal(t, running, got.Leased[0].Ref)
	got = e.sample(t, 2)
	if e.in.Indexed {
		require.Equal(t, want[:2], got.Keys, "the key without a waiting message is not read")
	} else {
		require.Equal(t, want[:1], got.Keys)
	}
	require.True(t, got.MoreKeys)
}
