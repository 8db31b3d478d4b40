package monitor

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// watch calls Overview once a second for the duration d and returns the last result.
func (h *harness) watch(c access.Caller, r OverviewRequest, d time.Duration) (o Overview) {
	h.t.Helper()
	for end := time.Now().Add(d); time.Now().Before(end); time.Sleep(time.Second) {
		var err error
		o, err = h.Overview(h.t.Context(), c, r)
		require.NoError(h.t, err)
	}
	synctest.Wait()
	return o
}

func queueNamesOf(o Overview) (names []string) {
	for i := range o.Queues {
		names = append(names, o.Queues[i].Name)
	}
	return names
}

func TestMonitor_OverviewFindsAStuckQueueBeyondTheFirstPage(t *testing.T) {
	withMonitor(t, func(t *testing.T, h *harness) {
		for i := range 2 * maxOverviewPage {
			h.fill(fmt.Sprintf("idle-%02d", i), 0)
		}
		h.fill("stuck", 3)
		o := h.watch(access.Caller{}, OverviewRequest{}, 2*diagnosis.NormalWait)
		require.Len(t, o.Queues, maxOverviewPage)
		require.Equal(t, []string{"stuck", "idle-00"}, queueNamesOf(o)[:2])
		require.Equal(t, api.CauseNoWorkers, o.Queues[0].Findings[0].Cause)
		require.Equal(t, [4]int{51, 1, 0, 3}, [4]int{o.Total, o.Problems, o.Uncounted, int(o.Stats.Ready)})

		last := h.watch(access.Caller{}, OverviewRequest{Offset: 50}, time.Second)
		require.Equal(t, []string{"idle-49"}, queueNamesOf(last))
		require.Equal(t, 1, last.Problems, "the totals cover every page")
		require.Equal(t, []string{"idle-07"}, queueNamesOf(h.watch(access.Caller{}, OverviewRequest{Search: "07"}, time.Second)))
	})
}

func TestMonitor_ShowsNoSummaryOfAnEarlierVisit(t *testing.T) {
	withMonitor(t, func(t *testing.T, h *harness) {
		h.fill("q", 0)
		require.Equal(t, api.CauseEmpty, h.watch(access.Caller{}, OverviewRequest{}, 5*time.Second).Queues[0].Findings[0].Cause)
		h.add(77)
		time.Sleep(80 * time.Second) // the next summary must wait for the other replicas' workers

		o, err := h.Overview(t.Context(), access.Caller{}, OverviewRequest{})
		require.NoError(t, err)
		require.Empty(t, o.Queues[0].Findings)
		require.EqualValues(t, 77, o.Stats.Ready)
		require.Equal(t, 1, o.Problems)

		require.Equal(t, api.CauseNoWorkers, h.watch(access.Caller{}, OverviewRequest{}, 10*time.Second).Queues[0].Findings[0].Cause)
	})
}

func TestMonitor_OverviewRanksAFailingQueueFirst(t *testing.T) {
	withMonitor(t, func(t *testing.T, h *harness) {
		for i := range 2 * maxOverviewPage {
			h.fill(fmt.Sprintf("a-%02d", i), 1) // has no workers
		}
		for range 20 {
			h.add(2)
			h.settle(broker.Settlement{Action: storage.ActionComplete})
			h.settle(broker.Settlement{Action: storage.ActionRetry, Delay: time.Hour, Error: "HTTP 401"})
			time.Sleep(5 * time.Second)
		}
		o := h.watch(access.Caller{}, OverviewRequest{}, 5*time.Second)
		require.Equal(t, []string{"q", "a-00"}, queueNamesOf(o)[:2])
		require.Equal(t, api.CauseHighFailureRate, o.Queues[0].Findings[0].Cause)
		require.Contains(t, o.Queues[0].Findings[0].Description, `The main error is "HTTP 401".`)
		require.Equal(t, o.Total, o.Problems)
	})
}

func TestMonitor_ShowsOnlyPermittedQueues(t *testing.T) {
	withMonitor(t, func(t *testing.T, h *harness) {
		h.fill("mine", 1)
		h.fill("theirs", 10)
		for _, queue := range []string{"mine", "theirs", "mine-misspelled", "theirs-misspelled"} {
			_, err := h.broker.Claim(t.Context(), access.Caller{Peer: &access.Peer{Address: queue}}, broker.ClaimRequest{Queue: queue, WorkerID: "w"})
			require.NoError(t, err)
		}
		h.watch(access.Caller{}, OverviewRequest{}, 5*time.Second) // fills the shared caches
		c := h.principal("observer:mine*", "producer:*")

		o := h.watch(c, OverviewRequest{Order: LargestFirst}, time.Second)
		require.Equal(t, []string{"mine"}, queueNamesOf(o))
		require.EqualValues(t, 1, o.Stats.Live())
		o = h.watch(c, OverviewRequest{Order: WithWorkers}, time.Second)
		require.Equal(t, []string{"mine", "mine-misspelled"}, queueNamesOf(o))
		require.Zero(t, o.Queues[1].ID)
		require.Equal(t, "w", o.Queues[1].Workers[0].ID)

		_, _, summaryErr := h.QueueSummary(t.Context(), c, "theirs")
		producer := h.principal("producer:*")
		for i, err := range []error{
			summaryErr, errorOf(h.DeadLetters(t.Context(), c, "theirs")), h.Refresh(t.Context(), c, "theirs"),
			h.Regroup(t.Context(), c, "theirs"),
			errorOf(h.Overview(t.Context(), producer, OverviewRequest{})),
		} {
			require.Error(t, err, i)
			require.Equal(t, api.ReasonPermissionDenied, api.AsError(err).Reason, i)
		}
	})
}

func TestMonitor_CallersShareTheMonitorsStatements(t *testing.T) {
	withMonitor(t, func(t *testing.T, h *harness) {
		h.fill("q", 1)
		time.Sleep(20 * time.Second) // the history counts a queue once after it has changed
		reads := func() int { return h.faults.Calls(faults.LiveStats) + h.faults.Calls(faults.SampleQueue) }
		readsOf := func(callers int) int {
			before := reads()
			for range 30 {
				for range callers {
					require.NoError(t, errorOf(h.Overview(t.Context(), access.Caller{}, OverviewRequest{})))
				}
				time.Sleep(time.Second)
			}
			return reads() - before
		}
		require.Zero(t, readsOf(0))
		one := readsOf(1)
		require.NotZero(t, one)
		require.LessOrEqual(t, readsOf(10), one+3, "one more refresh may fall into the period")
		require.Zero(t, readsOf(0))
	})
}

func TestMonitor_RefreshShowsAChangeAtOnce(t *testing.T) {
	withMonitor(t, func(t *testing.T, h *harness) {
		h.fill("old", 0)
		h.watch(access.Caller{}, OverviewRequest{}, 4*time.Second)
		current := func(changed string) Overview {
			require.NoError(t, h.Refresh(t.Context(), access.Caller{}, changed))
			o, err := h.Overview(t.Context(), access.Caller{}, OverviewRequest{})
			require.NoError(t, err)
			return o
		}
		require.NoError(t, errorOf(h.admin.SetPaused(t.Context(), access.Caller{}, "old", true)))
		require.Equal(t, api.CausePaused, current("old").Queues[0].Findings[0].Cause)
		h.add(2)
		require.EqualValues(t, 2, current("q").Stats.Ready)
		require.NoError(t, errorOf(h.admin.DeleteQueue(t.Context(), access.Caller{}, "old", "", true)))
		require.Equal(t, []string{"q"}, queueNamesOf(current("old")))
	})
}

func TestMonitor_RegroupOutlastsASlowGroupingOfDeadLetters(t *testing.T) {
	withMonitor(t, func(t *testing.T, h *harness) {
		h.add(1)
		h.settle(broker.Settlement{Action: storage.ActionDeadLetter})
		h.watch(access.Caller{}, OverviewRequest{}, 4*time.Second)
		release := make(chan struct{})
		h.deadLetters.Load = func(ctx context.Context, key queueKey) (DeadLetters, int64, error) {
			dead, rows, err := h.loadDeadLetters(ctx, key)
			<-release
			return dead, rows, err
		}
		h.deadLetters.MinTTL = time.Hour
		h.summaries.MinTTL = time.Hour
		require.NoError(t, h.Regroup(t.Context(), access.Caller{}, "q")) // starts to group the dead letter

		all := api.Filter{States: []storage.State{storage.StateDead}}
		require.NoError(t, errorOf(h.admin.Purge(t.Context(), access.Caller{}, admin.BulkRequest{Queue: "q", Filter: all, All: true})))
		require.NoError(t, h.Regroup(t.Context(), access.Caller{}, "q"))
		require.NoError(t, errorOf(h.admin.SetPaused(t.Context(), access.Caller{}, "q", true)))
		require.NoError(t, h.Refresh(t.Context(), access.Caller{}, "q"))
		q, err := h.admin.GetQueue(t.Context(), access.Caller{}, "q")
		require.NoError(t, err)
		summary := h.summaries.Peek(queueKey{q.ID, q.Name}).Value
		close(release)
		synctest.Wait()

		dead, err := h.DeadLetters(t.Context(), access.Caller{}, "q")
		require.NoError(t, err)
		require.Empty(t, dead.Groups, "the grouping that began before the purge is replaced")
		require.NotEmpty(t, summary.Findings)
		require.Equal(t, api.CausePaused, summary.Findings[0].Cause, "the summary does not wait for the grouping")
	})
}

func TestMonitor_RefreshDoesNotReadDeadLetters(t *testing.T) {
	withMonitor(t, func(t *testing.T, h *harness) {
		h.add(1)
		h.deadLetters.Load = func(context.Context, queueKey) (DeadLetters, int64, error) {
			t.Error("the dead letters were grouped")
			return DeadLetters{}, 0, nil
		}
		require.NoError(t, h.Refresh(t.Context(), access.Caller{}, "q"))
	})
}

func TestMonitor_HistoryCoversTheTimeBeforeTheFirstCall(t *testing.T) {
	withMonitor(t, func(t *testing.T, h *harness) {
		h.add(30)
		h.settle(broker.Settlement{Action: storage.ActionDeadLetter, Error: "declined"})
		time.Sleep(time.Minute)
		s := h.watch(access.Caller{}, OverviewRequest{}, 4*time.Second).Queues[0]
		day, err := h.History(t.Context(), access.Caller{}, "q", 24*time.Hour)
		require.NoError(t, err)
		for _, sum := range []history.Point{s.Recent.Total(), day.Total()} {
			require.Equal(t, []int64{30, 1, 29}, []int64{sum.Enqueued, sum.Failed, sum.Backlog})
			require.Equal(t, "declined", sum.Errors.Top())
		}
		_, err = h.History(t.Context(), h.principal("observer:other"), "q", 24*time.Hour)
		require.Equal(t, api.ReasonPermissionDenied, api.AsError(err).Reason)
	})
}

func TestMonitor_DeadLettersAreGroupedByCause(t *testing.T) {
	withMonitor(t, func(t *testing.T, h *harness) {
		for _, failure := range [][2]string{
			{"", "order 17 not found"},
			{"", "order a9f-3 not found\nstack trace"},
			{"", `order "x y" not found`},
			{"http", "HTTP 500 for ada@example.com"},
			{"http", "HTTP 500 for bob@example.com"},
			{"http", "HTTP 404 for ada@example.com"},
			{"", ""},
		} {
			h.add(1)
			h.settle(broker.Settlement{Action: storage.ActionDeadLetter, ReasonCode: failure[0], Error: failure[1]})
		}
		dead, err := h.DeadLetters(t.Context(), access.Caller{}, "q")
		require.NoError(t, err)
		require.EqualValues(t, 7, dead.Examined)
		got := make([]string, len(dead.Groups))
		for i, g := range dead.Groups {
			got[i] = fmt.Sprintf("%d %s: %s", g.Count, g.Code, g.Pattern)
			res, err := h.admin.Purge(t.Context(), access.Caller{}, admin.BulkRequest{Queue: "q", Filter: api.Filter{ErrorGroup: g.ID()}, DryRun: true})
			require.NoError(t, err)
			require.Equal(t, g.Count, res.Count, got[i])
		}
		require.Equal(t, []string{"3 : order … not found", "2 http: HTTP 500 for …", "1 http: HTTP 404 for …", "1 : "}, got)
	})
}

func TestMonitor_LargeGroupsSurviveManySmallOnes(t *testing.T) {
	group := func(code string, count, latest int64) admin.ErrorGroup {
		return admin.ErrorGroup{ErrorGroup: storage.ErrorGroup{Code: code}, Count: count, Latest: time.Unix(latest, 0)}
	}
	var d DeadLetters
	d.add([]admin.ErrorGroup{group("a", 2, 5), group("b", 2, 5)})
	unique := make([]admin.ErrorGroup, maxCountedGroups)
	for i := range unique {
		unique[i] = group(fmt.Sprint("code", i), 1, 0)
	}
	d.add(unique)
	d.add([]admin.ErrorGroup{group("a", 1, 4), group("b", 2, 6), group("c", 5, 1)})
	require.Len(t, d.Groups, maxCountedGroups)
	require.Equal(t, []admin.ErrorGroup{group("c", 5, 1), group("b", 4, 6), group("a", 3, 5)}, d.Groups[:3])
	require.True(t, d.Undercounted)
}
