package broker

import (
	"database/sql"
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// commit enqueues n messages as a client transaction would. Their references are "k1", "k2" and so
// on, and their payloads have 2 bytes.
func (h *harness) commit(queue string, n int) {
	h.t.Helper()
	db, err := sql.Open("sqlite", "file:"+h.path+"?_pragma=busy_timeout(60000)")
	require.NoError(h.t, err)
	_, err = db.ExecContext(h.t.Context(), `WITH RECURSIVE n(i) AS (VALUES (1) UNION ALL SELECT i + 1 FROM n WHERE i < ?)
		INSERT INTO incoming (queue, payload, idempotency_key, ordering_key) SELECT ?, x'6869', 'k' || i, 'o' FROM n`, n, queue)
	require.NoError(h.t, err)
	require.NoError(h.t, db.Close())
}

// refuse commits n messages and has them refused, as by a replica that creates no queues and
// accepts only smaller payloads.
func (h *harness) refuse(queue string, n int) {
	h.t.Helper()
	h.commit(queue, n)
	res, err := h.faults.Ingest(h.t.Context(), storage.IngestParams{Rows: storage.IncomingFilter{Limit: n}, MaxPayloadBytes: 1})
	require.NoError(h.t, err)
	require.Equal(h.t, n, res.Refused)
}

func TestE15ExplainReportsRefusedMessages(t *testing.T) {
	gaugeTest(t, func(*Config) {}, func(t *testing.T, h *harness) {
		h.fill("q", 0)
		h.refuse("q", 2)
		h.refuse("no such", 1)
		for queue, want := range map[string][]string{
			"q":       {`refused 2 messages .*the payload has 2 bytes`, "queuebox-server refused retry --all q"},
			"no such": {`refused 1 message .*the queue does not exist`, "queuebox-server queues create 'no such'"},
		} {
			x, err := h.ExplainQueue(t.Context(), Caller{}, queue)
			require.NoError(t, err)
			require.Len(t, x.Findings, 1)
			f := x.Findings[0]
			require.Regexp(t, want[0], f.Description)
			require.Equal(t, QueueFinding{Cause: CauseRefusedMessages, Problem: true, Description: f.Description, Command: want[1]}, f)
			require.NotZero(t, x.Now)
		}
		_, err := h.ExplainQueue(t.Context(), Caller{}, "unknown")
		_ = requireReason(t, err, ReasonQueueNotFound)
		_, err = h.ExplainQueue(t.Context(), h.principal("olga", "observer:q"), "no such")
		_ = requireReason(t, err, ReasonPermissionDenied)
	})
}

func TestE15ListRefusedPagesThroughPermittedQueues(t *testing.T) {
	gaugeTest(t, func(*Config) {}, func(t *testing.T, h *harness) {
		h.refuse("mine.b", 3)
		h.refuse("hidden", 1)
		h.refuse("mine.a", 1)
		observer := h.principal("olga", "observer:mine.*")
		list := func(queue string) (pages []string) {
			for page := (Page{Size: 2}); len(pages) == 0 || page.Token != ""; {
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
		_, err = h.ListRefused(t.Context(), observer, "hidden", Page{})
		_ = requireReason(t, err, ReasonPermissionDenied)
		_, err = h.ListRefused(t.Context(), observer, "mine.a", Page{Token: refusedToken("hidden", 1)})
		_ = requireReason(t, err, ReasonInvalidArgument)
	})
}

func TestE15ResolveRefusedChangesOnlyTheSelectedMessages(t *testing.T) {
	var log strings.Builder
	gaugeTest(t, func(c *Config) { c.AuditLogger = slog.New(slog.NewTextHandler(&log, nil)) }, func(t *testing.T, h *harness) {
		h.refuse("q", bulkPageSize+3)
		h.refuse("other", 1)
		wakes := 0
		h.Operator.wakeIngest = func() { wakes++ }
		resolve := func(r ResolveRequest, want int) string {
			t.Helper()
			r.Queue = "q"
			n, next, err := h.ResolveRefused(t.Context(), h.principal("ann", "admin:q"), r)
			require.NoError(t, err)
			require.Equal(t, want, n)
			return next
		}
		require.Empty(t, resolve(ResolveRequest{IdempotencyKey: "k2", Discard: true}, 1))
		require.Contains(t, log.String(), "action=ResolveRefusedMessages outcome=ok principal=ann queue=q params.all=false params.discard=true params.count=1")
		require.Zero(t, wakes)

		next := resolve(ResolveRequest{All: true}, bulkPageSize)
		require.Equal(t, 1, wakes)
		// The next page skips the messages that have been refused again, so that a retry ends.
		res, err := h.faults.Ingest(t.Context(), storage.IngestParams{Rows: storage.IncomingFilter{Limit: 1000}})
		require.NoError(t, err)
		require.Equal(t, bulkPageSize, res.Refused)
		require.Empty(t, resolve(ResolveRequest{All: true, PageToken: next}, 2))

		list, err := h.ListRefused(t.Context(), Caller{}, "", Page{})
		require.NoError(t, err)
		require.Equal(t, map[string]int64{"q": bulkPageSize, "other": 1}, list.Counts)
	})
}

func TestE15MessageWithAnInvalidQueueNameCanBeDiscarded(t *testing.T) {
	gaugeTest(t, func(*Config) {}, func(t *testing.T, h *harness) {
		const name = "q\u00a0" // the SQL interface rejects only ASCII whitespace
		h.refuse(name, 1)
		n, _, err := h.ResolveRefused(t.Context(), Caller{}, ResolveRequest{Queue: name, All: true, Discard: true})
		require.NoError(t, err)
		require.Equal(t, 1, n)
	})
}

func TestE15GaugeCountsRefusedMessages(t *testing.T) {
	gaugeTest(t, func(c *Config) { c.QueueLabels = 1 }, func(t *testing.T, h *harness) {
		h.fill("a", 0)
		for i, name := range []string{"a", "b", "c"} {
			h.refuse(name, i+1)
		}
		time.Sleep(time.Minute)
		require.Zero(t, h.faults.Calls(faults.CountRefused), "only a scrape starts a count")
		for range 2 {
			require.Subset(t, h.scrape(), map[string]float64{"queue_refused_messages a": 1, "queue_refused_messages (other)": 2 + 3})
		}
		require.Equal(t, 1, h.faults.Calls(faults.CountRefused), "the second scrape reuses the count")

		_, _, err := h.ResolveRefused(t.Context(), Caller{}, ResolveRequest{Queue: "a", All: true, Discard: true})
		require.NoError(t, err)
		require.Subset(t, h.scrapeFor(time.Second), map[string]float64{"queue_refused_messages a": 0, "queue_refused_messages b": 2})

		h.faults.Inject(faults.CountRefused, faults.Fault{Err: storage.ErrUnavailable})
		got := h.scrapeFor(2 * time.Minute)
		require.NotContains(t, got, "queue_refused_messages b", "the count is stale")
		require.Contains(t, got, "queue_messages a ready")
	})
}
