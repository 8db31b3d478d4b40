package broker

import (
	"cmp"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func TestM6ExplainQueue(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		type settings = storage.QueueSettings
		plain, keyed := NewMessage{}, NewMessage{OrderingKey: "k"}
		cases := []struct {
			queue    string
			settings settings
			messages []NewMessage
			claim    bool           // worker "w" claims one message
			settle   storage.Action // and settles it
			// The cause at first, and the problem after 15 seconds, if any.
			cause, problem QueueCause
			text, command  string // patterns for the finding after 15 seconds
		}{
			{queue: "empty", cause: CauseEmpty},
			{queue: "healthy", messages: []NewMessage{plain}, claim: true, cause: CauseHealthy, text: `running for 17s on worker "w"`},
			{queue: "delayed", messages: []NewMessage{{Delay: time.Minute}}, cause: CauseOnlyDelayed, text: "ready in 43s"},
			{
				queue: "-it's $(x)", settings: settings{Paused: true}, messages: []NewMessage{plain},
				cause: CausePaused, problem: CausePaused, command: `^\Qqueuebox-server queues resume -- '-it'\''s $(x)'\E$`,
			},
			{queue: "unserved", messages: []NewMessage{plain, plain}, cause: CauseNoWorkers, problem: CauseNoWorkers, text: "2 ready messages.*No worker was found"},
			{
				queue: "abandoned", messages: []NewMessage{plain, plain}, claim: true, settle: storage.ActionComplete,
				cause: CauseHealthy, problem: CauseNoWorkers, text: "in the last 17s",
			},
			{queue: "busy", messages: []NewMessage{plain, plain}, claim: true, cause: CauseWorkersBusy, problem: CauseWorkersBusy, text: "All workers are busy"},
			{
				queue: "hung", settings: settings{DefaultLease: 5 * time.Second}, messages: []NewMessage{plain}, claim: true,
				cause: CauseHealthy, problem: CauseLongRunning, text: `running for 17s on worker "w"`, command: `messages revoke hung m\w+$`,
			},
			{
				queue: "running-head", messages: []NewMessage{keyed, keyed}, claim: true,
				cause: CauseKeyBlockedByRunning, problem: CauseKeyBlockedByRunning, text: `key "k".*worker "w"`,
			},
			{
				queue: "delayed-head", messages: []NewMessage{{OrderingKey: "k", Delay: time.Minute}, keyed},
				cause: CauseKeyBlockedByDelayed, problem: CauseKeyBlockedByDelayed, text: "ready in 43s",
			},
			{
				queue: "dead-head", settings: settings{Ordering: storage.OrderingBlockOnDead}, messages: []NewMessage{keyed, keyed},
				claim: true, settle: storage.ActionDeadLetter, cause: CauseKeyBlockedByDead, problem: CauseKeyBlockedByDead,
			},
			{
				queue: "in-flight", settings: settings{MaxInFlight: 1}, messages: []NewMessage{plain, plain}, claim: true,
				cause: CauseInFlightLimit, problem: CauseInFlightLimit, command: "--max-in-flight=2",
			},
			{
				queue: "rate", settings: settings{MaxClaimsPerSecond: 0.01}, messages: []NewMessage{plain, plain}, claim: true,
				cause: CauseRateLimit, problem: CauseRateLimit, command: "--max-claims-per-second=0.02",
			},
			{queue: "full", settings: settings{MaxMessages: 1}, messages: []NewMessage{plain}, claim: true, cause: CauseQueueFull, problem: CauseQueueFull},
		}
		for _, tc := range cases {
			_, err := b.CreateQueue(t.Context(), Caller{}, QueueSpec{Name: tc.queue, Settings: tc.settings})
			require.NoError(t, err)
			for _, m := range tc.messages {
				m.Queue = tc.queue
				_, err = b.Enqueue(t.Context(), Caller{}, []NewMessage{m})
				require.NoError(t, err)
			}
			if tc.claim {
				if m := b.poll(tc.queue, "w", 1)[0]; tc.settle != 0 {
					require.NoError(t, b.apply(Settlement{Queue: tc.queue, Claim: RefOf(m), Action: tc.settle}))
				}
			}
		}
		finding := func(queue string) QueueFinding {
			x, err := a.ExplainQueue(t.Context(), Caller{}, queue)
			require.NoError(t, err)
			require.Len(t, x.Findings, 1, queue)
			require.Empty(t, x.Warnings)
			return x.Findings[0]
		}
		for _, tc := range cases {
			require.Equal(t, tc.cause, finding(tc.queue).Cause, tc.queue)
		}
		require.False(t, finding("busy").Problem || finding("running-head").Problem, "a short wait is normal")
		time.Sleep(15 * time.Second)
		for _, tc := range cases {
			f := finding(tc.queue)
			require.Equal(t, tc.problem != 0, f.Problem, tc.queue)
			require.Equal(t, cmp.Or(tc.problem, tc.cause), f.Cause, tc.queue)
			require.Regexp(t, tc.text, f.Description)
			require.Regexp(t, tc.command, f.Command)
		}
		require.Zero(t, a.faults.Calls(faults.QueueStats), "counting would read every message")
		_, err := a.ExplainQueue(t.Context(), Caller{}, "missing")
		_ = requireReason(t, err, ReasonQueueNotFound)
	})
}

// A claim in progress has free slots and may be below the limits. Neither must hide an old backlog.
func TestM6BacklogDuringAClaim(t *testing.T) {
	for want, settings := range map[QueueCause]storage.QueueSettings{
		CauseWorkersBusy: {MaxInFlight: 100}, CauseInFlightLimit: {MaxInFlight: 1}, CauseRateLimit: {MaxClaimsPerSecond: 5},
	} {
		d := diagnosis{queue: storage.Queue{QueueSettings: settings}, workers: []WorkerInfo{{Connected: true, FreeSlots: 2}}}
		d.Ready, d.MoreReady, d.Now, d.OldestReady.ReadyTime = 5000, true, time.Unix(60, 0), time.Unix(0, 0)
		f := d.explain().Findings[0]
		require.Equal(t, want, f.Cause)
		require.Contains(t, f.Description, "at least 5,000 ready messages")
	}
}
