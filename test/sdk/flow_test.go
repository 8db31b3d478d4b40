package sdk

import (
	"slices"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

var noSteps = []obj{}

// debounced returns options that replace the pending messages of one ordering key.
func debounced() obj {
	return obj{"ordering_key": "doc", "replace_pending": true, "delay_ms": time.Hour.Milliseconds(), "max_delay_ms": time.Hour.Milliseconds()}
}

// requireCapped checks that a replacement with a delay of an hour is due an hour after the first message.
func (s *scenario) requireCapped(first, second string) {
	s.WithinDuration(s.message(first).GetCreateTime().AsTime().Add(time.Hour), s.message(second).GetAvailableTime().AsTime(),
		time.Millisecond, "DB2: max_delay limits the postponement")
}

func debounce(s *scenario) {
	d := s.connect()
	first := d.ok("enqueue", withData(1, debounced())).ID
	time.Sleep(10 * time.Millisecond) // gives the messages different creation times
	second := d.ok("enqueue", withData(2, debounced())).ID
	s.Equal(result{ID: first, State: "CANCELLED", Finished: true, ReplacedBy: second}, d.state(obj{"id": first}),
		"DB1: a replaced message names its replacement")
	e := d.fails("a replaced message has no result", "wait", obj{"id": first, "timeout_ms": hangTimeout.Milliseconds()})
	s.Equal(second, e.ReplacedBy, e.Message)
	s.requireCapped(first, second)
}

func invalidCombinations(s *scenario) {
	d := s.connect()
	for _, c := range []struct {
		field   string
		options obj
	}{
		{"batch_queue", obj{"batch_queue": "home"}},
		{"after_batch", obj{"after_batch": "b", "ordering_key": "k"}},
		{"after_batch", obj{"after_batch": "b", "batch_key": "b"}},
		{"require_success", obj{"require_success": true}},
		{"leave_group", obj{"leave_group": true, "group_key": "g"}},
		{"leave_batch", obj{"leave_batch": true, "batch_key": "b"}},
		{"replace_pending", obj{"replace_pending": true}},
		{"batch_key", obj{"replace_pending": true, "ordering_key": "k", "batch_key": "b"}},
		{"max_delay", obj{"max_delay_ms": 1000}},
	} {
		e := d.fails("the "+c.field+" is passed on and refused", "enqueue", withData(1, c.options))
		s.Equal("INVALID_ARGUMENT", e.Code, e.Message)
		s.Contains(e.Field, c.field, "the error names the field")
	}
	s.Empty(s.messages(), "an invalid combination stores nothing")
}

func transactionFlow(s *scenario) {
	d, _ := s.connectDatabase()
	enqueue := func(options obj) string {
		key := d.ok("enqueue_tx", withData(noSteps, options), s.transaction("row", true)).Reference
		var out output
		s.until("the server to ingest the message", func() bool {
			out = d.call("state", obj{"key": key})
			return out.OK != nil && out.OK.ID != ""
		})
		return out.OK.ID
	}
	member := enqueue(obj{"group_key": "acme", "ordering_key": "customer", "batch_key": "import"})
	s.Equal([]membership{{"acme", "import", s.queue}}, s.memberships(), "the group_key is passed on")
	callback, held := enqueue(obj{"after_batch": "import"}), enqueue(obj{"after_batch": "import", "require_success": true})
	s.True(s.message(callback).GetBlocked(), "F1: a callback waits for its batch")
	s.Equal([]string{member}, d.ok("claim", obj{"max": 3, "lease_ms": 90_000, "wait_ms": 10_000}).IDs)
	d.ok("settle", obj{"id": member, "action": "dead_letter"})
	s.until("the callback's release", func() bool { return !s.message(callback).GetBlocked() })
	s.True(s.message(held).GetBlocked(), "F3: a dead member holds the callback")

	first, second := enqueue(debounced()), enqueue(debounced())
	s.Equal(second, s.message(first).GetReplacedBy(), "DB1: a transaction replaces a pending message")
	s.requireCapped(first, second)

	next := s.on("next")
	enqueue(obj{"group_key": "acme", "batch_key": "export", "data": []obj{
		followUp(next.queue, obj{"data": 1}),
		followUp(next.queue, obj{"data": 1, "leave_group": true}),
		followUp(next.queue, obj{"data": 1, "leave_batch": true}),
		followUp(next.queue, merge(obj{"data": 1}, debounced())),
		step("complete_tx", s.transaction("done", true)),
	}})
	d.work(1)
	s.until("the follow-ups", func() bool { return len(next.messages()) == 4 })
	s.ElementsMatch([]membership{{"acme", "export", s.queue}, {"", "export", s.queue}, {"acme", "", ""}, {"acme", "", ""}}, next.memberships(),
		"F6: a follow-up in a transaction inherits the group and the batch")
}

func transactionInheritance(s *scenario) {
	d, _ := s.connectDatabase()
	home := s.on("home")
	next := s.on("next")
	d.ok("enqueue", obj{"queue": next.queue}, withData(1, obj{"key": "same"}))
	parent := d.ok("enqueue", withData([]obj{
		followUp(next.queue, obj{"data": 1, "key": "same"}),
		followUp(next.queue, obj{"data": 2}),
		step("complete_tx", s.transaction("done", true)),
	}, obj{"group_key": "acme", "batch_key": "import", "batch_queue": home.queue})).ID
	callback := d.ok("enqueue", obj{"queue": home.queue}, withData(1, obj{"after_batch": "import"})).ID

	// The parent is redriven into a closed batch.
	s.Equal([]string{parent}, d.ok("claim", obj{"max": 1, "lease_ms": 90_000, "wait_ms": 10_000}).IDs)
	d.ok("settle", obj{"id": parent, "action": "dead_letter"})
	s.until("the callback's release", func() bool { return !home.message(callback).GetBlocked() })
	s.must(s.api.Admin.RedriveMessages(s.t.Context(), &pb.RedriveMessagesRequest{Queue: s.queue, All: true}))
	d.work(1)
	s.until("the follow-up in the closed batch", func() bool { return len(next.messages()) > 1 })
	s.ElementsMatch([]membership{{}, {"acme", "import", home.queue}}, next.memberships(),
		"F6: a follow-up inherits a closed batch, and what it inherits does not keep it from being a duplicate")
}

// saves returns the renewals in frames that carry a checkpoint.
func saves(frames ...frame) []*pb.RenewRequest {
	return slices.DeleteFunc(find[*pb.RenewRequest](frames...), func(r *pb.RenewRequest) bool { return r.Checkpoint == nil })
}

func checkpoint(isolated bool) func(*scenario) {
	return func(s *scenario) {
		gate, open := s.gate()
		retry, second := step("retry_after", obj{"ms": 1, "text": "interrupted"}), obj{"attempt": 2}
		id := s.enqueue(
			step("save_checkpoint", firstAttempt, obj{"value": obj{"page": 1}}),
			step("save_checkpoint", firstAttempt, obj{"value": obj{"page": 2}, "progress": "2 of 3"}),
			gate, merge(obj{}, retry, firstAttempt),
			step("report_progress", second, obj{"text": "starting over"}), step("clear_checkpoint", second), merge(obj{}, retry, second),
		)
		// More failures than gRPC itself retries.
		s.proxy.intercept(func(f frame) error {
			if len(saves(f)) > 0 && len(saves(s.proxy.frames()...)) <= 4 {
				return errUnavailable
			}
			return nil
		})
		producer, d := s.connect(), s.connect().work(1, obj{"isolated": isolated})
		s.until("two checkpoints", func() bool { return len(d.events("saved", id)) == 2 })
		s.JSONEq(`{"page":2}`, string(s.message(id).GetCheckpoint()), "a save returns once it is stored")
		s.Equal("2 of 3", producer.ok("state", obj{"id": id}).Progress)
		sent := saves(s.proxy.frames()...)
		s.Greater(sent[len(sent)-1].GetCheckpointSequence(), sent[0].GetCheckpointSequence(), "CP2: each checkpoint has a higher number")
		open()
		s.completesLater(id)

		checkpoints := func(event string) (values []any) {
			for _, o := range d.events(event, id) {
				s.Nil(o.Error, "a save outlasts transient errors")
				values = append(values, o.Checkpoint)
			}
			return values
		}
		s.until("three attempts", func() bool { return len(d.events("finished", id)) == 3 })
		one, two := obj{"page": 1.0}, obj{"page": 2.0}
		s.Equal([]any{nil, two, nil}, checkpoints("started"), "CP1: an attempt resumes from the latest checkpoint")
		s.Equal([]any{one, two, two, nil}, checkpoints("saved"), "a job reads what it has saved")
		s.Equal("starting over", producer.ok("state", obj{"id": id}).Progress)
	}
}

func checkpointLostClaim(isolated bool) func(*scenario) {
	return func(s *scenario) {
		gate, open := s.gate()
		id := s.enqueue(
			step("save_checkpoint", firstAttempt, obj{"value": "held"}), gate,
			step("save_checkpoint", firstAttempt, obj{"value": "lost"}), awaitCancel,
		)
		d := s.connect().work(1, obj{"isolated": isolated})
		d.await("saved", id)
		// Only the response to the save can tell the worker about the loss.
		s.proxy.intercept(func(f frame) error {
			if has[*pb.Revocation](f) || has[*pb.RenewResult](f) {
				return errDrop
			}
			return nil
		})
		s.revoke(id)
		open()
		s.Equal("lost", d.await("cancelled", id).Cause, "K3: a refused save cancels the handler")
		e := d.events("saved", id)[1].Error
		s.NotNil(e, "CP1: a lost claim cannot save")
		s.Equal("CLAIM_LOST", e.Reason, e.Message)
		s.proxy.intercept(nil)
		s.completesLater(id)
		s.until("the second attempt", func() bool { return len(d.events("started", id)) == 2 })
		s.Equal("held", d.events("started", id)[1].Checkpoint, "CP1: the next attempt gets the last checkpoint of a valid claim")
	}
}

func schedules(s *scenario) {
	d := s.connect()
	do := func(action, name string, fields ...obj) *result {
		return d.ok("schedule", merge(obj{"action": action, "name": name}, fields...))
	}
	// The ticks are so rare that none is likely to occur during the scenario.
	leap := result{Name: "leap", Cron: "0 9 29 2 *", TimeZone: "Asia/Tokyo"}
	message := withData(obj{"report": 1}, obj{"task": "email", "attributes": obj{"city": "Oslo"}, "group_key": "tenant"})
	s.Equal(&leap, do("put", "leap", message, obj{"cron": leap.Cron, "time_zone": leap.TimeZone}), "the schedule is stored")
	s.Equal(&leap, do("get", "leap"))
	// This server has no principals, so the proxy supplies an owner that has lost its role.
	s.proxy.intercept(each(func(r *pb.GetScheduleResponse) {
		r.Schedule.Owner = "billing"
		r.Schedule.Suspended = true
	}))
	orphan := do("get", "leap")
	s.proxy.intercept(nil)
	s.Equal("billing", orphan.Owner)
	s.True(orphan.Suspended)
	every := (100 * 24 * time.Hour).Milliseconds()
	s.Equal(every, do("put", "rare", withData(1), obj{"every_ms": every}).EveryMs)
	s.ElementsMatch([]string{"leap", "rare"}, do("list", "").Names)
	times := do("preview", "rare", obj{"count": 2}).Times
	s.Len(times, 2)
	s.Equal(every, times[1]-times[0], "a preview lists the next ticks")

	s.True(do("pause", "leap").Paused)
	m := s.message(do("run", "leap").ID)
	s.JSONEq(`{"report":1}`, string(m.GetPayload()), "a paused schedule can be run")
	s.Equal("tenant", m.GetGroupKey())
	s.Subset(m.GetAttributes(), map[string]string{taskAttribute: "email", "city": "Oslo"}, "a schedule can enqueue a task")
	s.False(do("resume", "leap").Paused)
	do("delete", "leap")
	s.Equal("SCHEDULE_NOT_FOUND", d.fails("a deleted schedule is gone", "schedule", obj{"action": "get", "name": "leap"}).Reason)
	do("delete", "leap")
	do("delete", "leap", obj{"queue": s.on("absent").queue})
	s.Equal("INVALID_ARGUMENT", d.fails("other errors of a deletion are reported", "schedule", obj{"action": "delete", "name": ""}).Code)
}
