package queuebox

import (
	"context"
	"errors"
	"net"
	"strconv"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/keepalive"
	"google.golang.org/grpc/status"
	"google.golang.org/grpc/test/bufconn"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// call records a request to the fake server and its arrival time on the synctest clock.
type call struct {
	method string
	at     time.Duration
	req    any
}

// fake serves WorkerService and ProducerService over an in-memory connection, so tests can use real
// gRPC under synctest. It delivers the messages added with put. Every RPC succeeds unless a hook
// overrides it.
type fake struct {
	queueboxv1.UnimplementedWorkerServiceServer
	queueboxv1.UnimplementedProducerServiceServer

	began    time.Time
	listener *bufconn.Listener
	grpc     *grpc.Server
	arrived  chan struct{}
	// While refuse is true, new connection attempts fail.
	refuse atomic.Bool

	mu     sync.Mutex
	calls  []call
	ready  []*queueboxv1.ClaimedMessage
	lease  time.Duration
	serial int
	conns  []net.Conn
	// streams holds a channel of outgoing frames for each Heartbeat stream.
	streams []chan *queueboxv1.HeartbeatResponse
	// Settlements for deniedQueue fail with PERMISSION_DENIED.
	deniedQueue string
	// settledTokens is the set of claim tokens whose settlement was committed. The claimed map
	// holds the messages returned for each claim_id, so that a retried Claim gets the same
	// messages.
	settledTokens map[string]bool
	claimed       map[string][]*queueboxv1.ClaimedMessage

	// onHeartbeat, if set, serves a Heartbeat stream in place of the fake. If it returns handled == false,
	// the fake serves the stream as usual.
	onHeartbeat func(n int, stream heartbeatServer) (handled bool, err error)
	onClaim     func(ctx context.Context, n int, req *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error)
	onRenew     func(ctx context.Context, n int, req *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error)
	onSettle    func(ctx context.Context, n int, method string) (write bool, err error)
	// onBatch overrides the response to a whole BatchSettle.
	onBatch   func(ctx context.Context, n int, req *queueboxv1.BatchSettleRequest) (*queueboxv1.BatchSettleResponse, error)
	onDeclare func(ctx context.Context, n int) error
	onEnqueue func(ctx context.Context, n int, req *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error)
}

// withFake runs a test in virtual time against a fake server.
func withFake(t *testing.T, test func(t *testing.T, f *fake, c *Client), opts ...Option) {
	t.Helper()
	synctest.Test(t, func(t *testing.T) {
		pings := grpc.KeepaliveEnforcementPolicy(keepalive.EnforcementPolicy{MinTime: 5 * time.Second, PermitWithoutStream: true})
		f := &fake{
			began: time.Now(), listener: bufconn.Listen(1 << 20), grpc: grpc.NewServer(pings),
			arrived: make(chan struct{}, 1), lease: 30 * time.Second, settledTokens: make(map[string]bool),
			claimed: make(map[string][]*queueboxv1.ClaimedMessage),
		}
		queueboxv1.RegisterWorkerServiceServer(f.grpc, f)
		queueboxv1.RegisterProducerServiceServer(f.grpc, f)
		served := make(chan error, 1)
		go func() { served <- f.grpc.Serve(f.listener) }()
		synctest.Wait() // Serve fails if a short test stops the server first

		c, err := Dial("passthrough:///fake", append([]Option{
			WithInsecure(), WithWorkerID("w"), WithDialOptions(grpc.WithContextDialer(f.dial)),
		}, opts...)...)
		require.NoError(t, err)
		defer func() {
			require.NoError(t, c.Close())
			f.grpc.Stop()
			require.NoError(t, <-served)
		}()
		test(t, f, c)
	})
}

func (f *fake) dial(ctx context.Context, _ string) (net.Conn, error) {
	if f.refuse.Load() {
		return nil, errors.New("connection refused")
	}
	conn, err := f.listener.DialContext(ctx)
	if err == nil {
		f.mu.Lock()
		f.conns = append(f.conns, conn)
		f.mu.Unlock()
	}
	return conn, err
}

// disconnect closes all open connections to simulate a network failure.
func (f *fake) disconnect() {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range f.conns {
		_ = c.Close()
	}
	f.conns = nil
}

// put makes n messages claimable.
func (f *fake) put(n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for range n {
		f.serial++
		f.offer("m" + strconv.Itoa(f.serial))
	}
}

// putAgain redelivers a message with a new token.
func (f *fake) putAgain(id string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.serial++
	f.offer(id)
}

func (f *fake) offer(id string) {
	f.ready = append(f.ready, &queueboxv1.ClaimedMessage{
		Message:          &queueboxv1.Message{MessageId: id, Attempt: 1, Payload: []byte(id)},
		ClaimToken:       "t" + strconv.Itoa(f.serial),
		LeaseRemainingMs: f.lease.Milliseconds(),
	})
	select {
	case f.arrived <- struct{}{}:
	default:
	}
}

// record logs a call and returns the number of earlier calls to the same method.
func (f *fake) record(method string, req any) int {
	f.mu.Lock()
	defer f.mu.Unlock()
	n := 0
	for _, c := range f.calls {
		if c.method == method {
			n++
		}
	}
	f.calls = append(f.calls, call{method: method, at: time.Since(f.began), req: req})
	return n
}

// seen returns the recorded calls to the given methods.
func (f *fake) seen(methods ...string) []call {
	f.mu.Lock()
	defer f.mu.Unlock()
	var out []call
	for _, c := range f.calls {
		for _, m := range methods {
			if c.method == m {
				out = append(out, c)
			}
		}
	}
	return out
}

func (f *fake) settlements() []call { return f.seen("complete", "retry", "dead-letter", "release") }

func (f *fake) Claim(ctx context.Context, req *queueboxv1.ClaimRequest) (*queueboxv1.ClaimResponse, error) {
	n := f.record("claim", req)
	if f.onClaim != nil {
		if resp, err := f.onClaim(ctx, n, req); resp != nil || err != nil {
			return resp, err
		}
	}
	wait := time.NewTimer(time.Duration(req.GetWaitMs()) * time.Millisecond)
	defer wait.Stop()
	for {
		f.mu.Lock()
		if got := f.claimed[req.GetClaimId()]; got != nil {
			f.mu.Unlock()
			return &queueboxv1.ClaimResponse{Messages: got, Replayed: true}, nil // replay the original response (C14)
		}
		k := min(len(f.ready), int(max(req.GetMaxMessages(), 1)))
		got := f.ready[:k:k]
		f.ready = f.ready[k:]
		if k > 0 {
			f.claimed[req.GetClaimId()] = got
		}
		f.mu.Unlock()
		if k > 0 {
			return &queueboxv1.ClaimResponse{Messages: got}, nil
		}
		select {
		case <-ctx.Done():
			return nil, status.FromContextError(ctx.Err()).Err()
		case <-wait.C:
			return &queueboxv1.ClaimResponse{EmptyReason: queueboxv1.EmptyReason_EMPTY_REASON_NONE_READY}, nil
		case <-f.arrived:
		}
	}
}

func (f *fake) BatchRenew(ctx context.Context, req *queueboxv1.BatchRenewRequest) (*queueboxv1.BatchRenewResponse, error) {
	n := f.record("renew", req)
	if f.onRenew != nil {
		if resp, err := f.onRenew(ctx, n, req); resp != nil || err != nil {
			return resp, err
		}
	}
	resp := &queueboxv1.BatchRenewResponse{}
	for range req.GetItems() {
		resp.Results = append(resp.Results, f.renewed(false))
	}
	return resp, nil
}

// setLease sets the duration of future leases.
func (f *fake) setLease(d time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lease = d
}

func (f *fake) renewed(cancel bool) *queueboxv1.RenewResult {
	f.mu.Lock()
	defer f.mu.Unlock()
	return &queueboxv1.RenewResult{Outcome: &queueboxv1.RenewResult_Renewed{Renewed: &queueboxv1.RenewResponse{
		LeaseRemainingMs: f.lease.Milliseconds(), CancelRequested: cancel,
	}}}
}

func lostItem(cause string) *queueboxv1.RenewResult {
	return &queueboxv1.RenewResult{Outcome: &queueboxv1.RenewResult_Error{Error: &queueboxv1.ItemError{
		Code: int32(codes.FailedPrecondition), Reason: queueboxv1.ErrorReason_ERROR_REASON_CLAIM_LOST,
		Message: "claim lost", Metadata: map[string]string{"cause": cause},
	}}}
}

// settle records a settlement request and reports whether its claim token was already settled. The
// onSettle hook, if set, decides whether the settlement is committed and which error is returned.
func (f *fake) settle(ctx context.Context, method, token string, req any) (already bool, err error) {
	n := f.record(method, req)
	write := true
	if f.onSettle != nil {
		write, err = f.onSettle(ctx, n, method)
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if q := req.(interface{ GetQueue() string }).GetQueue(); q != "" && q == f.deniedQueue {
		return false, status.Error(codes.PermissionDenied, "denied by proxy")
	}
	already = f.settledTokens[token]
	if write {
		f.settledTokens[token] = true
	}
	return already, err
}

func (f *fake) Complete(ctx context.Context, req *queueboxv1.CompleteRequest) (*queueboxv1.CompleteResponse, error) {
	already, err := f.settle(ctx, "complete", req.GetClaimToken(), req)
	return &queueboxv1.CompleteResponse{AlreadySettled: already}, err
}

func (f *fake) Retry(ctx context.Context, req *queueboxv1.RetryRequest) (*queueboxv1.RetryResponse, error) {
	already, err := f.settle(ctx, "retry", req.GetClaimToken(), req)
	return &queueboxv1.RetryResponse{Outcome: queueboxv1.SettleOutcome_SETTLE_OUTCOME_RETRIED, AlreadySettled: already}, err
}

func (f *fake) DeadLetter(ctx context.Context, req *queueboxv1.DeadLetterRequest) (*queueboxv1.DeadLetterResponse, error) {
	already, err := f.settle(ctx, "dead-letter", req.GetClaimToken(), req)
	return &queueboxv1.DeadLetterResponse{AlreadySettled: already}, err
}

func (f *fake) Release(ctx context.Context, req *queueboxv1.ReleaseRequest) (*queueboxv1.ReleaseResponse, error) {
	already, err := f.settle(ctx, "release", req.GetClaimToken(), req)
	return &queueboxv1.ReleaseResponse{Outcome: queueboxv1.SettleOutcome_SETTLE_OUTCOME_RELEASED, AlreadySettled: already}, err
}

// BatchSettle settles each item as the unary call would.
func (f *fake) BatchSettle(ctx context.Context, req *queueboxv1.BatchSettleRequest) (*queueboxv1.BatchSettleResponse, error) {
	n := f.record("batch-settle", req)
	if f.onBatch != nil {
		if resp, err := f.onBatch(ctx, n, req); resp != nil || err != nil {
			return resp, err
		}
	}
	resp := &queueboxv1.BatchSettleResponse{}
	for _, item := range req.GetItems() {
		resp.Results = append(resp.Results, f.settleItem(ctx, item))
	}
	return resp, nil
}

func (f *fake) settleItem(ctx context.Context, item *queueboxv1.SettleItem) *queueboxv1.SettleResult {
	r := &queueboxv1.SettleResult{}
	var err error
	switch x := item.GetAction().(type) {
	case *queueboxv1.SettleItem_Complete:
		var resp *queueboxv1.CompleteResponse
		resp, err = f.Complete(ctx, x.Complete)
		r.ClaimToken, r.AlreadySettled, r.Outcome = x.Complete.GetClaimToken(), resp.GetAlreadySettled(), queueboxv1.SettleOutcome_SETTLE_OUTCOME_COMPLETED
	case *queueboxv1.SettleItem_Retry:
		var resp *queueboxv1.RetryResponse
		resp, err = f.Retry(ctx, x.Retry)
		r.ClaimToken, r.AlreadySettled, r.Outcome = x.Retry.GetClaimToken(), resp.GetAlreadySettled(), resp.GetOutcome()
	case *queueboxv1.SettleItem_DeadLetter:
		var resp *queueboxv1.DeadLetterResponse
		resp, err = f.DeadLetter(ctx, x.DeadLetter)
		r.ClaimToken, r.AlreadySettled, r.Outcome = x.DeadLetter.GetClaimToken(), resp.GetAlreadySettled(), queueboxv1.SettleOutcome_SETTLE_OUTCOME_DEAD
	case *queueboxv1.SettleItem_Release:
		var resp *queueboxv1.ReleaseResponse
		resp, err = f.Release(ctx, x.Release)
		r.ClaimToken, r.AlreadySettled, r.Outcome = x.Release.GetClaimToken(), resp.GetAlreadySettled(), resp.GetOutcome()
	}
	if err != nil {
		e := fromRPC("", err)
		r.Outcome = queueboxv1.SettleOutcome_SETTLE_OUTCOME_UNSPECIFIED
		r.Error = &queueboxv1.ItemError{
			Code: int32(e.Code()), Message: e.status.Message(), Metadata: e.Metadata,
			Reason: queueboxv1.ErrorReason(queueboxv1.ErrorReason_value["ERROR_REASON_"+string(e.Reason)]),
		}
	}
	return r
}

func (f *fake) Enqueue(ctx context.Context, req *queueboxv1.EnqueueRequest) (*queueboxv1.EnqueueResponse, error) {
	n := f.record("enqueue", req)
	if f.onEnqueue != nil {
		if resp, err := f.onEnqueue(ctx, n, req); resp != nil || err != nil {
			return resp, err
		}
	}
	return &queueboxv1.EnqueueResponse{MessageId: "m1"}, nil
}

func (f *fake) DeclareQueue(ctx context.Context, req *queueboxv1.DeclareQueueRequest) (*queueboxv1.DeclareQueueResponse, error) {
	n := f.record("declare", req)
	if f.onDeclare != nil {
		return &queueboxv1.DeclareQueueResponse{}, f.onDeclare(ctx, n)
	}
	return &queueboxv1.DeclareQueueResponse{}, nil
}

// BatchEnqueue passes each message to onEnqueue, with the number of earlier BatchEnqueue calls.
func (f *fake) BatchEnqueue(ctx context.Context, req *queueboxv1.BatchEnqueueRequest) (*queueboxv1.BatchEnqueueResponse, error) {
	n := f.record("batch enqueue", req)
	resp := &queueboxv1.BatchEnqueueResponse{}
	for _, r := range req.GetRequests() {
		if f.onEnqueue != nil {
			if _, err := f.onEnqueue(ctx, n, r); err != nil {
				return nil, err
			}
		}
		resp.Responses = append(resp.Responses, &queueboxv1.EnqueueResponse{MessageId: r.GetIdempotencyKey()})
	}
	return resp, nil
}

// CancelBatch takes three calls, of which the first two skip queues.
func (f *fake) CancelBatch(_ context.Context, req *queueboxv1.CancelBatchRequest) (*queueboxv1.CancelBatchResponse, error) {
	return map[string]*queueboxv1.CancelBatchResponse{
		"":  {More: true, ResumeToken: "1", SkippedQueues: []string{"b"}},
		"1": {More: true, ResumeToken: "2", SkippedQueues: []string{"a", "b"}},
		"2": {Batch: &queueboxv1.Batch{CancelledCount: 3}},
	}[req.GetResumeToken()], nil
}

// failure builds a gRPC error with the ErrorInfo detail that a real server would attach.
func failure(t *testing.T, code codes.Code, reason Reason, metadata map[string]string) error {
	t.Helper()
	st, err := status.New(code, "injected error").WithDetails(
		&errdetails.ErrorInfo{Reason: string(reason), Domain: errorDomain, Metadata: metadata})
	require.NoError(t, err)
	return st.Err()
}

// claimN claims exactly n messages or fails the test.
func claimN(t *testing.T, c *Client, n int) []*Handle {
	t.Helper()
	hs, err := c.Claim(t.Context(), ClaimOptions{Queue: "q", Max: n, Wait: time.Second})
	require.NoError(t, err)
	require.Len(t, hs, n)
	return hs
}

// requested returns how many messages each claim asked for.
func (f *fake) requested() (n []int) {
	for _, c := range f.seen("claim") {
		n = append(n, int(c.req.(*queueboxv1.ClaimRequest).GetMaxMessages()))
	}
	return n
}
