package server

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/credentials/insecure"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

const getMessagePath = queueboxv1.AdminService_GetMessage_FullMethodName

// neighbors is a server with the principals hostile, accomplice and other. Each administers the
// queue with its name. The principal "none" has no grants.
type neighbors struct{ *roleHarness }

func serveNeighbors(t *testing.T, change ...func(*Config)) neighbors {
	t.Helper()
	path, tokens := filepath.Join(t.TempDir(), "auth.yaml"), map[string]string{}
	require.NoError(t, os.WriteFile(path, []byte("principals:\n  none:\n    grants: []\n"), 0o600))
	for _, name := range []string{"hostile", "accomplice", "other", "none"} {
		var grants []auth.Grant
		if name != "none" {
			grants = []auth.Grant{{Role: auth.Admin, Pattern: name}}
		}
		token, err := authn.CreateToken(path, name, grants, time.Time{})
		require.NoError(t, err)
		tokens[name] = token
	}
	h := serve(t, append(change, func(c *Config) { c.Security.AuthFile = path })...)
	return neighbors{&roleHarness{harness: h, tokens: tokens, root: access.Caller{Principal: auth.Unrestricted("root")}}}
}

// request sends an HTTP request that announces size bytes but contains only body.
func (h neighbors) request(name, line string, size int, body string) net.Conn {
	h.t.Helper()
	conn, err := net.Dial("tcp", strings.TrimPrefix(h.url, "http://"))
	require.NoError(h.t, err)
	h.t.Cleanup(func() { _ = conn.Close() })
	require.NoError(h.t, conn.SetDeadline(time.Now().Add(50*time.Second))) // before the server's timeout
	contentType := "application/json"
	if strings.HasPrefix(line, "POST /enqueue") {
		contentType = "application/x-www-form-urlencoded"
	}
	_, err = fmt.Fprintf(conn, "%s HTTP/1.1\r\nHost: localhost\r\nAuthorization: Bearer %s\r\nContent-Type: %s\r\nContent-Length: %d\r\n\r\n%s",
		line, h.tokens[name], contentType, size, body)
	require.NoError(h.t, err)
	return conn
}

// stallUpload returns once the server has reserved memory for an incomplete request. The request
// is larger than the sockets' buffers.
func (h neighbors) stallUpload(name string) net.Conn {
	return h.request(name, "POST "+enqueuePath, 16<<20, strings.Repeat(" ", 15<<20))
}

// respond reads the headers of a response.
func (h neighbors) respond(conn net.Conn) (status int, body io.Reader) {
	h.t.Helper()
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil) //nolint:bodyclose // closed with conn
	require.NoError(h.t, err)
	return resp.StatusCode, resp.Body
}

func (h neighbors) store(queue string, size int) (id string) {
	h.t.Helper()
	res, err := h.server.replica.Broker.EnqueueOne(h.ctx(), h.root, storage.NewMessage{Queue: queue, Payload: make([]byte, size)})
	require.NoError(h.t, err)
	return wireid.Message(res.Items[0].Ref)
}

// requireOtherServed checks that the principal "other" can work over gRPC and HTTP.
func (h neighbors) requireOtherServed() {
	h.t.Helper()
	t, bearer := h.t, "Bearer "+h.tokens["other"]
	for _, size := range []int{1, 1 << 20} {
		got := h.post("/v1/queues/other/messages", strings.Repeat("x", size), "Authorization", bearer)
		require.Equal(t, http.StatusOK, got.status, got.body)
		_, err := h.Enqueue(h.as("other"), &queueboxv1.EnqueueRequest{Queue: "other", Payload: make([]byte, size)})
		require.NoError(t, err)
	}
	out, err := h.Claim(h.as("other"), &queueboxv1.ClaimRequest{Queue: "other"}, grpc.MaxCallRecvMsgSize(16<<20))
	require.NoError(t, err)
	require.Len(t, out.GetMessages(), 1)
	claim := fmt.Sprintf(`{"queue": "other", "messageId": %q, "claimToken": %q}`, out.GetMessages()[0].GetMessage().GetMessageId(), out.GetMessages()[0].GetClaimToken())
	for _, path := range []string{queueboxv1.WorkerService_Renew_FullMethodName, queueboxv1.WorkerService_Complete_FullMethodName} {
		got := h.post(path, claim, "Authorization", bearer)
		require.Equal(t, http.StatusOK, got.status, got.body)
	}
	h.server.checkReady(h.ctx())
	require.Empty(t, h.server.unreadyCause())
	require.NotContains(t, h.scrape(), `principal="other"`)
}

func (h neighbors) refusals(name, limit string) int {
	series := fmt.Sprintf("queuebox_principal_refusals_total{limit=%q,principal=%q}", limit, name)
	if !strings.Contains(h.scrape(), series) {
		return 0
	}
	return h.value(series)
}

func (h neighbors) requireNamed(limit string) {
	h.t.Helper()
	const name = "hostile"
	h.eventually(name+" is named for "+limit, func() bool {
		return h.refusals(name, limit) > 0 && slices.ContainsFunc(strings.Split(h.log.String(), "\n"), func(line string) bool {
			return strings.Contains(line, "outcome=limited principal="+name) && strings.Contains(line, limit)
		})
	})
}

// requireWaits repeats a call of "hostile" until it has waited for limit and given up.
func (h neighbors) requireWaits(limit string, call func(context.Context)) {
	h.t.Helper()
	for before := h.refusals("hostile", limit); h.refusals("hostile", limit) == before; {
		ctx, cancel := context.WithTimeout(h.as("hostile"), 50*time.Millisecond)
		call(ctx)
		require.Error(h.t, ctx.Err(), "the call did not wait")
		cancel()
	}
	h.requireNamed(limit)
}

func (h neighbors) callHTTP(method, path, body string) func(context.Context) {
	return func(ctx context.Context) {
		req, err := http.NewRequestWithContext(ctx, method, h.url+path, strings.NewReader(body))
		require.NoError(h.t, err)
		req.Header = http.Header{"Authorization": {"Bearer " + h.tokens["hostile"]}, "Content-Type": {"application/json"}}
		if resp, err := h.client.Do(req); err == nil {
			require.NoError(h.t, resp.Body.Close())
		}
	}
}

func (h neighbors) callGRPC(method string, req any) func(context.Context) {
	return func(ctx context.Context) {
		if status.Code(h.conn.Invoke(ctx, method, req, &queueboxv1.GetMessageResponse{})) == codes.DeadlineExceeded {
			<-ctx.Done() // the server may notice the deadline first
		}
	}
}

// leaveUnreadAs requests n responses of 1 MiB over gRPC and does not read them.
func (h neighbors) leaveUnreadAs(name string, n int64) {
	h.t.Helper()
	req := &queueboxv1.GetMessageRequest{Queue: name, MessageId: h.store(name, 1<<20), IncludePayload: true}
	conn, err := grpc.NewClient(h.addr, grpc.WithTransportCredentials(insecure.NewCredentials()), grpc.WithStaticStreamWindowSize(64<<10))
	require.NoError(h.t, err)
	h.t.Cleanup(func() { _ = conn.Close() })
	for i := range n {
		stream, err := conn.NewStream(h.as(name), &grpc.StreamDesc{}, getMessagePath)
		require.NoError(h.t, err)
		require.NoError(h.t, stream.SendMsg(req))
		h.awaitBuffered(func(bytes int64) bool { return bytes >= (i+1)<<20 })
	}
}

func TestTransportShares_StalledUploadsLeaveRoomForOthers(t *testing.T) {
	t.Parallel()
	h := serveNeighbors(t)
	h.stallUpload("hostile")
	h.request("hostile", "POST "+enqueuePath, 16<<20, strings.Repeat(" ", 40_000))
	h.requireOtherServed()
	form := "content_type=text/plain&payload=" + strings.Repeat("x", 100_000)
	status, _ := h.respond(h.request("other", "POST /enqueue?queue=other", len(form), form))
	require.Equal(t, http.StatusSeeOther, status, "a large console form")
	require.NotContains(t, h.log.String(), "closed a client connection")

	h.stallUpload("accomplice") // now the memory is full, so the older upload must go
	h.requireOtherServed()
	h.requireNamed("request_bytes")
}

func TestTransportShares_LargeRequestsNeedGrantsAndRate(t *testing.T) {
	t.Parallel()
	h := serveNeighbors(t, func(c *Config) { c.PrincipalLimits.Rate = 1e-6 })
	_, err := h.GetServerInfo(h.as("hostile"), &queueboxv1.GetServerInfoRequest{})
	require.NoError(t, err)
	for name, want := range map[string]int{"none": http.StatusForbidden, "hostile": http.StatusTooManyRequests} {
		for _, line := range []string{"POST " + enqueuePath, "POST /v1/queues/hostile/messages"} {
			got, _ := h.respond(h.request(name, line, 1<<20, strings.Repeat(" ", 40_000)))
			require.Equal(t, want, got, "%s as %s", line, name)
		}
		got, _ := h.respond(h.request(name, "POST /enqueue", 1<<20, strings.Repeat(" ", 40_000)))
		require.Equal(t, want, got, "the console as %s", name)
	}
	// If the server read this request, it would reject its list as too long.
	large := &queueboxv1.BatchEnqueueRequest{Requests: slices.Repeat([]*queueboxv1.EnqueueRequest{{Payload: make([]byte, 500)}}, 1001)}
	_, err = h.BatchEnqueue(h.as("none"), large)
	requireReason(t, err, codes.PermissionDenied, "PERMISSION_DENIED")
	_, err = h.BatchEnqueue(h.as("hostile"), large)
	requireReason(t, err, codes.ResourceExhausted, "PRINCIPAL_LIMIT")
	require.Contains(t, h.log.String(), "outcome=denied principal=none")
	require.Equal(t, 4, h.refusals("hostile", "rate"))

	_, err = h.Complete(h.as("hostile"), &queueboxv1.CompleteRequest{Result: make([]byte, 500_000)})
	require.Equal(t, codes.InvalidArgument, status.Code(err), "settlements have their own rate")
}

func TestTransportShares_BusyConnectionsLeaveRoomForOthers(t *testing.T) {
	t.Parallel()
	const limit, claim = 4, `{"queue": "hostile", "waitMs": 20000}`
	h := serveNeighbors(t, func(c *Config) { c.MaxClientConnections = limit })
	for range limit {
		h.request("hostile", "POST "+claimPath, len(claim), claim)
		worker, ctx := queueboxv1.NewWorkerServiceClient(h.dial()), h.as("hostile")
		go func() { _, _ = worker.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "hostile", WaitMs: 20_000}) }()
	}
	h.eventually("the claims wait", func() bool { return h.server.replica.Broker.WaitingClaims() == 2*limit })
	h.requireOtherServed()
	h.requireNamed("connections")
	require.Equal(t, 2, h.refusals("hostile", "connections"))

	// The other principal's idle connections are not closed for the one that has most.
	got := h.receive(h.request("hostile", "POST "+infoPath, 2, "{}"))
	require.Equal(t, "PRINCIPAL_LIMIT connections", got.Reason+" "+got.Metadata["limit"])
	_, err := queueboxv1.NewAdminServiceClient(h.dial()).GetServerInfo(h.as("hostile"), &queueboxv1.GetServerInfoRequest{})
	require.Equal(t, codes.Unavailable, status.Code(err))
	require.Zero(t, h.refusals("other", "connections"))
}

func TestTransportShares_UnreadDownloadsCloseOnlyTheirOwner(t *testing.T) {
	t.Parallel()
	const size = 8 << 20
	h := serveNeighbors(t, func(c *Config) { c.MaxPayloadBytes = size })
	download := func(name, id string) io.Reader {
		status, body := h.respond(h.request(name, "GET /message/data?queue="+name+"&id="+id, 0, ""))
		require.Equal(t, http.StatusOK, status)
		return body
	}
	oldest, id := download("other", h.store("other", size)), h.store("hostile", size)
	// The API's and the console's responses fill one limit of nine downloads.
	get := fmt.Sprintf(`{"queue": "hostile", "messageId": %q, "includePayload": true}`, id)
	h.respond(h.request("hostile", "POST "+getMessagePath, len(get), get))
	for range 7 {
		download("hostile", id)
	}
	h.requireNamed("buffer_bytes")
	n, err := io.Copy(io.Discard, oldest)
	require.NoError(t, err)
	require.EqualValues(t, size, n)
	h.requireOtherServed()
}

func TestTransportShares_SlowReaderDelaysOnlyItsOwnClaims(t *testing.T) {
	t.Parallel()
	h := serveNeighbors(t)
	h.leaveUnreadAs("hostile", 32) // just over half of MaxBufferBytes
	h.requireOtherServed()
	require.Zero(t, h.refusals("hostile", "buffer_bytes"), "a claim that waited would have closed the reader")
	_, err := h.Claim(h.as("hostile"), &queueboxv1.ClaimRequest{Queue: "hostile"})
	require.NoError(t, err)
	h.requireNamed("buffer_bytes")
}

func TestTransportShares_PayloadReadsLeaveRoomForOthers(t *testing.T) {
	t.Parallel()
	h := serveNeighbors(t)
	id := h.store("hostile", 1)
	for range 3 { // as many as a server without authentication allows
		require.NoError(t, h.server.grpc.Gateway.WaitToRead(t.Context(), auth.Unrestricted("hostile"), "GetMessage"))
	}
	for _, call := range []func(context.Context){
		h.callGRPC(getMessagePath, &queueboxv1.GetMessageRequest{Queue: "hostile", MessageId: id, IncludePayload: true}),
		h.callGRPC(queueboxv1.AdminService_ListMessages_FullMethodName, &queueboxv1.ListMessagesRequest{Queue: "hostile", IncludePayload: true}),
		h.callHTTP(http.MethodPost, getMessagePath, fmt.Sprintf(`{"queue": "hostile", "messageId": %q, "includePayload": true}`, id)),
		h.callHTTP(http.MethodGet, "/message/data?queue=hostile&id="+id, ""),
		h.callHTTP(http.MethodHead, "/message?payload=1&queue=hostile&id="+id, ""),
	} {
		h.requireWaits("payload_reads", call)
	}
	require.Zero(t, h.faults.Calls(faults.GetMessage), "no payload is loaded before its turn")
	id = h.store("other", 1)
	for range 3 { // each download must end its turn
		status, _ := h.respond(h.request("other", "GET /message/data?queue=other&id="+id, 0, ""))
		require.Equal(t, http.StatusOK, status)
	}
	h.requireOtherServed()
}

func TestTransportShares_LongListsLeaveRoomForOthers(t *testing.T) {
	t.Parallel()
	h := serveNeighbors(t)
	_, err := h.server.grpc.Gateway.Items.Acquire(t.Context(), auth.Unrestricted("hostile"), "BatchEnqueue", 100_000)
	require.NoError(t, err)
	const path = queueboxv1.ProducerService_BatchEnqueue_FullMethodName
	batch := func(queue string) *queueboxv1.BatchEnqueueRequest {
		m := &queueboxv1.EnqueueRequest{Queue: queue, Attributes: map[string]string{"a": "", "b": "", "c": ""}}
		return &queueboxv1.BatchEnqueueRequest{Requests: slices.Repeat([]*queueboxv1.EnqueueRequest{m}, 600)}
	}
	h.requireWaits("request_items", h.callGRPC(path, batch("hostile")))
	h.requireWaits("request_items", h.callHTTP(http.MethodPost, path, `{"requests": [{}`+strings.Repeat(",{}", 100)+`]}`))
	_, err = h.BatchEnqueue(h.as("other"), batch("other"))
	require.NoError(t, err)
	h.requireOtherServed()
}

// Rules: A8
func TestTransportShares_RevocationClosesStalledRequests(t *testing.T) {
	t.Parallel()
	h := serveNeighbors(t, func(c *Config) { c.MaxPayloadBytes = 8 << 20 })
	h.leaveUnreadAs("hostile", 1)
	upload := h.stallUpload("hostile")
	h.respond(h.request("hostile", "GET /message/data?queue=hostile&id="+h.store("hostile", 8<<20), 0, ""))
	_, err := authn.RevokeTokens(h.server.cfg.Security.AuthFile, "hostile")
	require.NoError(t, err)

	_, err = upload.Read(make([]byte, 1))
	require.Error(t, err)
	require.NotErrorIs(t, err, os.ErrDeadlineExceeded)
	h.awaitBuffered(func(bytes int64) bool { return bytes == 0 })
	h.eventually("all three are closed", func() bool { return h.refusals("hostile", "credential_ended") == 3 })
	h.requireOtherServed()
}
