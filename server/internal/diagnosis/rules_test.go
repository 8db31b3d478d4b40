package diagnosis

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/catalog/counts"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
)

// Just before a claim, a queue is below its limits. That must not hide why an old backlog waits.
func TestRules_BacklogDuringAClaim(t *testing.T) {
	now := time.Unix(60, 0)
	recent := history.Series{Start: time.Unix(0, 0), End: now, Step: history.Step, Points: slices.Repeat([]history.Point{{Claimed: 70}}, 4)}
	for _, tc := range []struct {
		settings storage.QueueSettings
		leased   int
		want     api.QueueCause
	}{
		{storage.QueueSettings{MaxInFlight: 1}, 0, api.CauseInFlightLimit},
		{storage.QueueSettings{MaxInFlight: 2}, 1, api.CauseWorkersBusy},
		{storage.QueueSettings{MaxInFlight: 100}, 0, api.CauseWorkersBusy},
		{storage.QueueSettings{MaxInFlight: 100}, 95, api.CauseInFlightLimit},
		{storage.QueueSettings{MaxClaimsPerSecond: 5}, 0, api.CauseRateLimit},
		{storage.QueueSettings{MaxClaimsPerSecond: 10}, 0, api.CauseWorkersBusy},
	} {
		d := diagnosis{queue: storage.Queue{QueueSettings: tc.settings}, recent: recent}
		d.QueueSample = storage.QueueSample{
			Ready:       5000,
			MoreReady:   true,
			OldestReady: storage.SampledMessage{ReadyTime: recent.Start},
			Leased:      slices.Repeat([]storage.SampledMessage{{ClaimTime: now}}, tc.leased),
			Now:         now,
		}
		d.explain()
		require.Equal(t, tc.want, d.problems[0].Cause, tc)
		require.Contains(t, d.problems[0].Description, "at least 5,000 ready messages")
	}
}

func TestRules_DrainingBurstIsNoProblem(t *testing.T) {
	now := time.Unix(3600, 0)
	for _, tc := range []struct {
		name      string
		completed int64 // in each 15 seconds
		wait      time.Duration
		problem   bool
	}{
		{"draining", 100, time.Minute, false},
		{"stalled", 0, time.Minute, true},
		{"too slow", 10, time.Minute, true},
		{"too old", 100, 10 * time.Minute, true},
	} {
		for limit, cause := range map[int32]api.QueueCause{0: api.CauseWorkersBusy, 1: api.CauseInFlightLimit} {
			points := slices.Repeat([]history.Point{{Completed: tc.completed}}, 4)
			d := diagnosis{recent: history.Series{Start: now.Add(-time.Minute), End: now, Step: history.Step, Points: points}}
			d.queue.MaxInFlight = limit
			d.QueueSample = storage.QueueSample{
				Ready:       1000,
				OldestReady: storage.SampledMessage{ReadyTime: now.Add(-tc.wait)},
				Leased:      []storage.SampledMessage{{ClaimTime: now}},
				Now:         now,
			}
			d.explain()
			findings := d.explanation().Findings
			require.Len(t, findings, 1, tc.name)
			require.Equal(t, cause, findings[0].Cause, tc.name)
			require.Equal(t, tc.problem, findings[0].Problem, tc.name)
		}
	}
}

func TestRules_AdaptToTheTraffic(t *testing.T) {
	// Each character is 15 seconds of history.
	points := map[rune]history.Point{
		'.': {}, 'o': {Completed: 1}, 'O': {Completed: 100}, 'x': {Failed: 1}, 'X': {Failed: 100}, 'm': {Failed: 1, Completed: 1},
		'f': {Failed: 5, Completed: 100}, 'd': {Failed: 1, Dead: 1}, 'l': {Lost: 1, Completed: 100},
		'+': {Enqueued: 120, Completed: 100}, '~': {Enqueued: 101, Completed: 100}, 'r': {Released: 50}, 's': {Released: 50, Completed: 10},
	}
	const failing = api.CauseHighFailureRate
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
		{name: "one attempt in two minutes fails", history: "d.......d.......d.....", want: []api.QueueCause{failing}},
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

func TestRules_CountsSelectTheSuspects(t *testing.T) {
	now := time.Now()
	slow := now.Add(-20 * time.Second)
	old := now.Add(-2 * time.Minute)
	for name, tc := range map[string]struct {
		stats storage.QueueStats
		want  suspicion
	}{
		"empty":                   {storage.QueueStats{Dead: 1}, unsuspected},
		"busy":                    {storage.QueueStats{Ready: 1, OldestReady: now, Running: 1, OldestClaim: slow, Retrying: 1}, unsuspected},
		"keys advance":            {storage.QueueStats{Blocked: 1, Running: 1, OldestClaim: now}, unsuspected},
		"only delayed":            {storage.QueueStats{Retrying: 1}, possible},
		"waiting":                 {storage.QueueStats{Ready: 1, OldestReady: slow}, likely},
		"hung":                    {storage.QueueStats{Running: 1, OldestClaim: old}, likely},
		"full":                    {storage.QueueStats{Ready: 10, OldestReady: now}, likely},
		"one key may be slow":     {storage.QueueStats{Blocked: 1, Running: 1, OldestClaim: slow}, likely},
		"one key may be dead":     {storage.QueueStats{Blocked: 1, Running: 1, OldestClaim: now, Dead: 1}, likely},
		"one key may be in retry": {storage.QueueStats{Blocked: 1, Running: 1, OldestClaim: now, Retrying: 1}, likely},
	} {
		q := counts.Queue{Queue: &storage.Queue{QueueSettings: storage.QueueSettings{DefaultLease: 30 * time.Second, MaxMessages: 10}}, Stats: tc.stats}
		q.Stats.AsOf = now
		require.Equal(t, tc.want, suspect(&q, history.Series{}), name)
	}
}
