package broker

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// exported returns the nonzero series of queuebox_problem as "cause queue".
func (h *harness) exported() map[string]float64 {
	h.t.Helper()
	found := map[string]float64{}
	for key, value := range h.scrape() {
		if labels, ok := strings.CutPrefix(key, "problem "); ok && value != 0 {
			found[labels] = value
		}
	}
	return found
}

// attempts enqueues a message to queue "q" for each action, and settles it with that action.
func (h *harness) attempts(actions ...storage.Action) {
	h.t.Helper()
	h.add(len(actions))
	for i, m := range h.poll("q", "w", len(actions)) {
		s := Settlement{Queue: "q", Claim: RefOf(m), Action: actions[i]}
		if s.Action != storage.ActionComplete && s.Action != storage.ActionRelease {
			s.Error = "HTTP 401"
		}
		if s.Action == storage.ActionRetry {
			s.Delay = time.Hour
		}
		require.NoError(h.t, h.apply(s))
	}
}

// drain completes the ready messages of queue "q".
func (h *harness) drain() {
	h.t.Helper()
	for _, m := range h.poll("q", "w", 100) {
		require.NoError(h.t, h.apply(complete(m)))
	}
}

// The problem happens on replica b. Replica a is asked.
func TestM9EveryDiagnosisAppearsNamesItsCauseAndClears(t *testing.T) {
	t.Parallel()
	const ok, retry, reject, tick = storage.ActionComplete, storage.ActionRetry, storage.ActionDeadLetter, 10 * time.Second
	type diagnosisCase struct {
		name  string
		cause QueueCause
		text  string
		// fail is called every tick while the problem lasts, and repair once when it ends.
		fail, repair func(b *harness, i int)
		within       time.Duration // until it is reported
		replicaWide  bool
		// The fault does not pass by itself, so one occurrence is a problem.
		immediate bool
	}
	crash := func(b *harness, worker string) {
		b.drain()
		b.add(1)
		_, err := b.Claim(b.t.Context(), Caller{}, ClaimRequest{Queue: "q", WorkerID: worker, Lease: 5 * time.Second})
		require.NoError(b.t, err)
	}
	cases := []diagnosisCase{
		{
			name: "two of five attempts fail", cause: CauseHighFailureRate, text: `attempts failed. The main error is "HTTP 401"`, within: 90 * time.Second,
			fail: func(b *harness, _ int) { b.attempts(ok, retry, ok, retry, ok) },
		},
		{
			name: "a few messages are rejected", cause: CauseDeadLettersGrowing, text: `became dead letters. The main error is "HTTP 401"`, within: 90 * time.Second,
			fail: func(b *harness, _ int) { b.attempts(ok, ok, ok, ok, ok, ok, reject) },
		},
		{
			name: "workers are too slow", cause: CauseBacklogGrowing, text: `grown by \d+ messages in the last 3 minutes`, within: 4 * time.Minute,
			fail: func(b *harness, _ int) { b.add(2); b.attempts(ok) },
		},
		{
			name: "a lock stays busy", cause: CauseRepeatedReleases, text: `released \d+ claims and completed 0`, within: 90 * time.Second,
			fail: func(b *harness, _ int) { b.attempts(slices.Repeat([]storage.Action{storage.ActionRelease}, 5)...) },
		},
		{
			name: "a worker crashes", cause: CauseWorkerCrashLooping, text: `lost most is "mailer"`, within: 2 * time.Minute,
			fail: func(b *harness, _ int) { crash(b, "mailer") },
		},
		{
			name: "a worker crashes and changes its id", cause: CauseWorkerCrashLooping, text: `lost most is "mailer-\d+"`, within: 2 * time.Minute,
			fail: func(b *harness, i int) { crash(b, fmt.Sprint("mailer-", i)) },
		},
		{
			name: "a worker's streams break", cause: CauseWorkerCrashLooping, text: `lost most is "streamer"`, within: 2 * time.Minute,
			fail: func(b *harness, _ int) {
				b.drain()
				b.add(1)
				p := openPipe(b.t, b.Work)
				p.requests <- &WorkRequest{Start: &WorkStart{Queue: "q", WorkerID: "streamer", Lease: time.Hour, ReleaseOnClose: true}, Credit: 1}
				for len((<-p.responses).Deliveries.Messages) == 0 {
					continue
				}
				p.cancel()
				<-p.result //nolint:errcheck // the claim was cancelled
			},
		},
	}
	for cause, grace := range map[QueueCause]time.Duration{
		CauseDestinationFailing: FaultGrace, CauseSourceDisconnected: FaultGrace, CauseSourceRejecting: FaultGrace, CauseConfigMismatch: FaultGrace,
		CauseScheduleMissed: FaultGrace, CauseStageDisabled: FaultGrace, CauseSourceSkippedData: 0, CauseReloadFailed: 0,
	} {
		f := Fault{Cause: cause, Subject: "part", Queue: "q", Description: "The part is broken.", Grace: grace}
		if cause == CauseReloadFailed {
			f.Queue = ""
		}
		cases = append(cases, diagnosisCase{
			name: cause.String(), cause: cause, text: "The part is broken.*replica b", within: time.Minute, replicaWide: f.Queue == "", immediate: grace == 0,
			fail: func(b *harness, _ int) { b.RaiseFault(f) }, repair: func(b *harness, _ int) { b.ClearFault(cause, "part") },
		})
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			withFaultQueue(t, func(t *testing.T, a, b *harness) {
				series := tc.cause.String() + " q"
				if tc.replicaWide {
					series = tc.cause.String() + " "
				}
				// reported returns the description of the finding, or "" if there is none.
				reported := func() (description string) {
					exported := a.exported()
					for _, f := range a.problemsOf(Caller{}) {
						if f.Cause == tc.cause {
							description = f.Description
						}
					}
					require.Equal(t, description != "", exported[series] == 1, "ExplainQueue says %q, but the metric is %v", description, exported)
					return description
				}
				run := func(d time.Duration, step func(*harness, int), check func()) {
					for i := range int(d / tick) {
						next := time.After(tick)
						step(b, i)
						if <-next; check != nil {
							check()
						}
					}
				}
				work := func(b *harness, i int) {
					if i == 0 && tc.repair != nil {
						tc.repair(b, 0)
					}
					b.drain()
					b.attempts(ok, ok)
				}
				none := func() { require.Empty(t, reported()) }

				if !tc.immediate {
					run(2*tick, tc.fail, none)
					run(tc.within, work, none)
				}
				run(tc.within, tc.fail, nil)
				run(time.Minute, tc.fail, func() { require.Regexp(t, tc.text, reported()) })
				run(90*time.Second, work, nil)
				none()
				require.Empty(t, a.problemsOf(Caller{}))
				require.Empty(t, a.exported())
			})
		})
	}
}

func TestM9MessagesInALongBackoffAreFailing(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *harness) {
		b.attempts(storage.ActionRetry, storage.ActionRetry)
		time.Sleep(30 * time.Second)
		require.Empty(t, a.problemsOf(Caller{}))
		for _, wait := range []time.Duration{time.Minute, history.RecentSpan + time.Minute} {
			time.Sleep(wait)
			found := a.problemsOf(Caller{})
			require.Len(t, found, 1)
			require.Equal(t, CauseHighFailureRate, found[0].Cause)
			require.Contains(t, found[0].Description, `"HTTP 401"`)
			require.Equal(t, map[string]float64{"high_failure_rate q": 1}, a.exported())
		}
		retryNow := func() {
			_, err := b.Reschedule(t.Context(), Caller{}, RescheduleRequest{BulkRequest: BulkRequest{Queue: "q", Filter: Filter{States: []storage.State{storage.StatePending}}}})
			require.NoError(t, err)
		}
		retryNow()
		for _, m := range b.poll("q", "w", 2) {
			require.NoError(t, b.apply(Settlement{Queue: "q", Claim: RefOf(m), Action: storage.ActionRetry, Delay: time.Hour}))
		}
		time.Sleep(20 * time.Second)
		require.Len(t, a.problemsOf(Caller{}), 1, "another failure does not start a new minute")
		require.Equal(t, map[string]float64{"high_failure_rate q": 1}, a.exported())

		retryNow()
		b.drain()
		time.Sleep(20 * time.Second)
		require.Empty(t, a.problemsOf(Caller{}))
		require.Empty(t, a.exported())
	})
}

func TestM9OneFailedAttemptIsNotAFailureRate(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *harness) {
		b.attempts(storage.ActionRetry)
		for _, wait := range []time.Duration{2 * time.Minute, history.RecentSpan} {
			time.Sleep(wait)
			require.Empty(t, a.problemsOf(Caller{}))
			require.Empty(t, a.exported())
		}
	})
}

func TestM9RulesAdaptToTheTraffic(t *testing.T) {
	// Each character is 15 seconds of history.
	points := map[rune]HistoryPoint{
		'.': {}, 'o': {Completed: 1}, 'O': {Completed: 100}, 'x': {Failed: 1}, 'X': {Failed: 100}, 'm': {Failed: 1, Completed: 1},
		'f': {Failed: 5, Completed: 100}, 'd': {Failed: 1, Dead: 1}, 'l': {Lost: 1, Completed: 100},
		'+': {Enqueued: 120, Completed: 100}, '~': {Enqueued: 101, Completed: 100}, 'r': {Released: 50}, 's': {Released: 50, Completed: 10},
	}
	const failing, dead = CauseHighFailureRate, CauseDeadLettersGrowing
	for _, tc := range []struct {
		name, history    string
		delayed, blocked bool
		want             []QueueCause
	}{
		{name: "a burst", history: "OOXXX"},
		{name: "a burst among occasional failures", history: "ffffXXXf"},
		{name: "a burst after an earlier outage", history: "XXXXXXOOOOOOOOOOOOXXX"},
		{name: "an outage", history: "OOXXXXX", want: []QueueCause{failing}},
		{name: "an outage has ended", history: "XXXXXXXXOOO"},
		{name: "one attempt in two minutes fails", history: "d.......d.......d.....", want: []QueueCause{failing, dead}},
		{name: "irregular attempts fail", history: "o..x.x.................x..", want: []QueueCause{failing}},
		{name: "one attempt succeeds again", history: "x.......x.......x..o"},
		{name: "rare failures in a quiet queue", history: "xoooooooxoooooooxo"},
		{name: "the failing traffic has stopped", history: "ddddd......"},
		{name: "a backoff", history: "OOX.....", delayed: true, want: []QueueCause{failing}},
		{name: "a retry succeeded, and other messages are scheduled", history: "m........", delayed: true},
		{name: "a worker restarts every five minutes", history: strings.Repeat("l"+strings.Repeat("O", 19), 3), want: []QueueCause{CauseWorkerCrashLooping}},
		{name: "irregular crashes, the last two close together", history: "lOOOOOOlOOOOlOOOOOOOOOOOOlOl", want: []QueueCause{CauseWorkerCrashLooping}},
		{name: "irregular crashes, and a pause like an earlier one", history: "lOOOOOOOOOOOOlOOOlOOOlOOOOOOOOOOOO", want: []QueueCause{CauseWorkerCrashLooping}},
		{name: "irregular crashes have ended", history: "lOOOOOlOOOlOOOl" + strings.Repeat("O", 13)},
		{name: "every message is released", history: "OOrrrrr", want: []QueueCause{CauseRepeatedReleases}},
		{name: "handlers snooze a few times", history: "OOsssss", delayed: true},
		{name: "one crash", history: "OOlllOO"},
		{name: "a growing backlog", history: strings.Repeat("+", 14), blocked: true, want: []QueueCause{CauseBacklogGrowing}},
		{name: "more and more scheduled messages", history: strings.Repeat("+", 14), delayed: true},
		{name: "a backlog that is about steady", history: strings.Repeat("~", 14), blocked: true},
		{name: "a burst of arrivals", history: "OOOOOO+++OOOOO", blocked: true},
	} {
		d := diagnosis{delayed: tc.delayed, blocked: tc.blocked, undelayed: 1000, recent: History{Start: time.Unix(0, 0), Step: history.Step}}
		for _, c := range tc.history {
			d.recent.Points = append(d.recent.Points, points[c])
		}
		d.recent.End = d.recent.Start.Add(time.Duration(len(tc.history)) * history.Step)
		d.explain()
		var got []QueueCause
		for _, f := range d.problems {
			got = append(got, f.Cause)
		}
		require.Equal(t, tc.want, got, tc.name)
	}
}

func TestM9UnreadableHistoryOrFaultsAreNotHealthy(t *testing.T) {
	for _, method := range []faults.Method{faults.RecordVersions, faults.ListRecords} {
		withFaultQueue(t, func(t *testing.T, a, _ *harness) {
			a.faults.Inject(method, faults.Fault{Err: storage.ErrUnavailable})
			found := a.problemsOf(Caller{})
			require.Len(t, found, 1, method)
			require.Equal(t, CauseDiagnosisIncomplete, found[0].Cause)
			require.Equal(t, map[string]float64{"diagnosis_incomplete ": 1}, a.exported())
			a.faults.Clear()
			time.Sleep(5 * time.Second)
			require.Empty(t, a.problemsOf(Caller{}))
			require.Empty(t, a.exported())
		})
	}
}

func TestM9MetricNamesTheMostUrgentQueuesWithoutReadingThem(t *testing.T) {
	gaugeTest(t, func(c *Config) { c.QueueLabels = 2 }, func(t *testing.T, h *harness) {
		for _, name := range []string{"a", "b", "c"} {
			h.fill(name, 10)
			_, err := h.faults.SetPaused(t.Context(), name, true)
			require.NoError(t, err)
		}
		h.fill("small", 0)
		h.RaiseFault(Fault{Cause: CauseSourceDisconnected, Queue: "small", Subject: "one"})
		h.RaiseFault(Fault{Cause: CauseSourceDisconnected, Queue: "small", Subject: "two"})
		require.Equal(t, map[string]float64{"source_disconnected small": 1, "paused a": 1, "paused (other)": 2}, h.exported())
		h.RaiseFault(Fault{Cause: CauseScheduleMissed, Queue: "missing"})
		require.Equal(t, []string{"paused (other)", "schedule_missed missing", "source_disconnected small"}, slices.Sorted(maps.Keys(h.exported())))
		for _, method := range []faults.Method{faults.SampleQueue, faults.GetMessage, faults.PutRecord} {
			require.Zero(t, h.faults.Calls(method), method)
		}
	})
}

func TestD18DiagnosisOfAScrapeDoesNotWakeAnIdleDatabase(t *testing.T) {
	gaugeTest(t, func(c *Config) { c.IdlePollInterval = 5 * time.Minute }, func(t *testing.T, h *harness) {
		reads := func() int { return h.faults.Calls(faults.RecordVersions) + h.faults.Calls(faults.ListRecords) }
		h.scrapeFor(time.Minute)
		before := reads()
		h.scrapeFor(4 * time.Minute)
		require.Equal(t, before, reads())
		h.scrapeFor(time.Minute)
		require.Equal(t, before+2, reads())
	})
}

func TestM9CountsShowWhyMessagesWait(t *testing.T) {
	now := time.Now()
	old := now.Add(-time.Minute)
	type stats = storage.QueueStats
	type settings = storage.QueueSettings
	for i, tc := range []struct {
		settings settings
		stats    stats
		causes   []QueueCause
		urgency  Urgency
	}{
		{stats: stats{Ready: 1, OldestReady: now}},
		{stats: stats{Ready: 1, OldestReady: old}, causes: []QueueCause{CauseNoWorkers}, urgency: UrgencyWaiting},
		{stats: stats{Ready: 1, OldestReady: old, Leased: 1, OldestClaim: now}, causes: []QueueCause{CauseWorkersBusy}, urgency: UrgencyWaiting},
		{settings{MaxInFlight: 1}, stats{Ready: 1, OldestReady: old, Leased: 1, OldestClaim: now}, []QueueCause{CauseInFlightLimit}, UrgencyWaiting},
		{settings{MaxClaimsPerSecond: 0.01}, stats{Ready: 1, OldestReady: old}, []QueueCause{CauseRateLimit}, UrgencyWaiting},
		{settings{MaxMessages: 1}, stats{Leased: 1, OldestClaim: old}, []QueueCause{CauseLongRunning, CauseQueueFull}, UrgencyWaiting},
		{settings{Ordering: storage.OrderingBlockOnDead}, stats{Leased: 1, OldestClaim: now, Blocked: 1, Dead: 1}, nil, UrgencyWaiting},
		{settings{Ordering: storage.OrderingSkipDead}, stats{Leased: 1, OldestClaim: now, Blocked: 1, Dead: 1}, nil, UrgencyNone},
	} {
		in := Inspector{env: &env{now: time.Now, refused: &refusedCache{}}}
		tc.stats.AsOf, tc.settings.DefaultLease = now, 10*time.Second
		q := CountedQueue{Queue: &storage.Queue{Name: "q", QueueSettings: tc.settings}, Stats: tc.stats}
		got := in.diagnoseAll([]CountedQueue{q}, &shared{complete: true}, nil)[0]
		require.Equal(t, tc.causes, got.causes, i)
		require.Equal(t, tc.urgency, got.Urgency, i)
	}
}

// requireProblem checks that ExplainQueue and the metric agree, and returns the finding's description.
func (h *harness) requireProblem(cause QueueCause, want bool) (description string) {
	h.t.Helper()
	for _, f := range h.problemsOf(Caller{}) {
		if f.Cause == cause {
			description = f.Description
		}
	}
	require.Equal(h.t, []bool{want, want}, []bool{description != "", h.exported()[cause.String()+" q"] == 1}, description)
	return description
}

// abandon claims n messages of queue "q" as a worker that then crashes.
func (h *harness) abandon(n int) {
	h.t.Helper()
	_, err := h.Claim(h.t.Context(), Caller{}, ClaimRequest{Queue: "q", WorkerID: "mailer", MaxMessages: n, Lease: 5 * time.Second})
	require.NoError(h.t, err)
}

// An expired message goes to the end of the queue, so it is claimed again much later.
func TestM9CrashLoopBehindABacklog(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *harness) {
		b.add(100)
		for range 10 {
			b.abandon(1)
			time.Sleep(10 * time.Second)
		}
		require.Contains(t, a.requireProblem(CauseWorkerCrashLooping, true), `"mailer"`)
	})
}

func TestM9OneCrashWithManyClaimsIsNoLoop(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *harness) {
		b.add(10)
		b.abandon(10)
		for range 10 {
			time.Sleep(10 * time.Second)
			require.NoError(t, b.apply(complete(b.poll("q", "w", 1)[0])))
			a.requireProblem(CauseWorkerCrashLooping, false)
		}
	})
}

func TestM9ScheduledMessagesAreNotRetries(t *testing.T) {
	for name, end := range map[string]func(*harness) error{
		"completed": func(b *harness) error { return b.apply(complete(b.take())) },
		"dead": func(b *harness) error {
			return b.apply(Settlement{Queue: "q", Claim: RefOf(b.take()), Action: storage.ActionDeadLetter})
		},
		"purged": func(b *harness) error {
			return errorOf(b.Purge(b.t.Context(), Caller{}, BulkRequest{Queue: "q", Filter: Filter{ErrorContains: "busy"}}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFaultQueue(t, func(t *testing.T, a, b *harness) {
				require.NoError(t, errorOf(b.Enqueue(t.Context(), Caller{}, []NewMessage{{Queue: "q", Delay: time.Hour}, {Queue: "q"}})))
				for range 2 {
					require.NoError(t, b.apply(Settlement{Queue: "q", Claim: RefOf(b.take()), Action: storage.ActionRetry, Delay: time.Second, Error: "busy"}))
				}
				require.NoError(t, end(b))
				time.Sleep(2 * time.Minute)
				a.requireProblem(CauseHighFailureRate, false)
			})
		})
	}
}

func TestM9ScheduledMessagesAreNoBacklog(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *harness) {
		b.add(1) // it waits, but it is not what grows
		for range 8 {
			require.NoError(t, errorOf(b.Enqueue(t.Context(), Caller{}, slices.Repeat([]NewMessage{{Queue: "q", Delay: time.Hour}}, 5))))
			time.Sleep(30 * time.Second)
		}
		a.requireProblem(CauseBacklogGrowing, false)
	})
}
