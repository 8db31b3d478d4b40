package sdk

import (
	"regexp"
	"slices"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// requireCause waits for the cancellation signal of each message.
func (d *driver) requireCause(cause string, ids ...string) {
	for _, id := range ids {
		d.s.Equal(cause, d.await("cancelled", id).Cause, "the signal names its cause")
	}
}

// requireAbandoned checks that the worker handles each message again and never settles its first claim.
func (d *driver) requireAbandoned(ids ...string) {
	for _, id := range ids {
		d.await("finished", id)
		d.s.completesLater(id)
		d.s.Empty(d.s.sent(id), "K3: a lost claim is not settled")
	}
}

func partition(s *scenario) {
	id := s.enqueue(awaitCancel)
	d := s.connect().work(1, withLease(leases(1)))
	d.await("started", id)
	s.network.BlackHole(true)
	d.requireCause("lost", id)
	d.await("finished", id)
	s.network.BlackHole(false)
	d.requireAbandoned(id)
}

func pausedProcess(s *scenario) {
	gate, open := s.gate()
	waiting, returning := s.enqueue(awaitCancel), s.enqueue(gate)
	d := s.connect().work(2, withLease(leases(1)))
	d.await("started", waiting, returning)
	d.signal("STOP")
	time.Sleep(leases(1) + quietPeriod)
	open() // this handler can return before the SDK's overdue timers fire
	d.signal("CONT")
	d.requireCause("lost", waiting)
	d.requireAbandoned(waiting, returning)
}

func revokedClaim(s *scenario) {
	gate, open := s.gate()
	returns, throws := s.enqueue(awaitCancel), s.enqueue(awaitCancel, merge(obj{}, throw, firstAttempt))
	neighbor := s.enqueue(gate)
	d := s.connect().work(3)
	d.await("started", returns, throws, neighbor)
	s.revoke(returns)
	s.revoke(throws)
	d.requireCause("lost", returns, throws)
	d.requireAbandoned(returns, throws)
	open()
	s.completes("a revocation affects one claim", neighbor)
}

func redelivery(s *scenario) {
	gate, open := s.gate()
	id := s.enqueue(gate)
	d := s.connect().work(2)
	d.await("started", id)
	s.revoke(id)
	s.until("the second delivery", func() bool { return len(s.deliveries()) >= 2 })
	time.Sleep(leases(1))
	s.Len(d.events("started", ""), 1, "K8: a message does not start while its previous handler runs")
	open()
	s.completesLater(id)
}

func cancelRunning(s *scenario) {
	gate, open := s.gate()
	returns, throws := s.enqueue(awaitCancel, gate), s.enqueue(awaitCancel, throw)
	d := s.connect().work(2, withLease(leases(3)))
	d.await("started", returns, throws)
	s.cancel(returns)
	s.cancel(throws)
	d.requireCause("cancelled", returns, throws)
	s.renews("a cancelled handler keeps its lease", returns)
	open()
	s.completes("S14: a cancelled handler can still complete", returns)
	s.until("the message to be cancelled", func() bool { return s.message(throws).GetState() == pb.MessageState_MESSAGE_STATE_CANCELLED })
	s.NotEmpty(s.sent(throws), "a cancelled handler's error is reported")
}

// streamSignals uses such a long lease that only a pushed signal can arrive in time.
func streamSignals(s *scenario) {
	ids := s.enqueueMany(2, awaitCancel)
	d := s.connect().work(2, withLease(time.Hour))
	d.await("started", ids...)
	s.until("a stream to renew both claims", func() bool {
		covered := 0
		for _, f := range s.proxy.frames() {
			if f.stream {
				covered += len(find[*pb.RenewResult](f))
			} else if covered == 0 {
				s.Zero(len(renewals(f)), "a worker renews over a stream") //nolint:testifylint // Empty would print tokens
			}
		}
		return covered >= len(ids)
	})
	s.cancel(ids[0])
	d.requireCause("cancelled", ids[0])
	s.revoke(ids[1])
	d.requireCause("lost", ids[1])
}

func handlerTimeout(s *scenario) {
	gate, open := s.gate()
	ids := []string{s.enqueue(awaitCancel, gate), s.enqueue(gate)}
	d := s.connect().work(2, obj{"timeout_ms": leases(1).Milliseconds()})
	d.requireCause("timeout", ids[0])
	s.timesOut(ids...)
	next := s.enqueue()
	time.Sleep(quietPeriod)
	s.Len(d.events("started", ""), 2, "a handler that timed out keeps its slot until it returns")
	open()
	d.await("finished", ids...)
	s.completes("the worker continues", next)
	for _, id := range ids {
		s.Equal([]string{"Retry"}, slices.Compact(s.sent(id)), "an outcome after the timeout is discarded")
	}
	s.timesOut(s.enqueue(blockForever))
}

func isolatedTimeout(s *scenario) {
	id := s.enqueue(blockForever)
	s.connect().work(1, obj{"timeout_ms": leases(1).Milliseconds(), "isolated": true})
	s.timesOut(id)
}

var blockForever = step("block", obj{"ms": 600_000})

func (s *scenario) timesOut(ids ...string) {
	for _, id := range ids {
		s.Contains(s.retried("a timeout retries the message", id), "timed out", "the error text reports the timeout")
	}
}

func shutdown(s *scenario) {
	gate, open := s.gate()
	never, _ := s.gate()
	finishes, fails, hangs := s.enqueue(gate), s.enqueue(awaitCancel, throw), s.enqueue(never)
	// The lease is shorter than the shutdown, so the worker must keep renewing.
	d := s.connect().work(4, withLease(leases(3)), obj{"stop_timeout_ms": leases(7).Milliseconds()})
	d.await("started", finishes, fails, hangs)
	signalled := time.Now()
	d.terminate()
	time.Sleep(leases(2))
	open()
	s.completes("K7: a handler can finish during shutdown", finishes)
	late := s.enqueue()
	d.requireCause("shutdown", fails)
	s.Greater(time.Since(signalled), leases(5), "K7: handlers get 80% of the stop timeout")
	d.awaitExit()
	for _, id := range []string{fails, hangs} {
		s.Zero(s.ends("K7: shutdown releases unfinished messages", "PENDING", id).GetAttempt())
	}
	s.Equal("PENDING", state(s.message(late)), "K7: a stopping worker does not claim")
}

// shutdownKeepsPlace interrupts one handler that ignores its signal and one that obeys it.
//
// Rules: S20, K7
func shutdownKeepsPlace(s *scenario) {
	gate, open := s.gate()
	long := []string{s.enqueue(gate), s.enqueue(awaitCancel, throw)}
	s.enqueueMany(20)

	first := s.connect().work(2, obj{"stop_timeout_ms": leases(7).Milliseconds()})
	first.await("started", long...)
	first.terminate()
	first.awaitExit()

	open()
	s.Equal(long, s.connect().work(1).firstStarts(2), "S20: an interrupted job keeps its place")
}

// Rules: K7
func shutdownNamesJobs(s *scenario) {
	never, _ := s.gate()
	obeys := s.enqueueTask("export", awaitCancel, throw)
	ignores := s.enqueueTask("export", never)
	finishes := s.enqueueTask("export", awaitCancel)
	snoozes := s.enqueueTask("export", awaitCancel, step("snooze", obj{"ms": 0}))

	queue := workQueue(s.queue, 4, obj{"tasks": []string{"export"}})
	d := s.connect().work(0, obj{"queues": []obj{queue}, "stop_timeout_ms": leases(7).Milliseconds()})
	d.await("started", obeys, ignores, finishes, snoozes)
	d.terminate()
	d.awaitExit()

	for _, id := range []string{obeys, ignores} {
		lines := regexp.MustCompile(`.*`+regexp.QuoteMeta(id)+`.*`).FindAllString(d.log(), -1)
		s.Len(lines, 1, "K7: an interrupted job is logged once")
		for _, part := range []string{"WARN", "interrupted by shutdown", s.queue, "export", `ran=\d|after [\d.]+ m?s`} {
			s.Regexp(part, lines[0], "K7: the warning names the job and its duration")
		}
	}

	s.completes("K7: a handler can finish after its signal", finishes)
	for _, id := range []string{finishes, snoozes} {
		s.NotContains(d.log(), id, "K7: only interrupted jobs are logged")
	}
}

func shutdownDuringClaim(s *scenario) {
	// An SDK may wait only a fraction of its stop timeout for the delayed response.
	d := s.connect().work(1, obj{"stop_timeout_ms": leases(50).Milliseconds()})
	s.completes("the worker starts", s.enqueue())
	resume := s.hold(has[*pb.ClaimedMessage])
	id := s.enqueue()
	s.until("the second delivery", func() bool { return len(s.deliveries()) >= 2 })
	d.terminate()
	time.Sleep(300 * time.Millisecond) // usually lets the signal arrive first; either order is valid
	resume()
	d.awaitExit()
	s.Contains([]string{"PENDING", "COMPLETED"}, state(s.message(id)), "shutdown leaves no message claimed")
	s.NotContains(d.log(), id, "K7: a message that never started is not logged")
}
