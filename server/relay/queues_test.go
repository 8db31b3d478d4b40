package relay

import (
	"maps"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// disabledStages maps "KIND NAME" to the reason why that stage is disabled.
func (r *testReplica) disabledStages() map[string]string {
	all := r.Status()
	disabled := map[string]string{}
	for _, s := range all {
		if s.Disabled != "" {
			disabled[string(s.Kind)+" "+s.Name] = s.Disabled
		}
	}
	return disabled
}

func TestQueues_StartupDisablesOnlyTheAffectedStagesUntilTheRepair(t *testing.T) {
	const config = `
sources: {in: {mem: {webhook: true}, queue: short, dedup-window: 1h}}
schedules: {tick: {every: 1h, queue: short}}
routers: {route: {queue: filler, routes: [{to: [missing]}]}}
destinations: {out: {mem: {}, queue: short}}`
	withRelay(t, `{}`, func(t *testing.T, tenant *testReplica) {
		ctx, anyone := t.Context(), access.Caller{}
		short := api.QueueSpec{Name: "short", Settings: api.Settings{CompletedRetention: new(10 * time.Minute)}}
		for _, spec := range []api.QueueSpec{short, {Name: "filler"}, {Name: "unused"}} {
			_, err := tenant.admin.CreateQueue(ctx, anyone, spec)
			require.NoError(t, err)
		}
		require.NoError(t, tenant.store.PutRecord(ctx, storage.PutRecordParams{Kind: "schedule", Name: "x/corrupt", Body: []byte("{")}))

		r := startReplica(t, tenant.store, config, func(c *options.Options) { c.MaxQueues = 3 })
		disabled := r.disabledStages()
		require.Equal(t, []string{"router route", "schedule tick"}, slices.Sorted(maps.Keys(disabled)))
		require.Contains(t, disabled["router route"], "--max-queues")
		require.Contains(t, r.logged(), `msg="relay stage disabled until its queue is repaired" schedule=tick`)
		require.Equal(t, 1, r.metric("relay_stage_disabled", "tick", "schedule"))
		tick, err := r.scheduler.GetSchedule(ctx, anyone, "short", "tick", false)
		require.NoError(t, err)
		require.Contains(t, tick.LastError, "queues update short --completed-retention=40m")
		event := &Event{DeliveryID: "d", Body: []byte("event")}
		_, err = r.source("in").Accept(ctx, event)
		require.NoError(t, err)
		advance(time.Second)
		r.add("short", withPayloads("a")...)
		r.add("filler", withPayloads("b")...)
		require.Equal(t, []string{"event", "a"}, r.bodies(), "the source and the destination run")

		short.Settings.CompletedRetention = new(time.Hour)
		_, err = r.admin.UpdateQueue(ctx, anyone, short)
		require.NoError(t, err)
		_, err = r.admin.DeleteQueue(ctx, anyone, "unused", "", true)
		require.NoError(t, err)
		advance(repairInterval + time.Second)
		require.Empty(t, r.disabledStages())
		require.Zero(t, r.metric("relay_stage_disabled", "tick", "schedule"))
		advance(time.Second)
		require.Equal(t, []string{"event", "a", ""}, r.bodies())
		require.Equal(t, []string{"b"}, r.payloads("missing"))

		short.Settings.CompletedRetention = new(50 * time.Minute)
		_, err = r.admin.UpdateQueue(ctx, anyone, short)
		require.ErrorContains(t, err, "sources.in.dedup-window needs at least 1h")
	})
}

func TestQueues_WithdrawnSettingReturnsToTheStagesDefault(t *testing.T) {
	withRelay(t, `destinations: {my: {mem: {}}}`, func(t *testing.T, r *testReplica) {
		ctx, anyone := t.Context(), access.Caller{}
		three := api.Settings{MaxAttempts: new(int32(3))}
		_, err := r.admin.UpdateQueue(ctx, anyone, api.QueueSpec{Name: "my", Settings: three})
		require.NoError(t, err)
		q, err := r.admin.UpdateQueue(ctx, anyone, api.QueueSpec{Name: "my"}, "max_attempts")
		require.NoError(t, err)
		require.EqualValues(t, destinationAttempts, q.MaxAttempts)

		_, err = r.admin.DeclareQueue(ctx, anyone, "my", three)
		require.NoError(t, err)
		res, err := r.admin.DeclareQueue(ctx, anyone, "my", api.Settings{})
		require.NoError(t, err)
		require.EqualValues(t, destinationAttempts, res.Queue.MaxAttempts)
	})
}

func TestQueue_SettingsAreADeclaration(t *testing.T) {
	const created = `destinations: {my: {mem: {}, queue-settings: {lease: 1m, max-attempts: 3, max-messages: 7, max-in-flight: 4}}}`
	const changed = `destinations: {my: {mem: {}, queue-settings: {lease: 2m, max-messages: 0, max-in-flight: 5}}}`
	withRelay(t, created, func(t *testing.T, r *testReplica) {
		ctx, anyone := t.Context(), access.Caller{}
		require.NotContains(t, r.logged(), "queue-settings")
		_, err := r.admin.UpdateQueue(ctx, anyone, api.QueueSpec{Name: "my", Settings: api.Settings{MaxInFlight: new(int32(9))}})
		require.NoError(t, err)
		worker, err := r.admin.DeclareQueue(ctx, anyone, "my", api.Settings{DefaultLease: new(time.Hour), Jitter: new(0.5)})
		require.NoError(t, err)
		require.Equal(t, []api.Difference{{Field: "default_lease_ms", Declared: "3600000", Stored: "60000"}}, worker.Differences)
		require.EqualValues(t, 7, worker.Queue.MaxMessages)

		r.reload(changed)
		q, err := r.admin.GetQueue(ctx, anyone, "my")
		require.NoError(t, err)
		want := worker.Queue.QueueSettings
		want.DefaultLease = 2 * time.Minute
		want.MaxAttempts = destinationAttempts
		want.MaxMessages = 0
		want.Owners = q.Owners
		require.Equal(t, want, q.QueueSettings)
		require.Contains(t, r.logged(), "queue=my setting=max_in_flight declared=5 stored=9")

		other := startReplica(t, r.store.Store, `sources: {in: {mem: {webhook: true}, queue: my, dedup-window: 1h}}`)
		after, err := other.admin.GetQueue(ctx, anyone, "my")
		require.NoError(t, err)
		require.Equal(t, q, after, "a stage without queue-settings declares nothing")
	})
}

func TestQueue_OfRejectedEventsCausesNoWarning(t *testing.T) {
	withRelay(t, `sources: {in: {mem: {}}}`, func(t *testing.T, r *testReplica) {
		require.NotContains(t, r.logged(), "queue-settings")
	})
}

func TestQueues_ReloadDoesNotMoveASourceToAQueueThatCannotExist(t *testing.T) {
	const moved = `sources: {in: {mem: {webhook: true}, queue: new}}`
	withRelay(t, `{}`, func(t *testing.T, unlimited *testReplica) {
		r := startReplica(t, unlimited.store, correctedSource, func(c *options.Options) { c.MaxQueues = 1 })
		require.ErrorContains(t, r.Reload(t.Context(), r.mustParse(moved)), "--max-queues")
		r.accept("1")
		require.Equal(t, []string{"1"}, r.payloads("in"))

		require.NoError(t, unlimited.Reload(t.Context(), unlimited.mustParse(correctedSource)))
		require.NoError(t, unlimited.Reload(t.Context(), unlimited.mustParse(moved)))
		unlimited.accept("2")
		require.Equal(t, []string{"2"}, r.payloads("new"))
	})
}

func TestQueues_SourceStoresEventsAfterAReloadDuringAnOutage(t *testing.T) {
	withRelay(t, correctedSource, func(t *testing.T, r *testReplica) {
		r.store.Inject(faults.GetQueue, faults.Fault{Refuse: true})
		require.NoError(t, r.Reload(t.Context(), r.mustParse(`sources: {in: {mem: {webhook: true}, dedup-window: 14d}}`)))
		r.store.Clear(faults.GetQueue)
		r.accept("1")
		advance(repairInterval + time.Second)
		require.Equal(t, 14*day, r.settings("in").CompletedRetention)
	})
}

const day = 24 * time.Hour

func TestQueues_SourceRaisesARetentionThatNobodyChose(t *testing.T) {
	withRelay(t, `destinations: {in: {mem: {}}}`, func(t *testing.T, r *testReplica) {
		for i, tt := range []struct {
			window string
			want   time.Duration
		}{{"7d", 7 * day}, {"14d", 14 * day}, {"1d", 14 * day}} {
			require.NoError(t, r.Reload(t.Context(), r.mustParse(`sources: {in: {mem: {webhook: true}, dedup-window: `+tt.window+`}}`)))
			r.accept(strconv.Itoa(i))
			s := r.settings("in")
			require.Equal(t, tt.want, catalog.KeyRetention(&s))
			require.Empty(t, s.Owners)
			require.Zero(t, r.findingOf("in", api.CauseRetentionTooShort))
		}
		restarted := startReplica(t, r.store, `sources: {in: {mem: {webhook: true}, dedup-window: 90d}}`)
		restarted.accept("restarted")
		require.Equal(t, 90*day, catalog.KeyRetention(new(r.settings("in"))))
	})
}

func TestQueues_SourceReportsARetentionThatSomeoneChose(t *testing.T) {
	withRelay(t, `{}`, func(t *testing.T, r *testReplica) {
		spec := api.QueueSpec{Name: "in", Settings: api.Settings{CompletedRetention: new(time.Hour)}}
		_, err := r.admin.CreateQueue(t.Context(), access.Caller{}, spec)
		require.NoError(t, err)
		for window, advice := range map[string]string{"7d": "7d", "72h30m": "72h30m0s"} {
			require.NoError(t, r.Reload(t.Context(), r.mustParse(`sources: {in: {mem: {webhook: true}, dedup-window: `+window+`}}`)))
			r.accept(window)
			require.Empty(t, r.disabledStages())
			require.Equal(t, time.Hour, r.settings("in").CompletedRetention)
			f := r.findingOf("in", api.CauseRetentionTooShort)
			require.True(t, f.Problem)
			require.Contains(t, f.Description, "queues update in --completed-retention="+advice)
		}
		spec.Settings.CompletedRetention = new(7 * day)
		_, err = r.admin.UpdateQueue(t.Context(), access.Caller{}, spec)
		require.NoError(t, err)
		advance(repairInterval + time.Second)
		require.Zero(t, r.findingOf("in", api.CauseRetentionTooShort))
	})
}
