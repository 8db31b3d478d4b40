package diagnosis_test

import (
	"database/sql"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/internal/storeop"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/server/internal/telemetry/history"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// flowScene is a replica whose queue "q" has batches or groups.
type flowScene struct{ *replicatest.Replica }

func withFlow(t *testing.T, test func(*testing.T, flowScene)) {
	t.Helper()
	replicatest.Simulate(t, replicatest.LongWaits, func(t *testing.T, h *replicatest.Replica) { test(t, flowScene{h}) })
}

// enqueue returns the id of the last message.
func (s flowScene) enqueue(ms ...storage.NewMessage) string {
	s.T.Helper()
	res, err := s.Enqueue(s.T.Context(), access.Caller{}, ms)
	require.NoError(s.T, err)
	return wireid.Message(res.Items[len(ms)-1].Ref)
}

// start enqueues a member to queue "parts", and returns the id of its callback in "q".
func (s flowScene) start(key string, requireSuccess bool) string {
	s.T.Helper()
	return s.enqueue(
		storage.NewMessage{Queue: "parts", Batch: storage.BatchRef{Queue: "q", Key: key}},
		storage.NewMessage{Queue: "q", AfterBatch: key, RequireSuccess: requireSuccess})
}

func (s flowScene) rejectMember() {
	s.T.Helper()
	m := s.Poll("parts", "w", 1)[0]
	require.NoError(s.T, s.Apply(broker.Settlement{Queue: "parts", Claim: api.RefOf(m), Action: storage.ActionDeadLetter}))
}

func (s flowScene) findings() []diagnosis.QueueFinding {
	s.T.Helper()
	x, err := s.ExplainQueue(s.T.Context(), access.Caller{}, "q")
	require.NoError(s.T, err)
	return x.Findings
}

func (s flowScene) blockers(id string) []string {
	s.T.Helper()
	x, err := s.ExplainMessage(s.T.Context(), access.Caller{}, api.Target{Queue: "q", MessageID: id})
	require.NoError(s.T, err)
	return x.Blockers
}

func TestBatches_ExplainFindsTheDeadMemberThatHoldsACallback(t *testing.T) {
	withFlow(t, func(t *testing.T, s flowScene) {
		id := s.start("-it's", true)
		f := s.findings()[0]
		require.Equal(t, api.CauseWaitingForBatch, f.Cause)
		require.False(t, f.Problem)
		require.Contains(t, f.Description, `The batch extends to queue "parts".`)
		require.Equal(t, `queuebox-server batch get q -- '-it'\''s'`, f.Command)
		require.Equal(t, []string{`waiting for batch "-it's", which has 1 unfinished member`}, s.blockers(id))

		s.rejectMember()
		f = s.findings()[0]
		require.Equal(t, api.CauseCallbackHeld, f.Cause)
		require.True(t, f.Problem)
		require.Equal(t, id, f.MessageID)
		require.Equal(t, `queuebox-server redrive --batch-key='-it'\''s' --batch-queue=q parts`, f.Command)
		require.Regexp(t, `^held by batch "-it's", which has 1 dead member\. .*redrive .* parts.*batch accept-failures q .*batch cancel q `, s.blockers(id)[0])
	})
}

func TestBatches_DeadMemberDoesNotHoldACallbackThatAcceptsFailures(t *testing.T) {
	withFlow(t, func(t *testing.T, s flowScene) {
		s.start("b", false)
		s.start("b", false)
		s.rejectMember()
		require.False(t, s.findings()[0].Problem)
	})
}

func TestBatches_ExplainSuggestsNoCommandThatWouldDecideForTheOwner(t *testing.T) {
	withFlow(t, func(t *testing.T, s flowScene) {
		id := s.start("b", true)
		member := s.enqueue(storage.NewMessage{Queue: "parts", Batch: storage.BatchRef{Queue: "q", Key: "b"}})
		require.NoError(t, replicatest.ErrorOf(s.Cancel(t.Context(), access.Caller{}, api.Target{Queue: "parts", MessageID: member})))
		s.rejectMember()
		f := s.findings()[0]
		require.Equal(t, api.CauseCallbackHeld, f.Cause)
		require.Empty(t, f.Command, "a redrive cannot release the callback")
		require.Regexp(t, "redrive .*batch accept-failures", f.Description, "but it saves the dead member's work")

		// A cancellation was interrupted after its first step.
		q, err := s.Store.GetQueue(t.Context(), "q")
		require.NoError(t, err)
		_, err = s.Store.DecideBatch(t.Context(), storage.BatchRef{QueueID: q.ID, Queue: "q", Key: "b"}, storage.BatchCancelled)
		require.NoError(t, err)
		require.Regexp(t, `^held by batch "b", which was cancelled .*batch cancel q b`, s.blockers(id)[0])
	})
}

func nestedCallback(queue, awaited, home, joined string) storage.NewMessage {
	return storage.NewMessage{Queue: queue, AfterBatch: awaited, Batch: storage.BatchRef{Queue: home, Key: joined}}
}

func TestBatches_ExplainReportsCallbacksThatWaitForEachOther(t *testing.T) {
	withFlow(t, func(t *testing.T, s flowScene) {
		s.enqueue(storage.NewMessage{Queue: "parts", Batch: storage.BatchRef{Queue: "q", Key: "a"}})
		id := s.enqueue(nestedCallback("q", "a", "other", "b"))
		s.enqueue(nestedCallback("other", "b", "q", "c"))
		s.enqueue(storage.NewMessage{Queue: "q", AfterBatch: "c"})
		require.False(t, s.findings()[0].Problem, "nested batches only wait")

		s.enqueue(nestedCallback("q", "c", "q", "a"))
		f := s.findings()[0]
		require.Equal(t, api.CauseCallbackHeld, f.Cause)
		require.True(t, f.Problem)
		require.Equal(t, id, f.MessageID)
		require.Empty(t, f.Command)
		require.Equal(t, []string{`held by batch "a", which waits for this callback through batches "b" and "c". ` +
			"To end the cycle, run `queuebox-server cancel --id=" + id + " q`"}, s.blockers(id))

		require.NoError(t, replicatest.ErrorOf(s.Cancel(t.Context(), access.Caller{}, api.Target{Queue: "q", MessageID: id})))
		require.Len(t, s.Poll("other", "w", 1), 1)
	})
}

func TestBatches_HeldCallbackIsFoundAmongHealthyOnesWithoutAsking(t *testing.T) {
	withFlow(t, func(t *testing.T, s flowScene) {
		for i := range 30 {
			later := storage.NewMessage{Queue: "parts", Batch: storage.BatchRef{Queue: "q", Key: fmt.Sprint(i)}, Delay: 24 * time.Hour}
			s.enqueue(later, storage.NewMessage{Queue: "q", AfterBatch: fmt.Sprint(i)})
		}
		s.start("stuck", true)
		s.rejectMember()
		// The queue's own counts look healthy, because it always has a message that has just begun to run.
		held := false
		for range 2 * history.RecentSpan / time.Minute {
			s.Add(1)
			m := s.Take()
			time.Sleep(2 * time.Second)
			held = held || s.Scrape()["problem callback_held q"] == 1
			require.NoError(t, s.Apply(replicatest.Complete(m)))
			if held {
				break
			}
			time.Sleep(time.Minute)
		}
		require.True(t, held)
	})
}

func TestBatches_ExplainReportsMembersInTheIncomingTable(t *testing.T) {
	withFlow(t, func(t *testing.T, s flowScene) {
		id := s.start("b", false)
		s.Store.Inject(faults.Ingest, faults.Fault{Err: storage.ErrLocked})
		synctest.Wait() // for the polls that began before the fault
		db, err := sql.Open("sqlite", "file:"+s.Path+"?_pragma=busy_timeout(60000)")
		require.NoError(t, err)
		defer func() { require.NoError(t, db.Close()) }()
		_, err = db.ExecContext(t.Context(), `INSERT INTO incoming (queue, payload, idempotency_key, batch_queue, batch_key) VALUES ('more', x'', 'k', 'q', 'b')`)
		require.NoError(t, err)
		require.Equal(t, []string{`waiting for batch "b", which has 2 unfinished members, at least one of which awaits ingestion`}, s.blockers(id))
		require.False(t, s.findings()[0].Problem)

		_, err = db.ExecContext(t.Context(), `UPDATE incoming SET refused = 1, refusal = 'too large'`)
		require.NoError(t, err)
		time.Sleep(time.Second) // the counts of refused messages are cached
		f := s.findings()[0]
		require.True(t, f.Problem)
		require.Contains(t, f.Description, `at least one of which queue "more" has refused`)
		require.Equal(t, "queuebox-server refused list more", f.Command)
	})
}

func TestBatches_PausedGroupIsAProblemOnceAMessageWaits(t *testing.T) {
	withFlow(t, func(t *testing.T, s flowScene) {
		paused := storage.NewGroupOverrides(map[string]storage.GroupLimit{"g": {Paused: true}})
		_, err := s.CreateQueue(t.Context(), access.Caller{}, api.QueueSpec{Name: "q", Settings: api.Settings{GroupOverrides: &paused}})
		require.NoError(t, err)
		require.False(t, s.findings()[0].Problem)

		id := s.enqueue(storage.NewMessage{Queue: "q", GroupKey: "g", OrderingKey: "k"})
		time.Sleep(time.Second) // the counts of groups are cached
		found := s.findings()
		require.Len(t, found, 1)
		require.True(t, found[0].Problem)
		require.Equal(t, "queuebox-server groups resume q g", found[0].Command)
		require.Equal(t, []string{`group "g" is paused`}, s.blockers(id))
	})
}

func TestBatches_ExplainCountsNoGroupsInAQueueWithoutGroupLimits(t *testing.T) {
	withFlow(t, func(t *testing.T, s flowScene) {
		s.enqueue(storage.NewMessage{Queue: "q", GroupKey: "g", Delay: time.Hour})
		require.Equal(t, api.CauseOnlyDelayed, s.findings()[0].Cause)
		require.Zero(t, s.Store.Calls(storeop.LargestGroups))
	})
}
