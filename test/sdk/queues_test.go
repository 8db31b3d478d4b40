package sdk

import (
	"encoding/json"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/protobuf/encoding/protojson"
	"google.golang.org/protobuf/types/known/timestamppb"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// everySetting differs from the server's defaults. A zero is a value, not an absent setting.
func everySetting() obj {
	return obj{
		"max_attempts": 7, "min_backoff_ms": 1500, "max_backoff_ms": 90_000, "multiplier": 1.5, "jitter": 0,
		"default_lease_ms": 45_000, "max_in_flight": 9, "max_claims_per_second": 250.5, "block_on_dead": true,
		"max_in_flight_per_group": 4, "max_claims_per_second_per_group": 120.5,
	}
}

// requireEverySetting compares an existing queue's settings by declaring them again.
func (s *scenario) requireEverySetting(rule string) {
	text, err := json.Marshal(merge(everySetting(), obj{"queue": s.queue}))
	require.NoError(s.t, err)
	var request pb.DeclareQueueRequest
	require.NoError(s.t, protojson.Unmarshal(text, &request))
	request.DeferToWorkers = true
	out, err := s.api.DeclareQueue(s.t.Context(), &request)
	require.NoError(s.t, err)
	s.False(out.GetApplied(), rule)
	s.Empty(out.GetDifferences(), rule)
}

// awaitLog waits for a log line that contains all the words.
func (d *driver) awaitLog(words ...string) {
	d.s.until("a log line with "+strings.Join(words, " and "), func() bool { return d.logged(words...) })
}

// logged reports whether one line of the log has all the words.
func (d *driver) logged(words ...string) bool {
	return slices.ContainsFunc(strings.Split(d.log(), "\n"), func(line string) bool {
		return !slices.ContainsFunc(words, func(word string) bool { return !strings.Contains(line, word) })
	})
}

func declare(s *scenario) {
	d, fresh := s.connect(), s.on("new")
	declare := func(settings obj) *result { return d.ok("declare", obj{"queue": fresh.queue, "settings": settings}) }
	s.True(declare(everySetting()).Applied, "a missing queue is created")
	fresh.requireEverySetting("every setting is declared")

	s.must(s.api.Admin.UpdateQueue(s.t.Context(), &pb.UpdateQueueRequest{Queue: &pb.Queue{Queue: fresh.queue, MaxAttempts: new(int32(7))}}))
	out := declare(obj{"max_attempts": 3, "max_in_flight": 8})
	s.True(out.Applied, "a declaration replaces the earlier one")
	s.Equal([]difference{{"max_attempts", "3", "7"}}, out.Differences, "an operator's value wins")
	d.awaitLog(fresh.queue, "max_attempts")
	s.False(declare(obj{"max_attempts": 3, "max_in_flight": 8}).Applied, "a repetition changes nothing")
}

func workerDeclares(s *scenario) {
	fresh := s.on("new")
	id := fresh.enqueue()
	s.proxy.intercept(func(frame) error { return errUnavailable })
	s.connect().work(0, obj{"queues": []obj{workQueue(fresh.queue, 1, obj{"settings": everySetting()})}})
	s.until("the worker to retry", func() bool { return len(s.proxy.frames()) >= 2 })
	s.proxy.intercept(nil)
	fresh.completes("a declaration outlives an outage", id)
	fresh.requireEverySetting("every setting is declared")
	frames := s.proxy.frames()
	declared := slices.IndexFunc(frames, has[*pb.DeclareQueueResponse])
	s.Less(declared, slices.IndexFunc(frames, has[*pb.ClaimedMessage]), "a worker declares before it claims")
	out := s.connect().ok("declare", obj{"queue": fresh.queue, "settings": obj{"max_attempts": 1}})
	s.False(out.Applied, "a plain declaration keeps a worker's")

	invalid := workQueue(s.on("invalid").queue, 1, obj{"settings": obj{"multiplier": 100}})
	e := s.connect().fails("a refused declaration fails the worker", "work", obj{"queues": []obj{invalid}})
	s.Equal("INVALID_ARGUMENT", e.Code, e.Message)
}

func producerDeclares(s *scenario) {
	s.requireProducerDeclares(s.connect(), "enqueue")
	invalid := s.on("invalid")
	d := s.connect()
	d.ok("enqueue", withData(1), obj{"queue": invalid.queue, "settings": obj{"multiplier": 100}})
	d.awaitLog(invalid.queue)
	s.Len(invalid.messages(), 1, "a refused declaration does not fail the enqueue")

	// The producer's next release changes a setting.
	changed := s.on("new").queue
	s.connect().ok("enqueue", withData(1), obj{"queue": changed, "settings": obj{"max_attempts": 3}})
	s.until("the changed setting to apply", func() bool {
		out, err := s.api.Admin.GetQueue(s.t.Context(), &pb.GetQueueRequest{Queue: changed})
		s.must(out, err)
		return out.GetQueue().GetMaxAttempts() == 3
	})
}

// requireProducerDeclares enqueues through a queue with settings. The first declaration hangs until
// the enqueue has returned, and then fails.
func (s *scenario) requireProducerDeclares(d *driver, op string, fields ...obj) {
	fresh := s.on("new")
	enqueued := make(chan struct{})
	var held, abandoned atomic.Bool
	s.proxy.intercept(func(f frame) error {
		if !has[*pb.DeclareQueueRequest](f) || held.Swap(true) {
			return nil
		}
		select {
		case <-enqueued:
		case <-f.ctx.Done():
			abandoned.Store(true)
		}
		return errUnavailable
	})
	d.ok(op, merge(withData(1), fields...), obj{"queue": fresh.queue, "settings": everySetting()})
	s.False(abandoned.Load(), "an enqueue does not wait for its declaration")
	close(enqueued)
	s.until("the declaration to be repeated", func() bool { return slices.ContainsFunc(s.proxy.frames(), has[*pb.DeclareQueueResponse]) })
	fresh.requireEverySetting("every setting is declared")
	for _, r := range find[*pb.DeclareQueueRequest](s.proxy.frames()...) {
		s.True(r.GetDeferToWorkers(), "a producer does not replace a worker's declaration")
	}
}

func queueStats(s *scenario) {
	d := s.connect()
	s.enqueueMany(2)
	s.until("the messages to be counted", func() bool { return d.ok("stats").Stats["ready"] == 2.0 })
	s.Subset(d.ok("stats").Stats, obj{"running": 0.0, "estimated": false})

	// The proxy gives each field its own value, and two of them more than 32 bits.
	s.proxy.intercept(each(func(r *pb.GetQueueStatsResponse) {
		r.ScheduledCount = 3
		r.RetryingCount = 4
		r.BlockedCount = 5
		r.IncomingCount = 6
		r.LeasedCount = 7
		r.LeaseExpiredCount = 8
		r.DeadCount = 9
		r.CompletedCount = 5e9
		r.OldestDueAgeMs = 6e9
		r.EstimatedStatuses = []pb.MessageStatus{pb.MessageStatus_MESSAGE_STATUS_COMPLETED}
	}))
	s.Equal(obj{
		"ready": 2.0, "scheduled": 3.0, "retrying": 4.0, "blocked": 5.0, "incoming": 6.0, "running": 7.0, "lease_expired": 8.0,
		"dead": 9.0, "completed": 5e9, "oldest_due_age_ms": 6e9, "paused": false, "estimated": true,
	}, d.ok("stats").Stats, "every count is reported")

	missing := obj{"queue": s.on("missing").queue}
	s.Equal("QUEUE_NOT_FOUND", d.fails("a missing queue does not look empty", "stats", missing).Reason)
}

func pauseQueue(s *scenario) {
	d := s.connect()
	var lost atomic.Bool
	s.proxy.intercept(func(f frame) error {
		if has[*pb.PauseQueueResponse](f) && !lost.Swap(true) {
			return errUnavailable
		}
		return nil
	})
	d.ok("pause")
	s.Len(find[*pb.PauseQueueRequest](s.proxy.frames()...), 2, "a pause is repeated after a lost response")
	s.Equal(true, d.ok("stats").Stats["paused"], "the queue is paused")

	id := s.enqueue()
	out, err := s.api.Claim(s.t.Context(), &pb.ClaimRequest{Queue: s.queue})
	s.must(out, err)
	s.Empty(out.GetMessages(), "a paused queue delivers nothing")

	s.connect().work(1)
	d.ok("resume")
	s.completes("a resumed queue delivers its messages", id)

	missing := obj{"queue": s.on("missing").queue}
	for _, op := range []string{"pause", "resume"} {
		s.Equal("QUEUE_NOT_FOUND", d.fails("a missing queue is an error", op, missing).Reason)
	}
}

// milliseconds converts a time as a driver does. An unset time is 0.
func milliseconds(t *timestamppb.Timestamp) int64 { return t.AsTime().UnixMilli() }

func messageState(s *scenario) {
	ctx, d := s.t.Context(), s.connect()
	id := d.ok("enqueue", withData(1, obj{"key": "order-1"})).ID
	requireState := func(want result, target obj) {
		s.Equal(want, d.state(target), "the state is reported")
		times := d.ok("state", target).messageTimes
		m := s.message(want.ID)
		s.InDelta(milliseconds(m.GetCreateTime()), times.Create, 1, "the state has the time of the enqueue")
		s.InDelta(milliseconds(m.GetClaimTime()), times.Claim, 1, "the state has the time of the claim")
		s.InDelta(milliseconds(m.GetFinishTime()), times.Finish, 1, "the state has the time of the outcome")
	}
	claim := func() string {
		out, err := s.api.Claim(ctx, &pb.ClaimRequest{Queue: s.queue, MaxMessages: 1, LeaseMs: time.Hour.Milliseconds()})
		s.must(out, err)
		return out.GetMessages()[0].GetClaimToken()
	}
	requireState(result{ID: id, State: "PENDING"}, obj{"key": "order-1"})
	token := claim()
	requireState(result{ID: id, State: "PROCESSING", Attempt: 1}, obj{"id": id})
	s.must(s.api.Complete(ctx, &pb.CompleteRequest{Queue: s.queue, MessageId: id, ClaimToken: token, Result: []byte(`["done"]`)}))
	requireState(result{ID: id, State: "COMPLETED", Attempt: 1, Finished: true, Result: []any{"done"}}, obj{"id": id})

	id = s.enqueue()
	s.must(s.api.DeadLetter(ctx, &pb.DeadLetterRequest{Queue: s.queue, MessageId: id, ClaimToken: claim(), ReasonCode: "no_user", Error: "unknown user"}))
	requireState(result{ID: id, State: "DEAD", Attempt: 1, Finished: true, DeadReason: "REJECTED", ReasonCode: "no_user", LastError: "unknown user"}, obj{"id": id})

	id = s.enqueue()
	s.must(s.api.Retry(ctx, &pb.RetryRequest{Queue: s.queue, MessageId: id, ClaimToken: claim(), Error: "no route"}))
	requireState(result{ID: id, State: "PENDING", Attempt: 1, LastError: "no route"}, obj{"id": id})

	s.Equal("MESSAGE_NOT_FOUND", d.fails("a missing message is an error", "state", obj{"key": "order-2"}).Reason)
	for _, r := range find[*pb.WaitMessageRequest](s.proxy.frames()...) {
		s.Zero(r.GetWaitMs(), "reading the state does not wait")
	}
}
