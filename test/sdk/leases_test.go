package sdk

import (
	"slices"
	"sync/atomic"
	"syscall"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func longHandler(s *scenario) {
	ids := s.enqueueMany(3, step("sleep", obj{"ms": leases(3).Milliseconds()}))
	d := s.connect().work(4, withLease(leases(1)))
	s.completes("K1: leases are renewed", ids...)
	d.await("finished", ids...)
	s.Len(d.events("started", ""), len(ids), "each handler runs once")
}

func blockingHandler(isolated bool) func(*scenario) {
	return func(s *scenario) {
		gate, open := s.gate()
		neighbor := s.enqueue(gate)
		d := s.connect().work(3, withLease(leases(1)), obj{"isolated": isolated})
		d.await("started", neighbor)
		// The pause lets the worker send its next claim, whose response arrives during the block.
		blocker := s.enqueue(step("sleep", obj{"ms": 300}), step("block", obj{"ms": leases(3).Milliseconds()}))
		d.await("started", blocker)
		time.Sleep(quietPeriod)
		late := s.enqueue(gate)
		s.completes("a blocked handler keeps its lease", blocker)
		open()
		s.completes("the neighbors of a blocked handler keep their leases", neighbor, late)
	}
}

func handles(s *scenario) {
	ids := s.enqueueMany(5)
	d := s.connect()
	s.ElementsMatch(ids, d.ok("claim", obj{"max": 10, "wait_ms": 1000}, withLease(leases(1))).IDs)
	for range 6 {
		s.renews("K1: leases are renewed", ids[0])
	}
	for i, c := range []struct{ action, want string }{
		{"complete", "COMPLETED"}, {"retry", "PENDING after RETRIED"}, {"dead_letter", "DEAD after REJECTED"}, {"release", "PENDING"},
	} {
		d.ok("settle", obj{"id": ids[i], "action": c.action})
		s.Equal(c.want, state(s.message(ids[i])), "a settlement is stored when its call returns")
	}
	d.fails("a handle is settled once", "settle", obj{"id": ids[0], "action": "retry"})
	s.NotContains(s.sent(ids[0]), "Retry", "a second settlement is a local error")

	lost := obj{"id": ids[4], "action": "complete"}
	s.revoke(ids[4])
	s.Equal("lost", d.ok("await_cancel", lost).Cause)
	s.Equal("CLAIM_LOST", d.fails("a lost claim cannot be settled", "settle", lost).Reason)
	s.Empty(s.sent(ids[4]), "K3: a lost claim is not settled")
}

func serverRestart(drain bool) func(*scenario) {
	return func(s *scenario) {
		server := s.useOwnServer(nil)
		during, openDuring := s.gate()
		after, openAfter := s.gate()
		settling, running := s.enqueue(during), s.enqueue(after)
		// The lease covers the outage, a slow server start and the SDK's reconnection backoff.
		s.connect().work(3, withLease(leases(8))).await("started", settling, running)
		if drain {
			server.Signal(syscall.SIGTERM)
			s.must(server.ExitCode(hangTimeout))
		} else {
			server.Kill()
		}
		openDuring()
		time.Sleep(leases(3)) // more than a renewal interval
		server.Restart()
		s.renews("K2: renewals resume after a restart", running)
		openAfter()
		s.completes("a restart costs no attempt", settling, running, s.enqueue())
	}
}

func serverDownAtStart(s *scenario) {
	id := s.enqueue()
	s.network.Refuse(true)
	s.proxy.intercept(func(frame) error { return errUnavailable })
	s.connect().work(1)
	s.until("the worker to reconnect", func() bool { return s.network.Accepted() >= 2 })
	s.network.Refuse(false)
	s.until("the worker to retry", func() bool { return len(s.proxy.frames()) >= 2 })
	s.proxy.intercept(nil)
	s.completes("the worker outlives an outage", id)
}

// renewalStalls never answers the call or stream that carries the first renewal.
func renewalStalls(s *scenario) {
	gate, open := s.gate()
	id := s.enqueue(gate)
	var stalled atomic.Bool
	s.hold(func(f frame) bool { return len(renewals(f)) > 0 && !stalled.Swap(true) })
	s.connect().work(1, withDefaultLease()).await("started", id)
	s.renews("K2: a stalled renewal is retried", id)
	open()
	s.completes("a stalled renewal costs no attempt", id)
}

func claimResponseLost(s *scenario) {
	id := s.enqueue()
	s.loseResponse(has[*pb.ClaimedMessage])
	s.connect().work(1)
	var claims []*pb.ClaimRequest
	s.until("a second Claim", func() bool {
		claims = find[*pb.ClaimRequest](s.proxy.frames()...)
		return len(claims) >= 2
	})
	s.NotEmpty(claims[0].GetClaimId(), "a claim has a claim_id")
	s.Equal(claims[0].GetClaimId(), claims[1].GetClaimId(), "a retry reuses the claim_id")
	s.completes("a lost Claim response costs no attempt", id)
	s.completes("the next claim has a new claim_id", s.enqueue())
}

func settlementResponseLost(s *scenario) {
	next := s.on("next")
	id := s.enqueue(followUp(next.queue, obj{"data": 1}))
	s.loseResponse(func(f frame) bool { return has[*pb.SettleResult](f) || has[*pb.CompleteResponse](f) })
	s.connect().work(1)
	s.completes("the first settlement is applied", id)
	s.until("a second settlement", func() bool { return len(s.sent(id)) >= 2 })
	s.completes("the worker continues", s.enqueue())
	s.Equal([]string{"Complete"}, slices.Compact(s.sent(id)), "an unconfirmed settlement is repeated unchanged")
	s.Len(next.messages(), 1, "a repeated settlement has one effect")
}
