package diagnosis_test

import (
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// exported returns the nonzero series of queuebox_problem as "cause queue".
func exported(h *replicatest.Replica) map[string]float64 {
	h.T.Helper()
	found := map[string]float64{}
	for key, value := range h.Scrape() {
		if labels, ok := strings.CutPrefix(key, "problem "); ok && value != 0 {
			found[labels] = value
		}
	}
	return found
}

// attempts enqueues a message to queue "q" for each action, and settles it with that action.
func attempts(h *replicatest.Replica, actions ...storage.Action) {
	h.T.Helper()
	h.Add(len(actions))
	for i, m := range h.Poll("q", "w", len(actions)) {
		s := broker.Settlement{Queue: "q", Claim: api.RefOf(m), Action: actions[i]}
		if s.Action != storage.ActionComplete && s.Action != storage.ActionRelease {
			s.Error = "HTTP 401"
		}
		if s.Action == storage.ActionRetry {
			s.Delay = time.Hour
		}
		require.NoError(h.T, h.Apply(s))
	}
}

// drain completes the ready messages of queue "q".
func drain(h *replicatest.Replica) {
	h.T.Helper()
	for _, m := range h.Poll("q", "w", 100) {
		require.NoError(h.T, h.Apply(replicatest.Complete(m)))
	}
}

// The problem happens on replica b. Replica a is asked.
func TestHealth_EveryDiagnosisAppearsNamesItsCauseAndClears(t *testing.T) {
	t.Parallel()
	const ok, retry, tick = storage.ActionComplete, storage.ActionRetry, 10 * time.Second
	type diagnosisCase struct {
		name  string
		cause api.QueueCause
		text  string
		// fail is called every tick while the problem lasts, and repair once when it ends.
		fail, repair func(b *replicatest.Replica, i int)
		within       time.Duration // until it is reported
		replicaWide  bool
		// The fault does not pass by itself, so one occurrence is a problem.
		immediate bool
	}
	crash := func(b *replicatest.Replica, worker string) {
		drain(b)
		b.Add(1)
		_, err := b.Claim(b.T.Context(), access.Caller{}, broker.ClaimRequest{Queue: "q", WorkerID: worker, Lease: 5 * time.Second})
		require.NoError(b.T, err)
	}
	cases := []diagnosisCase{
		{
			name: "two of five attempts fail", cause: api.CauseHighFailureRate, text: `attempts failed. The main error is "HTTP 401"`, within: 90 * time.Second,
			fail: func(b *replicatest.Replica, _ int) { attempts(b, ok, retry, ok, retry, ok) },
		},
		{
			name: "workers are too slow", cause: api.CauseBacklogGrowing, text: `grown by \d+ messages in the last 3 minutes`, within: 4 * time.Minute,
			fail: func(b *replicatest.Replica, _ int) { b.Add(2); attempts(b, ok) },
		},
		{
			name: "a lock stays busy", cause: api.CauseRepeatedReleases, text: `released \d+ claims and completed 0`, within: 90 * time.Second,
			fail: func(b *replicatest.Replica, _ int) {
				attempts(b, slices.Repeat([]storage.Action{storage.ActionRelease}, 5)...)
			},
		},
		{
			name: "a worker crashes", cause: api.CauseWorkerCrashLooping, text: `lost most is "mailer".*message with many attempts`, within: 2 * time.Minute,
			fail: func(b *replicatest.Replica, _ int) { crash(b, "mailer") },
		},
		{
			name: "a worker crashes and changes its id", cause: api.CauseWorkerCrashLooping, text: `lost most is "mailer-\d+"`, within: 2 * time.Minute,
			fail: func(b *replicatest.Replica, i int) { crash(b, fmt.Sprint("mailer-", i)) },
		},
		{
			name: "a worker's streams break", cause: api.CauseWorkerCrashLooping, text: `lost most is "streamer"`, within: 2 * time.Minute,
			fail: func(b *replicatest.Replica, _ int) {
				drain(b)
				b.Add(1)
				p := b.OpenHeartbeat(access.Caller{}, b.Poll("q", "streamer", 1)[0])
				p.Cancel()
				<-p.Result //nolint:errcheck // the claim was cancelled
			},
		},
	}
	for cause, grace := range map[api.QueueCause]time.Duration{
		api.CauseDestinationFailing: fault.UsualGrace, api.CauseSourceDisconnected: fault.UsualGrace, api.CauseSourceRejecting: fault.UsualGrace,
		api.CauseScheduleMissed: fault.UsualGrace, api.CauseStageDisabled: fault.UsualGrace, api.CauseSourceSkippedData: 0, api.CauseReloadFailed: 0,
		api.CauseScheduleSuspended: fault.UsualGrace,
	} {
		f := fault.Fault{Cause: cause, Subject: "part", Queue: "q", Description: "The part is broken.", Grace: grace}
		if cause == api.CauseReloadFailed {
			f.Queue = ""
		}
		cases = append(cases, diagnosisCase{
			name: cause.String(), cause: cause, text: "The part is broken.*replica b", within: time.Minute, replicaWide: f.Queue == "", immediate: grace == 0,
			fail: func(b *replicatest.Replica, _ int) { b.Faults.Raise(f) }, repair: func(b *replicatest.Replica, _ int) { b.Faults.Clear(cause, "part") },
		})
	}
	for _, tc := range cases {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
				series := tc.cause.String() + " q"
				if tc.replicaWide {
					series = tc.cause.String() + " "
				}
				// reported returns the description of the finding, or "" if there is none.
				reported := func() (description string) {
					exported := exported(a)
					for _, f := range problemsOf(a, access.Caller{}) {
						if f.Cause == tc.cause {
							description = f.Description
						}
					}
					require.Equal(t, description != "", exported[series] == 1, "ExplainQueue says %q, but the metric is %v", description, exported)
					return description
				}
				run := func(d time.Duration, step func(*replicatest.Replica, int), check func()) {
					for i := range int(d / tick) {
						next := time.After(tick)
						step(b, i)
						if <-next; check != nil {
							check()
						}
					}
				}
				work := func(b *replicatest.Replica, i int) {
					if i == 0 && tc.repair != nil {
						tc.repair(b, 0)
					}
					drain(b)
					attempts(b, ok, ok)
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
				require.Empty(t, problemsOf(a, access.Caller{}))
				require.Empty(t, exported(a))
			})
		})
	}
}

func TestHealth_MessagesInALongBackoffAreFailing(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		attempts(b, storage.ActionRetry, storage.ActionRetry)
		time.Sleep(30 * time.Second)
		require.Empty(t, problemsOf(a, access.Caller{}))
		for _, wait := range []time.Duration{time.Minute, history.RecentSpan + time.Minute} {
			time.Sleep(wait)
			found := problemsOf(a, access.Caller{})
			require.Len(t, found, 1)
			require.Equal(t, api.CauseHighFailureRate, found[0].Cause)
			require.Contains(t, found[0].Description, `"HTTP 401"`)
			require.Equal(t, map[string]float64{"high_failure_rate q": 1}, exported(a))
		}
		retryNow := func() {
			_, err := b.Reschedule(t.Context(), access.Caller{}, admin.RescheduleRequest{BulkRequest: admin.BulkRequest{Queue: "q", Filter: api.Filter{States: []storage.State{storage.StatePending}}, All: true}})
			require.NoError(t, err)
		}
		retryNow()
		for _, m := range b.Poll("q", "w", 2) {
			require.NoError(t, b.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(m), Action: storage.ActionRetry, Delay: time.Hour}))
		}
		time.Sleep(20 * time.Second)
		require.Len(t, problemsOf(a, access.Caller{}), 1, "another failure does not start a new minute")
		require.Equal(t, map[string]float64{"high_failure_rate q": 1}, exported(a))

		retryNow()
		drain(b)
		time.Sleep(20 * time.Second)
		require.Empty(t, problemsOf(a, access.Caller{}))
		require.Empty(t, exported(a))
	})
}

func TestHealth_OneFailedAttemptIsNotAFailureRate(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		attempts(b, storage.ActionRetry)
		for _, wait := range []time.Duration{2 * time.Minute, history.RecentSpan} {
			time.Sleep(wait)
			require.Empty(t, problemsOf(a, access.Caller{}))
			require.Empty(t, exported(a))
		}
	})
}

func TestHealth_UnreadableHistoryOrFaultsAreNotHealthy(t *testing.T) {
	for _, method := range []faults.Method{faults.RecordVersions, faults.ListRecords} {
		withFaultQueue(t, func(t *testing.T, a, _ *replicatest.Replica) {
			a.Store.Inject(method, faults.Fault{Err: storage.ErrUnavailable})
			found := problemsOf(a, access.Caller{})
			require.Len(t, found, 1, method)
			require.Equal(t, api.CauseDiagnosisIncomplete, found[0].Cause)
			require.Equal(t, map[string]float64{"diagnosis_incomplete ": 1}, exported(a))
			a.Store.Clear()
			time.Sleep(5 * time.Second)
			require.Empty(t, problemsOf(a, access.Caller{}))
			require.Empty(t, exported(a))
		})
	}
}

func TestHealth_MetricNamesTheMostUrgentQueuesAndWritesNothing(t *testing.T) {
	replicatest.Simulate(t, func(c *options.Options) { c.QueueLabels = 2 }, func(t *testing.T, h *replicatest.Replica) {
		for _, name := range []string{"a", "b", "c"} {
			h.Fill(name, 10)
			_, err := h.Store.SetPaused(t.Context(), name, true)
			require.NoError(t, err)
		}
		h.Fill("small", 0)
		h.Faults.Raise(fault.Fault{Cause: api.CauseSourceDisconnected, Queue: "small", Subject: "one"})
		h.Faults.Raise(fault.Fault{Cause: api.CauseSourceDisconnected, Queue: "small", Subject: "two"})
		require.Equal(t, map[string]float64{"source_disconnected small": 1, "paused a": 1, "paused (other)": 2}, exported(h))
		h.Faults.Raise(fault.Fault{Cause: api.CauseScheduleMissed, Queue: "missing"})
		require.Equal(t, []string{"paused (other)", "schedule_missed missing", "source_disconnected small"}, slices.Sorted(maps.Keys(exported(h))))
		require.Zero(t, h.Store.Calls(faults.SampleQueue), "pauses and faults need no sample")
		require.Zero(t, h.Store.Calls(faults.PutRecord))
	})
}

// requireProblem checks that ExplainQueue and the metric agree, and returns the finding's description.
func requireProblem(h *replicatest.Replica, cause api.QueueCause, want bool) (description string) {
	h.T.Helper()
	for _, f := range problemsOf(h, access.Caller{}) {
		if f.Cause == cause {
			description = f.Description
		}
	}
	require.Equal(h.T, []bool{want, want}, []bool{description != "", exported(h)[cause.String()+" q"] == 1}, description)
	return description
}

// abandon claims n messages of queue "q" as a worker that then crashes.
func abandon(h *replicatest.Replica, n int) {
	h.T.Helper()
	_, err := h.Claim(h.T.Context(), access.Caller{}, broker.ClaimRequest{Queue: "q", WorkerID: "mailer", MaxMessages: n, Lease: 5 * time.Second})
	require.NoError(h.T, err)
}

// A message that expires twice goes to the end of the queue, so it is claimed again much later.
func TestHealth_CrashLoopBehindABacklog(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		b.Add(100)
		for range 10 {
			abandon(b, 1)
			time.Sleep(10 * time.Second)
		}
		require.Contains(t, requireProblem(a, api.CauseWorkerCrashLooping, true), `"mailer"`)
	})
}

func TestHealth_OneCrashWithManyClaimsIsNoLoop(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		b.Add(10)
		abandon(b, 10)
		for range 10 {
			time.Sleep(10 * time.Second)
			require.NoError(t, b.Apply(replicatest.Complete(b.Poll("q", "w", 1)[0])))
			requireProblem(a, api.CauseWorkerCrashLooping, false)
		}
	})
}

func TestHealth_ScheduledMessagesAreNotRetries(t *testing.T) {
	for name, end := range map[string]func(*replicatest.Replica) error{
		"completed": func(b *replicatest.Replica) error { return b.Apply(replicatest.Complete(b.Take())) },
		"dead": func(b *replicatest.Replica) error {
			return b.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(b.Take()), Action: storage.ActionDeadLetter})
		},
		"purged": func(b *replicatest.Replica) error {
			return replicatest.ErrorOf(b.Purge(b.T.Context(), access.Caller{}, admin.BulkRequest{Queue: "q", Filter: api.Filter{ErrorContains: "busy"}}))
		},
	} {
		t.Run(name, func(t *testing.T) {
			withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
				require.NoError(t, replicatest.ErrorOf(b.Enqueue(t.Context(), access.Caller{}, []storage.NewMessage{{Queue: "q", Delay: time.Hour}, {Queue: "q"}})))
				for range 2 {
					require.NoError(t, b.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(b.Take()), Action: storage.ActionRetry, Delay: time.Second, Error: "busy"}))
				}
				require.NoError(t, end(b))
				time.Sleep(2 * time.Minute)
				requireProblem(a, api.CauseHighFailureRate, false)
			})
		})
	}
}

func TestHealth_ScheduledMessagesAreNoBacklog(t *testing.T) {
	withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
		b.Add(1) // it waits, but it is not what grows
		for range 8 {
			require.NoError(t, replicatest.ErrorOf(b.Enqueue(t.Context(), access.Caller{}, slices.Repeat([]storage.NewMessage{{Queue: "q", Delay: time.Hour}}, 5))))
			time.Sleep(30 * time.Second)
		}
		requireProblem(a, api.CauseBacklogGrowing, false)
	})
}

func TestHealth_ScheduledMessagesDoNotChangeTheFailureRate(t *testing.T) {
	for failed, delay := range map[int]time.Duration{1: 2 * time.Hour, 2: 30 * time.Minute} {
		withFaultQueue(t, func(t *testing.T, a, b *replicatest.Replica) {
			require.NoError(t, replicatest.ErrorOf(b.Enqueue(t.Context(), access.Caller{}, []storage.NewMessage{{Queue: "q", Delay: delay}})))
			attempts(b, slices.Repeat([]storage.Action{storage.ActionRetry}, failed)...)
			time.Sleep(history.RecentSpan + time.Minute)
			requireProblem(a, api.CauseHighFailureRate, failed > 1)
		})
	}
}
