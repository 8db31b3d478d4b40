package sdk

import (
	"crypto/rand"
	"encoding/json"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	pb "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/proxy"
)

const (
	hangTimeout = time.Minute
	// quietPeriod is how long a scenario watches for something that must not happen.
	quietPeriod = time.Second
)

// scenario is the state of one scenario run. Calls take this path:
//
//	driver -> network (TCP faults) -> proxy (gRPC faults and recording) -> server
//
// Checks of the SDK use the embedded assertions, whose failures TestBrokenDriver_Torture expects. Hangs and
// failures of the harness itself are reported to t.
type scenario struct {
	*require.Assertions
	t        *testing.T
	shared   sharedServers
	variants []variant
	defect   defect
	queue    string        // unique to this run
	env      []string      // added to each driver's environment
	etc      string        // holds the drivers' own hosts file, if they have one
	caFile   string        // the CA of a server that uses TLS
	database *e2e.Database // set in transaction scenarios
	api      *e2e.Client
	network  *proxy.Proxy
	proxy    *grpcProxy
	drivers  []*driver
}

func newScenario(t *testing.T, m mode, shared sharedServers, variants ...variant) *scenario {
	t.Helper()
	if m == parallel {
		t.Parallel()
	}
	s := &scenario{Assertions: require.New(t), t: t, shared: shared, variants: variants, queue: "q" + strings.ToLower(rand.Text()[:10])}
	s.use(shared.sqlite)
	return s
}

// use moves the scenario to a server and creates its queue there.
func (s *scenario) use(server *serverProcess, options ...grpc.DialOption) {
	s.api = dial(s.t, server.address, options...)
	s.proxy = startProxy(s.t, s.api.Conn)
	s.network = proxy.New(s.t, s.proxy.address)
	s.must(s.api.Admin.CreateQueue(s.t.Context(), &pb.CreateQueueRequest{Queue: &pb.Queue{Queue: s.queue}}))
}

// useOwnServer starts a server for this scenario. Drivers bypass the gRPC proxy, so that they see
// the server's own TLS and HTTP/2 behavior.
func (s *scenario) useOwnServer(args []string, options ...grpc.DialOption) *serverProcess {
	starting <- struct{}{}
	defer func() { <-starting }()
	server := startServer(s.t, append(args, slowRetries)...)
	s.use(server, options...)
	s.network.Retarget(server.address)
	return server
}

// on returns a view of the scenario whose methods act on another queue.
func (s *scenario) on(suffix string) *scenario {
	view := *s
	view.queue += "." + suffix
	return &view
}

func (s *scenario) must(_ any, err error) { require.NoError(s.t, err) }

// until polls done. It fails at once if a driver exits unexpectedly or writes an invalid line.
func (s *scenario) until(what string, done func() bool) {
	deadline := time.Now().Add(hangTimeout + leases(6))
	for pause := time.Millisecond; ; pause = min(pause*3/2, 200*time.Millisecond) {
		crashed := slices.ContainsFunc(s.drivers, func(d *driver) bool { return d.exited.Load() && !d.mayExit })
		if done() {
			return
		}
		s.Falsef(crashed, "the driver exited while the scenario waited for %s", what)
		for _, d := range s.drivers {
			s.Empty(d.events(invalidLine, ""), "the driver writes only JSON objects to stdout")
		}
		require.Truef(s.t, time.Now().Before(deadline), "timed out waiting for %s", what)
		time.Sleep(pause)
	}
}

// leases returns n times the short lease. Every time limit that an SDK must meet derives from it.
func leases(n int) time.Duration { return time.Duration(n) * *shortLease }

func withLease(d time.Duration) obj { return obj{"lease_ms": d.Milliseconds()} }

// withDefaultLease asks for the lease that a queue grants by default.
func withDefaultLease() obj { return withLease(30 * time.Second) }

// step returns a handler step.
func step(do string, fields ...obj) obj { return merge(obj{"do": do}, fields...) }

var (
	firstAttempt = obj{"attempt": 1}
	awaitCancel  = step("await_cancel", firstAttempt)
	throw        = step("throw", obj{"text": "handler failed"})
)

// gate returns a step that waits until open is called.
func (s *scenario) gate() (wait obj, open func()) {
	path := filepath.Join(s.t.TempDir(), "gate")
	return step("gate", obj{"path": path, "ms": 100}), func() { require.NoError(s.t, os.WriteFile(path, nil, 0o600)) }
}

// enqueue adds a message whose handler runs the steps. It does not use the SDK.
func (s *scenario) enqueue(steps ...obj) string { return s.enqueueMany(1, steps...)[0] }

func (s *scenario) enqueueMany(n int, steps ...obj) []string {
	payload, err := json.Marshal(append([]obj{}, steps...))
	require.NoError(s.t, err)
	return s.enqueuePayloads(slices.Repeat([]string{string(payload)}, n)...)
}

func (s *scenario) enqueuePayloads(payloads ...string) (ids []string) {
	var batch pb.BatchEnqueueRequest
	for _, payload := range payloads {
		batch.Requests = append(batch.Requests, &pb.EnqueueRequest{Queue: s.queue, Payload: []byte(payload), ContentType: "application/json"})
	}
	out, err := s.api.BatchEnqueue(s.t.Context(), &batch)
	require.NoError(s.t, err)
	for _, r := range out.GetResponses() {
		ids = append(ids, r.GetMessageId())
	}
	return ids
}

func (s *scenario) revoke(id string) {
	held, err := s.api.Admin.GetMessage(s.t.Context(), &pb.GetMessageRequest{Queue: s.queue, MessageId: id})
	s.must(held, err)
	s.must(s.api.Admin.RevokeClaim(s.t.Context(), &pb.RevokeClaimRequest{Queue: s.queue, MessageId: id, ClaimTime: held.GetMessage().GetClaimTime()}))
}

func (s *scenario) cancel(id string) {
	s.must(s.api.Cancel(s.t.Context(), &pb.CancelRequest{Queue: s.queue, Target: &pb.CancelRequest_MessageId{MessageId: id}}))
}

func (s *scenario) message(id string) *pb.Message {
	out, err := s.api.Admin.GetMessage(s.t.Context(), &pb.GetMessageRequest{Queue: s.queue, MessageId: id, IncludePayload: true})
	require.NoError(s.t, err)
	return out.GetMessage()
}

// messages returns the first 50 messages of the queue, which need not exist.
func (s *scenario) messages() []*pb.Message {
	out, err := s.api.Admin.ListMessages(s.t.Context(), &pb.ListMessagesRequest{Queue: s.queue, IncludePayload: true})
	if status.Code(err) != codes.NotFound {
		require.NoError(s.t, err)
	}
	return out.GetMessages()
}

// state describes a message by its state and failed attempts, as in "PENDING after RETRIED".
func state(m *pb.Message) string {
	text := strings.TrimPrefix(m.GetState().String(), "MESSAGE_STATE_")
	for _, a := range m.GetFailedAttempts() {
		text += " after " + strings.TrimPrefix(a.GetOutcome().String(), "ATTEMPT_OUTCOME_")
	}
	if text == "PROCESSING" && time.Now().After(m.GetLeaseExpireTime().AsTime()) {
		text += " with an expired lease"
	}
	return text
}

// ends waits until the first attempt ends in any way, and then checks the state.
func (s *scenario) ends(rule, want, id string) (m *pb.Message) {
	s.until("the end of an attempt: "+rule, func() bool {
		m = s.message(id)
		return m.GetClaimTime() != nil && state(m) != "PROCESSING"
	})
	s.Equalf(want, state(m), "%s (last error: %.200q)", rule, m.GetLastError())
	return m
}

// completes checks that each message completes on attempt 1.
func (s *scenario) completes(rule string, ids ...string) {
	for _, id := range ids {
		s.ends(rule, "COMPLETED", id)
	}
}

// retried checks that the worker sends Retry, and returns the error text.
func (s *scenario) retried(rule, id string) string {
	return s.ends(rule, "PENDING after RETRIED", id).GetLastError()
}

// completesLater waits until a message completes on any attempt.
func (s *scenario) completesLater(id string) {
	s.until("a later attempt to complete", func() bool { return s.message(id).GetState() == pb.MessageState_MESSAGE_STATE_COMPLETED })
}

// renews checks that the lease of a claimed message is extended once more.
func (s *scenario) renews(rule, id string) {
	before := s.message(id).GetLeaseExpireTime().AsTime()
	s.until("a renewal: "+rule, func() bool {
		asked := time.Now()
		m := s.message(id)
		s.Equal("PROCESSING", state(m), rule)
		s.Truef(m.GetLeaseExpireTime().AsTime().After(asked), "the lease expired: %s", rule)
		return m.GetLeaseExpireTime().AsTime().After(before)
	})
}

func (s *scenario) deliveries() []*pb.ClaimedMessage {
	return find[*pb.ClaimedMessage](s.proxy.frames()...)
}

// firstToken returns the claim token of a message's first delivery.
func (s *scenario) firstToken(id string) string {
	for _, m := range s.deliveries() {
		if m.GetMessage().GetMessageId() == id {
			return m.GetClaimToken()
		}
	}
	return ""
}

// sent returns the types of the settlements that were sent for a message's first claim.
func (s *scenario) sent(id string) (types []string) {
	token := s.firstToken(id)
	require.NotEmpty(s.t, token, "the proxy saw no delivery")
	for _, m := range settlements(s.proxy.frames()...) {
		if m.GetMessageId() == id && m.GetClaimToken() == token {
			types = append(types, strings.TrimSuffix(string(m.ProtoReflect().Descriptor().Name()), "Request"))
		}
	}
	return types
}

// loseResponse resets the driver's connections instead of forwarding the first matching frame.
func (s *scenario) loseResponse(match func(frame) bool) {
	var lost atomic.Bool
	s.proxy.intercept(func(f frame) error {
		if match(f) && !lost.Swap(true) {
			s.network.Cut()
			return errUnavailable
		}
		return nil
	})
}

// hold delays matching frames until resume is called or their call ends.
func (s *scenario) hold(match func(frame) bool) (resume func()) {
	resumed := make(chan struct{})
	s.proxy.intercept(func(f frame) error {
		if match(f) {
			select {
			case <-resumed:
			case <-f.ctx.Done():
			}
		}
		return f.ctx.Err()
	})
	return func() { close(resumed) }
}
