package e2e

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// PostgreSQL's clock runs an hour ahead and is then corrected. No message may wait for that hour.
//
// Rules: D20
func TestClock_DatabaseClockIsSetBack(t *testing.T) {
	t.Parallel()
	need.Engine(t, EnginePostgres)
	pg := dbserver.StartPostgres(t, dbserver.Options{FakeClock: true})
	url := pg.CreateDatabase("clock")
	output, code := Run(t, nil, "migrate", "--storage", url)
	require.Zero(t, code, output)
	pg.SetClockOffset(time.Hour)
	s := Start(t, Options{Storage: url})
	c := s.Client(t)
	eventually(t, "a sweep has read the clock", func() bool {
		n, _ := s.Metric(t, "queuebox_storage_seconds_count", `method="Sweep"`)
		failed, _ := s.Metric(t, "queuebox_storage_failures_total", `method="Sweep"`)
		return n > failed
	})
	keyed := func() string {
		res, err := c.Enqueue(callContext(t), &queueboxv1.EnqueueRequest{Queue: "q", OrderingKey: "key"})
		require.NoError(t, err)
		return res.GetMessageId()
	}
	plain, first, second := enqueue(t, c, "plain", "x"), keyed(), keyed()
	enqueue(t, c, "leased", "x")
	stale := claimOne(t, c, "leased", 2*time.Second)

	pg.SetClockOffset(0)
	third := keyed()
	require.Equal(t, plain, claimSoon(t, c, "plain", time.Hour).GetMessage().GetMessageId())
	for _, want := range []string{first, second, third} {
		m := claimSoon(t, c, "q", time.Hour)
		require.Equal(t, want, m.GetMessage().GetMessageId())
		_, err := complete(t, c, "q", m)
		require.NoError(t, err)
	}
	eventually(t, "the lease from before the step ends", func() bool { return len(claim(t, c, "leased", 1, time.Hour)) > 0 })
	_, err := complete(t, c, "leased", stale)
	require.Error(t, err)
	eventually(t, "the step is counted and logged", func() bool {
		n, _ := s.Metric(t, "queuebox_clock_steps_total", `direction="backward"`)
		return n == 1 && strings.Contains(s.Log(), "the database clock jumped")
	})
}
