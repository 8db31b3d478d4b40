package relay

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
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

func TestA18StartupDisablesOnlyTheAffectedStagesUntilTheRepair(t *testing.T) {
	const config = `
sources: {in: {mem: {webhook: true}, queue: short, dedup-window: 1h}}
schedules: {tick: {every: 1h, queue: short}}
routers: {route: {queue: filler, routes: [{to: [missing]}]}}
destinations: {out: {mem: {}, queue: short}}`
	withRelay(t, `{}`, func(t *testing.T, tenant *testReplica) {
		ctx, anyone := t.Context(), access.Caller{}
		short := api.QueueSpec{Name: "short", Settings: storage.QueueSettings{CompletedRetention: 10 * time.Minute}}
		for _, spec := range []api.QueueSpec{short, {Name: "filler"}, {Name: "unused"}} {
			_, err := tenant.admin.CreateQueue(ctx, anyone, spec)
			require.NoError(t, err)
		}
		require.NoError(t, tenant.store.PutRecord(ctx, storage.PutRecordParams{Kind: "schedule", Name: "x/corrupt", Body: []byte("{")}))

		r := startReplica(t, tenant.store, config, func(c *options.Options) { c.MaxQueues = 3 })
		disabled := r.disabledStages()
		require.Equal(t, []string{"router route", "schedule tick", "source in"}, slices.Sorted(maps.Keys(disabled)))
		require.Contains(t, disabled["router route"], "--max-queues")
		require.Contains(t, r.logged(), `msg="relay stage disabled until its queue is repaired" schedule=tick`)
		require.Equal(t, 1, r.metric("relay_stage_disabled", "tick", "schedule"))
		tick, err := r.scheduler.GetSchedule(ctx, anyone, "short", "tick", false)
		require.NoError(t, err)
		require.Contains(t, tick.LastError, "queues update short --completed-retention=40m")
		event := &Event{DeliveryID: "d", Body: []byte("event")}
		_, err = r.source("in").Accept(ctx, event)
		require.Positive(t, api.AsError(err).RetryDelay())
		r.add("short", withPayloads("a")...)
		r.add("filler", withPayloads("b")...)
		require.Equal(t, []string{"a"}, r.bodies(), "only the destination runs")

		short.Settings.CompletedRetention = time.Hour
		_, err = r.admin.UpdateQueue(ctx, anyone, short, []string{"completed_retention_ms"})
		require.NoError(t, err)
		_, err = r.admin.DeleteQueue(ctx, anyone, "unused", true)
		require.NoError(t, err)
		advance(repairInterval + time.Second)
		require.Empty(t, r.disabledStages())
		require.Zero(t, r.metric("relay_stage_disabled", "tick", "schedule"))
		_, err = r.source("in").Accept(ctx, event)
		require.NoError(t, err)
		advance(time.Second)
		require.Equal(t, []string{"a", "", "event"}, r.bodies())
		require.Equal(t, []string{"b"}, r.payloads("missing"))

		short.Settings.CompletedRetention = 50 * time.Minute
		_, err = r.admin.UpdateQueue(ctx, anyone, short, []string{"completed_retention_ms"})
		require.ErrorContains(t, err, "sources.in.dedup-window needs at least 1h")
	})
}

func TestRL1IgnoredQueueSettingsAreLogged(t *testing.T) {
	const created = `destinations: {my: {mem: {}, queue: my queue, queue-settings: {lease: 1m, max-attempts: 3, max-attempt-duration: 1h, retry-min: 2s,
  retry-max: 5m, max-in-flight: -1, max-claims-per-second: 0.5, max-messages: 7, ordering: block-on-dead, completed-retention: 2d,
  dead-retention: 3d, max-in-flight-per-group: 4, max-claims-per-second-per-group: 6}}}`
	const changed = `destinations: {my: {mem: {}, queue: my queue, queue-settings: {lease: 60s, max-attempts: -1, max-in-flight: 5}}}`
	const want = `difference="destinations.my.queue-settings.max-attempts is unlimited, but the queue has 3; ` +
		`destinations.my.queue-settings.max-in-flight is 5, but the queue has unlimited" ` +
		`command="queuebox-server queues update --max-attempts=unlimited --max-in-flight=5 'my queue'"`
	withRelay(t, created, func(t *testing.T, r *testReplica) {
		require.NotContains(t, r.logged(), "queue-settings")
		r.reload(changed)
		require.Contains(t, r.logged(), want)
		require.Contains(t, startReplica(t, r.store.Store, changed).logged(), want)
	})
}

func TestRL1ZeroInQueueSettingsIsComparedAsTheDefault(t *testing.T) {
	const zeros = `{mem: {}, queue-settings: {max-in-flight: 0, max-attempts: 0, lease: 0s}}`
	withRelay(t, `destinations: {a: {mem: {}, queue-settings: {max-in-flight: 5, max-attempts: 3}}, b: `+zeros+`}`, func(t *testing.T, r *testReplica) {
		require.NotContains(t, r.logged(), "queue-settings")
		r.reload(`destinations: {a: ` + zeros + `}`)
		require.Contains(t, r.logged(), `queues update --max-attempts=80 --max-in-flight=unlimited a"`)
	})
}

func TestRL1QueueOfRejectedEventsCausesNoWarning(t *testing.T) {
	withRelay(t, `sources: {in: {mem: {}}}`, func(t *testing.T, r *testReplica) {
		require.NotContains(t, r.logged(), "queue-settings")
	})
}
