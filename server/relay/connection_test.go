package relay

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// findingOf returns the queue's finding with the given cause, or the zero value.
func (r *testReplica) findingOf(queue string, cause api.QueueCause) diagnosis.QueueFinding {
	r.t.Helper()
	x, err := r.diagnoser.ExplainQueue(r.t.Context(), access.Caller{}, queue)
	require.NoError(r.t, err)
	for _, f := range x.Findings {
		if f.Cause == cause {
			return f
		}
	}
	return diagnosis.QueueFinding{}
}

func TestConnection_DisconnectedSource(t *testing.T) {
	const up, refused, flapping = 0, 1, 2
	withRelay(t, `{}`, func(t *testing.T, r *testReplica) {
		var peer atomic.Int32
		r.consume = func(ctx context.Context, s *Source) error {
			if peer.Load() != refused {
				s.Connected()
			}
			for peer.Load() == up && ctx.Err() == nil {
				time.Sleep(time.Second)
			}
			return errors.New("wrong password " + testSecret)
		}
		require.NoError(t, r.Reload(t.Context(), r.mustParse(`sources: {in: {mem: {token: {env: SECRET}}}}`)))
		other := startReplica(t, r.store, `{}`)
		after := func(state int32, d time.Duration) diagnosis.QueueFinding {
			peer.Store(state)
			advance(d)
			return other.findingOf("in", api.CauseSourceDisconnected)
		}
		for range 2 {
			require.Zero(t, after(refused, 28*time.Second))
			require.Zero(t, r.metric("inbox_source_connected", "in"))
			require.Zero(t, after(up, time.Minute))
			require.Equal(t, 1, r.metric("inbox_source_connected", "in"))
		}
		past, err := r.diagnoser.ListFaults(t.Context(), access.Caller{})
		require.NoError(t, err)
		require.Empty(t, past, "short outages")

		for _, state := range []int32{refused, flapping} {
			f := after(state, 50*time.Second)
			require.True(t, f.Problem)
			require.Regexp(t, `Source "in" cannot read.*wrong password`, f.Description)
			require.NotContains(t, f.Description, testSecret)
			require.Zero(t, after(up, time.Minute))
		}

		require.NotZero(t, after(refused, time.Minute))
		require.NoError(t, r.Reload(t.Context(), r.mustParse(`{}`)))
		require.Zero(t, after(refused, 5*time.Second), "the source was removed")
	})
}

func TestConnection_SkippedDataIsReportedForAnHour(t *testing.T) {
	withRelay(t, `sources: {in: {mem: {}}}`, func(t *testing.T, r *testReplica) {
		r.Relay.config.Load().sources[0].Skipped(t.Context(), "3 events expired")
		require.NoError(t, r.Reload(t.Context(), r.mustParse(`sources: {in: {mem: {address: other}}}`)))
		advance(59 * time.Minute)
		require.Contains(t, r.findingOf("in", api.CauseSourceSkippedData).Description, "3 events expired")
		advance(2 * time.Minute)
		require.Zero(t, r.findingOf("in", api.CauseSourceSkippedData))
	})
}

func TestConnection_DisabledStage(t *testing.T) {
	withRelay(t, `{}`, func(t *testing.T, r *testReplica) {
		_, err := r.admin.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "in", Settings: api.Settings{CompletedRetention: new(time.Hour)}})
		require.NoError(t, err)
		require.NoError(t, r.Reload(t.Context(), r.mustParse(`schedules: {in: {every: 1h, catch-up: 90m}}`)))
		advance(time.Minute)
		require.Contains(t, r.findingOf("in", api.CauseStageDisabled).Description, "queues update in --completed-retention=2h")
		require.NoError(t, r.Reload(t.Context(), r.mustParse(`schedules: {in: {every: 1h}}`)))
		require.Zero(t, r.findingOf("in", api.CauseStageDisabled))
	})
}

func TestConnection_TickOfALongOutageIsReportedAfterTheRetention(t *testing.T) {
	need.Slow(t, "simulates at least an hour")
	const config = `schedules:
  s: {every: 40m, catch-up: 1m, queue-settings: {completed-retention: 31m}}
  skipping: {every: 40m, catch-up: 1m, overlap: skip}
  frequent: {every: 1m}`
	withRelay(t, `{}`, func(t *testing.T, r *testReplica) {
		runFor := func(d time.Duration) string {
			next := startReplica(t, r.store, config)
			advance(d)
			next.Stop()
			return r.findingOf("s", api.CauseScheduleMissed).Description + r.findingOf("skipping", api.CauseScheduleMissed).Description
		}
		advance(38 * time.Minute)
		require.Empty(t, runFor(3*time.Minute), "the schedules are new")
		purged, err := r.admin.Purge(t.Context(), access.Caller{}, admin.BulkRequest{Queue: "s", Filter: api.Filter{States: []storage.State{storage.StatePending}}, All: true})
		require.NoError(t, err)
		require.EqualValues(t, 1, purged.Count)
		advance(31 * time.Minute)
		require.Empty(t, runFor(time.Minute), "the tick at minute 40 was enqueued, although its message is gone")

		advance(39 * time.Minute)
		reported := runFor(time.Minute)
		require.Contains(t, reported, `"s" missed its run at 2000-01-01T01:20:00Z`)
		require.Contains(t, reported, `"skipping" missed its run at 2000-01-01T01:20:00Z`)
	})
}

// The last tick that such a schedule drops is still within catch-up, so an earlier one is reported.
func TestConnection_OutageOfAFrequentSkippingScheduleIsReported(t *testing.T) {
	need.Slow(t, "simulates at least an hour")
	const config = `schedules: {s: {every: 5m, overlap: skip}}`
	withRelay(t, `{}`, func(t *testing.T, r *testReplica) {
		missed := func() string { return r.findingOf("s", api.CauseScheduleMissed).Description }
		first := startReplica(t, r.store, config)
		advance(6 * time.Minute)
		first.Stop()
		advance(11 * time.Minute)
		second := startReplica(t, r.store, config)
		advance(time.Minute)
		second.Stop()
		require.Empty(t, missed(), "no tick was older than catch-up")

		advance(24 * time.Minute)
		third := startReplica(t, r.store, config)
		advance(time.Minute)
		require.Contains(t, missed(), "missed its run at 2000-01-01T00:30:00Z")

		advance(20 * time.Minute)
		third.reload(`schedules: {s: {every: 5m, overlap: skip, payload: changed}}`)
		advance(time.Minute)
		require.Empty(t, missed(), "a reload does not report the outage again")
	})
}

func TestConnection_FailedRecordOfATickCausesNoFalseMiss(t *testing.T) {
	const config = `schedules: {s: {every: 40m, catch-up: 1m}}`
	withRelay(t, `{}`, func(t *testing.T, r *testReplica) {
		advance(39 * time.Minute)
		first := startReplica(t, r.store, config)
		advance(50 * time.Second)
		first.store.Inject(faults.PutRecord, faults.Fault{Refuse: true})
		advance(30 * time.Second)
		require.Contains(t, first.logged(), `job=schedules error="recording the latest tick: `)
		first.store.Clear()
		advance(30 * time.Second)
		first.Stop()
		purged, err := r.admin.Purge(t.Context(), access.Caller{}, admin.BulkRequest{Queue: "s", Filter: api.Filter{States: []storage.State{storage.StatePending}}, All: true})
		require.NoError(t, err)
		require.EqualValues(t, 1, purged.Count)

		advance(5 * time.Minute)
		startReplica(t, r.store, config)
		advance(time.Minute)
		require.Empty(t, r.findingOf("s", api.CauseScheduleMissed).Description)
	})
}

func TestConnection_UnrecordedTickWhoseMessageRemainsIsNotReported(t *testing.T) {
	const config = `schedules: {s: {every: 5m, overlap: skip}}`
	withRelay(t, `{}`, func(t *testing.T, r *testReplica) {
		advance(time.Minute)
		first := startReplica(t, r.store, config)
		advance(time.Minute)
		purged, err := r.admin.Purge(t.Context(), access.Caller{}, admin.BulkRequest{Queue: "s", Filter: api.Filter{States: []storage.State{storage.StatePending}}, All: true})
		require.NoError(t, err)
		require.EqualValues(t, 1, purged.Count)
		first.store.Inject(faults.PutRecord, faults.Fault{Refuse: true})
		advance(4 * time.Minute)
		first.Stop()
		require.Equal(t, "2000-01-01T00:05:00Z", r.only("s").Attributes["scheduled-time"])

		advance(11 * time.Minute)
		startReplica(t, r.store, config)
		advance(time.Minute)
		require.Empty(t, r.findingOf("s", api.CauseScheduleMissed).Description)
	})
}

func TestConnection_TickWhileNoReplicaRan(t *testing.T) {
	const config = `schedules: {s: {every: 10m, catch-up: 1m}}`
	withRelay(t, `{}`, func(t *testing.T, r *testReplica) {
		runFor := func(config string, d time.Duration) string {
			next := startReplica(t, r.store, config)
			advance(d)
			next.Stop()
			return r.findingOf("s", api.CauseScheduleMissed).Description
		}
		_, err := r.admin.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "s"})
		require.NoError(t, err)
		advance(12 * time.Minute)
		require.Empty(t, runFor(config, 10*time.Minute), "the schedule is new")
		require.Empty(t, runFor(config, time.Minute), "the tick at minute 20 was enqueued")
		purged, err := r.admin.Purge(t.Context(), access.Caller{}, admin.BulkRequest{Queue: "s", Filter: api.Filter{States: []storage.State{storage.StatePending}}, All: true})
		require.NoError(t, err)
		require.EqualValues(t, 1, purged.Count)
		require.Empty(t, runFor(config, time.Minute), "its message was purged")
		advance(8 * time.Minute)
		r.add("other", withPayloads("purged after the tick")...)
		purged, err = r.admin.Purge(t.Context(), access.Caller{}, admin.BulkRequest{Queue: "other", Filter: api.Filter{States: []storage.State{storage.StatePending}}, All: true})
		require.NoError(t, err)
		require.EqualValues(t, 1, purged.Count)
		require.Contains(t, runFor(config, time.Minute), "missed its run at 2000-01-01T00:30:00Z")
	})
}
