package diagnosis_test

import (
	"context"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// recentTotal returns the sum of the recent history of queue "q".
func recentTotal(h *replicatest.Replica) history.Point {
	h.T.Helper()
	q, err := h.GetQueue(h.T.Context(), access.Caller{}, "q")
	require.NoError(h.T, err)
	recent, err := h.History.Recent(h.T.Context())
	require.NoError(h.T, err)
	return recent.Queue(q.ID, 0).Total()
}

func TestHistory_SumsTheReplicas(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		a.Add(4)
		b.Add(2)
		time.Sleep(2 * time.Second)
		require.NoError(t, a.Apply(replicatest.Complete(a.Take(), storage.NewMessage{Queue: "q"})))
		require.NoError(t, b.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(b.Take()), Action: storage.ActionRetry, Error: "timeout\nstack", Delay: time.Hour, HasDelay: true}))
		require.NoError(t, b.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(b.Take()), Action: storage.ActionDeadLetter, Error: "timeout"}))
		_, err := b.Claim(t.Context(), access.Caller{}, broker.ClaimRequest{Queue: "q", WorkerID: "crashes", Lease: time.Second, MaxMessages: 4})
		require.NoError(t, err)
		time.Sleep(2 * time.Second)
		require.NoError(t, b.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(b.Take()), Action: storage.ActionRelease}))
		require.EqualValues(t, 5, recentTotal(a).Enqueued, "a replica sees its own events at once")

		time.Sleep(history.Step)
		for _, span := range []time.Duration{time.Hour, 24 * time.Hour} {
			h, err := a.QueueHistory(t.Context(), access.Caller{}, "q", span)
			require.NoError(t, err)
			got := h.Total()
			require.Equal(t, history.Point{
				Enqueued: 7, Claimed: 8, Completed: 1, Failed: 2, Lost: 1, Reclaimed: 1, Dead: 1, Released: 1, Backlog: 5, Peak: 5, CountedAt: got.CountedAt, LastLost: got.LastLost,
				WaitSeconds: got.WaitSeconds, MaxWait: got.MaxWait,
				Errors: history.Tally{{Text: "timeout", Count: 2}}, Workers: history.Tally{{Text: "crashes", Count: 1}},
			}, got)
			require.GreaterOrEqual(t, got.MaxWait, 2*time.Second)
			require.Equal(t, got, recentTotal(b))
		}
	})
}

func TestHistory_StoppingReplicaWritesItsHistory(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		a.Add(3)
		a.Drain()
		timedOut, cancel := context.WithCancel(t.Context())
		cancel()
		a.FlushHistory(timedOut)
		require.EqualValues(t, 3, recentTotal(b).Enqueued)
	})
}

func TestHistory_RecreatedQueueHasNoHistory(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, _ *replicatest.Replica) {
		a.Add(3)
		a.FlushHistory(t.Context())
		_, err := a.DeleteQueue(t.Context(), access.Caller{}, "q", "", true)
		require.NoError(t, err)
		a.Add(1)
		require.EqualValues(t, 1, recentTotal(a).Enqueued)
	})
}

func TestHistory_NeedsTheObserverRole(t *testing.T) {
	h := replicatest.New(t)
	h.Add(1)
	p := auth.Unrestricted("tenant")
	p.Grants[0].Pattern = "other"
	_, err := h.QueueHistory(t.Context(), access.Caller{Principal: p}, "q", time.Hour)
	_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)
}

func TestHistory_UnchangingBacklogIsChartedWithoutWrites(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		a.Add(3)
		time.Sleep(2 * history.Step)
		statements := func() int {
			return a.Store.Calls(faults.PutRecord) + a.Store.Calls(faults.GetRecords) + a.Store.Calls(faults.LiveStats)
		}
		before := statements()
		time.Sleep(3 * history.Step)
		require.Equal(t, before, statements())
		require.Zero(t, b.Store.Calls(faults.PutRecord))

		// The first span begins before the messages arrived, and the second after the last write.
		for span, first := range map[time.Duration]int64{time.Hour: 0, 2 * history.Step: 3} {
			h, err := b.QueueHistory(t.Context(), access.Caller{}, "q", span)
			require.NoError(t, err)
			require.Equal(t, []int64{first, 3}, []int64{h.Points[0].Backlog, h.Points[len(h.Points)-1].Backlog})
		}
	})
}

func TestHistory_NewBacklogIsNotChartedInThePast(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		a.Add(3)
		h, err := b.QueueHistory(t.Context(), access.Caller{}, "q", time.Hour)
		require.NoError(t, err)
		require.Zero(t, h.Total().Peak)
	})
}

func TestHistory_CountsClientTransactionsAndOperators(t *testing.T) {
	replicatest.Simulate(t, func(c *options.Options) { c.QueueLabels = 0 }, func(t *testing.T, h *replicatest.Replica) {
		h.Fill("q", 0)
		h.Commit("q", 5)
		require.NoError(t, replicatest.ErrorOf(h.GetMessage(t.Context(), access.Caller{}, admin.GetRequest{Target: api.Target{Queue: "q", IdempotencyKey: "k5"}})), "ingests the key's rows")
		growth := func() int64 { return recentTotal(h).Growth() }
		require.NoError(t, h.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(h.Take()), Action: storage.ActionDeadLetter, ReasonCode: "bounced"}))
		require.EqualValues(t, 5, recentTotal(h).Enqueued)
		require.Equal(t, "bounced", recentTotal(h).Errors.Top())
		require.EqualValues(t, 4, growth())

		in := func(s storage.State) admin.BulkRequest {
			return admin.BulkRequest{Queue: "q", Filter: api.Filter{States: []storage.State{s}}, All: true}
		}
		require.NoError(t, replicatest.ErrorOf(h.Redrive(t.Context(), access.Caller{}, admin.RedriveRequest{BulkRequest: in(storage.StateDead)})))
		require.EqualValues(t, 5, growth())
		require.NoError(t, replicatest.ErrorOf(h.Cancel(t.Context(), access.Caller{}, api.Target{Queue: "q", IdempotencyKey: "k3"})))
		require.NoError(t, replicatest.ErrorOf(h.Purge(t.Context(), access.Caller{}, in(storage.StateCancelled))))
		require.EqualValues(t, 4, growth())
		require.NoError(t, replicatest.ErrorOf(h.Purge(t.Context(), access.Caller{}, in(storage.StatePending))))
		require.Zero(t, growth())
	})
}

func TestHistory_DeletingMessagesErasesTheirErrors(t *testing.T) {
	for name, remove := range map[string]func(*replicatest.Replica) error{
		"purge": func(h *replicatest.Replica) error {
			return replicatest.ErrorOf(h.Purge(h.T.Context(), access.Caller{}, admin.BulkRequest{Queue: "q", All: true}))
		},
		"delete the queue": func(h *replicatest.Replica) error {
			return replicatest.ErrorOf(h.DeleteQueue(h.T.Context(), access.Caller{}, "q", "", true))
		},
	} {
		t.Run(name, func(t *testing.T) {
			replicatest.WithReplicas(t, func(t *testing.T, a, _ *replicatest.Replica) {
				reject := func(queue, text string) {
					require.NoError(t, a.Send(access.Caller{}, queue, 1))
					claim := api.RefOf(a.Poll(queue, "w", 1)[0])
					require.NoError(t, a.Apply(broker.Settlement{Queue: queue, Claim: claim, Action: storage.ActionDeadLetter, Error: text}))
				}
				stored := func() string {
					a.FlushHistory(t.Context())
					var bodies []byte
					for _, kind := range []string{"history-15s", "history-5m0s"} {
						records, err := a.Store.ListRecords(t.Context(), storage.RecordRange{Kind: kind}, 1000)
						require.NoError(t, err)
						for _, r := range records {
							bodies = append(bodies, r.Body...)
						}
					}
					return string(bodies)
				}
				reject("q", "Lovelace <ada@example.com> bounced")
				reject("other", "timeout")
				require.Contains(t, stored(), "Lovelace <…> bounced")
				require.NotContains(t, stored(), "example.com")

				time.Sleep(2 * history.Step)
				reject("q", "Lovelace is unknown") // not written yet
				require.NoError(t, remove(a))
				require.NotContains(t, stored(), "Lovelace")
				require.Contains(t, stored(), "timeout")
			})
		})
	}
}
