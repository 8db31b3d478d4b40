package sdk

import (
	"slices"
	"strings"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func followUp(queue string, message obj) obj {
	return step("follow_up", obj{"queue": queue, "message": message})
}

func outcomes(s *scenario) {
	s.connect().work(1)
	m := s.ends("returning completes", "COMPLETED", s.enqueue(step("return", obj{"value": obj{"n": 7}})))
	s.JSONEq(`{"n":7}`, string(m.GetResult()))
	m = s.ends("returning completes", "COMPLETED", s.enqueue(step("return", obj{"value": false})))
	s.Equal("false", string(m.GetResult()), "false is a result")
	s.Empty(s.ends("returning completes", "COMPLETED", s.enqueue()).GetResult(), "no result is stored as no bytes")

	delayHours := func(m *pb.Message) float64 {
		return m.GetAvailableTime().AsTime().Sub(m.GetCreateTime().AsTime()).Hours()
	}
	m = s.ends("throwing retries", "PENDING after RETRIED", s.enqueue(throw))
	s.Contains(m.GetLastError(), "handler failed")
	s.InDelta(1, delayHours(m), 0.3, "an error uses the queue's backoff")

	fiveHours := obj{"ms": (5 * time.Hour).Milliseconds(), "text": "busy"}
	m = s.ends("RetryAfter retries", "PENDING after RETRIED", s.enqueue(step("retry_after", fiveHours)))
	s.Contains(m.GetLastError(), "busy")
	s.InDelta(5, delayHours(m), 0.1, "RetryAfter sets the delay")
	m = s.ends("Snooze costs no attempt", "PENDING", s.enqueue(step("snooze", fiveHours)))
	s.InDelta(5, delayHours(m), 0.1, "Snooze sets the delay")

	// The limit of 255 bytes falls inside a character of the second code.
	for code, want := range map[string]string{"no_user": "no_user", strings.Repeat("é", 150): strings.Repeat("é", 127)} {
		m = s.ends("Reject dead-letters", "DEAD after REJECTED", s.enqueue(step("reject", obj{"code": code, "text": "unknown user"})))
		s.Equal(want, m.GetReasonCode())
		s.Contains(m.GetLastError(), "unknown user")
	}
}

// snoozeGivesWay needs a backlog, because the next claim can overtake the snooze's settlement.
//
// Rules: S20, K7
func snoozeGivesWay(s *scenario) {
	snoozer := s.enqueue(step("snooze", obj{"ms": 0}))
	others := s.enqueueMany(20)

	want := slices.Concat([]string{snoozer}, others, []string{snoozer})
	s.Equal(want, s.connect().work(1).firstStarts(len(want)), "S20: a snooze lets the waiting messages go first")
}

func followUps(s *scenario) {
	next := s.on("next")
	failed := s.enqueue(followUp(next.queue, obj{"data": 0}), throw)
	id := s.enqueue(followUp(next.queue, everyOption()), followUp(s.on("other").queue, obj{"data": 2}))
	s.connect().work(1)
	s.retried("throwing retries", failed)
	s.completes("returning completes", id)
	s.Len(next.messages(), 1, "only a completion enqueues its follow-ups")
	s.requireEveryOption(next.messages()[0])
	s.Len(s.on("other").messages(), 1, "follow-ups can go to several queues")
	s.Empty(s.on("other").messages()[0].GetIdempotencyKey(), "a follow-up gets no generated key")
	s.Len(find[*pb.CompleteRequest](s.proxy.frames()...)[0].GetFollowUps(), 2, "follow-ups are part of the completion")
}

func followUpWaitsForRoom(s *scenario) {
	const rule = "a refused completion keeps its claim"
	next := s.on("next")
	s.must(s.api.Admin.CreateQueue(s.t.Context(), &pb.CreateQueueRequest{Queue: &pb.Queue{Queue: next.queue, MaxMessages: new(int64(1))}}))
	filler := next.enqueue()
	id := s.enqueue(followUp(next.queue, obj{"data": 1}))
	s.connect().work(1, withLease(leases(2)))
	s.until("a completion", func() bool { return len(find[*pb.CompleteRequest](s.proxy.frames()...)) > 0 })
	s.renews(rule, id)
	s.renews(rule, id)
	next.cancel(filler)
	s.completes("the completion succeeds when there is room", id)
	s.Len(next.messages(), 2, "the follow-up is enqueued once")
}

func severalQueues(s *scenario) {
	gate, open := s.gate()
	busy := s.enqueueMany(3, gate)
	d := s.connect()
	echo := s.on("echo") // does not exist yet
	d.work(0, obj{"queues": []obj{workQueue(s.queue, 2), workQueue(echo.queue, 1, obj{"echo": true})}})
	d.await("started", busy[:2]...)
	d.awaitLog(echo.queue, "does not exist")
	m := echo.ends("a busy queue does not delay another", "COMPLETED", echo.enqueue())
	s.Equal("[]", string(m.GetResult()), "each queue has its own handler")
	s.Equal("PENDING", state(s.message(busy[2])), "each queue has its own concurrency")
	open()
	s.completes("the worker continues", busy...)
}

func backlog(s *scenario) {
	first, openFirst := s.gate()
	rest, openRest := s.gate()
	ids := append(s.enqueueMany(1, first), s.enqueueMany(29, rest)...)
	d := s.connect().work(3)
	requireClaimed := func(n int) {
		s.until("handlers to start", func() bool { return len(d.events("started", "")) >= n })
		time.Sleep(quietPeriod)
		claimed := len(s.deliveries())
		s.Equal(n, claimed, "K7: a worker claims only for free slots")
	}
	requireClaimed(3)
	openFirst()
	requireClaimed(4)
	openRest()
	s.completes("the worker drains the backlog", ids...)
}

func thousandHandlers(s *scenario) {
	gate, open := s.gate()
	ids := s.enqueueMany(1000, merge(gate, obj{"ms": 500}))
	// Settlements accumulate only while a call is in flight, so give each call some latency.
	s.proxy.intercept(func(f frame) error {
		if len(settlements(f)) > 0 {
			time.Sleep(100 * time.Millisecond)
		}
		return nil
	})
	d := s.connect().work(len(ids), withLease(leases(4)))
	s.until("every handler to start", func() bool { return len(d.events("started", "")) >= len(ids) })
	s.until("every lease to be renewed", func() bool { return len(renewals(s.proxy.frames()...)) >= len(ids) })
	requireBatches := func(rule string, size func(frame) int) {
		items, calls := 0, 0
		for _, f := range s.proxy.frames() {
			items += size(f)
			calls += min(size(f), 1)
		}
		s.LessOrEqual(calls, items/4, rule)
	}
	requireBatches("claims are batched", func(f frame) int { return len(find[*pb.ClaimedMessage](f)) })
	requireBatches("K1: renewals are batched", func(f frame) int { return len(renewals(f)) })
	open()
	s.completes("every handler keeps its lease", ids...)
	requireBatches("settlements are batched", func(f frame) int { return len(settlements(f)) })
}

func tracing(s *scenario) {
	const traceID, parentID = "0123456789abcdef0123456789abcdef", "0123456789abcdef"
	next := s.on("next")
	d := s.connect(obj{"tracing": true})
	id := d.ok("enqueue", withData([]obj{followUp(next.queue, obj{"data": 1})}), obj{"traceparent": "00-" + traceID + "-" + parentID + "-01"}).ID
	d.work(1)
	s.completes("a traced message completes", id)
	span := func(operation string, index int) output {
		var spans []output
		s.until("the span "+operation, func() bool {
			spans = nil
			for _, o := range d.events("span", "") {
				if o.Name == operation+" "+s.queue {
					spans = append(spans, o)
				}
			}
			return len(spans) > index
		})
		return spans[index]
	}
	send, process, complete := span("send", 0), span("process", 0), span("complete", 0)
	s.Equal([]string{traceID, traceID, traceID}, []string{send.TraceID, process.TraceID, complete.TraceID})
	s.Equal([]string{parentID, send.SpanID, process.SpanID}, []string{send.ParentID, process.ParentID, complete.ParentID})
	s.Contains(s.message(id).GetMetadata()["traceparent"], traceID+"-"+send.SpanID, "a message carries its send span")
	s.Len(next.messages(), 1)
	s.Contains(next.message(next.messages()[0].GetMessageId()).GetMetadata()["traceparent"], traceID, "a follow-up continues the trace")

	s.completes("an untraced message completes", s.enqueue())
	s.NotEqual(traceID, span("process", 1).TraceID, "a trace does not leak into the next handler")
}

// settlementsStall holds every settlement back until the worker has been told to stop.
func settlementsStall(s *scenario) {
	const concurrency = 3
	first, openFirst := s.gate()
	rest, openRest := s.gate()
	ids := append(s.enqueueMany(concurrency, first), s.enqueueMany(3*concurrency, rest)...)
	resume := s.hold(func(f frame) bool { return len(settlements(f)) > 0 })
	d := s.connect().work(concurrency)
	requireClaimed := func(event string, n int, rule string) {
		s.until(rule, func() bool { return len(d.events(event, "")) >= n })
		time.Sleep(quietPeriod)
		claimed := len(s.deliveries())
		s.Equal(n, claimed, rule)
	}
	requireClaimed("started", concurrency, "K7: a worker claims only for free slots")
	openFirst()
	requireClaimed("started", 2*concurrency, "K7: claims overlap with settlements")
	openRest()
	requireClaimed("finished", 2*concurrency, "K7: unconfirmed settlements stop the claims")
	d.terminate()
	time.Sleep(quietPeriod)
	s.False(d.exited.Load(), "K7: shutdown waits for settlements")
	resume()
	d.awaitExit()
	s.completes("a graceful stop loses no completion", ids[:2*concurrency]...)
}

func noResult(s *scenario) {
	id := s.enqueue()
	s.connect().work(1)
	s.Empty(s.ends("the handler succeeds", "COMPLETED", id).GetResult(), "a handler without a result stores none")
}
