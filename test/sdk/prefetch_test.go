package sdk

import (
	"slices"
	"sync/atomic"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// A worker prefetches only while its handlers are quick, and holds a message for only a second. A slow
// machine can prevent either, so these scenarios repeat their setup up to prefetchRounds times.
const prefetchRounds = 10

// workAhead starts a worker with a high prefetch.
func (d *driver) workAhead(concurrency int, options ...obj) *driver {
	queues := obj{"queues": []obj{workQueue(d.s.queue, concurrency, obj{"prefetch": 100})}}
	return d.work(concurrency, append(options, queues)...)
}

// largestClaim returns the most messages that one response has delivered.
func (s *scenario) largestClaim() (n int) {
	for _, response := range find[*pb.ClaimResponse](s.proxy.frames()...) {
		n = max(n, len(response.GetMessages()))
	}
	return n
}

// drainAhead has a worker run quick jobs until it has held more of them than it can run.
func (s *scenario) drainAhead(concurrency int, options ...obj) *driver {
	d := s.connect().workAhead(concurrency, options...)
	for round := 0; s.largestClaim() <= concurrency; round++ {
		s.Less(round, prefetchRounds, "K20: quick jobs are prefetched")
		ids := s.enqueueMany(200, step("sleep", obj{"ms": 3}))
		d.await("finished", ids...)
	}
	return d
}

func prefetchKeepsLimit(isolated bool) func(*scenario) {
	return func(s *scenario) {
		d := s.drainAhead(3, obj{"isolated": isolated})
		s.LessOrEqual(slices.Max(d.runningAtEachStart()), 3, "K7: prefetched jobs keep the concurrency limit")
	}
}

func prefetchKeepsOrder(s *scenario) {
	d := s.drainAhead(1)

	released := map[string]bool{}
	for _, release := range find[*pb.ReleaseRequest](s.proxy.frames()...) {
		released[release.GetClaimToken()] = true
	}
	var delivered, started []string
	for _, m := range s.deliveries() {
		if !released[m.GetClaimToken()] {
			delivered = append(delivered, m.GetMessage().GetMessageId())
		}
	}
	for _, o := range d.events("started", "") {
		started = append(started, o.ID)
	}
	s.Equal(delivered, started, "K20: jobs start in the order of delivery")
}

func slowJobsAreNotPrefetched(s *scenario) {
	ids := s.enqueueMany(8, step("sleep", obj{"ms": 400}))
	s.connect().workAhead(2).await("finished", ids...)

	for _, claim := range find[*pb.ClaimRequest](s.proxy.frames()...) {
		s.LessOrEqual(claim.GetMaxMessages(), int32(2), "K20: slow jobs are not prefetched")
	}
	s.Empty(find[*pb.ReleaseRequest](s.proxy.frames()...), "K20: slow jobs are not prefetched")
}

// prefetchOutlastsOutage fails a claim that has a short wait for longer than the client's deadline.
func prefetchOutlastsOutage(s *scenario) {
	var began atomic.Pointer[time.Time]
	s.proxy.intercept(func(f frame) error {
		for _, claim := range find[*pb.ClaimRequest](f) {
			if claim.GetMaxMessages() > 1 {
				began.CompareAndSwap(nil, new(time.Now()))
			}
			if at := began.Load(); at != nil && time.Since(*at) < leases(1) {
				return errUnavailable
			}
		}
		return nil
	})

	d := s.connect(obj{"deadline_ms": (leases(1) / 2).Milliseconds()}).workAhead(1)
	for round := 0; began.Load() == nil; round++ {
		s.Less(round, prefetchRounds, "K20: quick jobs are prefetched")
		d.await("finished", s.enqueueMany(50)...)
	}
	d.await("finished", s.enqueueMany(50)...)
}

// stallAhead starts a worker whose one handler runs quick jobs and then the given step. It returns
// the deliveries that wait behind that step.
func (s *scenario) stallAhead(stall obj, options ...obj) (d *driver, waiting []*pb.Message) {
	for round := 0; len(waiting) == 0; round++ {
		s.Less(round, prefetchRounds, "K20: quick jobs are prefetched")
		s.enqueueMany(100)
		stalled := s.enqueue(stall)
		behind := s.enqueueMany(20)
		d = s.connect().workAhead(1, options...)
		d.await("started", stalled)

		for _, delivery := range s.deliveries() {
			m := delivery.GetMessage()
			if slices.Contains(behind, m.GetMessageId()) && len(d.events("started", m.GetMessageId())) == 0 {
				waiting = append(waiting, m)
			}
		}
		if len(waiting) == 0 {
			d.mayExit = true
			d.signal("KILL")
			s.cancel(stalled) // or it would stall the next worker
		}
	}
	return d, waiting
}

// prefetchGivesWay stalls a worker for good, with a step that sleeps or blocks.
func prefetchGivesWay(do string) func(*scenario) {
	return func(s *scenario) {
		const rule = "K20: another worker runs a waiting message on its first attempt"
		_, waiting := s.stallAhead(step(do, obj{"ms": (10 * hangTimeout).Milliseconds()}))

		s.connect().work(1)
		for _, m := range waiting {
			s.until(rule, func() bool {
				now := state(s.message(m.GetMessageId()))
				s.Contains([]string{"PROCESSING", "PENDING", "COMPLETED"}, now, rule)
				return now == "COMPLETED"
			})
			s.EqualValues(1, s.message(m.GetMessageId()).GetAttempt(), rule)
		}
	}
}

// stopReleasesPrefetched repeats until the releases were too early to be those after a second.
func stopReleasesPrefetched(s *scenario) {
	const rule = "K20: a stop releases the waiting messages"
	for round, early := 0, false; !early; round++ {
		s.Less(round, prefetchRounds, rule+" at once")
		gate, open := s.gate()
		d, waiting := s.stallAhead(gate)

		d.terminate()
		first := waiting[0]
		s.until(rule, func() bool { return state(s.message(first.GetMessageId())) != "PROCESSING" })
		early = time.Since(first.GetClaimTime().AsTime()) < time.Second
		open()
		d.awaitExit()

		for _, m := range waiting {
			s.Equal("PENDING", state(s.message(m.GetMessageId())), rule)
			s.Empty(d.events("started", m.GetMessageId()), rule+" without running them")
		}
	}
}

// pausedPrefetcher repeats until the process was paused before it had released its messages.
func pausedPrefetcher(s *scenario) {
	for round, held := 0, false; !held; round++ {
		s.Less(round, prefetchRounds, "K20: a prefetched message waits for a second")
		gate, open := s.gate()
		d, waiting := s.stallAhead(gate, withLease(leases(1)))

		d.signal("STOP")
		s.must(s.api.Admin.PauseQueue(s.t.Context(), &pb.PauseQueueRequest{Queue: s.queue})) // no new claim may start a job
		held = state(s.message(waiting[0].GetMessageId())) == "PROCESSING"
		time.Sleep(leases(1) + quietPeriod)
		open()

		events := func() int { return len(d.events("started", "")) + len(d.events("finished", "")) }
		before, started := events(), len(d.events("started", ""))
		d.signal("CONT")
		s.until("the stalled handler to return", func() bool { return events() > before })
		time.Sleep(quietPeriod)
		s.Len(d.events("started", ""), started, "K20: a waiting message whose lease has expired does not start")

		s.must(s.api.Admin.ResumeQueue(s.t.Context(), &pb.ResumeQueueRequest{Queue: s.queue}))
		for _, m := range waiting {
			s.completesLater(m.GetMessageId())
		}
		d.terminate()
		d.awaitExit()
	}
}
