package diagnosis_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/broker/presence"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/replica/replicatest"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// subscribe starts a worker that claims from queue "q" until its slots are full.
func subscribe(h *replicatest.Replica, worker string, slots int) (stop func()) {
	ctx, stop := context.WithCancel(h.T.Context())
	go func() {
		for slots > 0 && ctx.Err() == nil {
			req := broker.ClaimRequest{Queue: "q", WorkerID: worker, Lease: time.Hour, MaxMessages: slots, Wait: time.Minute}
			res, err := h.Claim(ctx, access.Caller{}, req)
			if err != nil {
				return
			}
			slots -= len(res.Messages)
		}
	}()
	synctest.Wait()
	return stop
}

// workerLines returns a line for each worker and warning on every page of ListWorkers.
func workerLines(h *replicatest.Replica, c access.Caller, queue string) (lines []string) {
	h.T.Helper()
	for token := ""; ; {
		page, err := h.ListWorkers(h.T.Context(), c, queue, token)
		require.NoError(h.T, err)
		for _, w := range page.Workers {
			lines = append(lines, fmt.Sprintf("%s %s@%s free=%d held=%d", w.Queue, w.ID, w.Replica, w.FreeSlots, w.Held))
		}
		lines = append(lines, page.Warnings...)
		if token = page.NextToken; token == "" {
			return lines
		}
	}
}

func TestWorkers_ListsEveryKindOfWorker(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		a.Add(4)
		a.Poll("q", "silent", 1)
		held := a.Poll("q", "renews", 2)
		stop := subscribe(b, "steady", 4)
		b.Poll("q", "gone", 1)
		time.Sleep(32 * time.Second)

		c, renewed := access.Caller{Principal: auth.Unrestricted("mailer"), Peer: &access.Peer{Address: "10.0.0.1:5", UserAgent: "sdk/1"}}, time.Now().UTC()
		_, err := b.Renew(t.Context(), c, "q", []broker.Renewal{{Claim: api.RefOf(held[0])}})
		require.NoError(t, err)
		b.Poll("typo", "polls", 1)
		ctx, disconnect := context.WithCancel(t.Context())
		for _, h := range []*replicatest.Replica{a, b} {
			go func() {
				_, _ = h.Claim(ctx, access.Caller{}, broker.ClaimRequest{Queue: "q", WorkerID: "waits", MaxMessages: 5, Wait: time.Minute})
			}()
		}
		time.Sleep(time.Millisecond)
		require.Equal(t, []string{
			"q renews@b free=0 held=2", "q silent@ free=0 held=1", "q steady@b free=3 held=1", "q waits@a free=10 held=0",
			"typo polls@b free=0 held=0",
		}, workerLines(a, access.Caller{}, ""))
		page, err := a.ListWorkers(t.Context(), access.Caller{}, "q", "")
		require.NoError(t, err)
		require.WithinDuration(t, renewed, page.Workers[0].LastSeen, 5*time.Millisecond)
		page.Workers[0].LastSeen = time.Time{}
		require.Equal(t, diagnosis.WorkerInfo{Peer: *c.Peer, Queue: "q", ID: "renews", Principal: "mailer", Replica: "b", Held: 2}, page.Workers[0])

		disconnect()
		stop()
		require.NoError(t, a.Apply(replicatest.Complete(held[1])))
		time.Sleep(2 * time.Second)
		require.Equal(t, []string{"q renews@b free=0 held=1", "q silent@ free=0 held=1", "q steady@ free=0 held=1"}, workerLines(a, access.Caller{}, "q"))
	})
}

func TestWorkers_ReplicasReportOnlyOnRequest(t *testing.T) {
	need.Slow(t, "runs the maintenance jobs for over a minute of fake time")
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		// Reports are written on whole seconds, and must not fall between two of the worker's polls.
		time.Sleep(500 * time.Millisecond)
		subscribe(b, "w", 1)
		time.Sleep(2500 * time.Millisecond)
		require.Zero(t, b.Store.Calls(faults.PutRecord), "a waiting worker causes no writes")
		require.Zero(t, a.Store.Calls(faults.GetRecords), "a replica without workers does not poll")
		for _, wait := range []time.Duration{2 * time.Second, 0, 0} {
			began := time.Now()
			require.Equal(t, []string{"q w@b free=1 held=0"}, workerLines(a, access.Caller{}, ""))
			require.Equal(t, wait, time.Since(began))
			time.Sleep(35 * time.Second)
		}
		time.Sleep(26 * time.Second)
		writes := b.Store.Calls(faults.PutRecord)
		time.Sleep(3 * time.Second)
		require.Equal(t, writes, b.Store.Calls(faults.PutRecord), "the request has expired")
	})
}

func TestWorkers_WarnsAboutMissingReports(t *testing.T) {
	need.Slow(t, "runs the maintenance jobs for over a minute of fake time")
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		subscribe(a, "local", 1)
		subscribe(b, "remote", 1)
		const local = "q local@a free=1 held=0"
		a.Store.Inject(faults.PutRecord, faults.Fault{Err: storage.ErrReadOnly, Times: 1})
		require.Equal(t, []string{local, "the workers of other replicas may be missing, because the database is read-only"}, workerLines(a, access.Caller{}, ""))
		time.Sleep(time.Second)
		require.Equal(t, []string{local, "q remote@b free=1 held=0"}, workerLines(a, access.Caller{}, ""))

		b.Store.Inject(faults.Any, faults.Fault{Refuse: true})
		time.Sleep(6 * time.Second)
		require.Equal(t, []string{local, "replica b stopped reporting; if it is still running, its workers are missing"}, workerLines(a, access.Caller{}, ""))
		time.Sleep(time.Minute)
		require.Equal(t, []string{local}, workerLines(a, access.Caller{}, ""))
		rows, err := a.Store.ListRecords(t.Context(), storage.RecordRange{Kind: "workers"}, 10)
		require.NoError(t, err)
		require.Len(t, rows, 2, "only the request and the report of replica a remain")
	})
}

func TestWorkers_PagesAndAuthorization(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		var want []string
		for i := range diagnosis.WorkerPageQueues + 5 {
			name := fmt.Sprintf("team.%03d", i)
			b.Poll(name, "w", 1)
			want = append(want, name+" w@b free=0 held=0")
		}
		b.Add(1)
		b.Poll("q", "hidden", 1)
		b.Poll("unknown", "hidden", 1)
		c := access.Caller{Principal: &auth.Principal{Name: "team", Grants: []auth.Grant{{Role: auth.Observer, Pattern: "team.*"}}}}
		require.Equal(t, want, workerLines(a, c, ""))
		_, err := a.ListWorkers(t.Context(), c, "q", "")
		_ = replicatest.RequireReason(t, err, api.ReasonPermissionDenied)
		for _, bad := range [][2]string{{"\xff", ""}, {"", "bad"}, {"team.1", api.QueuePageToken("a")}} {
			_, err = a.ListWorkers(t.Context(), c, bad[0], bad[1])
			_ = replicatest.RequireReason(t, err, api.ReasonInvalidArgument)
		}
	})
}

func TestWorkers_HostileWorkerIDs(t *testing.T) {
	replicatest.WithReplicas(t, func(t *testing.T, a, b *replicatest.Replica) {
		for i := range 5100 {
			id := fmt.Sprint(i, strings.Repeat("<", 250)) // JSON escapes "<" as six bytes
			b.Workers.BeginClaim(presence.Key{Queue: "flood", WorkerID: id, Principal: "hostile"}, 1).EndClaim(1, false)
		}
		for i := range 10 {
			subscribe(b, fmt.Sprint(i), 1)
		}
		const full = "replica b has too many workers to list them all"
		require.Equal(t, []string{full}, workerLines(a, access.Caller{}, "q")[10:], "the other principal's workers are all listed")
		require.Equal(t, []string{full, `queue "flood" has 5000 workers; only the first 1000 are listed`}, workerLines(b, access.Caller{}, "flood")[1000:])
		rows, err := a.Store.ListRecords(t.Context(), storage.RecordRange{Kind: "workers"}, 10)
		require.NoError(t, err)
		require.Less(t, len(rows[1].Body), 1<<20)
	})
}
