package admin_test

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/options"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

func TestRefused_ExplainReportsRowsThatAwaitIngestion(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, h, other *replicatest.Replica) {
		h.Fill("q", 0)
		h.Store.Inject(faults.Ingest, faults.Fault{Err: storage.ErrLocked})
		other.Store.Inject(faults.Ingest, faults.Fault{Err: storage.ErrLocked})
		synctest.Wait() // for the polls that began before the fault
		h.Commit("q", 3)
		h.Commit("new", 2)
		for _, problem := range []bool{false, true} {
			for queue, want := range map[string]string{"q": "ingest 3 messages", "new": "ingest at least 1 message"} {
				x, err := h.ExplainQueue(t.Context(), access.Caller{}, queue)
				require.NoError(t, err)
				require.Len(t, x.Findings, 1)
				require.Equal(t, api.CauseAwaitingIngestion, x.Findings[0].Cause)
				require.Equal(t, problem, x.Findings[0].Problem, x.Findings[0].Description)
				require.Contains(t, x.Findings[0].Description, want)
			}
			time.Sleep(diagnosis.NormalWait + time.Second)
		}
	})
}

// Rules: E15
func TestRefused_ExplainReportsRefusedMessages(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		h.Fill("q", 0)
		h.Refuse("q", 2)
		h.Refuse("no such", 1)
		for queue, want := range map[string][]string{
			"q":       {`refused 2 messages .*the payload has 2 bytes`, "queuebox-server refused retry --all q"},
			"no such": {`refused 1 message .*the queue does not exist`, "queuebox-server queues create 'no such'"},
		} {
			x, err := h.ExplainQueue(t.Context(), access.Caller{}, queue)
			require.NoError(t, err)
			require.Len(t, x.Findings, 1)
			f := x.Findings[0]
			require.Regexp(t, want[0], f.Description)
			require.Equal(t, diagnosis.QueueFinding{Cause: api.CauseRefusedMessages, Problem: true, Description: f.Description, Command: want[1]}, f)
			require.NotZero(t, x.Now)
		}
		_, err := h.ExplainQueue(t.Context(), access.Caller{}, "unknown")
		_ = replicatest.RequireReason(t, err, api.ReasonQueueNotFound)
		_, err = h.ExplainQueue(t.Context(), h.Principal("olga", "observer:q"), "no such")
		_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)
	})
}

// Rules: E15
func TestRefused_ListRefusedReportsRowsThatAwaitIngestion(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		h.Refuse("refused", 1)
		h.Commit("waiting", 1)
		for queue, want := range map[string]bool{"refused": false, "waiting": true} {
			got, err := h.ListRefused(t.Context(), access.Caller{}, queue, api.Page{})
			require.NoError(t, err)
			require.Equal(t, want, got.AwaitingIngestion, queue)
		}
	})
}

// Rules: E15
func TestRefused_ListRefusedPagesThroughPermittedQueues(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		h.Refuse("mine.b", 3)
		h.Refuse("hidden", 1)
		h.Refuse("mine.a", 1)
		observer := h.Principal("olga", "observer:mine.*")
		list := func(queue string) (pages []string) {
			for page := (api.Page{Size: 2}); len(pages) == 0 || page.Token != ""; {
				got, err := h.ListRefused(t.Context(), observer, queue, page)
				require.NoError(t, err)
				text := fmt.Sprint(got.Counts)
				for _, m := range got.Messages {
					text += " " + m.Queue + "/" + m.IdempotencyKey
				}
				pages, page.Token = append(pages, text), got.NextToken
			}
			return pages
		}
		require.Equal(t, []string{"map[mine.a:1 mine.b:3] mine.a/k1 mine.b/k1", "map[] mine.b/k2 mine.b/k3", "map[]"}, list(""))
		require.Equal(t, []string{"map[mine.b:3] mine.b/k1 mine.b/k2", "map[] mine.b/k3"}, list("mine.b"))

		counts, err := h.RefusedCounts(t.Context(), observer)
		require.NoError(t, err)
		require.Equal(t, map[string]int64{"mine.a": 1, "mine.b": 3}, counts)
		_, err = h.ListRefused(t.Context(), observer, "hidden", api.Page{})
		_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)
		_, err = h.ListRefused(t.Context(), observer, "mine.a", api.Page{Token: admin.RefusedToken("hidden", 1)})
		_ = replicatest.RequireReason(t, err, api.ReasonInvalidArgument)
	})
}

// Rules: E15
func TestRefused_ResolveRefusedChangesOnlyTheSelectedMessages(t *testing.T) {
	var log strings.Builder
	replicatest.Simulate(t, func(c *options.Options) { c.AuditLogger = slog.New(slog.NewTextHandler(&log, nil)) }, func(t *testing.T, h *replicatest.Replica) {
		h.Refuse("q", admin.RefusedPage+3)
		h.Refuse("other", 1)
		wakes := 0
		h.OnWakeIngest(func() { wakes++ })
		resolve := func(r admin.ResolveRequest, want int) string {
			t.Helper()
			r.Queue = "q"
			n, next, err := h.ResolveRefused(t.Context(), h.Principal("ann", "admin:q"), r)
			require.NoError(t, err)
			require.Equal(t, want, n)
			return next
		}
		require.Empty(t, resolve(admin.ResolveRequest{IdempotencyKey: "k2", Discard: true}, 1))
		require.Contains(t, log.String(), "action=DiscardRefusedMessages outcome=ok principal=ann queue=q params.all=false params.count=1")
		require.Zero(t, wakes)

		next := resolve(admin.ResolveRequest{All: true}, admin.RefusedPage)
		require.Equal(t, 1, wakes)
		// The next page skips the messages that have been refused again, so that a retry ends.
		res, err := h.Store.Ingest(t.Context(), storage.IngestParams{Rows: storage.IncomingFilter{Limit: 1000}})
		require.NoError(t, err)
		require.Equal(t, admin.RefusedPage, res.Refused)
		require.Empty(t, resolve(admin.ResolveRequest{All: true, ResumeToken: next}, 2))

		list, err := h.ListRefused(t.Context(), access.Caller{}, "", api.Page{})
		require.NoError(t, err)
		require.Equal(t, map[string]int64{"q": admin.RefusedPage, "other": 1}, list.Counts)
	})
}

// Rules: E15
func TestRefused_MessageWithAnInvalidQueueNameCanBeDiscarded(t *testing.T) {
	replicatest.Simulate(t, func(*options.Options) {}, func(t *testing.T, h *replicatest.Replica) {
		const name = "q\u00a0" // the SQL interface rejects only ASCII whitespace
		h.Refuse(name, 1)
		n, _, err := h.ResolveRefused(t.Context(), access.Caller{}, admin.ResolveRequest{Queue: name, All: true, Discard: true})
		require.NoError(t, err)
		require.Equal(t, 1, n)
	})
}

// Rules: E15
func TestRefused_GaugeCountsRefusedMessages(t *testing.T) {
	replicatest.Simulate(t, func(c *options.Options) { c.QueueLabels = 1 }, func(t *testing.T, h *replicatest.Replica) {
		h.Fill("a", 0)
		for i, name := range []string{"a", "b", "c"} {
			h.Refuse(name, i+1)
		}
		time.Sleep(time.Minute)
		require.Zero(t, h.Store.Calls(faults.CountRefused), "only a scrape starts a count")
		for range 2 {
			require.Subset(t, h.Scrape(), map[string]float64{"queue_refused_messages a": 1, "queue_refused_messages (other)": 2 + 3})
		}
		require.Equal(t, 1, h.Store.Calls(faults.CountRefused), "the second scrape reuses the count")

		_, _, err := h.ResolveRefused(t.Context(), access.Caller{}, admin.ResolveRequest{Queue: "a", All: true, Discard: true})
		require.NoError(t, err)
		require.Subset(t, h.ScrapeFor(time.Second), map[string]float64{"queue_refused_messages a": 0, "queue_refused_messages b": 2})

		h.Store.Inject(faults.CountRefused, faults.Fault{Err: storage.ErrUnavailable})
		got := h.ScrapeFor(2 * time.Minute)
		require.NotContains(t, got, "queue_refused_messages b", "the count is stale")
		require.Contains(t, got, "queue_messages a ready")
	})
}
