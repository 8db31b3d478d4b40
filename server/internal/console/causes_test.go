package console

import (
	"context"
	"net/http"
	"net/http/httptest"
	"regexp"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/telemetry/fault"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// scene puts queue "q" into some state through replica b. Replica a is the one that is asked.
type scene struct{ a, b *replicatest.Replica }

func (s scene) enqueue(messages ...storage.NewMessage) {
	s.b.T.Helper()
	for _, m := range messages {
		if m.Queue == "" {
			m.Queue = "q"
		}
		require.NoError(s.b.T, replicatest.ErrorOf(s.b.Enqueue(s.b.T.Context(), access.Caller{}, []storage.NewMessage{m})))
	}
}

// hold enqueues the messages, and claims the first for an hour.
func (s scene) hold(messages ...storage.NewMessage) storage.Claimed {
	s.b.T.Helper()
	s.enqueue(messages...)
	return s.b.Poll("q", "w", 1)[0]
}

func (s scene) settle(m storage.Claimed, action storage.Action) {
	s.b.T.Helper()
	settlement := broker.Settlement{Queue: "q", Claim: api.RefOf(m), Action: action}
	if action == storage.ActionRetry {
		settlement.Delay = time.Hour
	}
	require.NoError(s.b.T, s.b.Apply(settlement))
}

// repeat calls step every 10 seconds for the duration d.
func repeat(d time.Duration, step func()) {
	for range d / (10 * time.Second) {
		time.Sleep(10 * time.Second)
		step()
	}
}

// causeCase shows one cause.
type causeCase struct {
	title    string // in the console
	settings api.Settings
	paused   bool
	arrange  func(scene)
	// normal reports that the finding is no problem. also lists the problems that come with it.
	normal bool
	also   []api.QueueCause
}

func causeCases() map[api.QueueCause]causeCase {
	type settings = api.Settings
	shortLease := settings{DefaultLease: new(50 * time.Millisecond), MinLease: new(time.Millisecond)}
	plain := storage.NewMessage{}
	keyed := storage.NewMessage{OrderingKey: "k"}
	member := storage.NewMessage{GroupKey: "g"}
	batched := storage.NewMessage{Batch: storage.BatchRef{Queue: "q", Key: "b"}}
	callback := storage.NewMessage{AfterBatch: "b", RequireSuccess: true}
	holdOneOfTwo := func(s scene) { s.hold(plain, plain) }
	raise := func(cause api.QueueCause, queue string) func(scene) {
		return func(s scene) { s.b.Faults.Raise(fault.Fault{Cause: cause, Queue: queue, Subject: "part"}) }
	}
	return map[api.QueueCause]causeCase{
		api.CauseHealthy:     {title: "Healthy", normal: true, arrange: func(s scene) { s.hold(plain) }},
		api.CauseEmpty:       {title: "Idle", normal: true, arrange: func(scene) {}},
		api.CauseOnlyDelayed: {title: "Waiting for a delay", normal: true, arrange: func(s scene) { s.enqueue(storage.NewMessage{Delay: time.Hour}) }},
		api.CauseGroupLimit: {
			title: "Group limit reached", normal: true, settings: settings{MaxInFlightPerGroup: new(int32(1))},
			arrange: func(s scene) { s.hold(member, member) },
		},
		api.CausePaused:        {title: "Paused", paused: true, arrange: func(scene) {}},
		api.CauseNoWorkers:     {title: "No workers", arrange: func(s scene) { s.enqueue(plain) }},
		api.CauseWorkersBusy:   {title: "Workers busy", arrange: holdOneOfTwo},
		api.CauseInFlightLimit: {title: "In-flight limit reached", settings: settings{MaxInFlight: new(int32(1))}, arrange: holdOneOfTwo},
		api.CauseRateLimit:     {title: "Rate limit reached", settings: settings{MaxClaimsPerSecond: new(0.001)}, arrange: holdOneOfTwo},
		api.CauseQueueFull:     {title: "Queue full", settings: settings{MaxMessages: new(int64(1))}, arrange: func(s scene) { s.hold(plain) }},
		api.CauseLongRunning:   {title: "Long-running message", settings: shortLease, arrange: func(s scene) { s.hold(plain) }},
		api.CauseKeyBlockedByRunning: {
			title: "Key blocked by a running message", settings: shortLease, also: []api.QueueCause{api.CauseLongRunning},
			arrange: func(s scene) { s.hold(keyed, keyed) },
		},
		api.CauseKeyBlockedByDelayed: {
			title:   "Key blocked by a delayed message",
			arrange: func(s scene) { s.settle(s.hold(keyed, keyed), storage.ActionRetry) },
		},
		api.CauseKeyBlockedByDead: {
			title: "Key blocked by a dead letter", settings: settings{Ordering: new(storage.OrderingBlockOnDead)},
			arrange: func(s scene) { s.settle(s.hold(keyed, keyed, keyed), storage.ActionDeadLetter) },
		},
		api.CauseGroupPaused: {
			title: "Group paused", settings: settings{GroupOverrides: new(storage.NewGroupOverrides(map[string]storage.GroupLimit{"g": {Paused: true}}))},
			arrange: func(s scene) { s.enqueue(member) },
		},
		api.CauseWaitingForBatch: {title: "Waiting for a batch", normal: true, arrange: func(s scene) { s.hold(batched, callback) }},
		api.CauseCallbackHeld: {
			title:   "Callback held by its batch",
			arrange: func(s scene) { s.settle(s.hold(batched, callback), storage.ActionDeadLetter) },
		},
		api.CauseRefusedMessages: {title: "Refused messages", arrange: func(s scene) {
			// Creating the queue woke the replica's own ingestion, which would accept the row.
			time.Sleep(3333 * time.Millisecond) // ends between two polls
			synctest.Wait()
			s.b.Refuse("q", 1)
		}},
		api.CauseAwaitingIngestion: {title: "Awaiting ingestion", arrange: func(s scene) {
			s.a.Store.Inject(faults.Ingest, faults.Fault{Err: storage.ErrLocked})
			s.b.Store.Inject(faults.Ingest, faults.Fault{Err: storage.ErrLocked})
			synctest.Wait() // for the polls that began before the fault
			s.b.Commit("q", 1)
		}},
		api.CauseHighFailureRate: {title: "Failing", arrange: func(s scene) {
			repeat(90*time.Second, func() { s.settle(s.hold(plain), storage.ActionRetry) })
		}},
		api.CauseDeadLettersGrowing: {title: "Dead letters growing", arrange: func(s scene) {
			for range 10 {
				s.settle(s.hold(plain), storage.ActionDeadLetter)
			}
		}},
		api.CauseBacklogGrowing: {title: "Backlog growing", also: []api.QueueCause{api.CauseNoWorkers}, arrange: func(s scene) {
			repeat(3*time.Minute, func() { s.enqueue(plain) })
		}},
		api.CauseWorkerCrashLooping: {title: "Worker keeps crashing", also: []api.QueueCause{api.CauseWorkersBusy}, arrange: func(s scene) {
			s.b.Add(20)
			repeat(100*time.Second, func() {
				crash := broker.ClaimRequest{Queue: "q", Lease: 5 * time.Second}
				require.NoError(s.b.T, replicatest.ErrorOf(s.b.Claim(s.b.T.Context(), access.Caller{}, crash)))
			})
		}},
		api.CauseRepeatedReleases: {title: "Messages keep being released", also: []api.QueueCause{api.CauseWorkersBusy}, arrange: func(s scene) {
			s.b.Add(5)
			repeat(90*time.Second, func() {
				for _, m := range s.b.Poll("q", "w", 5) {
					s.settle(m, storage.ActionRelease)
				}
			})
		}},
		api.CauseSourceRejecting: {title: "Source rejects events", arrange: func(s scene) {
			s.a.HasSource = func(queue string) bool { return queue == "q" }
			s.enqueue(storage.NewMessage{Queue: "q" + api.RejectedSuffix})
		}},
		api.CauseDestinationFailing: {title: "Destination is failing", arrange: raise(api.CauseDestinationFailing, "q")},
		api.CauseSourceDisconnected: {title: "Source disconnected", arrange: raise(api.CauseSourceDisconnected, "q")},
		api.CauseSourceSkippedData:  {title: "Source skipped data", arrange: raise(api.CauseSourceSkippedData, "q")},
		api.CauseScheduleMissed:     {title: "Schedule missed", arrange: raise(api.CauseScheduleMissed, "q")},
		api.CauseScheduleSuspended:  {title: "Schedule suspended", arrange: raise(api.CauseScheduleSuspended, "q")},
		api.CauseStageDisabled:      {title: "Stage disabled", arrange: raise(api.CauseStageDisabled, "q")},
		api.CauseRetentionTooShort:  {title: "Retention too short", arrange: raise(api.CauseRetentionTooShort, "q")},
		api.CauseStorageFailing:     {title: "Database failing", arrange: raise(api.CauseStorageFailing, "")},
		api.CauseReloadFailed:       {title: "Reload failed", arrange: raise(api.CauseReloadFailed, "")},
		api.CauseDiagnosisIncomplete: {title: "Health unknown", arrange: func(s scene) {
			s.a.Store.Inject(faults.RecordVersions, faults.Fault{Err: storage.ErrUnavailable})
		}},
	}
}

func TestCauses_ExplainConsoleAndMetricAgreeOnEveryCause(t *testing.T) {
	t.Parallel()
	cases := causeCases()
	for _, cause := range api.Causes() {
		t.Run(cause.String(), func(t *testing.T) {
			t.Parallel()
			require.Contains(t, cases, cause, "every cause needs a case")
			replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
				tc := cases[cause]
				show := consoleOf(a)
				require.NoError(t, replicatest.ErrorOf(b.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "q", Settings: tc.settings, Paused: tc.paused})))
				tc.arrange(scene{a, b})
				time.Sleep(diagnosis.NormalWait + 2*time.Second)
				problems := slices.Clone(tc.also)
				if !tc.normal {
					problems = append(problems, cause)
				}

				// The metric comes first, because the other two would do the diagnosis for it.
				var wantSeries, series []string
				for _, c := range problems {
					if c.WholeReplica() {
						wantSeries = append(wantSeries, "problem "+c.String()+" ")
					} else {
						wantSeries = append(wantSeries, "problem "+c.String()+" q")
					}
				}
				for key, value := range a.Scrape() {
					if strings.HasPrefix(key, "problem ") && value != 0 {
						series = append(series, key)
					}
				}
				require.ElementsMatch(t, wantSeries, series)

				x, err := a.ExplainQueue(t.Context(), access.Caller{}, "q")
				require.NoError(t, err)
				var explained []api.QueueCause
				var titles []string
				for _, f := range x.Findings {
					if f.Problem {
						explained = append(explained, f.Cause)
					}
					titles = append(titles, cases[f.Cause].title)
				}
				require.ElementsMatch(t, problems, explained)
				require.Contains(t, titles, tc.title)

				show("/", "") // a page does not wait for the other replica's workers
				time.Sleep(2 * time.Second)
				require.Equal(t, titles, show("/queue?queue=q", `<div><h3>([^<]*)</h3>`))
				require.Equal(t, titles[:1], show("/", `(?s)<bdi>q</bdi></a></th>.*?<span class="badge \w+">([^<]*)`))
				require.Equal(t, titles[:min(1, len(problems))], show("/", `(?:<bdi>q</bdi></a>|All queues:) <span class="cause">([^<]*)`))
			})
		})
	}
}

func TestCauses_UnhandledMessageIsAProblemThatNamesItsTask(t *testing.T) {
	t.Parallel()
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		s := scene{a, b}
		m := s.hold(storage.NewMessage{Attributes: map[string]string{storage.TaskAttribute: "receipt"}})
		release := func() {
			require.NoError(t, b.Apply(broker.Settlement{Queue: "q", Claim: api.RefOf(m), Action: storage.ActionRelease, UnhandledError: "unknown"}))
		}
		finding := func() diagnosis.QueueFinding {
			x, err := a.ExplainQueue(t.Context(), access.Caller{}, "q")
			require.NoError(t, err)
			require.Len(t, x.Findings, 1)
			return x.Findings[0]
		}
		release()
		time.Sleep(time.Minute)
		m = b.Take()
		release()
		time.Sleep(20 * time.Second)
		require.InDelta(t, 1, a.Scrape()["problem repeated_releases q"], 0)
		require.Contains(t, finding().Description, `no handler for task "receipt"`)
		show := consoleOf(a)
		show("/", "") // a page does not wait for the other replica's workers
		time.Sleep(2 * time.Second)
		require.Equal(t, []string{"No handler for a message"}, show("/queue?queue=q", `<div><h3>([^<]*)</h3>`))

		// An ordinary delayed message does not hide it.
		s.enqueue(storage.NewMessage{Delay: time.Second})
		require.True(t, finding().Problem)

		time.Sleep(time.Minute)
		b.CompleteAll()
		require.False(t, finding().Problem)
	})
}

// consoleOf returns a function that gets a page from the console of r. The function returns what
// the last group of pattern matches in it.
func consoleOf(r *replicatest.Replica) func(url, pattern string) []string {
	r.T.Helper()
	stages, err := relay.Parse([]byte("{}"), relay.ParseOptions{})
	require.NoError(r.T, err)
	h := New(withParts(r, newRelay(r, stages), Config{
		Authenticate: func(*http.Request) (access.Caller, error) { return access.Caller{}, nil },
		Report:       func(_ context.Context, err error) (int, *api.Error) { return http.StatusBadRequest, api.AsError(err) },
	}))
	return func(url, pattern string) []string {
		w := httptest.NewRecorder()
		h.ServeHTTP(w, httptest.NewRequestWithContext(r.T.Context(), http.MethodGet, url, nil))
		require.Equal(r.T, http.StatusOK, w.Code, w.Body)
		found := []string{}
		for _, match := range regexp.MustCompile(pattern).FindAllStringSubmatch(w.Body.String(), -1) {
			found = append(found, match[len(match)-1])
		}
		return found
	}
}
