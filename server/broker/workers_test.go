package broker

import (
	"context"
	"database/sql/driver"
	"fmt"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	driversqlite "modernc.org/sqlite"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
	"github.com/queuebox/queuebox/test/testutil/need"
)

// The SQL function go_now lets SQLite use the fake clock of testing/synctest.
var errGoNow = driversqlite.RegisterScalarFunction("go_now", 0, func(*driversqlite.FunctionContext, []driver.Value) (driver.Value, error) {
	return time.Now().UnixMicro(), nil
})

// withReplicas runs test with two brokers named "a" and "b". They share a database and a fake clock.
func withReplicas(t *testing.T, test func(t *testing.T, a, b *harness)) {
	t.Helper()
	require.NoError(t, errGoNow)
	synctest.Test(t, func(t *testing.T) {
		store, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "q.db"), ClockExpr: "go_now()"})
		require.NoError(t, err)
		var wg sync.WaitGroup
		t.Cleanup(func() {
			wg.Wait()
			require.NoError(t, store.Close())
		})
		start := func(name string) *harness {
			h, cfg := &harness{t: t, faults: faults.Wrap(store)}, DefaultConfig()
			cfg.Store, cfg.Replica = h.faults, name
			h.Broker, err = New(cfg)
			require.NoError(t, err)
			wg.Go(func() { h.Run(t.Context()) })
			return h
		}
		test(t, start("a"), start("b"))
	})
}

// poll claims without waiting. The lease lasts an hour.
func (h *harness) poll(queue, worker string, n int) []storage.Claimed {
	h.t.Helper()
	res, err := h.Claim(h.t.Context(), Caller{}, ClaimRequest{Queue: queue, WorkerID: worker, MaxMessages: n, Lease: time.Hour})
	require.NoError(h.t, err)
	return res.Messages
}

// subscribe opens a Work stream on queue "q".
func (h *harness) subscribe(worker string, credit int) *pipe[WorkRequest] {
	p := openPipe(h.t, h.Work)
	p.requests <- &WorkRequest{Start: &WorkStart{Queue: "q", WorkerID: worker, Lease: time.Hour}, Credit: credit}
	synctest.Wait()
	return p
}

// workerLines returns a line for each worker and warning on every page of ListWorkers.
func (h *harness) workerLines(c Caller, queue string) (lines []string) {
	h.t.Helper()
	for token := ""; ; {
		page, err := h.ListWorkers(h.t.Context(), c, queue, token)
		require.NoError(h.t, err)
		for _, w := range page.Workers {
			lines = append(lines, fmt.Sprintf("%s %s@%s free=%d held=%d", w.Queue, w.ID, w.Replica, w.FreeSlots, w.Held))
		}
		lines = append(lines, page.Warnings...)
		if token = page.NextToken; token == "" {
			return lines
		}
	}
}

func TestM5ListsEveryKindOfWorker(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		a.add(4)
		a.poll("q", "silent", 1)
		held := a.poll("q", "renews", 2)
		stream := b.subscribe("stream", 4)
		<-stream.responses
		b.poll("q", "gone", 1)
		time.Sleep(32 * time.Second)

		c, renewed := Caller{Principal: auth.Unrestricted("mailer"), Peer: &Peer{"10.0.0.1:5", "sdk/1"}}, time.Now().UTC()
		_, err := b.Renew(t.Context(), c, "q", []Renewal{{Claim: RefOf(held[0])}})
		require.NoError(t, err)
		b.poll("typo", "polls", 1)
		ctx, disconnect := context.WithCancel(t.Context())
		for _, h := range []*harness{a, b} {
			go func() {
				_, _ = h.Claim(ctx, Caller{}, ClaimRequest{Queue: "q", WorkerID: "waits", MaxMessages: 5, Wait: time.Minute})
			}()
		}
		time.Sleep(time.Millisecond)
		require.Equal(t, []string{
			"q renews@b free=0 held=2", "q silent@ free=0 held=1", "q stream@b free=3 held=1", "q waits@a free=10 held=0",
			"typo polls@b free=0 held=0",
		}, a.workerLines(Caller{}, ""))
		page, err := a.ListWorkers(t.Context(), Caller{}, "q", "")
		require.NoError(t, err)
		require.WithinDuration(t, renewed, page.Workers[0].LastSeen, 5*time.Millisecond)
		page.Workers[0].LastSeen = time.Time{}
		require.Equal(t, WorkerInfo{Peer: *c.Peer, Queue: "q", ID: "renews", Principal: "mailer", Replica: "b", Held: 2}, page.Workers[0])

		disconnect()
		stream.cancel()
		require.NoError(t, a.apply(complete(held[1])))
		time.Sleep(2 * time.Second)
		require.Equal(t, []string{"q renews@b free=0 held=1", "q silent@ free=0 held=1", "q stream@ free=0 held=1"}, a.workerLines(Caller{}, "q"))
	})
}

func TestM5D18ReplicasReportOnlyOnRequest(t *testing.T) {
	need.Slow(t, "runs the maintenance jobs for over a minute of fake time")
	withReplicas(t, func(t *testing.T, a, b *harness) {
		b.subscribe("w", 1)
		time.Sleep(3 * time.Second)
		require.Zero(t, b.faults.Calls(faults.PutRecord), "a waiting worker causes no writes")
		require.Zero(t, a.faults.Calls(faults.GetRecords), "a replica without workers does not poll")
		for _, wait := range []time.Duration{2 * time.Second, 0, 0} {
			began := time.Now()
			require.Equal(t, []string{"q w@b free=1 held=0"}, a.workerLines(Caller{}, ""))
			require.Equal(t, wait, time.Since(began))
			time.Sleep(35 * time.Second)
		}
		time.Sleep(26 * time.Second)
		writes := b.faults.Calls(faults.PutRecord)
		time.Sleep(3 * time.Second)
		require.Equal(t, writes, b.faults.Calls(faults.PutRecord), "the request has expired")
	})
}

func TestM5WarnsAboutMissingReports(t *testing.T) {
	need.Slow(t, "runs the maintenance jobs for over a minute of fake time")
	withReplicas(t, func(t *testing.T, a, b *harness) {
		a.subscribe("local", 1)
		b.subscribe("remote", 1)
		const local = "q local@a free=1 held=0"
		a.faults.Inject(faults.PutRecord, faults.Fault{Err: storage.ErrReadOnly, Times: 1})
		require.Equal(t, []string{local, "the workers of other replicas may be missing, because the database is read-only"}, a.workerLines(Caller{}, ""))
		time.Sleep(time.Second)
		require.Equal(t, []string{local, "q remote@b free=1 held=0"}, a.workerLines(Caller{}, ""))

		b.faults.Inject(faults.Any, faults.Fault{Refuse: true})
		time.Sleep(6 * time.Second)
		require.Equal(t, []string{local, "replica b stopped reporting; if it is still running, its workers are missing"}, a.workerLines(Caller{}, ""))
		time.Sleep(time.Minute)
		require.Equal(t, []string{local}, a.workerLines(Caller{}, ""))
		rows, err := a.faults.ListRecords(t.Context(), storage.RecordRange{Kind: "workers"}, 10)
		require.NoError(t, err)
		require.Len(t, rows, 2, "only the request and the report of replica a remain")
	})
}

func TestM5PagesAndAuthorization(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		var want []string
		for i := range workerPageQueues + 5 {
			name := fmt.Sprintf("team.%03d", i)
			b.poll(name, "w", 1)
			want = append(want, name+" w@b free=0 held=0")
		}
		b.add(1)
		b.poll("q", "hidden", 1)
		b.poll("unknown", "hidden", 1)
		c := Caller{Principal: &auth.Principal{Name: "team", Grants: []auth.Grant{{Role: auth.Observer, Pattern: "team.*"}}}}
		require.Equal(t, want, a.workerLines(c, ""))
		_, err := a.ListWorkers(t.Context(), c, "q", "")
		_ = requireReason(t, err, ReasonPermissionDenied)
		for _, bad := range [][2]string{{"\xff", ""}, {"", "bad"}, {"team.1", queuePageToken("a")}} {
			_, err = a.ListWorkers(t.Context(), c, bad[0], bad[1])
			_ = requireReason(t, err, ReasonInvalidArgument)
		}
	})
}

func TestM5HostileWorkerIDs(t *testing.T) {
	withReplicas(t, func(t *testing.T, a, b *harness) {
		hostile := Caller{Principal: auth.Unrestricted("hostile")}
		for i := range 5100 {
			id := fmt.Sprint(i, strings.Repeat("<", 250)) // JSON escapes "<" as six bytes
			b.env.workers.BeginClaim(hostile.workerKey("flood", id), 1).EndClaim(1, false)
		}
		for i := range 10 {
			b.subscribe(fmt.Sprint(i), 1)
		}
		const full = "replica b has too many workers to list them all"
		require.Equal(t, []string{full}, a.workerLines(Caller{}, "q")[10:], "the other principal's workers are all listed")
		require.Equal(t, []string{full, `queue "flood" has 5000 workers; only the first 1000 are listed`}, b.workerLines(Caller{}, "flood")[1000:])
		rows, err := a.faults.ListRecords(t.Context(), storage.RecordRange{Kind: "workers"}, 10)
		require.NoError(t, err)
		require.Less(t, len(rows[1].Body), 1<<20)
	})
}
