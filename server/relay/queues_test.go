package relay

import (
	"maps"
	"slices"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/broker"
	"github.com/queuebox/queuebox/storage"
)

// disabledStages maps "KIND NAME" to the reason why that stage is disabled.
func (r *replica) disabledStages() map[string]string {
	all, err := r.Status(r.t.Context(), broker.Caller{})
	require.NoError(r.t, err)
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
	withRelay(t, `{}`, func(t *testing.T, tenant *replica) {
		ctx, anyone := t.Context(), broker.Caller{}
		short := broker.QueueSpec{Name: "short", Settings: storage.QueueSettings{CompletedRetention: 10 * time.Minute}}
		for _, spec := range []broker.QueueSpec{short, {Name: "filler"}, {Name: "unused"}} {
			_, err := tenant.Broker.CreateQueue(ctx, anyone, spec)
			require.NoError(t, err)
		}
		require.NoError(t, tenant.faults.PutRecord(ctx, storage.PutRecordParams{Kind: "schedule", Name: "x/corrupt", Body: []byte("{")}))

		r := startReplica(t, tenant.faults, config, func(c *broker.Config) { c.MaxQueues = 3 })
		disabled := r.disabledStages()
		require.Equal(t, []string{"router route", "schedule tick", "source in"}, slices.Sorted(maps.Keys(disabled)))
		require.Contains(t, disabled["router route"], "--max-queues")
		require.Contains(t, r.logged(), `msg="relay stage disabled until its queue is repaired" schedule=tick`)
		require.Equal(t, 1, r.metric("relay_stage_disabled", "tick", "schedule"))
		tick, err := r.Broker.GetSchedule(ctx, anyone, "short", "tick", false)
		require.NoError(t, err)
		require.Contains(t, tick.LastError, "queues update short --completed-retention=40m")
		event := &Event{DeliveryID: "d", Body: []byte("event")}
		_, err = r.source("in").Accept(ctx, event)
		require.Positive(t, broker.AsError(err).RetryDelay())
		r.add("short", withPayloads("a")...)
		r.add("filler", withPayloads("b")...)
		require.Equal(t, []string{"a"}, r.bodies(), "only the destination runs")

		short.Settings.CompletedRetention = time.Hour
		_, err = r.Broker.UpdateQueue(ctx, anyone, short, []string{"completed_retention_ms"})
		require.NoError(t, err)
		_, err = r.Broker.DeleteQueue(ctx, anyone, "unused", true)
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
		_, err = r.Broker.UpdateQueue(ctx, anyone, short, []string{"completed_retention_ms"})
		require.ErrorContains(t, err, "sources.in.dedup-window needs at least 1h")
	})
}
