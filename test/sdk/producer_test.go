package sdk

import (
	"bytes"
	"crypto/rand"
	"encoding/base64"
	"encoding/json"
	"fmt"
	"reflect"
	"sync/atomic"
	"time"

	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"
	"google.golang.org/protobuf/types/known/durationpb"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// withData returns the message field of an enqueue command.
func withData(data any, options ...obj) obj {
	return obj{"message": merge(obj{"data": data}, options...)}
}

// waitFor returns the fields of a wait command. Its timeout outlasts the scenario, so that a timeout
// cannot pass for an expected error.
func waitFor(id string) obj { return obj{"id": id, "timeout_ms": time.Hour.Milliseconds()} }

func everyOption() obj {
	return obj{
		"data": obj{"name": "Zoë"}, "key": "clé", "ordering_key": "user-1", "priority": -3,
		"delay_ms": time.Hour.Milliseconds(), "max_attempts": 7, "attributes": obj{"city": `"東京"\`},
	}
}

func (s *scenario) requireEveryOption(m *pb.Message) {
	var data any
	s.NoError(json.Unmarshal(m.GetPayload(), &data))
	delay := m.GetAvailableTime().AsTime().Sub(m.GetCreateTime().AsTime()).Round(10 * time.Minute)
	stored := obj{
		"data": data, "key": m.GetIdempotencyKey(), "ordering_key": m.GetOrderingKey(), "priority": int(m.GetPriority()),
		"delay_ms": delay.Milliseconds(), "max_attempts": int(m.GetMaxAttempts()), "attributes": obj{"city": m.GetAttributes()["city"]},
	}
	s.Equal(everyOption(), stored, "every option is stored")
	s.Equal("application/json", m.GetContentType())
}

func enqueueOptions(s *scenario) {
	d := s.connect()
	first := d.ok("enqueue", obj{"message": everyOption()})
	s.False(first.Duplicate)
	s.requireEveryOption(s.message(first.ID))
	s.Contains(fmt.Sprint(metadata.ValueFromIncomingContext(s.proxy.frames()[0].ctx, "user-agent")), "queuebox-")

	duplicate := result{ID: first.ID, Duplicate: true}
	s.Equal(&duplicate, d.ok("enqueue", obj{"message": everyOption()}))
	e := d.fails("a key cannot be reused for other content", "enqueue", withData(1, obj{"key": "clé"}))
	s.Equal([]string{"ALREADY_EXISTS", "IDEMPOTENCY_KEY_REUSED"}, []string{e.Code, e.Reason})

	results := d.ok("enqueue_batch", obj{"messages": []obj{{"data": "a"}, everyOption(), {"data": "c"}}}).Results
	s.Len(results, 3)
	s.Equal(`"a"`, string(s.message(results[0].ID).GetPayload()))
	s.Equal(duplicate, results[1])
	s.Equal(`"c"`, string(s.message(results[2].ID).GetPayload()))
	s.Empty(d.ok("enqueue_batch", obj{"messages": []obj{}}).Results)
}

func enqueueResponseLost(s *scenario) {
	d, bulk := s.connect(), s.connect(obj{"generate_keys": false})
	keyed := func(key string) obj { return obj{"data": 1, "key": key} }
	total := 0
	lose := func(d *driver, messages ...obj) output {
		s.loseResponse(has[*pb.EnqueueResponse])
		op := "enqueue"
		if len(messages) > 1 {
			op = "enqueue_batch"
		}
		o := d.call(op, obj{"message": messages[0], "messages": messages})
		total += len(messages)
		s.Len(s.messages(), total, "a lost response creates no duplicate")
		return o
	}
	keyless := obj{"data": 1}
	o := lose(d, keyless)
	s.Nil(o.Error, "an enqueue without a key is retried with a generated one")
	s.False(o.OK.Duplicate, "a generated key reports no duplicate")
	s.Regexp(`^auto-[0-9a-f]{30,}$`, s.message(o.OK.ID).GetIdempotencyKey())
	o = lose(d, keyed("a"), keyless, keyless)
	s.Nil(o.Error, "a batch is retried with generated keys")
	s.Equal([]bool{true, false, false}, []bool{o.OK.Results[0].Duplicate, o.OK.Results[1].Duplicate, o.OK.Results[2].Duplicate},
		"a generated key reports no duplicate")

	s.Nil(lose(bulk, keyed("b")).Error, "an enqueue with a key is retried")
	s.Nil(lose(bulk, keyed("c"), keyed("d")).Error, "a batch with keys is retried")
	for _, messages := range [][]obj{{keyless}, {keyed("e"), keyless}} {
		e := lose(bulk, messages...).Error
		s.NotNil(e, "an enqueue without a key reports the unknown outcome")
		s.Equal("UNAVAILABLE", e.Code, e.Message)
	}
}

func rateLimit(s *scenario) {
	const delay = 500 * time.Millisecond
	limited, err := status.New(codes.ResourceExhausted, "rate limit reached").WithDetails(
		&errdetails.ErrorInfo{Domain: "queuebox.dev", Reason: "PRINCIPAL_LIMIT"}, &errdetails.RetryInfo{RetryDelay: durationpb.New(delay)})
	s.must(limited, err)
	d := s.connect(obj{"generate_keys": false})
	d.ok("enqueue", withData(1)) // connects, so that start-up does not count as the delay
	var rejected atomic.Bool
	s.proxy.intercept(func(f frame) error {
		if has[*pb.EnqueueRequest](f) && !rejected.Swap(true) {
			return limited.Err()
		}
		return nil
	})
	start := time.Now()
	s.Nil(d.call("enqueue", withData(2)).Error, "a throttled enqueue is retried, even without a key")
	s.Greater(time.Since(start), delay*9/10, "the retry waits for the delay in RetryInfo")
	s.Len(s.messages(), 2)
}

func unreachableServer(s *scenario) {
	const deadline = 2 * time.Second
	d := s.connect(obj{"deadline_ms": deadline.Milliseconds()})
	requireUnavailable := func(options ...obj) {
		e := d.fails("an unreachable server is an error", "enqueue", withData(1, options...))
		s.Equal("UNAVAILABLE", e.Code, e.Message)
		s.Contains(e.Message, s.network.Addr(), "the error names the address")
	}
	// The proxy holds each call until it times out. The sum of the calls' timeouts is then the time
	// that the SDK was willing to wait, however slow the machine is.
	var total atomic.Int64
	s.hold(func(f frame) bool {
		if end, ok := f.ctx.Deadline(); !ok {
			total.Add(int64(time.Hour)) // the call could wait forever
		} else if !f.response {
			total.Add(int64(time.Until(end)))
		}
		return true
	})
	requireUnavailable(obj{"key": "k"})
	s.Less(time.Duration(total.Load()), deadline*3/2, "all attempts share one deadline")

	s.network.Refuse(true)
	s.network.Cut()
	requireUnavailable(obj{"key": "k"})
	requireUnavailable()
}

func waitForResult(s *scenario) {
	ctx := s.t.Context()
	ids := s.enqueueMany(3)
	completed, dead, cancelled := ids[0], ids[1], ids[2]
	claim, err := s.api.Claim(ctx, &pb.ClaimRequest{Queue: s.queue, MaxMessages: 2, LeaseMs: time.Hour.Milliseconds()})
	s.must(claim, err)
	token := func(i int) string { return claim.GetMessages()[i].GetClaimToken() }
	d := s.connect()
	d.fails("a wait ends at its timeout", "wait", obj{"id": completed, "timeout_ms": 500})

	// The server may end a long poll early. The SDK must then poll again.
	var polls atomic.Int32
	s.proxy.intercept(each(func(r *pb.WaitMessageRequest) {
		r.WaitMs = 100
		polls.Add(1)
	}))
	d.send("wait", waitFor(completed))
	s.until("a third poll", func() bool { return polls.Load() >= 3 })
	s.loseResponse(has[*pb.WaitMessageResponse])
	s.must(s.api.Complete(ctx, &pb.CompleteRequest{Queue: s.queue, MessageId: completed, ClaimToken: token(0), Result: []byte(`["done"]`)}))
	s.Equal(output{OK: &result{Result: []any{"done"}}}, d.response(), "a wait returns the result")

	s.must(s.api.DeadLetter(ctx, &pb.DeadLetterRequest{Queue: s.queue, MessageId: dead, ClaimToken: token(1), Error: "unknown user"}))
	s.Contains(d.fails("a dead message has no result", "wait", waitFor(dead)).Message, "unknown user")
	d.ok("cancel", obj{"id": cancelled})
	s.Equal("CANCELLED", state(s.message(cancelled)))
	d.fails("a cancelled message has no result", "wait", waitFor(cancelled))
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	_, _ = rand.Read(b)
	return b
}

// payloads passes data from every producer through every worker and back.
func payloads(s *scenario) {
	const text = "Zoë 東京 😀 e\u0301 \x00\n\u2028\ufeff \"\\ <&>"
	var queues []string
	for i, v := range s.variants {
		name := fmt.Sprint(i, v.name)
		s.connectVariant(v).echo(name)
		queues = append(queues, name)
	}
	for _, v := range s.variants {
		d := s.connectVariant(v)
		for _, name := range queues {
			for _, data := range []any{
				text, "",
				obj{text: []any{float64(1<<53 - 1), -0.5, true, nil, obj{}}},
				[]byte{},
				[]byte("\x00\xff\xc3"), randomBytes(1 << 20),
			} {
				d.roundTrip(name, data)
			}
		}
	}
}

// largePayload exceeds the 4 MiB that gRPC libraries receive by default.
func largePayload(s *scenario) {
	s.useOwnServer([]string{"--max-payload-bytes=5MiB"})
	s.connect().echo("large")
	s.connect().roundTrip("large", randomBytes(5<<20))
}

// echo starts a worker that returns its data, with one queue for each codec.
func (d *driver) echo(name string) {
	var queues []obj
	for _, codec := range []string{"json", "bytes"} {
		queues = append(queues, workQueue(d.s.on(name).on(codec).queue, 1, obj{"codec": codec, "echo": true}))
	}
	d.work(0, obj{"queues": queues})
	probe := d.s.on(name).on("json")
	probe.completes("the worker starts", probe.enqueue())
}

// roundTrip sends data to the named echo worker and checks the payload and the result.
func (d *driver) roundTrip(name string, data any) {
	codec := "json"
	raw, binary := data.([]byte)
	if binary {
		codec, data = "bytes", base64.StdEncoding.EncodeToString(raw)
	}
	s := d.s.on(name).on(codec)
	target := obj{"queue": s.queue, "codec": codec}
	id := d.ok("enqueue", target, withData(data)).ID
	got := d.ok("wait", target, waitFor(id)).Result
	if binary && got == nil {
		got = "" // the server does not distinguish an empty result from none
	}
	stored := s.message(id).GetPayload()
	intact := bytes.Equal(raw, stored)
	if !binary {
		var decoded any
		intact = json.Unmarshal(stored, &decoded) == nil && reflect.DeepEqual(data, decoded)
	}
	s.Truef(intact, "the payload is intact: %s sent %.80q as %.80q", d.cmd.Path, data, stored)
	s.Truef(reflect.DeepEqual(data, got), "the result is intact: %s sent %.80q to %s and got %.80q", d.cmd.Path, data, s.queue, got)
}
