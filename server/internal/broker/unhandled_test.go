package broker_test

import (
	"context"
	"strings"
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
)

const noHandler = `no handler for task "receipt"`

func unhandled(m storage.Claimed) broker.Settlement {
	return broker.Settlement{Queue: "q", Claim: api.RefOf(m), Action: storage.ActionRelease, UnhandledError: noHandler}
}

func settleOne(t *testing.T, h *replicatest.Replica, s broker.Settlement) storage.Settled {
	t.Helper()
	res, _, err := h.SettleOne(t.Context(), access.Caller{}, s)
	require.NoError(t, err)
	return res
}

// requireReplay repeats a settlement and checks that it has its original result.
func requireReplay(t *testing.T, h *replicatest.Replica, s broker.Settlement, want storage.Settled) {
	t.Helper()
	want.Status = storage.ItemAlreadySettled
	require.Equal(t, want, settleOne(t, h, s))
}

// Rules: S19
func TestUnhandled_MessageIsRetriedAfterAnHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		store := replicatest.VirtualStore(t)
		twoAttempts := func(o *options.Options) { o.QueueDefaults.MaxAttempts = 2 }
		a := replicatest.Attach(t, store, twoAttempts)
		b := replicatest.Attach(t, store, twoAttempts)
		a.Add(1)
		time.Sleep(24 * time.Hour) // the age of the message does not count

		released := settleOne(t, a, unhandled(a.Take()))
		require.Equal(t, storage.OutcomeReleased, released.Outcome)
		require.InDelta(t, 4.5, time.Until(released.AvailableTime).Seconds(), 0.51)
		const shown = noHandler + " (unhandled since 2000-01-02T00:00:00Z)"
		m := a.Snapshot()[0]
		require.Equal(t, shown, m.LastError)
		require.Equal(t, api.CodeUnhandled, m.ReasonCode)
		require.Zero(t, m.Attempt)

		time.Sleep(58 * time.Minute)
		late := unhandled(b.Take())
		res := settleOne(t, b, late)
		require.Equal(t, storage.OutcomeReleased, res.Outcome)
		require.InDelta(t, 54, time.Until(res.AvailableTime).Seconds(), 6.01)

		time.Sleep(2 * time.Minute)
		require.Equal(t, storage.OutcomeRetried, settleOne(t, b, unhandled(b.Take())).Outcome)
		require.Equal(t, shown, a.Snapshot()[0].LastError)
		requireReplay(t, a, late, res)

		time.Sleep(time.Minute)
		last := unhandled(b.Take())
		dead := settleOne(t, b, last)
		require.Equal(t, storage.DeadReasonAttemptsExhausted, dead.DeadReason)
		require.Equal(t, noHandler, a.Snapshot()[0].LastError)
		requireReplay(t, a, last, dead)

		_, err := b.Redrive(t.Context(), access.Caller{}, admin.RedriveRequest{BulkRequest: admin.BulkRequest{Queue: "q", All: true}})
		require.NoError(t, err)
		require.Equal(t, storage.OutcomeReleased, settleOne(t, b, unhandled(b.Take())).Outcome, "a redrive starts afresh")
	})
}

// Rules: S19
func TestUnhandled_AnotherFailureRestartsTheHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.Attach(t, replicatest.VirtualStore(t))
		h.Add(1)
		settleOne(t, h, unhandled(h.Take()))
		time.Sleep(time.Hour)
		failure := broker.Settlement{Queue: "q", Claim: api.RefOf(h.Take()), Action: storage.ActionRetry, HasDelay: true}
		failure.Error = h.Snapshot()[0].LastError // a worker's own text sets no time
		settleOne(t, h, failure)

		long := unhandled(h.Take())
		long.UnhandledError = strings.Repeat("é", 2000)
		require.Equal(t, storage.OutcomeReleased, settleOne(t, h, long).Outcome)
		shown := h.Snapshot()[0].LastError
		require.LessOrEqual(t, len(shown), 2000)
		require.True(t, strings.HasSuffix(shown, "é (unhandled since 2000-01-01T01:00:00Z)"), shown)
	})
}

// Rules: S19
func TestUnhandled_SnoozeRestartsTheHour(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.Attach(t, replicatest.VirtualStore(t))
		h.Add(1)
		settleOne(t, h, unhandled(h.Take()))
		time.Sleep(time.Minute)
		settleOne(t, h, broker.Settlement{Queue: "q", Claim: api.RefOf(h.Take()), Action: storage.ActionRelease, Delay: time.Hour})
		require.Empty(t, h.Snapshot()[0].ReasonCode)

		time.Sleep(2 * time.Hour)
		require.Equal(t, storage.OutcomeReleased, settleOne(t, h, unhandled(h.Take())).Outcome)
	})
}

// largeQueues reports 100,000 ready messages in every queue.
type largeQueues struct{ storage.Store }

func (s largeQueues) QueueStats(ctx context.Context, id int64, o storage.CountOptions) (storage.QueueStats, error) {
	st, err := s.Store.QueueStats(ctx, id, o)
	st.Ready = 100_000
	return st, err
}

// Rules: S19
func TestUnhandled_HealthyBacklogDoesNotLengthenTheDelay(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.Attach(t, largeQueues{replicatest.VirtualStore(t)})
		h.Add(1)
		settleOne(t, h, unhandled(h.Take()))
		time.Sleep(30 * time.Minute)
		res := settleOne(t, h, unhandled(h.Take()))
		require.InDelta(t, 54, time.Until(res.AvailableTime).Seconds(), 6.01)
	})
}

// Rules: S19
func TestUnhandled_BatchMixesUnhandledAndOtherSettlements(t *testing.T) {
	h := replicatest.New(t)
	ms := []storage.NewMessage{{Queue: "q"}, {Queue: "q", OrderingKey: "k"}, {Queue: "q", GroupKey: "g"}, {Queue: "q"}, {Queue: "q"}}
	require.NoError(t, replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, ms)))
	cs := h.Poll("q", "w", len(ms))
	require.Len(t, cs, len(ms))
	require.NoError(t, h.Apply(replicatest.Complete(cs[4])))

	ss := []broker.Settlement{unhandled(cs[0]), unhandled(cs[1]), unhandled(cs[2]), replicatest.Complete(cs[3]), unhandled(cs[4])}
	res, err := h.Settle(t.Context(), access.Caller{}, ss)
	require.NoError(t, err)
	for _, item := range res.Items[:3] {
		require.Equal(t, storage.OutcomeReleased, item.Outcome)
		require.True(t, item.AvailableTime.After(item.SettleTime))
	}
	require.Equal(t, storage.OutcomeCompleted, res.Items[3].Outcome)
	_ = replicatest.RequireReason(t, res.Items[4].Err, api.ReasonClaimSettled)
}

// Rules: S19
func TestUnhandled_NewerVersionReplacesAnUnhandledMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := replicatest.Attach(t, replicatest.VirtualStore(t))
		enqueue := func() {
			version := []storage.NewMessage{{Queue: "q", OrderingKey: "k", ReplacePending: true}}
			require.NoError(t, replicatest.ErrorOf(h.Enqueue(t.Context(), access.Caller{}, version)))
		}
		enqueue()
		first := h.Take()
		settleOne(t, h, unhandled(first))
		time.Sleep(2 * time.Hour)

		enqueue()
		second := h.Take()
		require.NotEqual(t, first.Message.Ref, second.Message.Ref)
		require.Equal(t, storage.OutcomeReleased, settleOne(t, h, unhandled(second)).Outcome, "each version has its own hour")
		time.Sleep(time.Minute)

		running := unhandled(h.Take())
		enqueue()
		replaced := settleOne(t, h, running)
		require.Equal(t, storage.OutcomeCancelled, replaced.Outcome)
		requireReplay(t, h, running, replaced)
		require.Empty(t, h.Take().Message.ReasonCode)
	})
}
