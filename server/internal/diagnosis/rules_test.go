package diagnosis

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// A claim in progress has free slots and may be below the limits. Neither must hide an old backlog.
func TestM6BacklogDuringAClaim(t *testing.T) {
	for want, settings := range map[api.QueueCause]storage.QueueSettings{
		api.CauseWorkersBusy: {MaxInFlight: 100}, api.CauseInFlightLimit: {MaxInFlight: 1}, api.CauseRateLimit: {MaxClaimsPerSecond: 5},
	} {
		d := diagnosis{queue: storage.Queue{QueueSettings: settings}, workers: []WorkerInfo{{Connected: true, FreeSlots: 2}}}
		d.Ready, d.MoreReady, d.Now, d.OldestReady.ReadyTime = 5000, true, time.Unix(60, 0), time.Unix(0, 0)
		f := d.explain().Findings[0]
		require.Equal(t, want, f.Cause)
		require.Contains(t, f.Description, "at least 5,000 ready messages")
	}
}

func TestM9RulesAdaptToTheTraffic(t *testing.T) {
	// Each character is 15 seconds of history.
	points := map[rune]history.Point{
		'.': {}, 'o': {Completed: 1}, 'O': {Completed: 100}, 'x': {Failed: 1}, 'X': {Failed: 100}, 'm': {Failed: 1, Completed: 1},
		'f': {Failed: 5, Completed: 100}, 'd': {Failed: 1, Dead: 1}, 'l': {Lost: 1, Completed: 100},
		'+': {Enqueued: 120, Completed: 100}, '~': {Enqueued: 101, Completed: 100}, 'r': {Released: 50}, 's': {Released: 50, Completed: 10},
	}
	const failing, dead = api.CauseHighFailureRate, api.CauseDeadLettersGrowing
	for _, tc := range []struct {
		name, history    string
		delayed, blocked bool
		want             []api.QueueCause
	}{
		{name: "a burst", history: "OOXXX"},
		{name: "a burst among occasional failures", history: "ffffXXXf"},
		{name: "a burst after an earlier outage", history: "XXXXXXOOOOOOOOOOOOXXX"},
		{name: "an outage", history: "OOXXXXX", want: []api.QueueCause{failing}},
		{name: "an outage has ended", history: "XXXXXXXXOOO"},
		{name: "one attempt in two minutes fails", history: "d.......d.......d.....", want: []api.QueueCause{failing, dead}},
		{name: "irregular attempts fail", history: "o..x.x.................x..", want: []api.QueueCause{failing}},
		{name: "one attempt succeeds again", history: "x.......x.......x..o"},
		{name: "rare failures in a quiet queue", history: "xoooooooxoooooooxo"},
		{name: "the failing traffic has stopped", history: "ddddd......"},
		{name: "a backoff", history: "OOX.....", delayed: true, want: []api.QueueCause{failing}},
		{name: "a retry succeeded, and other messages are scheduled", history: "m........", delayed: true},
		{name: "a worker restarts every five minutes", history: strings.Repeat("l"+strings.Repeat("O", 19), 3), want: []api.QueueCause{api.CauseWorkerCrashLooping}},
		{name: "irregular crashes, the last two close together", history: "lOOOOOOlOOOOlOOOOOOOOOOOOlOl", want: []api.QueueCause{api.CauseWorkerCrashLooping}},
		{name: "irregular crashes, and a pause like an earlier one", history: "lOOOOOOOOOOOOlOOOlOOOlOOOOOOOOOOOO", want: []api.QueueCause{api.CauseWorkerCrashLooping}},
		{name: "irregular crashes have ended", history: "lOOOOOlOOOlOOOl" + strings.Repeat("O", 13)},
		{name: "every message is released", history: "OOrrrrr", want: []api.QueueCause{api.CauseRepeatedReleases}},
		{name: "handlers snooze a few times", history: "OOsssss", delayed: true},
		{name: "one crash", history: "OOlllOO"},
		{name: "a growing backlog", history: strings.Repeat("+", 14), blocked: true, want: []api.QueueCause{api.CauseBacklogGrowing}},
		{name: "more and more scheduled messages", history: strings.Repeat("+", 14), delayed: true},
		{name: "a backlog that is about steady", history: strings.Repeat("~", 14), blocked: true},
		{name: "a burst of arrivals", history: "OOOOOO+++OOOOO", blocked: true},
	} {
		d := diagnosis{delayed: tc.delayed, blocked: tc.blocked, undelayed: 1000, recent: history.Series{Start: time.Unix(0, 0), Step: history.Step}}
		for _, c := range tc.history {
			d.recent.Points = append(d.recent.Points, points[c])
		}
		d.recent.End = d.recent.Start.Add(time.Duration(len(tc.history)) * history.Step)
		d.explain()
		var got []api.QueueCause
		for _, f := range d.problems {
			got = append(got, f.Cause)
		}
		require.Equal(t, tc.want, got, tc.name)
	}
}

func TestM9CountsShowWhyMessagesWait(t *testing.T) {
	now := time.Now()
	old := now.Add(-time.Minute)
	type stats = storage.QueueStats
	type settings = storage.QueueSettings
	for i, tc := range []struct {
		settings settings
		stats    stats
		causes   []api.QueueCause
		urgency  Urgency
	}{
		{stats: stats{Ready: 1, OldestReady: now}},
		{stats: stats{Ready: 1, OldestReady: old}, causes: []api.QueueCause{api.CauseNoWorkers}, urgency: UrgencyWaiting},
		{stats: stats{Ready: 1, OldestReady: old, Leased: 1, OldestClaim: now}, causes: []api.QueueCause{api.CauseWorkersBusy}, urgency: UrgencyWaiting},
		{settings{MaxInFlight: 1}, stats{Ready: 1, OldestReady: old, Leased: 1, OldestClaim: now}, []api.QueueCause{api.CauseInFlightLimit}, UrgencyWaiting},
		{settings{MaxClaimsPerSecond: 0.01}, stats{Ready: 1, OldestReady: old}, []api.QueueCause{api.CauseRateLimit}, UrgencyWaiting},
		{settings{MaxMessages: 1}, stats{Leased: 1, OldestClaim: old}, []api.QueueCause{api.CauseLongRunning, api.CauseQueueFull}, UrgencyWaiting},
		{settings{Ordering: storage.OrderingBlockOnDead}, stats{Leased: 1, OldestClaim: now, Blocked: 1, Dead: 1}, nil, UrgencyWaiting},
		{settings{Ordering: storage.OrderingSkipDead}, stats{Leased: 1, OldestClaim: now, Blocked: 1, Dead: 1}, nil, UrgencyNone},
	} {
		in := Diagnoser{now: time.Now, catalog: &catalog.Catalog{}}
		tc.stats.AsOf, tc.settings.DefaultLease = now, 10*time.Second
		q := counts.Queue{Queue: &storage.Queue{Name: "q", QueueSettings: tc.settings}, Stats: tc.stats}
		got := in.diagnoseAll([]counts.Queue{q}, &shared{complete: true}, nil)[0]
		require.Equal(t, tc.causes, got.causes, i)
		require.Equal(t, tc.urgency, got.Urgency, i)
	}
}
