package sdk

import (
	"slices"
	"sync"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// staleDelivery enqueues two messages with one ordering key and waits until the first is delivered
// to the driver. After that lease has expired, it completes both as another worker.
func (s *scenario) staleDelivery() (id string) {
	ctx := s.t.Context()
	for range 2 {
		s.must(s.api.Enqueue(ctx, &pb.EnqueueRequest{Queue: s.queue, OrderingKey: "account", Payload: []byte("[]"), ContentType: "application/json"}))
	}
	s.until("the delivery", func() bool { return len(s.deliveries()) > 0 })
	for range 2 {
		s.until("another worker's claim", func() bool {
			claim, err := s.api.Claim(ctx, &pb.ClaimRequest{Queue: s.queue, MaxMessages: 1, LeaseMs: time.Hour.Milliseconds()})
			s.must(claim, err)
			for _, m := range claim.GetMessages() {
				s.must(s.api.Complete(ctx, &pb.CompleteRequest{Queue: s.queue, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken()}))
			}
			return len(claim.GetMessages()) > 0
		})
	}
	return s.deliveries()[0].GetMessage().GetMessageId()
}

// requireNotStarted checks that a worker with one slot skips a message and continues.
func (d *driver) requireNotStarted(id string) {
	next := d.s.enqueue()
	d.await("finished", next)
	d.s.Empty(d.events("started", id), "K2: an expired delivery does not start")
	d.s.Empty(d.s.sent(id), "K2: an expired delivery is not settled")
}

// awaitClaim waits until the driver has asked for a message.
func (s *scenario) awaitClaim() {
	s.until("a claim", func() bool { return slices.ContainsFunc(s.proxy.frames(), has[*pb.ClaimRequest]) })
}

// pausedIdleWorker leaves a delivery in the socket buffer of a stopped process.
func pausedIdleWorker(s *scenario) {
	d := s.connect()
	// Stopping the process any earlier could catch it between two polls.
	pause := sync.OnceFunc(func() {
		_ = d.shell(`kill -s STOP -- "-$0"`).Run()
		time.Sleep(quietPeriod) // threads stop asynchronously
	})
	s.proxy.intercept(each(func(*pb.ClaimedMessage) { pause() }))
	d.work(1, withLease(leases(1)))
	s.awaitClaim()
	id := s.staleDelivery()
	d.signal("CONT")
	d.requireNotStarted(id)
}

func deliveryHeldBack(s *scenario) {
	resume := s.hold(has[*pb.ClaimedMessage])
	d := s.connect().work(1, withLease(leases(1)))
	id := s.staleDelivery()
	resume()
	d.requireNotStarted(id)
}

func handleHeldBack(s *scenario) {
	resume := s.hold(has[*pb.ClaimedMessage])
	d := s.connect()
	d.send("claim", obj{"max": 1, "wait_ms": 20_000}, withLease(leases(1)))
	id := s.staleDelivery()
	resume()
	o := d.response()
	s.Nil(o.Error)
	s.NotContains(o.OK.IDs, id, "K2: an expired delivery does not start")
}

// uncertainDelivery delays a delivery beyond its lease, but keeps the claim alive on the server.
func uncertainDelivery(s *scenario) {
	id := s.enqueue()
	deliver := s.hold(has[*pb.ClaimedMessage])
	d := s.connect().work(1, withLease(leases(2)))
	s.until("the delivery", func() bool { return len(s.deliveries()) > 0 })
	s.must(s.api.Renew(s.t.Context(), &pb.RenewRequest{Queue: s.queue, MessageId: id, ClaimToken: s.firstToken(id), LeaseMs: leases(20).Milliseconds()}))
	time.Sleep(leases(2))
	renew := s.hold(func(f frame) bool { return len(renewals(f)) > 0 })
	deliver()
	s.until("a renewal or the handler", func() bool { return len(renewals(s.proxy.frames()...))+len(d.events("started", id)) > 0 })
	time.Sleep(quietPeriod)
	s.Empty(d.events("started", id), "K2: an expired delivery does not start before it is renewed")
	renew()
	s.completes("K2: an uncertain claim is renewed and then started", id)

	time.Sleep(leases(2))
	s.completes("a worker that was idle for a whole lease starts a message", s.enqueue())
}

// startsWithoutRenewal delivers a message late in a long poll, with the default lease.
func startsWithoutRenewal(s *scenario) {
	s.proxy.intercept(dropRenewals(func() bool { return true }))
	s.connect().send("work", obj{"queues": []obj{workQueue(s.queue, 1)}})
	s.awaitClaim()
	time.Sleep(12 * time.Second)
	s.completes("K2: by default no renewal precedes a handler", s.enqueue())
}
