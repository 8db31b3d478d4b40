package sdk

import (
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// repeatedSignal sends a signal to the process group twice, as if a launcher had forwarded it.
func repeatedSignal(name string) func(*scenario) {
	return func(s *scenario) {
		gate, open := s.gate()
		id := s.enqueue(gate)
		d := s.connect().work(1, obj{"isolated": true, "stop_timeout_ms": leases(50).Milliseconds()})
		d.await("started", id)
		d.mayExit = true
		d.signal(name, name)
		time.Sleep(2 * quietPeriod)
		d.signal("TERM") // however late it comes, SIGTERM forces nothing
		time.Sleep(quietPeriod)
		open()
		s.until("the driver to exit", d.exited.Load)
		s.Equal("COMPLETED", state(s.message(id)), "a repeated signal causes one graceful stop")
	}
}

func lateInterrupt(s *scenario) {
	id := s.enqueue(step("sleep", obj{"ms": leases(6).Milliseconds()}))
	d := s.connect()
	ignores := d.response().OK.IgnoresSecondSigint
	d.work(1, obj{"stop_timeout_ms": leases(50).Milliseconds()}).await("started", id)
	d.mayExit = true
	d.signal("INT")
	time.Sleep(leases(1) + quietPeriod)
	d.signal("INT")
	s.until("the driver to exit", d.exited.Load)
	if ignores {
		s.Equal("COMPLETED", state(s.message(id)), "an ignored SIGINT does not disturb the stop")
	} else {
		s.Empty(d.events("finished", id), "a late second SIGINT ends the process")
	}
}

// awaitStatus waits until the background worker has a state, and returns its status.
func (d *driver) awaitStatus(state string) (status *result) {
	d.s.until("the state "+state, func() bool {
		status = d.ok("status")
		d.s.Equalf(status.State == "running", status.Healthy, "only a running worker is healthy, and this one is %s", status.State)
		return status.State == state
	})
	return status
}

func workerStatus(s *scenario) {
	outage := func(frame) error { return errUnavailable }
	s.proxy.intercept(outage)
	d := s.connect()
	s.Nil(d.work(2, obj{"background": true}).response().Error)
	s.Contains([]string{"starting", "disconnected"}, d.ok("status").State, "a worker is not running before the server answers")
	d.awaitStatus("disconnected")

	// The worker must become healthy although no long poll ends.
	resume := s.hold(func(f frame) bool {
		polls := find[*pb.ClaimRequest](f)
		return len(polls) > 0 && polls[0].GetWaitMs() > 1000
	})
	s.Zero(d.awaitStatus("running").Running)
	resume()
	gate, open := s.gate()
	id := s.enqueue(gate)
	d.await("started", id)
	s.Equal(1, d.ok("status").Running, "the status counts running handlers")
	open()
	s.completes("a background worker completes messages", id)

	s.proxy.intercept(outage)
	s.network.Cut()
	d.awaitStatus("disconnected")
	s.proxy.intercept(nil)
	d.awaitStatus("running")
	d.ok("stop")
	s.Equal(&result{State: "stopped"}, d.ok("status"))
	s.Empty(d.events("failed", ""), "an outage or a stop is not a failure")
}

func workerFailure(s *scenario) {
	token, _ := s.useSecureServer()
	d := s.connect(obj{"ca_file": s.caFile, "token": token})
	d.ok("work", obj{"background": true, "queues": []obj{workQueue(s.queue, 1), workQueue("forbidden-a", 1), workQueue("forbidden-b", 1)}})
	for _, e := range []*sdkError{d.await("failed", "").Error, d.awaitStatus("failed").Error} {
		s.NotNil(e, "a failed worker reports its error")
		s.Equal("PERMISSION_DENIED", e.Code, e.Message)
		s.Contains(e.Message, "forbidden-", "the error names the queue")
	}
	id := s.enqueue()
	time.Sleep(quietPeriod)
	s.Empty(d.events("started", id), "K7: a permanent error stops every queue")
	s.Len(d.events("failed", ""), 1, "the failure callback is called once")
}

func stuckWorker(s *scenario) {
	firstGate, openFirst := s.gate()
	never, _ := s.gate()
	stopTimeout := leases(1) / 2
	d := s.connect()
	s.Nil(d.work(2, obj{"background": true, "timeout_ms": leases(1).Milliseconds(), "stop_timeout_ms": stopTimeout.Milliseconds()}).response().Error)
	first := s.enqueue(firstGate)
	s.timesOut(first)
	time.Sleep(stopTimeout + quietPeriod)
	s.True(d.ok("status").Healthy, "a worker with a free slot is healthy")

	second := s.enqueue(never)
	s.timesOut(second)
	s.Equal(2, d.awaitStatus("stuck").Running)
	d.awaitLog("stuck", first, second)
	openFirst()
	d.awaitStatus("running")
	s.completes("a worker recovers when a handler returns", s.enqueue())
	s.Empty(d.events("failed", ""), "a stuck worker has not failed")
}

// stuckForeground has a handler that ignores the cancellation of its message, not a timeout.
func stuckForeground(s *scenario) {
	gate, open := s.gate()
	id := s.enqueue(awaitCancel, gate)
	stopTimeout := leases(1) / 2
	d := s.connect().work(1, obj{"stop_timeout_ms": stopTimeout.Milliseconds()})
	d.await("started", id)
	s.cancel(id)
	d.awaitLog("stuck", id)
	time.Sleep(stopTimeout + quietPeriod)
	open()
	s.completes("a library does not end its process", s.enqueue())
}

// freshContext runs the jobs one after another, so that they can share a thread.
func freshContext(s *scenario) {
	setUser := step("set_context", obj{"value": "ada"})
	ids := []string{s.enqueue(setUser), s.enqueue(setUser, throw)}
	ids = append(ids, s.enqueueMany(4, setUser)...)
	d := s.connect().work(1)
	for _, id := range ids {
		s.Empty(d.await("started", id).Context, "K8: each job starts with a fresh context")
	}
	s.completes("the step sets a context", ids[0])
}
