package sdk

import (
	"encoding/json"
	"strings"
	"time"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// besideNeighbor runs test while another handler is running. The worker and that handler must survive.
func (s *scenario) besideNeighbor(test func(*driver)) {
	gate, open := s.gate()
	neighbor := s.enqueue(gate)
	d := s.connect().work(16)
	d.await("started", neighbor)
	test(d)
	open()
	s.completes("bad input harms no other message", neighbor, s.enqueue())
}

func undecodablePayload(s *scenario) {
	s.besideNeighbor(func(d *driver) {
		for _, id := range s.enqueuePayloads(`[{"do":`, "\xff\xfe\x00", "[] trailing text", strings.Repeat("[", 100_000)) {
			m := s.ends("an undecodable payload is retried", "PENDING after RETRIED", id)
			s.Equal("decode_error", m.GetReasonCode(), "an undecodable payload has a reason code")
			s.NotEmpty(m.GetLastError(), "the decoder's error is stored")
			s.Empty(d.events("started", id), "the handler does not see an undecodable payload")
		}
	})
}

func handlerErrors(s *scenario) {
	s.besideNeighbor(func(d *driver) {
		s.retried("throwing retries", s.enqueue(throw))
		d.awaitLog("handler failed")
		s.Contains(s.retried("invalid error text is sanitized", s.enqueue(step("throw_invalid"))), "bad")
		long := step("throw", obj{"text": "x" + strings.Repeat("😀", 5000)})
		s.Contains(s.retried("long error text is truncated", s.enqueue(long)), "x😀")
		s.NotEmpty(s.retried("K7: a panic retries", s.enqueue(step("panic"))))
	})
}

func rejectedSettlement(s *scenario) {
	conflicting := s.conflictingFollowUp()
	next := s.on("next")
	kept := followUp(next.queue, obj{"data": 1})
	s.besideNeighbor(func(d *driver) {
		// Hold the first call, so that valid and invalid settlements share the next batch.
		resume := s.hold(func(f frame) bool { return len(settlements(f)) > 0 })
		gate, open := s.gate()
		var good, bad []string
		for _, rejected := range [][]obj{
			{conflicting},
			{kept, step("return_large", obj{"size": 1<<20 + 1})},
			{kept, step("return_large", obj{"size": 20 << 20})}, // gRPC rejects the whole call
		} {
			good = append(good, s.enqueueMany(3, gate)...)
			bad = append(bad, s.enqueue(append([]obj{gate}, rejected...)...))
		}
		d.await("started", bad...)
		open()
		d.await("finished", good...)
		d.await("finished", bad...)
		resume()
		s.completes("a rejected item does not fail its batch", good...)
		s.requireInvalidFollowUp(bad[0])
		s.requireDroppedResult(bad[1])
		s.requireDroppedResult(bad[2])
		s.Len(next.messages(), 2, "a dropped result keeps its follow-ups")
	})
}

func invalidArguments(s *scenario) {
	d := s.connect()
	rejects := func(reason, field, op string, command ...obj) {
		e := d.fails("an invalid "+field+" is an error", op, command...)
		s.Equal([]string{"INVALID_ARGUMENT", reason}, []string{e.Code, e.Reason}, e.Message)
		// Each SDK spells field names in its own style, such as delay_ms, delayMs or Delay.
		s.Containsf(strings.ToLower(e.Field), field, "the error names the field: %s", e.Message)
	}
	rejects("INVALID_ARGUMENT", "delay", "enqueue", withData(1, obj{"delay_ms": -1000}))
	rejects("INVALID_ARGUMENT", "key", "enqueue", withData(1, obj{"invalid_key": true}))
	s.Empty(find[*pb.EnqueueRequest](s.proxy.frames()...), "a locally invalid request is not sent")
	rejects("INVALID_ARGUMENT", "key", "enqueue", withData(1, obj{"key": strings.Repeat("k", 256)}))
	s.LessOrEqual(len(find[*pb.EnqueueRequest](s.proxy.frames()...)), 1, "an invalid request is not retried")
	rejects("INVALID_ARGUMENT", "queue", "enqueue", withData(1), obj{"queue": s.queue + " "})
	for _, size := range []int{1 << 20, 18 << 20} { // above the server's limit; above gRPC's
		rejects("PAYLOAD_TOO_LARGE", "payload", "enqueue", withData(strings.Repeat("x", size)))
	}
	s.Empty(s.messages())
	d.ok("enqueue", withData([]obj{}))
	rejects("LEASE_OUT_OF_RANGE", "lease", "work", obj{"queues": []obj{workQueue(s.queue, 1)}, "lease_ms": 24 * 3600_000})
}

func errorCauses(s *scenario) {
	s.connect().work(1)
	text := s.retried("throwing retries", s.enqueue(step("throw", obj{"text": "request failed", "cause": "connection refused"})))
	// The type is optional, because most Go errors have none that means anything.
	s.Regexp(`^(\S+: )?request failed\ncaused by: (\S+: )?connection refused(\n|$)`, text, "the error text lists the causes")
	text = s.retried("throwing retries", s.enqueue(step("throw", obj{"text": "request failed", "cause": strings.Repeat("é", 3000)})))
	s.Contains(text, "éé", "a long cause is truncated")
	s.LessOrEqual(len(text), 2000, "the error text has at most 2,000 bytes")
}

// requireDroppedResult checks that a message completes without its result, and returns the cause.
func (s *scenario) requireDroppedResult(id string) string {
	m := s.ends("work completes even if its result cannot be stored", "COMPLETED", id)
	s.Equal("result_dropped", m.GetReasonCode(), "a dropped result is reported")
	s.NotEmpty(m.GetLastError(), "the cause is stored")
	s.Empty(m.GetResult())
	return m.GetLastError()
}

func droppedResults(s *scenario) {
	next := s.on("next")
	s.besideNeighbor(func(*driver) {
		id := s.enqueue(followUp(next.queue, obj{"data": 1}), step("return_invalid"))
		cause := s.requireDroppedResult(id)
		s.Len(next.messages(), 1, "a dropped result keeps its follow-ups")
		s.Contains(s.requireDroppedResult(s.enqueue(step("return_nan"))), "price", "the error names the value's path")

		producer := s.connect()
		want := result{ID: id, State: "COMPLETED", Attempt: 1, Finished: true, ReasonCode: "result_dropped", LastError: cause}
		s.Equal(want, producer.state(obj{"id": id}), "the state shows a dropped result")
		e := producer.fails("a dropped result is not an empty one", "wait", obj{"id": id, "timeout_ms": time.Hour.Milliseconds()})
		s.Contains(e.Message, "dropped", "the error says that the result was dropped")
	})
}

// conflictingFollowUp returns a step that adds a follow-up whose key belongs to another message.
func (s *scenario) conflictingFollowUp() obj {
	queue := s.on("conflict").queue
	s.must(s.api.Enqueue(s.t.Context(), &pb.EnqueueRequest{Queue: queue, IdempotencyKey: "used"}))
	return followUp(queue, obj{"data": 1, "key": "used"})
}

// requireInvalidFollowUp checks that a message neither completes without its follow-up nor runs again.
func (s *scenario) requireInvalidFollowUp(id string) {
	m := s.ends("a follow-up that can never be stored dead-letters its message", "DEAD after REJECTED", id)
	s.Equal("invalid_follow_up", m.GetReasonCode())
	s.NotEmpty(m.GetLastError(), "the cause is stored")
}

func invalidFollowUps(s *scenario) {
	conflicting := s.conflictingFollowUp()
	s.besideNeighbor(func(*driver) {
		s.requireInvalidFollowUp(s.enqueue(conflicting, step("return", obj{"value": 1})))
		s.requireInvalidFollowUp(s.enqueue(conflicting, step("return_invalid")))

		// The SDK may refuse this follow-up at once. The handler then fails, and has not succeeded.
		id := s.enqueue(followUp(s.queue, obj{"data": 1, "invalid_key": true}))
		s.until("a settlement", func() bool { return s.message(id).GetLastError() != "" })
		if state(s.message(id)) != "PENDING after RETRIED" {
			s.requireInvalidFollowUp(id)
		}
	})
}

func typedPayloads(s *scenario) {
	type order struct {
		UnitPrice int       `json:"unit_price"`
		GiftNote  string    `json:"gift_note"`
		Total     string    `json:"total"`
		PaidAt    time.Time `json:"paid_at"`
		Receipt   string    `json:"receipt"`
	}
	s.connect().work(0, obj{"queues": []obj{workQueue(s.queue, 1, obj{"codec": "typed", "echo": true})}})
	echo := func(rule, payload string) (echoed order) {
		m := s.ends(rule, "COMPLETED", s.enqueuePayloads(payload)[0])
		s.NoErrorf(json.Unmarshal(m.GetResult(), &echoed), "the result has the portable forms: %s", m.GetResult())
		echoed.PaidAt = echoed.PaidAt.UTC()
		return echoed
	}
	got := echo("portable values are decoded",
		`{"unit_price":5,"gift":true,"gift_note":"hi","total":"12345678901234567.80","paid_at":"2030-01-02T05:04:05+02:00","receipt":"+/8="}`)
	s.Equal(order{5, "hi", "12345678901234567.80", time.Date(2030, 1, 2, 3, 4, 5, 0, time.UTC), "+/8="}, got, "portable values are intact")
	s.Equal(order{UnitPrice: 5}, echo("an older payload lacks a new field", `{"unit_price":5}`))
	s.Equal(order{UnitPrice: 5}, echo("an unknown field is ignored", `{"unit_price":5,"added":1,"giftNote":"hi"}`))
}
