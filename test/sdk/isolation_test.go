package sdk

import (
	"slices"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// crashLoop restarts a worker whenever its first message has killed it. That message is claimed
// first, so it is the suspect that runs, and the releases of the others must precede it.
func crashLoop(s *scenario) {
	s.must(s.api.Admin.UpdateQueue(s.t.Context(), &pb.UpdateQueueRequest{Queue: &pb.Queue{Queue: s.queue, MaxAttempts: new(int32(5))}}))
	culprit := s.enqueue(step("crash"))
	good := s.enqueueMany(5, step("sleep", obj{"ms": 1000}))
	s.proxy.intercept(func(f frame) error {
		if has[*pb.ReleaseRequest](f) {
			time.Sleep(100 * time.Millisecond)
		}
		return f.ctx.Err()
	})

	finished := func() bool {
		return !slices.ContainsFunc(s.messages(), func(m *pb.Message) bool {
			return m.GetState() != pb.MessageState_MESSAGE_STATE_COMPLETED && m.GetState() != pb.MessageState_MESSAGE_STATE_DEAD
		})
	}
	for !finished() {
		d := s.connect()
		d.mayExit = true
		d.work(8, withLease(leases(1)))
		s.until("a crash or the end of the queue", func() bool { return d.exited.Load() || finished() })
	}

	for _, id := range good {
		s.Equal(pb.MessageState_MESSAGE_STATE_COMPLETED, s.message(id).GetState(), "K19: a crash kills no other message")
	}
	s.Equal(pb.MessageState_MESSAGE_STATE_DEAD, s.message(culprit).GetState())
	for _, d := range s.drivers[2:5] {
		s.Truef(d.logged(culprit, s.queue, "attempt", "may have crashed"), "K19: the log names the culprit:\n%s", d.log())
	}
}

// manySuspects gives a healthy worker the backlog that two crashes have left.
func manySuspects(s *scenario) {
	ids := s.enqueueMany(64, step("sleep", obj{"ms": 300}))
	for range 2 {
		// Revoking a claim records no error, like a crash, and need not wait for a lease.
		claimed, err := s.api.Claim(s.t.Context(), &pb.ClaimRequest{Queue: s.queue, MaxMessages: int32(len(ids)), LeaseMs: 90_000})
		s.must(claimed, err)
		s.Len(claimed.GetMessages(), len(ids))
		for _, id := range ids {
			s.revoke(id)
		}
	}

	d := s.connect().work(8)
	for _, id := range ids {
		s.completesLater(id)
		s.EqualValues(3, s.message(id).GetAttempt(), "K19: the release of a suspect costs no attempt")
	}
	d.await("finished", ids...)

	running := d.runningAtEachStart()
	s.Equal(1, slices.Max(running[:8]), "K19: the first suspects run one at a time")
	s.GreaterOrEqual(slices.Max(running[:24]), 2, "K19: the limit on suspects grows")
	s.GreaterOrEqual(slices.Max(running), 3, "K19: the limit on suspects grows")
}

// ordinaryFailures fails every message twice with as little text as an SDK lets through.
func ordinaryFailures(s *scenario) {
	quickRetries := &pb.RetryPolicy{MinBackoffMs: new(int64(1)), MaxBackoffMs: new(int64(1))}
	s.must(s.api.Admin.UpdateQueue(s.t.Context(), &pb.UpdateQueueRequest{Queue: &pb.Queue{Queue: s.queue, RetryPolicy: quickRetries}}))
	gate, open := s.gate()
	var ids []string
	for _, text := range []string{"failed", "", "\x00"} {
		for _, do := range []string{"throw", "retry_after"} {
			fail := obj{"text": text, "ms": 1}
			ids = append(ids, s.enqueueMany(2, step(do, fail, obj{"attempt": 1}), step(do, fail, obj{"attempt": 2}), gate)...)
		}
	}

	d := s.connect().work(len(ids))
	s.until("every third attempt to run", func() bool {
		s.Empty(find[*pb.ReleaseRequest](s.proxy.frames()...), "K19: a message that has failed is no suspect")
		return len(d.events("started", "")) == 3*len(ids)
	})
	for _, id := range ids {
		s.NotEmpty(s.message(id).GetLastError(), "K19: a message that has failed is no suspect, because it has an error text")
	}

	open()
	for _, id := range ids {
		s.completesLater(id)
	}
}

// runningAtEachStart returns how many handlers ran as each one started, including that one.
func (d *driver) runningAtEachStart() (counts []int) {
	d.mu.Lock()
	defer d.mu.Unlock()

	running := 0
	for _, o := range d.outputs {
		switch o.Event {
		case "started":
			running++
			counts = append(counts, running)
		case "finished":
			running--
		}
	}
	return counts
}
