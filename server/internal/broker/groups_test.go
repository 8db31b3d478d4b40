package broker_test

import (
	"database/sql"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// Rules: F8
func TestGroups_ReplayCopiesMembersWithoutTheirBatch(t *testing.T) {
	h := replicatest.New(t)
	member := storage.NewMessage{Queue: "q", GroupKey: "g", OrderingKey: "k", Batch: storage.BatchRef{Key: "b"}}
	require.NoError(t, replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, []storage.NewMessage{member, {Queue: "q", AfterBatch: "b"}})))
	require.Len(t, h.CompleteAll(), 2)
	res, err := h.Replay(t.Context(), access.Caller{}, replicatest.ReplayAll())
	require.NoError(t, err)
	require.EqualValues(t, 1, res.Count)
	require.Equal(t, admin.SkipCallback, res.Report.Skipped[0].Reason)
	replayed := h.Snapshot()[0]
	require.Equal(t, []string{"g", "k"}, []string{replayed.GroupKey, replayed.OrderingKey})
	require.Zero(t, replayed.Flow)
}

// Rules: F6
func TestGroups_FollowUpsInheritGroupAndBatch(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		// Replica a knows the parent from its claim, and b has to read it.
		for _, h := range []*replicatest.Replica{a, b} {
			batch := storage.BatchRef{Queue: "home", Key: h.Options.Replica}
			_, err := a.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", GroupKey: "g", Batch: batch})
			require.NoError(t, err)
			reads := a.Store.Calls(faults.GetMessage)
			res, _, err := h.SettleOne(t.Context(), access.Caller{}, replicatest.Complete(a.Take(),
				storage.NewMessage{Queue: "home"},
				storage.NewMessage{Queue: "home", LeaveGroup: true},
				storage.NewMessage{Queue: "home", LeaveBatch: true},
				storage.NewMessage{Queue: "home", GroupKey: "own", Batch: storage.BatchRef{Key: "own"}},
				storage.NewMessage{Queue: "home", AfterBatch: batch.Key},
			))
			require.NoError(t, err)
			require.Equal(t, reads, a.Store.Calls(faults.GetMessage))
			var got [][2]string
			for _, ref := range res.FollowUps {
				m, err := b.Store.GetMessage(t.Context(), ref, false)
				require.NoError(t, err)
				got = append(got, [2]string{m.GroupKey, m.Flow.Batch.Key})
			}
			require.Equal(t, [][2]string{{"g", batch.Key}, {"", batch.Key}, {"g", ""}, {"own", "own"}, {"g", ""}}, got)
		}
	})
}

// Rules: F6
func TestGroups_InheritedBatchNeedsNoRole(t *testing.T) {
	h := replicatest.New(t)
	batch := storage.BatchRef{Queue: "home", Key: "b"}
	require.NoError(t, replicatest.ErrorOf(h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", Batch: batch})))
	worker, m := h.Principal("w", "worker:q", "producer:q"), h.Take()
	_, _, err := h.SettleOne(t.Context(), worker, replicatest.Complete(m, storage.NewMessage{Queue: "q", Batch: batch}))
	require.Equal(t, "follow_ups[0].batch_queue", replicatest.RequireReason(t, err, api.ReasonPermissionDenied).Field)
	_, _, err = h.SettleOne(t.Context(), worker, replicatest.Complete(m, storage.NewMessage{Queue: "q"}))
	require.NoError(t, err)
	require.Equal(t, "home", h.Take().Message.Flow.Batch.Queue)
}

// A follow-up in a client transaction inherits by name, so it would join a batch of the new queue.
//
// Rules: F8
func TestGroups_MemberOfADeletedHomeIsDeliveredWithoutItsBatch(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		member := storage.NewMessage{Queue: "q", Batch: storage.BatchRef{Queue: "home", Key: "b"}}
		require.NoError(t, replicatest.ErrorOf(a.Enqueue(t.Context(), access.Caller{}, slices.Repeat([]storage.NewMessage{member}, 3))))
		first := b.Take().Message.Flow.Batch
		require.Equal(t, "b", first.Key)

		require.NoError(t, replicatest.ErrorOf(a.DeleteQueue(t.Context(), access.Caller{}, "home", "", true)))
		require.Zero(t, a.Take().Message.Flow.Batch)
		require.NoError(t, replicatest.ErrorOf(a.EnqueueOne(t.Context(), access.Caller{}, member)))
		require.Zero(t, a.Take().Message.Flow.Batch)

		// The other replica still has the deleted queue in its cache.
		second := b.Take().Message.Flow.Batch
		require.Equal(t, "b", second.Key)
		require.NotEqual(t, first.QueueID, second.QueueID)
	})
}

// Rules: F5
func TestGroups_FollowUpWithUnknownBatchCreatesNoQueue(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	m := h.Take()
	err := h.Apply(replicatest.Complete(m, storage.NewMessage{Queue: "new", AfterBatch: "b"}))
	require.Equal(t, "follow_ups[0].after_batch", replicatest.RequireReason(t, err, api.ReasonBatchNotFound).Field)
	_, err = h.Store.GetQueue(t.Context(), "new")
	require.ErrorIs(t, err, storage.ErrQueueNotFound)
	require.NoError(t, h.Apply(replicatest.Complete(m)))
}

// The periodic jobs alone would take up to a second for each of these steps.
func TestGroups_MembersAreDeliveredWhenDue(t *testing.T) {
	replicatest.WithIdleReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
		h.Start()
		claimAfter := func(want time.Duration) storage.Claimed {
			t.Helper()
			began := time.Now()
			res, err := h.Claim(t.Context(), access.Caller{}, broker.ClaimRequest{Queue: "q", Lease: time.Second, Wait: 10 * time.Second})
			require.NoError(t, err)
			require.Len(t, res.Messages, 1)
			require.InDelta(t, want, time.Since(began), float64(110*time.Millisecond))
			return res.Messages[0]
		}
		replicatest.Pass(5)
		const delay = 200 * time.Millisecond
		for range 3 {
			_, err := h.EnqueueOne(t.Context(), access.Caller{}, storage.NewMessage{Queue: "q", GroupKey: "g", Delay: delay})
			require.NoError(t, err)
			claimAfter(delay)
			claims := h.Store.Calls(faults.Claim)
			m := claimAfter(time.Second) // the lease expires
			require.LessOrEqual(t, h.Store.Calls(faults.Claim)-claims, 4)
			require.NoError(t, h.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(m), Action: storage.ActionRetry, Delay: delay}))
			require.NoError(t, h.Apply(replicatest.Complete(claimAfter(delay), storage.NewMessage{Queue: "q", Delay: delay})))
			require.NoError(t, h.Apply(replicatest.Complete(claimAfter(delay))))
		}
		require.InDelta(t, 3, h.Scrape()["leases_reclaimed_total q"], 0)
	})
}

func TestGroups_MembersThatOthersDelayAreDeliveredWhenDue(t *testing.T) {
	replicatest.WithIdleReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		// If a's jobs ran, they could admit the member first. SQLite has no notifications, so b would
		// then find it only at its next poll.
		b.Start()
		const delay = 200 * time.Millisecond
		requireDue := func() {
			t.Helper()
			began := time.Now()
			require.NoError(t, b.Apply(replicatest.Complete(b.Take())))
			require.InDelta(t, delay, time.Since(began), float64(110*time.Millisecond))
		}
		member := storage.NewMessage{Queue: "q", GroupKey: "g"}
		for range 3 {
			require.NoError(t, replicatest.ErrorOf(a.EnqueueOne(t.Context(), access.Caller{}, member)))
			require.NoError(t, b.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(a.Take()), Action: storage.ActionRetry, Delay: delay}))
			requireDue()

			require.NoError(t, replicatest.ErrorOf(a.EnqueueOne(t.Context(), access.Caller{}, member)))
			req := admin.RescheduleRequest{BulkRequest: admin.BulkRequest{Queue: "q", All: true}, Delay: delay}
			require.NoError(t, replicatest.ErrorOf(b.Reschedule(t.Context(), access.Caller{}, req)))
			requireDue()
		}
	})
}

// Rules: G6
func TestGroups_UnsettledClaimsReachTheGroupRate(t *testing.T) {
	replicatest.WithIdleReplicas(t, func(t *testing.T, h, _ *replicatest.Replica) {
		// If the other replica's jobs ran, they could admit a member first. SQLite has no notifications,
		// so h would then find it only at its next poll.
		h.Start()
		spec := api.QueueSpec{Name: "q", Settings: api.Settings{MaxClaimsPerSecondPerGroup: new(2.0)}}
		require.NoError(t, replicatest.ErrorOf(h.CreateQueue(t.Context(), access.Caller{}, spec)))
		h.Add(12)
		began := time.Now()
		for range 12 {
			h.Take()
		}
		require.InDelta(t, 5*time.Second, time.Since(began), float64(100*time.Millisecond), "a burst of 2, and then 2 a second")
	})
}

// Rules: G4
func TestGroups_FollowUpJoinsTheDefaultGroup(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.PerGroup.MaxInFlight = 1 })
	h.Add(1)
	require.NoError(t, h.Apply(replicatest.Complete(h.Take(), storage.NewMessage{Queue: "q"}, storage.NewMessage{Queue: "q"}, storage.NewMessage{Queue: "new"}, storage.NewMessage{Queue: "new"})))
	for _, queue := range []string{"q", "new"} {
		require.Len(t, h.Poll(queue, "w", 2), 1, queue)
	}
}

// Rules: G4
func TestGroups_OrderedMessagesStayOutsideTheDefaultGroup(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.PerGroup.MaxInFlight = 1 })
	ordered := []storage.NewMessage{{Queue: "q", OrderingKey: "a"}, {Queue: "q", OrderingKey: "b"}}
	require.NoError(t, replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, ordered)))
	require.Len(t, h.Poll("q", "w", 2), 2)
}

// Rules: G4
func TestGroups_ReferenceFindsAMemberOfTheDefaultGroup(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.PerGroup.MaxInFlight = 1 })
	h.Add(1)
	db, err := sql.Open("sqlite", "file:"+h.Path+"?_pragma=busy_timeout(60000)")
	require.NoError(t, err)
	_, err = db.ExecContext(t.Context(), `INSERT INTO incoming (queue, payload, idempotency_key) VALUES ('q', x'', 'reference')`)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	m, err := h.GetMessage(t.Context(), access.Caller{}, admin.GetRequest{Target: api.Target{Queue: "q", IdempotencyKey: "reference"}})
	require.NoError(t, err)
	require.True(t, m.Blocked)
}

// Rules: CP1
func TestGroups_WaitReturnsProgress(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.New(t)
		h.Add(1)
		claim, done := api.RefOf(h.Take()), make(chan broker.WaitResult)
		go func() {
			res, _ := h.WaitMessage(t.Context(), access.Caller{}, api.Target{Queue: "q", MessageID: claim.MessageID}, 5*time.Second)
			done <- res
		}()
		synctest.Wait()
		renewal := broker.Renewal{Claim: claim, Checkpoint: storage.Checkpoint{Progress: "half", HasProgress: true}}
		_, err := h.Renew(t.Context(), access.Caller{}, "q", []broker.Renewal{renewal})
		require.NoError(t, err)
		require.Equal(t, "half", (<-done).Progress)
	})
}
