package sdk

import (
	"slices"
	"sync/atomic"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

func fanIn(s *scenario) {
	d := s.connect()
	other := s.on("other")
	gate, open := s.gate()
	reject := step("reject", obj{"code": "bad", "text": "failed"})
	member := func(steps ...obj) obj { return obj{"data": append([]obj{}, steps...), "batch_key": "import"} }
	first := member(
		followUp(s.queue, obj{"data": []obj{gate}}),
		followUp(other.queue, obj{"data": 1, "leave_batch": true, "leave_group": true}),
	)
	sent := d.ok("enqueue_batch", obj{"messages": []obj{
		merge(first, obj{"group_key": "acme", "ordering_key": "customer"}), member(), member(reject), member(reject),
		{"data": noSteps, "after_batch": "import"},
		{"data": noSteps, "after_batch": "import", "require_success": true},
	}}).Results
	callback, held := sent[4].ID, sent[5].ID
	other.cancel(d.ok("enqueue", obj{"queue": other.queue}, withData(1, obj{"batch_key": "import", "batch_queue": s.queue})).ID)

	worker := s.connect().work(4)
	job := worker.await("started", sent[0].ID)
	s.Equal([]string{"acme", "import", s.queue}, []string{job.GroupKey, job.BatchKey, job.BatchQueue}, "a job names its group and batch")
	s.completes("members complete", sent[0].ID, sent[1].ID)
	s.True(s.message(callback).GetBlocked(), "F6: a follow-up keeps its batch open")
	s.Contains(other.memberships(), membership{}, "a follow-up can leave the group and the batch")
	open()
	job = worker.await("started", callback)
	outcome := batchOutcome{Completed: 3, Dead: 2, Cancelled: 1}
	s.Equal("import", job.AfterBatch)
	s.Equal(outcome, job.BatchOutcome, "F2: a callback learns the outcomes")
	s.True(s.message(held).GetBlocked(), "F3: a dead member holds the callback")
	s.Equal(batch{batchOutcome: outcome, WaitingCallbacks: 1, Released: true}, d.ok("batch", batchCall("get", "import")).Batch)
	d.ok("batch", batchCall("accept_failures", "import"))
	s.completes("accepting the failures lets the callback run", held)

	s.Equal("BATCH_CLOSED", d.fails("F4: a released batch is closed", "enqueue", obj{"message": member()}).Reason)
	s.requireInvalidFollowUp(s.enqueue(followUp(s.queue, member())))
}

// membership is the group and the batch of a message.
type membership struct{ group, batch, home string }

func (s *scenario) memberships() (all []membership) {
	for _, m := range s.messages() {
		all = append(all, membership{m.GetGroupKey(), m.GetBatchKey(), m.GetBatchQueue()})
	}
	return all
}

func batchCall(action, key string) obj { return obj{"action": action, "key": key} }

// batchOf returns the fields of a command that starts a batch of n members in another queue.
func (s *scenario) batchOf(n int, callback obj) obj {
	member := obj{"queue": s.on("members").queue, "message": obj{"data": noSteps}}
	return merge(withData(noSteps, callback), obj{"action": "start", "members": slices.Repeat([]obj{member}, n)})
}

func startBatch(s *scenario) {
	d := s.connect(obj{"generate_keys": false})
	s.loseResponse(has[*pb.EnqueueResponse])
	large := d.ok("batch", s.batchOf(1001, nil))
	s.Equal(batch{Unfinished: 1001, WaitingCallbacks: 1}, d.ok("batch", batchCall("get", large.Key)).Batch, "a lost response creates no duplicate")
	s.Len(large.IDs, 1001)
	requests := find[*pb.EnqueueRequest](s.proxy.frames()...)
	callback := slices.IndexFunc(requests, func(r *pb.EnqueueRequest) bool { return r.GetAfterBatch() != "" })
	s.Equal(len(requests)-1, callback, "no member follows the callback")
	s.NotEqual(large.Key, d.ok("batch", s.batchOf(1, nil)).Key, "each batch has its own key")

	keyed := s.batchOf(2, obj{"key": "import-7"})
	first := d.ok("batch", keyed)
	s.Equal(&result{Key: "import-7", ID: first.ID, IDs: first.IDs, Duplicate: true}, d.ok("batch", keyed), "a call with a key can be repeated")

	empty := s.batchOf(0, obj{"key": "nothing", "require_success": true})
	alone := d.ok("batch", empty)
	s.Empty(alone.Key, "an empty list makes no batch")
	s.Equal(alone.ID, d.ok("batch", empty).ID, "an empty list has one callback")
	s.Zero(d.work(1).await("started", alone.ID).BatchOutcome)
	s.completes("the callback of an empty list runs", alone.ID)
	s.True(s.message(large.ID).GetBlocked(), "a callback waits for members in another queue")
}

func finishBatch(s *scenario) {
	d := s.connect()
	var refused atomic.Bool
	s.proxy.intercept(func(f frame) error {
		for _, r := range find[*pb.EnqueueRequest](f) {
			if r.GetAfterBatch() != "" && !refused.Swap(true) {
				r.DelayMs = -1
			}
		}
		return nil
	})
	key := d.fails("the second request fails", "batch", s.batchOf(1001, nil)).BatchKey
	s.Equal(batch{Unfinished: 1000}, d.ok("batch", batchCall("get", key)).Batch, "the error has the batch's key")
	d.ok("batch", s.batchOf(1001, obj{"key": key}))
	s.Equal(batch{Unfinished: 1001, WaitingCallbacks: 1}, d.ok("batch", batchCall("get", key)).Batch, "a repeated call creates no duplicate")
}

func cancelBatch(s *scenario) {
	d := s.connect()
	started := d.ok("batch", s.batchOf(2, nil))
	// The proxy makes the cancellation take a second call.
	var resumed atomic.Bool
	s.proxy.intercept(func(f frame) error {
		for _, r := range find[*pb.CancelBatchRequest](f) {
			resumed.Store(r.GetResumeToken() == "next")
			r.ResumeToken = ""
		}
		for _, r := range find[*pb.CancelBatchResponse](f) {
			if len(find[*pb.CancelBatchResponse](s.proxy.frames()...)) == 1 {
				r.More = true
				r.ResumeToken = "next"
				r.SkippedQueues = []string{"secret"}
			}
		}
		return nil
	})
	cancelled := d.ok("batch", batchCall("cancel", started.Key))
	s.True(resumed.Load(), "a cancellation continues until it is done")
	s.Equal([]string{"secret"}, cancelled.SkippedQueues, "the skipped queues of every call are reported")
	s.Equal(batch{batchOutcome: batchOutcome{Cancelled: 2}, CancelRequested: true}, cancelled.Batch)
	s.Equal("CANCELLED", state(s.message(started.ID)), "the callback never runs")
	s.Equal("BATCH_NOT_FOUND", d.fails("an unknown batch is an error", "batch", batchCall("get", "unknown")).Reason)
	s.Equal("BATCH_NOT_FOUND", d.fails("F5: a callback needs a member", "enqueue", withData(1, obj{"after_batch": "unknown"})).Reason)
}
