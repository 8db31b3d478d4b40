package diagnosis_test

import (
	"cmp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func TestExplainQueue(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		type settings = api.Settings
		plain, keyed := storage.NewMessage{}, storage.NewMessage{OrderingKey: "k"}
		cases := []struct {
			queue    string
			settings settings
			paused   bool
			messages []storage.NewMessage
			claim    bool           // worker "w" claims one message
			settle   storage.Action // and settles it
			// The cause at first, and the problem after 45 seconds, if any.
			cause, problem api.QueueCause
			text, command  string // patterns for the finding after 45 seconds
		}{
			{queue: "empty", cause: api.CauseEmpty},
			{queue: "healthy", messages: []storage.NewMessage{plain}, claim: true, cause: api.CauseHealthy, text: `running for 45s on worker "w"`},
			{queue: "delayed", messages: []storage.NewMessage{{Delay: time.Minute}}, cause: api.CauseOnlyDelayed, text: "ready in 15s"},
			{
				queue: "-it's $(x)", paused: true, messages: []storage.NewMessage{plain},
				cause: api.CausePaused, problem: api.CausePaused, command: `^\Qqueuebox-server queues resume -- '-it'\''s $(x)'\E$`,
			},
			{queue: "unserved", messages: []storage.NewMessage{plain, plain}, cause: api.CauseNoWorkers, problem: api.CauseNoWorkers, text: "2 ready messages.*No worker has claimed"},
			{
				queue: "abandoned", messages: []storage.NewMessage{plain, plain}, claim: true, settle: storage.ActionComplete,
				cause: api.CauseNoWorkers, problem: api.CauseNoWorkers, text: "waited 45s",
			},
			{queue: "busy", messages: []storage.NewMessage{plain, plain}, claim: true, cause: api.CauseHealthy, problem: api.CauseWorkersBusy, text: "All workers are busy"},
			{
				queue: "hung", settings: settings{DefaultLease: new(100 * time.Millisecond), MinLease: new(time.Millisecond)}, messages: []storage.NewMessage{plain}, claim: true,
				cause: api.CauseHealthy, problem: api.CauseLongRunning, text: `running for 45s on worker "w"`, command: `messages revoke --claim-time=\S+Z hung m\w+$`,
			},
			{
				queue: "running-head", messages: []storage.NewMessage{keyed, keyed}, claim: true,
				cause: api.CauseKeyBlockedByRunning, text: `key "k".*worker "w"`,
			},
			{
				queue: "delayed-head", messages: []storage.NewMessage{{OrderingKey: "k", Delay: time.Minute}, keyed},
				cause: api.CauseKeyBlockedByDelayed, text: "ready in 15s", command: "messages get",
			},
			{
				queue: "dead-head", settings: settings{Ordering: new(storage.OrderingBlockOnDead)}, messages: []storage.NewMessage{keyed, keyed},
				claim: true, settle: storage.ActionDeadLetter, cause: api.CauseKeyBlockedByDead, problem: api.CauseKeyBlockedByDead,
			},
			{
				queue: "in-flight", settings: settings{MaxInFlight: new(int32(1))}, messages: []storage.NewMessage{plain, plain}, claim: true,
				cause: api.CauseInFlightLimit, problem: api.CauseInFlightLimit, command: "--max-in-flight=2",
			},
			{
				queue: "rate", settings: settings{MaxClaimsPerSecond: new(0.001)}, messages: []storage.NewMessage{plain, plain}, claim: true,
				cause: api.CauseRateLimit, problem: api.CauseRateLimit, command: "--max-claims-per-second=0.002",
			},
			{queue: "full", settings: settings{MaxMessages: new(int64(1))}, messages: []storage.NewMessage{plain}, claim: true, cause: api.CauseQueueFull, problem: api.CauseQueueFull},
		}
		for _, tc := range cases {
			_, err := b.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: tc.queue, Settings: tc.settings, Paused: tc.paused})
			require.NoError(t, err)
			for _, m := range tc.messages {
				m.Queue = tc.queue
				_, err = b.Enqueue(t.Context(), access.Caller{}, []storage.NewMessage{m})
				require.NoError(t, err)
			}
			if tc.claim {
				if m := b.Poll(tc.queue, "w", 1)[0]; tc.settle != 0 {
					require.NoError(t, b.Apply(broker.Settlement{Queue: tc.queue, Claim: api.RefOf(m), Action: tc.settle}))
				}
			}
		}
		finding := func(queue string) diagnosis.QueueFinding {
			x, err := a.ExplainQueue(t.Context(), access.Caller{}, queue)
			require.NoError(t, err)
			require.Len(t, x.Findings, 1, queue)
			require.Empty(t, x.Warnings)
			return x.Findings[0]
		}
		for _, tc := range cases {
			require.Equal(t, tc.cause, finding(tc.queue).Cause, tc.queue)
		}
		require.False(t, finding("unserved").Problem || finding("in-flight").Problem || finding("running-head").Problem, "a short wait is normal")
		time.Sleep(45 * time.Second)
		for _, tc := range cases {
			f := finding(tc.queue)
			require.Equal(t, tc.problem != 0, f.Problem, tc.queue)
			require.Equal(t, cmp.Or(tc.problem, tc.cause), f.Cause, tc.queue)
			require.Regexp(t, tc.text, f.Description)
			require.Regexp(t, tc.command, f.Command)
		}
		require.Zero(t, a.Store.Calls(faults.QueueStats), "counting would read every message")
		require.Zero(t, a.Store.Calls(faults.PutRecord), "the other replicas are not asked for their workers")
		_, err := a.ExplainQueue(t.Context(), access.Caller{}, "missing")
		_ = replicatest.RequireReason(t, err, api.ReasonQueueNotFound)
	})
}
