package sdk

import (
	"maps"
	"slices"
	"strings"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// workWithPolicies starts a worker with a plain handler, and a handler for each task that has a policy.
func (s *scenario) workWithPolicies(policies, queueOptions obj, options ...obj) *driver {
	queue := workQueue(s.queue, 4, obj{"tasks": slices.Sorted(maps.Keys(policies)), "task_retries": policies}, queueOptions)
	return s.connect().work(0, merge(obj{"queues": []obj{queue}}, options...))
}

// finishes waits until a message is completed, dead or cancelled.
func (s *scenario) finishes(id string) (m *pb.Message) {
	s.until("the message to finish", func() bool {
		m = s.message(id)
		return m.GetFinishTime() != nil
	})
	return m
}

// exhausted checks that the worker dead-letters a message on the given attempt, and returns its error.
func (s *scenario) exhausted(rule string, attempt int, id string) string {
	m := s.finishes(id)
	s.EqualValues(attempt, m.GetAttempt(), rule)
	s.Equal(pb.DeadReason_DEAD_REASON_REJECTED, m.GetDeadReason(), rule)
	s.Equal("attempts_exhausted", m.GetReasonCode(), rule)
	return m.GetLastError()
}

// retryDelays returns the delay of each Retry that was sent for a message, or -1 where it had none.
func (s *scenario) retryDelays(id string) (delays []int64) {
	var token string
	for _, r := range find[*pb.RetryRequest](s.proxy.frames()...) {
		if r.GetMessageId() != id || r.GetClaimToken() == token {
			continue
		}
		token = r.GetClaimToken()
		delay := int64(-1)
		if r.DelayMs != nil {
			delay = r.GetDelayMs()
		}
		delays = append(delays, delay)
	}
	return delays
}

// requireBackoff checks that the delays are the given ones, shortened by at most 20%.
func (s *scenario) requireBackoff(rule, id string, want ...int64) {
	delays := s.retryDelays(id)
	s.Len(delays, len(want), rule)
	for i, delay := range delays {
		s.LessOrEqual(delay, want[i], rule)
		s.GreaterOrEqual(delay, want[i]*8/10, rule)
	}
}

// Rules: K21
func retryPolicies(s *scenario) {
	mail, sync, plain := s.enqueueTask("mail", throw), s.enqueueTask("sync", throw), s.enqueue(throw)
	d := s.workWithPolicies(obj{
		"mail":   obj{"max_attempts": 5, "min_backoff_ms": 100, "max_backoff_ms": 500},
		"sync":   obj{"max_attempts": 2, "min_backoff_ms": 900},
		"report": obj{"min_backoff_ms": (2 * time.Hour).Milliseconds()},
		"export": obj{"max_attempts": 50},
	}, nil)

	s.Contains(s.exhausted("each task has its own limit", 5, mail), "handler failed")
	s.exhausted("each task has its own limit", 2, sync)
	s.requireBackoff("the backoff doubles up to its maximum", mail, 100, 200, 400, 500)
	s.requireBackoff("each task has its own backoff", sync, 900)
	s.Equal(2, d.await("started", sync).MaxAttempts, "a job shows the policy's limit if that is lower")
	d.awaitLog(sync, "handler failed", "attempts_exhausted")

	s.retried("a handler without a policy follows the queue", plain)
	s.Equal([]int64{-1}, s.retryDelays(plain), "a handler without a policy follows the queue")
	report := s.enqueueTask("report", throw)
	s.retried("a policy need not have a limit", report)
	s.requireBackoff("the default maximum is at least the minimum", report, (2 * time.Hour).Milliseconds())

	s.must(s.api.Admin.RedriveMessages(s.t.Context(), &pb.RedriveMessagesRequest{Queue: s.queue, Filter: &pb.MessageFilter{MessageIds: []string{sync}}}))
	s.exhausted("a redrive gives one more run", 3, sync)
	s.exhausted("a schedule's message obeys the policy", 2, s.runFailingSchedule("sync"))

	for range 2 {
		export := s.enqueueTask("export", throw)
		s.retried("a policy need not have a backoff", export)
		s.Equal([]int64{-1}, s.retryDelays(export), "a policy need not have a backoff")
		s.Equal(20, d.await("started", export).MaxAttempts, "a policy cannot raise the limit")
	}
	d.awaitLog("cannot raise")
	s.Equal(1, strings.Count(d.log(), "cannot raise"), "the worker warns once of a limit that has no effect")
}

// runFailingSchedule returns the id of a schedule's message whose handler fails.
func (s *scenario) runFailingSchedule(task string) string {
	s.must(s.api.Admin.PutSchedule(s.t.Context(), &pb.PutScheduleRequest{Schedule: &pb.Schedule{
		Queue:       s.queue,
		Name:        "leap",
		Cron:        "0 9 29 2 *",
		Payload:     []byte(`[{"do":"throw","text":"tick failed"}]`),
		ContentType: "application/json",
		Attributes:  map[string]string{taskAttribute: task},
	}}))
	out, err := s.api.Admin.RunSchedule(s.t.Context(), &pb.RunScheduleRequest{Queue: s.queue, Name: "leap"})
	s.must(out, err)
	return out.GetMessageId()
}

// Rules: K21
func retryPolicyScope(isolated bool) func(*scenario) {
	return func(s *scenario) {
		once := obj{"max_attempts": 1, "min_backoff_ms": 60_000}
		twice := obj{"max_attempts": 2, "min_backoff_ms": 60_000}
		timeouts := obj{"slow-once": leases(1).Milliseconds(), "slow-twice": leases(1).Milliseconds()}
		d := s.workWithPolicies(obj{"once": once, "twice": twice, "slow-once": once, "slow-twice": twice},
			obj{"task_timeouts_ms": timeouts}, obj{"isolated": isolated})

		cancelled := s.enqueueTask("once", awaitCancel, step("sleep", obj{"ms": 200}), throw)
		d.await("started", cancelled)
		s.cancel(cancelled)
		s.Equal("CANCELLED", strings.Fields(state(s.finishes(cancelled)))[0], "a cancelled job is not dead-lettered")

		slowOnce, slowTwice := s.enqueueTask("slow-once", awaitCancel), s.enqueueTask("slow-twice", awaitCancel)
		s.exhausted("the limit covers a panic", 1, s.enqueueTask("once", step("panic")))

		retryAfter := step("retry_after", obj{"ms": 500_000, "text": "busy"})
		s.Contains(s.exhausted("the limit covers RetryAfter", 1, s.enqueueTask("once", retryAfter)), "busy")
		delayed := s.enqueueTask("twice", retryAfter)
		s.retried("RetryAfter keeps its delay", delayed)
		s.Equal([]int64{500_000}, s.retryDelays(delayed), "RetryAfter keeps its delay")
		s.exhausted("RetryAfter keeps a delay of 0", 2, s.enqueueTask("twice", step("retry_after", obj{"ms": 0, "text": "busy"})))

		snoozed := s.enqueueTask("once", step("snooze", obj{"ms": 500_000}))
		s.until("a settlement", func() bool { return s.firstToken(snoozed) != "" && len(s.sent(snoozed)) > 0 })
		s.Equal("Release", s.sent(snoozed)[0], "a snooze is no failure")
		rejected := s.enqueueTask("once", step("reject", obj{"code": "bounced", "text": "no such user"}))
		s.Equal("bounced", s.finishes(rejected).GetReasonCode(), "a rejection keeps its code")
		undecodable := s.enqueueTaskPayload("once", []byte("not JSON"))
		s.retried("an undecodable payload follows the queue", undecodable)
		s.Equal([]int64{-1}, s.retryDelays(undecodable), "an undecodable payload follows the queue")

		s.Contains(s.exhausted("the limit covers a timeout", 1, slowOnce), "timed out")
		d.awaitLog(slowOnce, "timed out")
		s.timesOut(slowTwice)
		s.requireBackoff("the backoff covers a timeout", slowTwice, 60_000)
	}
}

// Rules: K7, K21
func stopDuringLastAttempt(s *scenario) {
	fails := s.enqueueTask("once", awaitCancel, throw)
	delays := s.enqueueTask("once", awaitCancel, step("retry_after", obj{"ms": 500_000, "text": "interrupted"}))
	d := s.workWithPolicies(obj{"once": obj{"max_attempts": 1}}, nil, obj{"stop_timeout_ms": leases(7).Milliseconds()})
	d.await("started", fails, delays)
	d.terminate()
	d.awaitExit()

	s.Zero(s.ends("a stop during the last attempt releases the message", "PENDING", fails).GetAttempt())
	s.retried("an interrupted job is not dead-lettered", delays)
}

func middlewareOutcomes(s *scenario) {
	chosen := map[string]string{
		"snooze":      s.enqueueTask("once", step("snooze", obj{"ms": 500_000})),
		"reject":      s.enqueue(step("reject", obj{"code": "bounced", "text": "no such user"})),
		"retry_after": s.enqueue(step("retry_after", obj{"ms": 500_000, "text": "busy"})),
	}
	fail := step("throw", obj{"text": "disk full"})
	first, last := s.enqueue(fail), s.enqueueTask("once", fail)
	d := s.workWithPolicies(obj{"once": obj{"max_attempts": 1}}, nil, obj{"middleware": true})

	for name, id := range chosen {
		s.Equal(name, d.await("recognized", id).Name, "middleware recognizes the handler's choice")
	}

	const wrappedCause = `(?s)wrapped.*caused by: [^\n]*disk full`
	s.Regexp(wrappedCause, s.retried("middleware chooses the delay", first), "the error text lists the causes")
	s.Equal([]int64{60_000}, s.retryDelays(first), "middleware chooses the delay")
	dead := s.finishes(last)
	s.Equal("wrapped", dead.GetReasonCode(), "middleware sees the policy's limit")
	s.Regexp(wrappedCause, dead.GetLastError(), "the error text lists the causes")
}
