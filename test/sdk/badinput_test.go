package sdk

import (
	"strings"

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
			m := s.ends("an undecodable payload is dead-lettered", "DEAD after REJECTED", id)
			s.Equal("decode_error", m.GetReasonCode())
			s.NotEmpty(m.GetLastError(), "the decoder's error is stored")
			s.Empty(d.events("started", id), "the handler does not see an undecodable payload")
		}
	})
}

func handlerErrors(s *scenario) {
	s.besideNeighbor(func(*driver) {
		s.Contains(s.retried("invalid error text is sanitized", s.enqueue(step("throw_invalid"))), "bad")
		long := step("throw", obj{"text": "x" + strings.Repeat("😀", 5000)})
		s.Contains(s.retried("long error text is truncated", s.enqueue(long)), "x😀")
		s.NotEmpty(s.retried("K7: a panic retries", s.enqueue(step("panic"))))
		s.NotEmpty(s.retried("an unencodable result retries", s.enqueue(step("return_invalid"))))
		s.NotEmpty(s.retried("an unencodable follow-up retries", s.enqueue(followUp(s.queue, obj{"data": 1, "invalid_key": true}))))
	})
}

func rejectedSettlement(s *scenario) {
	next := s.on("next")
	s.must(s.api.Enqueue(s.t.Context(), &pb.EnqueueRequest{Queue: next.queue, IdempotencyKey: "used"}))
	s.besideNeighbor(func(d *driver) {
		// Hold the first call, so that valid and invalid settlements share the next batch.
		resume := s.hold(func(f frame) bool { return len(settlements(f)) > 0 })
		gate, open := s.gate()
		var good, bad []string
		for _, rejected := range []obj{
			followUp(next.queue, obj{"data": 1, "key": "used"}),
			step("return_large", obj{"size": 1<<20 + 1}),
			step("return_large", obj{"size": 20 << 20}), // gRPC rejects the whole call
		} {
			good = append(good, s.enqueueMany(3, gate)...)
			bad = append(bad, s.enqueue(gate, rejected))
		}
		d.await("started", bad...)
		open()
		d.await("finished", good...)
		d.await("finished", bad...)
		resume()
		s.completes("a rejected item does not fail its batch", good...)
		for _, id := range bad {
			s.NotEmpty(s.retried("a rejected completion retries", id))
		}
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
