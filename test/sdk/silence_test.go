package sdk

import (
	"os/exec"
	"strconv"
	"sync/atomic"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/nginx"
)

// outlivesLease checks that a claim is still held after its current lease would have ended.
func (s *scenario) outlivesLease(rule, id string) {
	time.Sleep(time.Until(s.message(id).GetLeaseExpireTime().AsTime()) + quietPeriod)
	s.Equal("PROCESSING", state(s.message(id)), rule)
}

// frozenReplica stops the replica that a TCP balancer has chosen, with default settings.
func frozenReplica(s *scenario) {
	const rule = "K18: a default lease survives a silent replica"
	database := e2e.EngineNamed(e2e.EnginePostgres).NewDatabase(s.t) // a frozen replica can hold locks
	healthy, frozen := startServerFor(s.t, database), startServerFor(s.t, database)
	defer frozen.Kill()
	s.use(healthy)
	s.network.Retarget(frozen.address)
	during, openDuring := s.gate()
	after, openAfter := s.gate()
	ids := append(s.enqueueMany(7, after), s.enqueue(during))
	d := s.connect().work(len(ids)+1, withDefaultLease())
	d.await("started", ids...)

	// The worst time is shortly before a renewal, and just after other traffic.
	time.Sleep(8 * time.Second)
	s.completes("the worker uses the replica", s.enqueue())
	s.NoError(exec.Command("sh", "-c", `kill -s STOP "$0"`, strconv.Itoa(frozen.Pid())).Run())
	s.network.Retarget(healthy.address)
	openDuring()
	s.outlivesLease(rule, ids[0])
	openAfter()
	s.completes(rule, ids...)
	s.completes("the worker claims from the other replica", s.enqueue())
}

// slowDatabase makes each write take more than a quarter of the lease.
func slowDatabase(s *scenario) {
	lease := leases(3)
	s.proxy.intercept(func(f frame) error {
		if len(renewals(f))+len(settlements(f)) > 0 {
			time.Sleep(lease * 3 / 10)
		}
		return f.ctx.Err()
	})
	id := s.enqueue(step("save_checkpoint", obj{"value": 1}), step("sleep", obj{"ms": lease.Milliseconds()}))
	s.connect().work(1, withLease(lease))
	s.completes("K2: a slow renewal counts", id)
}

// slowDatabaseWithManyQueues makes each renewal take a second. One stream, which answers in order,
// could not renew all the queues in time.
func slowDatabaseWithManyQueues(s *scenario) {
	s.proxy.intercept(func(f frame) error {
		if len(renewals(f)) > 0 {
			time.Sleep(time.Second)
		}
		return f.ctx.Err()
	})
	gate, open := s.gate()
	var queues []obj
	var ids []string
	for i := range 20 {
		view := s.on(strconv.Itoa(i))
		queues = append(queues, workQueue(view.queue, 1))
		ids = append(ids, view.enqueue(gate))
	}
	s.connect().work(0, obj{"queues": queues}, withDefaultLease()).await("started", ids...)
	time.Sleep(45 * time.Second) // every lease has needed two renewals
	open()
	for i, id := range ids {
		s.on(strconv.Itoa(i)).completes("K1: leases are renewed on every queue", id)
	}
}

// streamHeldBack lets nothing pass on the first stream. The lease ends before a request times out.
func streamHeldBack(s *scenario) {
	var held atomic.Bool
	s.hold(func(f frame) bool { return has[*pb.HeartbeatRequest](f) && !held.Swap(true) })
	id := s.enqueue(step("sleep", obj{"ms": leases(3).Milliseconds()}))
	s.connect().work(1, withLease(leases(2)))
	s.completes("K1: leases are renewed although a stream is held back", id)
}

func behindNginx(s *scenario) {
	const rule = "K1: leases are renewed through nginx"
	address := e2e.FreeAddr(s.t)
	nginx.Start(s.t, address, s.shared.sqlite.address)
	s.network.Retarget(address)
	gate, open := s.gate()
	id := s.enqueue(gate)
	s.connect().work(2, withDefaultLease()).await("started", id)
	connections := s.network.Accepted()
	s.outlivesLease(rule, id)
	s.Equal(connections, s.network.Accepted(), "keepalive pings do not break the connection")
	open()
	s.completes(rule, id)
}

// briefPause stops the process for five seconds, during which a renewal and a ping become due.
func briefPause(s *scenario) {
	const rule = "K1: leases are renewed after a pause"
	gate, open := s.gate()
	id := s.enqueue(gate)
	d := s.connect().work(2, withDefaultLease())
	d.await("started", id)
	time.Sleep(8 * time.Second)
	d.signal("STOP")
	time.Sleep(5 * time.Second)
	d.signal("CONT")
	s.renews(rule, id)
	open()
	s.completes(rule, id)
}
