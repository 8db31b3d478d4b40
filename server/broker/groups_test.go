package broker

import (
	"database/sql"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
)

func TestOB12CopyKeepsOnlyItsGroup(t *testing.T) {
	h := newHarness(t)
	require.NoError(t, errorOf(h.Enqueue(t.Context(), Caller{}, []NewMessage{{Queue: "q", GroupKey: "g"}, {Queue: "q", AfterGroup: "g"}})))
	require.Len(t, h.completeAll(), 2)
	h.replay(replayAll(), 2, false)
	copies := h.snapshot()
	require.Equal(t, "g", copies[1].GroupKey)
	require.Zero(t, copies[0].Flow)
}

func TestG4FollowUpJoinsTheDefaultGroup(t *testing.T) {
	h := newHarness(t, func(c *Config) { c.QueueDefaults.PerGroup.MaxInFlight = 1 })
	h.add(1)
	require.NoError(t, h.apply(complete(h.take(), NewMessage{Queue: "q"}, NewMessage{Queue: "q"}, NewMessage{Queue: "new"}, NewMessage{Queue: "new"})))
	for _, queue := range []string{"q", "new"} {
		require.Len(t, h.poll(queue, "w", 2), 1, queue)
	}
}

func TestG4ReferenceFindsAMemberOfTheDefaultGroup(t *testing.T) {
	h := newHarness(t, func(c *Config) { c.QueueDefaults.PerGroup.MaxInFlight = 1 })
	h.add(1)
	db, err := sql.Open("sqlite", "file:"+h.path+"?_pragma=busy_timeout(60000)")
	require.NoError(t, err)
	_, err = db.ExecContext(t.Context(), `INSERT INTO incoming (queue, payload, idempotency_key) VALUES ('q', x'', 'reference')`)
	require.NoError(t, err)
	require.NoError(t, db.Close())
	m, err := h.FindMessage(t.Context(), Caller{}, Target{Queue: "q", IdempotencyKey: "reference"}, false)
	require.NoError(t, err)
	require.True(t, m.Blocked)
}

func TestCP1WaitReturnsProgressFromAStream(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		h := newHarness(t)
		h.add(1)
		claim, done := RefOf(h.take()), make(chan WaitResult)
		go func() {
			res, _ := h.WaitMessage(t.Context(), Caller{}, Target{Queue: "q", MessageID: claim.MessageID}, 5*time.Second)
			done <- res
		}()
		synctest.Wait()
		renewal := Renewal{Claim: claim, Checkpoint: storage.Checkpoint{Progress: "half", HasProgress: true}}
		resp := openPipe(t, h.Heartbeat).roundTrip(&HeartbeatRequest{Sequence: 1, Queue: "q", Renewals: []Renewal{renewal}})
		require.NoError(t, resp.Renewed.Items[0].Err)
		require.Equal(t, "half", (<-done).Progress)
	})
}
