package sdk

import (
	"encoding/json"
	"time"

	"github.com/stretchr/testify/require"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

const taskAttribute = "queuebox-task"

// enqueueTask adds a task whose handler runs the steps. It does not use the SDK.
func (s *scenario) enqueueTask(task string, steps ...obj) string {
	payload, err := json.Marshal(append([]obj{}, steps...))
	require.NoError(s.t, err)
	return s.enqueueTaskPayload(task, payload)
}

func (s *scenario) enqueueTaskPayload(task string, payload []byte) string {
	out, err := s.api.Enqueue(s.t.Context(), &pb.EnqueueRequest{
		Queue:       s.queue,
		Payload:     payload,
		ContentType: "application/json",
		Attributes:  map[string]string{taskAttribute: task},
	})
	require.NoError(s.t, err)
	return out.GetMessageId()
}

// workOnTasks starts a worker with a handler for each task and, by default, a plain handler.
func (s *scenario) workOnTasks(tasks []string, options ...obj) *driver {
	queue := workQueue(s.queue, 3, merge(obj{"tasks": tasks}, options...))
	return s.connect().work(0, obj{"queues": []obj{queue}})
}

func namedTasks(s *scenario) {
	gate, open := s.gate()
	d := s.connect()
	enqueue := func(task string, steps ...obj) string {
		return d.ok("enqueue", withData(steps, obj{"task": task, "attributes": obj{"city": "Oslo"}})).ID
	}
	next := s.on("next")
	email, invoice := enqueue("email", gate, followUp(next.queue, obj{"data": 1, "task": "audit"})), enqueue("invoice", gate)
	batched := d.ok("enqueue_batch", obj{"messages": []obj{{"data": []obj{}, "task": "email"}}}).Results[0].ID
	plain := s.enqueue()
	s.Equal(map[string]string{taskAttribute: "email", "city": "Oslo"}, s.message(email).GetAttributes(), "a task's name is an attribute")

	d.work(0, obj{"queues": []obj{workQueue(s.queue, 2, obj{"tasks": []string{"email", "invoice"}})}})
	d.await("started", email, invoice)
	time.Sleep(quietPeriod)
	claimed := len(s.deliveries())
	s.Equal(2, claimed, "tasks share their queue's concurrency limit")
	open()
	for id, task := range map[string]string{email: "email", invoice: "invoice", batched: "email", plain: ""} {
		s.Equal(task, d.await("started", id).Task, "a message goes to its task's handler, or without a task to the plain one")
		s.completes("a task completes", id)
	}
	s.Len(next.messages(), 1)
	s.Equal("audit", next.message(next.messages()[0].GetMessageId()).GetAttributes()[taskAttribute], "a follow-up can be a task")

	// The record of a failed job names its task.
	d.awaitLog(s.enqueueTask("invoice", throw), "handler failed", "invoice")
	d.awaitLog(s.enqueueTaskPayload("email", []byte("not JSON")), "email")

	s.connect().fails("a task has one handler", "work", obj{"queues": []obj{workQueue(s.queue, 1, obj{"tasks": []string{"email", "email"}})}})
}

// requireUnhandled checks that the worker returns a message without running it, and returns the
// error that the message shows.
func (d *driver) requireUnhandled(id string) string {
	s := d.s
	s.until("a settlement", func() bool { return s.firstToken(id) != "" && len(s.sent(id)) > 0 })
	s.Equal("Release", s.sent(id)[0], "an unknown task is released")
	s.Empty(d.events("started", id), "no other handler runs an unknown task")
	for _, r := range find[*pb.ReleaseRequest](s.proxy.frames()...) {
		s.NotEmpty(r.GetUnhandledError(), "the release says that the message is unhandled")
	}
	var m *pb.Message
	s.until("the release to take effect", func() bool {
		m = s.message(id)
		return m.GetState() != pb.MessageState_MESSAGE_STATE_PROCESSING
	})
	s.Equal(pb.MessageState_MESSAGE_STATE_PENDING, m.GetState())
	s.Zero(m.GetAttempt(), "an unknown task spends no attempt")
	return m.GetLastError()
}

// unknownTask sends a new task to an old worker, as during a rolling deployment.
func unknownTask(s *scenario) {
	id := s.enqueueTask("refund")
	undecodable := s.enqueueTaskPayload("other", []byte("not JSON"))
	old := s.workOnTasks([]string{"email"})
	s.Contains(old.requireUnhandled(id), "refund", "the message shows its unknown task")
	s.Contains(old.requireUnhandled(undecodable), "other", "the message shows its unknown task")
	old.awaitLog("no handler")
	s.completes("known tasks continue", s.enqueueTask("email"), s.enqueue())
	old.terminate()
	old.awaitExit()

	s.must(s.api.Admin.RescheduleMessages(s.t.Context(), &pb.RescheduleMessagesRequest{
		Queue:        s.queue,
		Filter:       &pb.MessageFilter{MessageIds: []string{id}},
		AllowEarlier: true,
	}))
	newer := s.workOnTasks([]string{"email", "refund"}, obj{"tasks_only": true})
	s.completesLater(id)
	s.EqualValues(1, s.message(id).GetAttempt(), "an unknown task spends no attempt")
	s.NotEmpty(newer.requireUnhandled(s.enqueue()), "a message without a task needs a plain handler")
}

func anyTask(s *scenario) {
	handlers := map[string]string{s.enqueueTask("email"): "email", s.enqueueTask("refund"): "*", s.enqueue(): ""}
	d := s.workOnTasks([]string{"*", "email"})
	for id, handler := range handlers {
		s.completes("* handles the tasks that have no handler", id)
		s.Equal(handler, d.await("started", id).Task, "* receives only the tasks that have no handler")
	}
	e := s.connect().fails("* is not the name of a task", "enqueue", withData(1, obj{"task": "*"}))
	s.Equal("INVALID_ARGUMENT", e.Code, e.Message)
}

// taskTimeouts registers the short timeout between two long ones, so that neither the first nor the
// last can apply to all.
func taskTimeouts(s *scenario) {
	gate, open := s.gate()
	long := []string{s.enqueueTask("export", gate), s.enqueueTask("report", gate)}
	timeouts := obj{"export": time.Hour.Milliseconds(), "ping": leases(1).Milliseconds(), "report": time.Hour.Milliseconds()}
	d := s.workOnTasks([]string{"export", "ping", "report"}, obj{"task_timeouts_ms": timeouts})
	d.await("started", long...)
	ping := s.enqueueTask("ping", gate)
	s.timesOut(ping)
	d.awaitLog(ping, "timed out", "ping")
	open()
	s.completes("each task keeps its timeout", long...)
}
