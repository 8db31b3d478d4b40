package e2e

import (
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func TestSchedule_TwoReplicasEnqueueEachTickOnce(t *testing.T) {
	t.Parallel()
	db := Postgres(t)
	start := func(payload string) *Server {
		path := filepath.Join(t.TempDir(), "queuebox.yaml")
		require.NoError(t, os.WriteFile(path, []byte(`
schedules:
  fast: {queue: q, every: 1s, missed: all, catch-up: 1m, payload: `+payload+`}
  yearly: {cron: "@yearly", time-zone: Asia/Tokyo}
`), 0o600))
		return db.Start(t, "--config="+path)
	}
	first, c := start("old"), start("new").Client(t)

	var messages []*queueboxv1.Message
	waitForTicks := func(n int) {
		want := len(messages) + n
		eventually(t, "more ticks", func() bool {
			out, err := c.Admin.ListMessages(callContext(t), &queueboxv1.ListMessagesRequest{Queue: "q", PageSize: 1000})
			require.NoError(t, err)
			messages = out.GetMessages()
			return len(messages) >= want
		})
	}
	waitForTicks(60) // the catch-up window
	waitForTicks(2)
	first.Kill()
	waitForTicks(2)
	slices.Reverse(messages)
	var previous time.Time
	for i, m := range messages {
		tick, err := time.Parse(time.RFC3339, m.GetAttributes()["scheduled-time"])
		require.NoError(t, err)
		require.False(t, m.GetCreateTime().AsTime().Before(tick), "enqueued before its tick")
		if i > 0 {
			require.Equal(t, previous.Add(time.Second), tick)
		}
		previous = tick
	}

	out, err := c.Admin.ListSchedules(callContext(t), &queueboxv1.ListSchedulesRequest{})
	require.NoError(t, err)
	require.Len(t, out.GetSchedules(), 2)
	yearly := out.GetSchedules()[1]
	require.Equal(t, []string{"yearly", "yearly", "@yearly Asia/Tokyo", "12-31 15:00"},
		[]string{yearly.GetName(), yearly.GetQueue(), yearly.GetTiming(), yearly.GetNextRunTime().AsTime().Format("01-02 15:04")})
}

func TestSchedule_ReplayOverTheWire(t *testing.T) {
	EachParallel(t, func(t *testing.T, db *Database) {
		c := db.Start(t).Client(t)
		completeNext := func() string {
			m := claimSoon(t, c, "q", time.Minute)
			_, err := complete(t, c, "q", m)
			require.NoError(t, err)
			return string(m.GetMessage().GetPayload())
		}
		for i := range 3 {
			enqueueOrdered(t, c, "key", strconv.Itoa(i))
			completeNext()
		}
		req, got := &queueboxv1.ReplayMessagesRequest{Queue: "q", Filter: &queueboxv1.MessageFilter{OrderingKey: new("key")}, MaxMessages: 2}, ""
		for _, want := range []int64{2, 1} {
			var (
				replayed     int64
				limitReached bool
			)
			for more := true; more; {
				out, err := c.Admin.ReplayMessages(callContext(t), req)
				require.NoError(t, err)
				replayed += out.GetMessageCount()
				limitReached = out.GetReport().GetLimitReached()
				req.ResumeToken = out.GetResumeToken()
				more = out.GetMore()
			}
			require.Equal(t, want, replayed)
			require.Equal(t, want == 2, limitReached)
			req.MaxMessages = 3
			for range want {
				got += completeNext()
			}
		}
		require.Equal(t, "012", got)
	})
}
