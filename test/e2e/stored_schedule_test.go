package e2e

import (
	"strconv"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"golang.org/x/sync/errgroup"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/need"
)

func TestStoredSchedules_OnTwoReplicas(t *testing.T) {
	t.Parallel()
	testStoredSchedules(t, 3, time.Second)
}

func TestStoredSchedule_TenThousandStoredSchedules_Torture(t *testing.T) {
	need.FullSize(t, "stores 10,000 schedules and waits for four ticks of each")
	testStoredSchedules(t, 10_000, 15*time.Second)
}

// testStoredSchedules stores n schedules through one replica, which it kills after two ticks. Each
// schedule must have exactly one message for every tick since its creation.
func testStoredSchedules(t *testing.T, n int, every time.Duration) {
	t.Helper()
	db := Postgres(t)
	first, second := db.Start(t), db.Start(t).Client(t)
	admin, began := first.Client(t).Admin, time.Now()
	latestFirstTick := make([]time.Time, n)
	var g errgroup.Group
	g.SetLimit(8)
	for i := range n {
		g.Go(func() error {
			out, err := admin.PutSchedule(t.Context(), &queueboxv1.PutScheduleRequest{Schedule: &queueboxv1.Schedule{
				Queue: "q", Name: strconv.Itoa(i), EveryMs: every.Milliseconds(), Missed: queueboxv1.ScheduleMissed_SCHEDULE_MISSED_ALL,
			}})
			latestFirstTick[i] = out.GetSchedule().GetNextRunTime().AsTime()
			return err
		})
	}
	require.NoError(t, g.Wait())
	t.Logf("stored %d schedules in %v", n, time.Since(began))

	// awaitTicks waits for every schedule's second tick from now, and checks all ticks so far.
	awaitTicks := func() {
		last := time.Unix(0, 0).Add(time.Duration(time.Now().UnixNano()).Truncate(every) + 2*every)
		time.Sleep(time.Until(last))
		for deadline := last.Add(2 * time.Minute); ; time.Sleep(every / 5) {
			ticks, reached := scheduledTicks(t, second.Admin), 0
			for i := range n {
				got := ticks[strconv.Itoa(i)] // newest first
				if len(got) == 0 || got[0].Before(last) {
					continue
				}
				reached++
				for k := 1; k < len(got); k++ {
					require.Equal(t, every, got[k-1].Sub(got[k]), "schedule %d", i)
				}
				require.WithinRange(t, got[len(got)-1], began, latestFirstTick[i], "schedule %d", i)
			}
			if reached == n {
				return
			}
			require.True(t, time.Now().Before(deadline), "only %d schedules have reached %v", reached, last)
		}
	}
	awaitTicks()
	first.Kill()
	awaitTicks()
}

func scheduledTicks(t *testing.T, admin queueboxv1.AdminServiceClient) map[string][]time.Time {
	t.Helper()
	ticks := map[string][]time.Time{}
	for req := (&queueboxv1.ListMessagesRequest{Queue: "q", PageSize: 1000}); ; {
		out, err := admin.ListMessages(callContext(t), req)
		require.NoError(t, err)
		for _, m := range out.GetMessages() {
			tick, err := time.Parse(time.RFC3339, m.GetAttributes()["scheduled-time"])
			require.NoError(t, err)
			name := m.GetAttributes()["schedule"]
			ticks[name] = append(ticks[name], tick)
		}
		if req.PageToken = out.GetNextPageToken(); req.GetPageToken() == "" {
			return ticks
		}
	}
}
