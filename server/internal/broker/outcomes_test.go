package broker_test

import (
	"bytes"
	"fmt"
	"log/slog"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
)

func TestOutcomes_WaitAndRunTimes(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.DefaultLease = time.Hour })
	other := replicatest.New(t, func(c *options.Options) { c.Store = h.Store })
	h.Add(1)
	time.Sleep(20 * time.Millisecond)
	var m storage.Claimed
	for range 2 { // the second request is a replay
		res, err := h.Claim(t.Context(), access.Caller{}, broker.ClaimRequest{Queue: "q", WorkerID: "w", ClaimID: "0190b2f0-0000-7000-8000-000000000001"})
		require.NoError(t, err)
		m = res.Messages[0]
		time.Sleep(20 * time.Millisecond)
	}
	settled, _, err := h.SettleOne(t.Context(), access.Caller{}, replicatest.Complete(m))
	require.NoError(t, err)
	require.NoError(t, h.Apply(replicatest.Complete(m)))
	got, claimed := h.Scrape(), m.Message.LeaseEnd.Add(-time.Hour)
	require.Subset(t, got, map[string]float64{"message_wait_seconds q count": 1, "message_run_seconds q count": 1})
	require.Greater(t, got["message_wait_seconds q sum"], 0.015)
	require.LessOrEqual(t, got["message_wait_seconds q sum"], claimed.Sub(m.Message.CreateTime).Seconds())
	require.InDelta(t, settled.SettleTime.Sub(claimed).Seconds(), got["message_run_seconds q sum"], 1e-6)

	// A release has no run time. A claim from another replica must not be measured from this
	// replica's earlier claim of the same message.
	h.Add(1)
	require.NoError(t, h.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(h.Take()), Action: storage.ActionRelease}))
	require.NoError(t, other.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(h.Take()), Action: storage.ActionRelease}))
	require.NoError(t, h.Apply(replicatest.Complete(other.Take())))
	require.Subset(t, h.Scrape(), map[string]float64{"message_run_seconds q count": 1})
}

func TestOutcomes_DeadLettersAreCountedByReason(t *testing.T) {
	h := replicatest.New(t, func(c *options.Options) { c.QueueDefaults.MaxAttempts, c.QueueDefaults.DefaultLease = 1, time.Hour })
	require.Subset(t, h.Scrape(), map[string]float64{"claims_lost_total pull": 0})
	h.Add(3)
	for _, action := range []storage.Action{storage.ActionDeadLetter, storage.ActionRetry} {
		s := broker.Settlement{Queue: "q", Claim: api.RefOf(h.Take()), Action: action}
		require.NoError(t, h.Apply(s))
		require.NoError(t, h.Apply(s), "a repeated settlement is not counted")
	}
	held := h.Take()
	_, err := h.RevokeClaim(t.Context(), access.Caller{}, "q", api.RefOf(held).MessageID, held.Message.ClaimTime, false)
	require.NoError(t, err)
	require.Subset(t, h.Scrape(), map[string]float64{
		"messages_dead_total q rejected": 1, "messages_dead_total q attempts_exhausted": 2,
		"claims_lost_total pull": 1, "leases_reclaimed_total q": 0,
	})
}

func TestOutcomes_ExpiredLeaseLogIsRateLimited(t *testing.T) {
	var log bytes.Buffer
	replicatest.Simulate(t, func(c *options.Options) { c.Logger = slog.New(slog.NewTextHandler(&log, nil)) }, func(t *testing.T, h *replicatest.Replica) {
		expire := func(q storage.Queue, n int) (logged int) {
			log.Reset()
			h.Recorder.Swept(t.Context(), slices.Repeat([]storage.SweptMessage{{Ref: storage.Ref{QueueID: q.ID}, LeaseExpired: true}}, n))
			return strings.Count(log.String(), "queue="+q.Name)
		}
		noisy := h.Fill("noisy", 1)
		require.Equal(t, 10, expire(noisy, 100))
		require.Equal(t, 1, expire(h.Fill("quiet", 1), 1))
		time.Sleep(time.Minute)
		require.Equal(t, 1, expire(noisy, 1))
		require.Subset(t, h.Scrape(), map[string]float64{"leases_reclaimed_total noisy": 101})
	})
}

func TestOutcomes_EveryWayToEnqueueIsCountedAlike(t *testing.T) {
	keyed := func(n int) (ms []storage.NewMessage) {
		for i := range n {
			ms = append(ms, storage.NewMessage{Queue: "q", Payload: []byte("hi"), OrderingKey: "o", IdempotencyKey: fmt.Sprint("k", i+1)})
		}
		return ms
	}
	for name, enqueue := range map[string]func(h *replicatest.Replica, n int){
		"request": func(h *replicatest.Replica, n int) {
			require.NoError(h.T, replicatest.ErrorOf(h.Enqueue(h.T.Context(), access.Caller{}, keyed(n))))
		},
		"follow-up": func(h *replicatest.Replica, n int) {
			require.NoError(h.T, h.Send(access.Caller{}, "parent", 1))
			parent := replicatest.Complete(h.Poll("parent", "w", 1)[0], keyed(n)...)
			parent.Queue = "parent"
			require.NoError(h.T, h.Apply(parent))
		},
		"client transaction": func(h *replicatest.Replica, n int) {
			h.Commit("q", n)
			require.NoError(h.T, h.IngestAll(h.T.Context()))
		},
	} {
		t.Run(name, func(t *testing.T) {
			replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
				q, err := h.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "q", Settings: api.Settings{MaxMessages: new(int64(100))}})
				require.NoError(t, err)
				size := func() int {
					room, err := h.Catalog.Room(t.Context(), "q", 100)
					require.NoError(t, err)
					return 100 - room
				}
				require.Zero(t, size(), "the only count, because virtual time stands still")
				enqueue(h, 5)
				enqueue(h, 2)
				require.Equal(t, 5, size())
				require.Len(t, h.CompleteAll(), 5)
				require.Zero(t, size())

				require.NoError(t, h.History.Flush(t.Context()))
				recent, err := h.History.Recent(t.Context())
				require.NoError(t, err)
				total := recent.Queue(q.ID, 0).Total()
				require.Equal(t, []int64{5, 5}, []int64{total.Enqueued, total.Completed})
				require.Subset(t, h.Scrape(), map[string]float64{
					"messages_enqueued_total q": 5, "enqueue_duplicates_total q": 2, "messages_settled_total completed q": 5,
				})
			})
		})
	}
}
