package stress

import (
	"context"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/test/testutil/dbserver"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

// A fault disturbs a run. It must take all of its random choices from the given source.
type fault struct {
	name   string
	inject func(*run, context.Context, *rand.Rand)
}

var (
	serverKill      = fault{"server kill", (*run).killServer}
	databaseKill    = fault{"database kill", (*run).killDatabase}
	poolerRestart   = fault{"pooler restart", (*run).restartPooler}
	networkCut      = fault{"network cut", (*run).cutNetwork}
	clockStep       = fault{"clock step", (*run).stepClock}
	syncPromotion   = fault{"promotion (synchronous)", (*run).promoteSynchronous}
	asyncPromotion  = fault{"promotion (asynchronous)", (*run).promoteAsynchronous}
	physicalRestore = fault{"restore (physical)", (*run).restorePhysical}
	offlineRestore  = fault{"restore (logical, servers stopped)", (*run).restoreOffline}
	onlineRestore   = fault{"restore (logical, servers running)", (*run).restoreOnline}
)

// outage sleeps for a random time. A long outage outlasts the workers' leases.
func outage(ctx context.Context, rnd *rand.Rand) {
	sleep(ctx, pick(rnd, 20*time.Millisecond, 200*time.Millisecond, 1200*time.Millisecond))
}

// withReplicasKilled kills the replicas, calls do and restarts them.
func (r *run) withReplicasKilled(replicas []*replica, do func()) {
	for _, rep := range replicas {
		rep.server.Kill()
	}
	do()
	for _, rep := range replicas {
		rep.server.Restart()
		require.NoError(r.t, rep.server.WaitServing(hangTimeout))
	}
}

func (r *run) killServer(ctx context.Context, rnd *rand.Rand) {
	r.withReplicasKilled(pick(rnd, r.replicas[:1], r.replicas[len(r.replicas)-1:], r.replicas), func() { outage(ctx, rnd) })
}

func (r *run) primary() databaseServer { return r.database.(databaseServer) }

func (r *run) killDatabase(ctx context.Context, rnd *rand.Rand) {
	r.primary().Kill()
	outage(ctx, rnd)
	r.primary().Start()
	r.db.Store(r.connect(r.primary().URL(databaseName)))
}

func (r *run) restartPooler(ctx context.Context, rnd *rand.Rand) {
	r.pooler.Kill()
	outage(ctx, rnd)
	r.pooler.Start()
}

// cutNetwork stalls each link of one replica in turn. The stalled data then arrives late or never.
func (r *run) cutNetwork(ctx context.Context, rnd *rand.Rand) {
	for _, link := range pick(rnd, r.replicas...).links {
		// Latency makes it likely that responses are in transit when the link fails.
		link.Delay(20 * time.Millisecond)
		sleep(ctx, 150*time.Millisecond)
		link.BlackHole(true)
		outage(ctx, rnd)
		if rnd.IntN(3) > 0 {
			link.Cut()
		}
		link.Delay(0)
		link.BlackHole(false)
	}
}

// stepClock sets the database clock forward, back and forward again. The last step is needed to
// drain the queues, because delays and retry times are absolute.
func (r *run) stepClock(ctx context.Context, rnd *rand.Rand) {
	step := func(d time.Duration) {
		r.clockOffset += d
		r.history.StepClock(func() { r.primary().SetClockOffset(r.clockOffset) })
	}
	size := pick(rnd, 700*time.Millisecond, 10*time.Second, time.Hour)
	step(size)
	r.awaitProgress(ctx)
	queue := r.newQueue(ctx)
	step(-size)
	r.complete(ctx, r.claimOne(ctx, queue, longLease)) // a message without a delay stays claimable
	r.awaitProgress(ctx)
	step(size)
}

// switchTo directs all connections to a new primary.
func (r *run) switchTo(next databaseServer) {
	if r.clockOffset != 0 {
		next.SetClockOffset(r.clockOffset)
	}
	r.formerPrimaries = append(r.formerPrimaries, r.database)
	r.database = next
	r.db.Store(r.connect(next.URL(databaseName)))
	for _, endpoint := range r.endpoints {
		endpoint.Retarget(next.Addr())
	}
}

// promoteSynchronous fails over to a synchronous standby. It does not call History.Rewind, so the
// checker reports any lost write.
func (r *run) promoteSynchronous(ctx context.Context, _ *rand.Rand) {
	standby := r.primary().standby(dbserver.Replication{Synchronous: true})
	r.awaitProgress(ctx)
	r.primary().Kill()
	standby.Promote()
	r.switchTo(standby)
}

func (r *run) promoteAsynchronous(ctx context.Context, _ *rand.Rand) {
	var standby databaseServer
	link := proxy.New(r.t, r.primary().Addr())
	r.rewind(ctx, func() {
		standby = r.primary().standby(dbserver.Replication{Via: link.Addr()})
		link.BlackHole(true)
	}, func() []Row {
		r.primary().Kill()
		link.Close()
		standby.Promote()
		defer r.switchTo(standby)
		return r.readRows(r.connect(standby.URL(databaseName)))
	})
}

func (r *run) restorePhysical(ctx context.Context, _ *rand.Rand) {
	var backup databaseServer
	r.rewind(ctx, func() { backup = r.primary().clone(r.t, r.has(clockStep)) }, func() []Row {
		// Start the copy first. A short outage leaves more outdated entries in the replicas' caches.
		backup.Start()
		rows := r.readRows(r.connect(backup.URL(databaseName)))
		r.primary().Kill()
		r.switchTo(backup)
		return rows
	})
}

func (r *run) restoreOffline(ctx context.Context, _ *rand.Rand) { r.restoreLogical(ctx, r.replicas) }

func (r *run) restoreOnline(ctx context.Context, _ *rand.Rand) {
	r.excuseDeadlocks(func() { r.restoreLogical(ctx, nil) })
}

func (r *run) restoreLogical(ctx context.Context, stopped []*replica) {
	var rows []Row
	r.rewind(ctx, func() {
		dump := r.connect(r.database.dump(r.t))
		rows = r.readRows(dump)
		require.NoError(r.t, dump.Close())
	}, func() []Row {
		r.withReplicasKilled(stopped, func() {
			// Applications must not run client transactions during a restore.
			db := r.db.Load()
			_ = db.Close()
			r.await(ctx, "client transactions to end", func() bool { return db.Stats().OpenConnections == 0 })
			r.database.restore(r.t)
			r.db.Store(r.connect(r.database.URL(databaseName)))
		})
		return rows
	})
}

// rewind makes the database lose recent writes. It calls save to copy the database, lets the load
// continue, and calls restore to go back to the copy. It then sends requests with the queue names,
// message ids, claim token and client SQL that it obtained after the copy was made.
//
// restore must return the copy's rows, read before any replica could change them.
func (r *run) rewind(ctx context.Context, save func(), restore func() []Row) {
	// After a crash, PostgreSQL skips up to 32 values of a sequence. Lose more values than that, so
	// that the restored database assigns some of them again.
	const batch = 40
	a, h := r.driver, r.history
	kept, unclaimed := r.newQueue(ctx), r.newQueue(ctx)
	saved := Span{Start: h.Now()}
	save()
	saved.End = h.Now()

	r.fill(ctx, kept, 2*batch)
	r.awaitProgress(ctx)
	lostClaim := r.claimOne(ctx, unclaimed, longLease)
	lostQueue := r.newQueue(ctx)
	r.await(ctx, "a client transaction", func() bool { return a.enqueueWithSQL(ctx, r.newMessage(lostQueue)) })
	r.observe()
	lost := h.Find(func(e *Event) bool { return e.Op == Enqueue && saved.before(e.Span) })
	if ctx.Err() != nil {
		return
	}
	h.Rewind(func() []Row {
		r.t.Logf("%.4f rewind to %.4f", h.Now().Seconds(), saved.Start.Seconds())
		rows := restore()
		h.Observe(Snapshot{saved, rows})
		require.False(r.t, slices.ContainsFunc(rows, func(row Row) bool { return row.Queue == lostQueue }), "the copy must lack the latest writes")
		return rows
	})
	rewound := h.Now()
	r.t.Logf("%.4f rewound", rewound.Seconds())
	r.count(absentFromCopy, len(lost))

	// Create messages and queues that would receive the lost ids if ids were only counters.
	r.fill(ctx, kept, batch)
	queues := map[string]bool{}
	for _, e := range lost {
		queues[e.Queue] = true
	}
	for range queues {
		r.newQueue(ctx)
	}
	// Repeat the requests, because each one goes to a random replica.
	for range 3 {
		a.enqueueWithSQL(ctx, r.newMessage(lostQueue))
		a.enqueue(ctx, h.Now(), r.newMessage(lostQueue))
		a.list(ctx, lostQueue)
	}
	r.observe()
	a.operate(ctx, Purge, Event{Queue: lostQueue})
	r.fill(ctx, lostQueue, 1)
	newClaim := r.claimOne(ctx, unclaimed, longLease)
	a.saveCheckpoint(ctx, lostClaim)
	r.settle(ctx, lostClaim, Complete, a.sendWithSQL)
	r.complete(ctx, lostClaim)
	r.complete(ctx, newClaim)
	r.useLostIDs(ctx, slices.DeleteFunc(lost, func(e Event) bool { return e.ID == "" }), rewound)
}

// useLostIDs sends requests for lost messages. It prefers those whose position belongs to a message
// that was enqueued after the rewind.
func (r *run) useLostIDs(ctx context.Context, lost []Event, rewound time.Duration) {
	newer := r.history.Find(func(e *Event) bool { return e.Op == Enqueue && e.Start > rewound })
	reused := slices.DeleteFunc(slices.Clone(lost), func(old Event) bool {
		return !slices.ContainsFunc(newer, func(e Event) bool { return e.Queue == old.Queue && e.Position == old.Position })
	})
	r.count("positions reused after a rewind", len(reused))
	for _, op := range slices.Repeat([]Op{Read, Cancel, Purge, Revoke, Redrive}, 4) {
		m := pick(r.driver.Rand, lost...)
		if len(reused) > 0 && !r.driver.oneIn(4) {
			m = pick(r.driver.Rand, reused...)
		}
		r.await(ctx, "a response for a lost id", func() bool { return r.driver.operate(ctx, op, m) != Unknown })
		r.count(lostIDRequests, 1)
	}
}
