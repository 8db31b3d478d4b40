package sdk

import (
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

var onlyDead = []string{"DEAD"}

// taskMessage returns a request to enqueue the JSON text as a task.
func (s *scenario) taskMessage(task, payload string) *pb.EnqueueRequest {
	return &pb.EnqueueRequest{Queue: s.queue, Payload: []byte(payload), ContentType: "application/json", Attributes: map[string]string{taskAttribute: task}}
}

// deadLetters enqueues the messages, and dead-letters every ready message of the queue.
func (s *scenario) deadLetters(requests ...*pb.EnqueueRequest) (ids []string) {
	ctx := s.t.Context()
	enqueued, err := s.api.BatchEnqueue(ctx, &pb.BatchEnqueueRequest{Requests: requests})
	s.must(enqueued, err)
	for _, r := range enqueued.GetResponses() {
		ids = append(ids, r.GetMessageId())
	}

	for left := len(ids); left > 0; {
		claimed, err := s.api.Claim(ctx, &pb.ClaimRequest{Queue: s.queue, WorkerId: "harness", MaxMessages: 100, WaitMs: 10_000, LeaseMs: 90_000})
		s.must(claimed, err)
		var batch pb.BatchSettleRequest
		for _, m := range claimed.GetMessages() {
			batch.Items = append(batch.Items, &pb.SettleItem{Action: &pb.SettleItem_DeadLetter{DeadLetter: &pb.DeadLetterRequest{
				Queue: s.queue, MessageId: m.GetMessage().GetMessageId(), ClaimToken: m.GetClaimToken(), ReasonCode: "bounced", Error: "no such user",
			}}})
		}
		s.must(s.api.BatchSettle(ctx, &batch))
		left -= len(batch.GetItems())
	}
	return ids
}

// stored returns the ids of the queue's messages that have the given status, oldest first.
func (s *scenario) stored(status pb.MessageStatus) (ids []string) {
	filter := &pb.MessageFilter{Statuses: []pb.MessageStatus{status}}
	out, err := s.api.Admin.ListMessages(s.t.Context(), &pb.ListMessagesRequest{Queue: s.queue, Filter: filter, PageSize: 1000})
	s.must(out, err)
	for _, m := range slices.Backward(out.GetMessages()) {
		ids = append(ids, m.GetMessageId())
	}
	return ids
}

// selecting returns the fields of a messages command. An empty task addresses the queue.
func selecting(action, task string, selection obj) obj {
	fields := obj{"action": action, "selection": selection}
	if task != "" {
		fields["task"] = task
	}
	return fields
}

// repair redrives or purges, and returns the count.
func (d *driver) repair(action, task string, selection obj) int {
	return d.ok("messages", selecting(action, task, selection)).Count
}

func (d *driver) list(task string, selection obj, options ...obj) *result {
	return d.ok("messages", merge(selecting("list", task, selection), options...))
}

func idsOf(listed []listedMessage) (ids []string) {
	for _, m := range listed {
		ids = append(ids, m.ID)
	}
	return ids
}

// Rules: K22
func listAndRepair(s *scenario) {
	const total, undecodable = 250, 120
	var requests []*pb.EnqueueRequest
	for i := range total {
		requests = append(requests, s.taskMessage("mail", strconv.Itoa(i)), s.taskMessage("sync", "0"))
	}
	requests[2*undecodable].Payload = []byte("not JSON")
	var mail, sync []string
	for pair := range slices.Chunk(s.deadLetters(requests...), 2) {
		mail = append(mail, pair[0])
		sync = append(sync, pair[1])
	}
	waiting := s.enqueueTask("mail")

	d := s.connect()
	var listed []listedMessage
	options := obj{"include_data": true}
	for _, size := range []int{100, 100, 50} {
		page := d.list("mail", obj{"statuses": onlyDead}, options)
		s.Len(page.Messages, size, "a page is full unless it is the last")
		s.Equal(size < 100, page.NextPageToken == "", "only the last page has no token")
		listed = append(listed, page.Messages...)
		options["page_token"] = page.NextPageToken
	}

	slices.Reverse(listed)
	s.Equal(mail, idsOf(listed), "a task lists its own messages, newest first")
	for i, m := range listed {
		s.Equal(i == undecodable, m.DataFailed, "only the invalid payload fails")
		if !m.DataFailed {
			s.EqualValues(i, m.Data, "the payload is decoded")
		}
	}

	s.Equal(2, d.repair("redrive", "mail", obj{"ids": []string{mail[0], mail[1], sync[0], waiting}}), "a task redrives only its own dead letters")
	s.Zero(d.repair("purge", "mail", obj{"ids": sync[:1]}), "a task's purge deletes only its own messages")
	s.Equal(total-2, d.repair("purge", "mail", obj{"statuses": onlyDead, "all": true}), "a task's purge deletes only its own messages")
	s.Equal(sync, s.stored(pb.MessageStatus_MESSAGE_STATUS_DEAD), "the other task's messages remain")
	s.Equal([]string{mail[0], mail[1], waiting}, s.stored(pb.MessageStatus_MESSAGE_STATUS_READY), "the waiting messages remain")
	s.Zero(d.repair("redrive", "mail", obj{"ids": mail[2:3]}), "a missing id counts as 0")

	s.Zero(d.repair("redrive", "mail", obj{"all": true}), "a task redrives only its own dead letters")
	s.Equal(total, d.repair("redrive", "", obj{"all": true}), "a queue's calls cover its tasks")
	s.Equal(total+3, d.repair("purge", "", obj{"statuses": []string{"READY"}, "all": true}), "a queue's calls cover its tasks")
}

// Rules: K22
func listedMessages(s *scenario) {
	keyed := s.taskMessage("mail", "1")
	keyed.IdempotencyKey = "order-7"
	keyed.OrderingKey = "ada"
	keyed.GroupKey = "acme"
	keyed.Attributes["city"] = "Oslo"
	ids := s.deadLetters(s.taskMessage("mail", "0"), keyed, s.taskMessage("sync", "2"))
	plain := s.enqueue()

	d := s.connect()
	s.Equal([]string{plain, ids[2], ids[1], ids[0]}, idsOf(d.list("", obj{}).Messages), "a queue lists its tasks too")
	for name, value := range (obj{"ids": ids[1:2], "ordering_key": "ada", "group_key": "acme", "attributes": obj{"city": "Oslo"}}) {
		s.Equal(ids[1:2], idsOf(d.list("", obj{name: value}).Messages), "the condition %s is passed on", name)
	}

	s.proxy.intercept(each(func(m *pb.Message) { m.Progress = "half" }))
	got, stored := d.list("mail", obj{"statuses": onlyDead}).Messages[0], s.message(ids[1])
	s.InDeltaSlice(
		[]int64{
			stored.GetCreateTime().AsTime().UnixMilli(), stored.GetAvailableTime().AsTime().UnixMilli(),
			stored.GetClaimTime().AsTime().UnixMilli(), stored.GetFinishTime().AsTime().UnixMilli(),
		},
		[]float64{got.Create, got.Available, got.Claim, got.Finish}, 1, "a listed message has its times")
	s.Equal(listedMessage{
		messageTimes: got.messageTimes, Available: got.Available,
		ID: ids[1], Task: "mail", Status: "DEAD", Attempt: 1, Progress: "half",
		DeadReason: "REJECTED", ReasonCode: "bounced", LastError: "no such user",
		IdempotencyKey: "order-7", OrderingKey: "ada", GroupKey: "acme", Attributes: keyed.GetAttributes(),
		DataFailed: true,
	}, got, "a listed message has its fields, and no data unless that was requested")
	ready := d.list("", obj{"statuses": []string{"READY", "SCHEDULED"}}).Messages
	s.Len(ready, 1)
	s.Zero(ready[0].Claim+ready[0].Finish, "a new message was neither claimed nor finished")
	s.Empty(ready[0].DeadReason+ready[0].Task, "a new message has no dead reason")
	for _, r := range find[*pb.ListMessagesRequest](s.proxy.frames()...) {
		s.False(r.GetIncludePayload(), "a listing without data needs only the observer role")
	}

	// The proxy shortens the server's pages to one message, and empties the first.
	var responses atomic.Int32
	s.proxy.intercept(func(f frame) error {
		for _, r := range find[*pb.ListMessagesRequest](f) {
			r.PageSize = 1
		}
		for _, r := range find[*pb.ListMessagesResponse](f) {
			if responses.Add(1) == 1 {
				r.Messages = nil
			}
		}
		return nil
	})
	page := d.list("", obj{}, obj{"limit": 2})
	s.Equal([]string{ids[2], ids[1]}, idsOf(page.Messages), "a page is full unless it is the last")
	s.proxy.intercept(nil)
	s.Equal(ids[:1], idsOf(d.list("", obj{}, obj{"limit": 2, "page_token": page.NextPageToken}).Messages))
	s.Len(d.list("", obj{}, obj{"limit": 3}).Messages, 3, "a page has no more than its limit")

	for action, selection := range map[string]obj{"list": {}, "redrive": {"all": true}, "purge": {"ids": ids}} {
		e := d.fails("a missing queue is an error", "messages", selecting(action, "", selection), obj{"queue": s.on("absent").queue})
		s.Equal("QUEUE_NOT_FOUND", e.Reason, e.Message)
	}
}

// requireNoRequests checks that the driver has sent no listing, redrive or purge.
func (s *scenario) requireNoRequests(rule string) {
	s.Empty(find[*pb.ListMessagesRequest](s.proxy.frames()...), rule)
	s.Empty(find[*pb.RedriveMessagesRequest](s.proxy.frames()...), rule)
	s.Empty(find[*pb.PurgeMessagesRequest](s.proxy.frames()...), rule)
}

// Rules: K22
func emptyIDs(s *scenario) {
	ids := s.deadLetters(s.taskMessage("mail", "0"))
	d := s.connect()
	for _, task := range []string{"mail", ""} {
		for _, action := range []string{"redrive", "purge"} {
			s.Zero(d.repair(action, task, obj{"ids": []string{}, "statuses": onlyDead}), "an empty list of ids matches nothing")
			s.Zero(d.repair(action, task, obj{"ids": []string{}}), "an empty list of ids matches nothing")
		}
		s.Empty(d.list(task, obj{"ids": []string{}}).Messages, "an empty list of ids matches nothing")
	}

	s.requireNoRequests("an empty list of ids needs no request")
	s.Equal(ids, s.stored(pb.MessageStatus_MESSAGE_STATUS_DEAD))
}

// Rules: K22
func invalidSelections(s *scenario) {
	ids := s.deadLetters(s.taskMessage("mail", "0"))
	d := s.connect()
	refused := func(rule, field string, command obj) {
		e := d.fails(fmt.Sprint(rule, ": ", command), "messages", command)
		s.Equal([]string{"INVALID_ARGUMENT", field}, []string{e.Code, e.Field}, "%s: %v: %s", rule, command, e.Message)
	}

	for _, task := range []string{"mail", ""} {
		for _, action := range []string{"purge", "redrive", "list"} {
			for name, empty := range (obj{"ordering_key": "", "group_key": "", "attributes": obj{}, "statuses": []string{}}) {
				refused("an empty value is refused", name, selecting(action, task, merge(obj{"ids": ids, "statuses": onlyDead}, obj{name: empty})))
			}
		}

		for _, action := range []string{"purge", "redrive"} {
			refused("statuses alone need all", "all", selecting(action, task, obj{"statuses": onlyDead}))
			refused("all excludes other conditions", "all", selecting(action, task, obj{"ids": ids, "all": true}))
		}
		refused("a redrive needs a selection", "all", selecting("redrive", task, obj{}))
		refused("a purge needs ids or statuses", "statuses", selecting("purge", task, obj{"all": true}))
		refused("a purge needs ids or statuses", "statuses", selecting("purge", task, obj{"group_key": "acme"}))
	}

	for _, action := range []string{"purge", "redrive", "list"} {
		refused("* is not a task", "task", selecting(action, "*", obj{"ids": ids}))
	}
	refused("a limit is positive", "limit", merge(selecting("list", "", obj{}), obj{"limit": -1}))
	s.requireNoRequests("an invalid selection is not sent")
}

// Rules: K22
func repairResponseLost(s *scenario) {
	d := s.connect()
	for _, action := range []string{"redrive", "purge"} {
		q := s.on(action)
		command := merge(selecting(action, "", obj{"statuses": onlyDead, "all": true}), obj{"queue": q.queue})
		three := slices.Repeat([]*pb.EnqueueRequest{q.taskMessage("mail", "0")}, 3)

		// The proxy ends the first request after one message, and loses the response to the second.
		q.deadLetters(three...)
		var responses atomic.Int32
		s.proxy.intercept(func(f frame) error {
			if f.response && has[*pb.RunReport](f) && responses.Add(1) == 2 {
				return errUnavailable
			}
			if responses.Load() <= 1 {
				pauseAfterOne(f)
			}
			return nil
		})
		s.Equal(3, d.ok("messages", command).Count, "a repair runs to its end, and retries a request that has a token")

		q = s.on(action + "-again")
		command["queue"] = q.queue
		q.deadLetters(q.taskMessage("mail", "0"))
		s.loseResponse(has[*pb.RunReport])
		s.Equal("UNAVAILABLE", d.fails("a first request is not repeated, because the count would be wrong", "messages", command).Code)
	}
}

// pauseAfterOne makes the first request of a run change one message, and its response ask for more.
func pauseAfterOne(f frame) {
	for _, part := range f.parts {
		switch m := part.(type) {
		case *pb.RedriveMessagesRequest:
			if m.GetResumeToken() == "" {
				m.MaxMessages = 1
			}
		case *pb.PurgeMessagesRequest:
			if m.GetResumeToken() == "" {
				m.MaxMessages = 1
			}
		case *pb.RedriveMessagesResponse:
			m.More = true
		case *pb.PurgeMessagesResponse:
			m.More = true
		}
	}
}
