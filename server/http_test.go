package server

import (
	"bufio"
	"crypto/tls"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"maps"
	"net"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"connectrpc.com/connect"
	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/errdetails"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

const (
	enqueuePath = queueboxv1.ProducerService_Enqueue_FullMethodName
	claimPath   = queueboxv1.WorkerService_Claim_FullMethodName
	infoPath    = queueboxv1.AdminService_GetServerInfo_FullMethodName
	rawPath     = "/v1/queues/q/messages"
)

type httpError struct {
	Code     string            `json:"code"`
	Reason   string            `json:"reason"`
	Field    string            `json:"field"`
	Message  string            `json:"message"`
	Metadata map[string]string `json:"metadata"`
}

type httpResult struct {
	httpError
	status int
	header http.Header
	body   string
}

// post sends a JSON request. header holds pairs of names and values.
func (h *harness) post(path, body string, header ...string) httpResult {
	h.t.Helper()
	return h.send(http.MethodPost, path, strings.NewReader(body), header...)
}

func (h *harness) send(method, path string, body io.Reader, header ...string) httpResult {
	h.t.Helper()
	req, err := http.NewRequestWithContext(h.ctx(), method, h.url+path, body)
	require.NoError(h.t, err)
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(header); i += 2 {
		req.Header.Set(header[i], header[i+1])
	}
	req.Host = req.Header.Get("Host")
	resp, err := h.client.Do(req) //nolint:bodyclose // closed by result
	require.NoError(h.t, err)
	return h.result(resp)
}

func (h *harness) result(resp *http.Response) httpResult {
	h.t.Helper()
	defer func() { _ = resp.Body.Close() }()
	data, err := io.ReadAll(resp.Body)
	require.NoError(h.t, err)
	out := httpResult{status: resp.StatusCode, header: resp.Header, body: string(data)}
	if out.status != http.StatusOK {
		require.Equal(h.t, "application/json", resp.Header.Get("Content-Type"))
		require.NoError(h.t, json.Unmarshal(data, &out.httpError), out.body)
	}
	return out
}

// open sends a request that announces size bytes but contains only body.
func (h *harness) open(path string, size int, body string) net.Conn {
	h.t.Helper()
	conn, err := net.Dial("tcp", strings.TrimPrefix(h.url, "http://"))
	require.NoError(h.t, err)
	h.t.Cleanup(func() { _ = conn.Close() })
	require.NoError(h.t, conn.SetDeadline(time.Now().Add(30*time.Second)))
	_, err = fmt.Fprintf(conn, "POST %s HTTP/1.1\r\nHost: localhost\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n%s", path, size, body)
	require.NoError(h.t, err)
	return conn
}

func (h *harness) receive(conn net.Conn) httpResult {
	h.t.Helper()
	resp, err := http.ReadResponse(bufio.NewReader(conn), nil) //nolint:bodyclose // closed by result
	require.NoError(h.t, err)
	return h.result(resp)
}

// waitingClaim starts a long poll and returns its connection.
func (h *harness) waitingClaim() net.Conn {
	h.t.Helper()
	const request = `{"queue": "q", "waitMs": 20000}`
	conn := h.open(claimPath, len(request), request)
	h.eventually("the claim waits", func() bool { return h.server.replica.Broker.WaitingClaims() == 1 })
	return conn
}

func (h *harness) requireNoQueues() {
	h.t.Helper()
	out, err := h.ListQueues(h.ctx(), &queueboxv1.ListQueuesRequest{})
	require.NoError(h.t, err)
	require.Empty(h.t, out.GetQueues())
}

// serveConsole stands in for the console if Config.Console is ConsoleOff. It pauses the queue that
// the query names.
func (h *harness) serveConsole(w http.ResponseWriter, r *http.Request) {
	if cookie, err := r.Cookie("token"); err == nil {
		r = r.Clone(r.Context())
		r.Header.Set("Authorization", "Bearer "+cookie.Value)
	}
	caller, err := h.server.http.Authenticate(r)
	if queue := r.URL.Query().Get("queue"); err == nil && queue != "" {
		_, err = h.server.replica.Admin.SetPaused(r.Context(), caller, queue, true)
	}
	if err != nil {
		status, e := h.server.http.Report(r.Context(), err)
		w.Header().Set("Content-Type", "application/json")
		w.WriteHeader(status)
		_, _ = fmt.Fprintf(w, `{"reason": %q}`, e.Reason)
	}
}

func TestHTTP_BadHTTPRequestsChangeNothing(t *testing.T) {
	t.Parallel()
	h := serve(t, func(c *Config) { c.MaxPayloadBytes = 1000 })
	const batch, valid = queueboxv1.ProducerService_BatchEnqueue_FullMethodName, `{"queue": "q"}`
	many := func(n int, item string) string { return strings.Repeat(item+",", n-1) + item }
	var headers []string
	for i := range 100 {
		headers = append(headers, fmt.Sprint("X-", i), "")
	}
	for _, tt := range []struct {
		path, body string
		header     []string
		status     int
		want       string // a pattern for the reason and message
	}{
		{enqueuePath, ``, nil, 400, `INVALID_ARGUMENT \(request\): is not valid JSON after byte 0`},
		{enqueuePath, `{"queue": "q"`, nil, 400, `is not valid JSON after byte 13`},
		{enqueuePath, valid + `{}`, nil, 400, `is not valid JSON`},
		{enqueuePath, `[]`, nil, 400, `must be a JSON object`},
		{enqueuePath, `null`, nil, 400, `send a JSON object`},
		{enqueuePath, `{"queue": ` + strings.Repeat("[", 1e5), nil, 400, `is not valid JSON`},
		{enqueuePath, `{"queue": "q", "delay": 1}`, nil, 400, `INVALID_ARGUMENT delay: is not a field`},
		{enqueuePath, `{"queue": "q", "delay": 1}`, []string{"Content-Type", "application/json; charset=UTF-8"}, 400, `delay: is not a field`},
		{enqueuePath, `{"queue": "q", "delayMs": 1, "delay_ms": 2}`, nil, 400, `delay_ms: is repeated`},
		{enqueuePath, `{"queue": "q", "payload": "SECRET!"}`, nil, 400, `payload: has an invalid value; want a base64 string`},
		{enqueuePath, "{\"queue\": \"q\xff\"}", nil, 400, `queue: .*UTF-8`},
		{enqueuePath, `{"queue": "q", "delayMs": -1}`, nil, 400, `INVALID_ARGUMENT delay_ms: `},
		{enqueuePath, `{"queue": "q", "payload": "` + strings.Repeat("AAAA", 334) + `"}`, nil, 413, `PAYLOAD_TOO_LARGE payload: `},
		{enqueuePath, `{"queue": "q", "attributes": {` + many(65, `"":""`) + `}}`, nil, 400, `attributes: has more than 64 items`},
		{enqueuePath, "\x0a\x01q\xf8\x07\x01", []string{"Content-Type", "application/proto"}, 400, `UNIMPLEMENTED 127: is not a field`},
		{enqueuePath, "\x0a\x05q", []string{"Content-Type", "application/proto"}, 400, `is not a valid queuebox.v1.EnqueueRequest`},
		{enqueuePath, valid, []string{"Content-Type", "application/x-www-form-urlencoded"}, 415, `Content-Type .* is not supported`},
		{enqueuePath, valid, []string{"Content-Type", "application/grpc"}, 415, `Content-Type .* is not supported`},
		{enqueuePath, valid, []string{"Content-Type", "application/json; charset=latin1"}, 415, `Content-Type .* is not supported`},
		{enqueuePath, valid, []string{"Content-Encoding", "gzip"}, 415, `UNIMPLEMENTED Content-Encoding "gzip"`},
		{enqueuePath, valid, []string{"Connect-Timeout-Ms", "soon"}, 400, `INVALID_ARGUMENT parse timeout`},
		{enqueuePath, valid, headers, 431, `more than 100 header fields`},
		{enqueuePath + "?delay_ms=1", valid, nil, 400, `\(query\): must be empty`},
		{enqueuePath + "Now", valid, nil, 404, `UNIMPLEMENTED unknown path`},
		{batch, `{"requests": [` + valid + `, {"queue": "q", "expireTime": "SECRET"}]}`, nil, 400, `requests\[1\].expire_time: .*RFC 3339`},
		{batch, `{"requests": [` + valid + `, {"qeueu": "q"}]}`, nil, 400, `requests\[1\].qeueu: is not a field`},
		{batch, `{"requests": [` + many(1e6, `{}`) + `]}`, nil, 400, `requests: has more than 1000 items`},
		{queueboxv1.WorkerService_BatchSettle_FullMethodName, `{"items": [` + many(101, `{"complete": {"followUps": [`+many(1000, `{}`)+`]}}`) + `]}`, nil, 400, `items in total`},
		{queueboxv1.ProducerService_Cancel_FullMethodName, `{"messageId": "a", "idempotencyKey": "b"}`, nil, 400, `idempotency_key: conflicts`},
		{queueboxv1.AdminService_UpdateQueue_FullMethodName, `{"queue": {"owners": {"a": "b"}}}`, nil, 400, `queue.owners: .*SettingOwner`},
		{queueboxv1.WorkerService_Heartbeat_FullMethodName, `{}`, nil, 501, `UNIMPLEMENTED Heartbeat is a streaming RPC`},
		{"/v1/queues/q", "", nil, 404, `unknown path`},
		{"/v1/queues/q/stats", "", nil, 405, `use GET`},
		{"/v1/queues//messages", "", nil, 400, `queue: `},
		{"/v1/queues/%ff/messages", "", nil, 400, `queue: .*UTF-8`},
		{rawPath, strings.Repeat("x", 1001), nil, 413, `PAYLOAD_TOO_LARGE .*larger than 1000 bytes`},
		{rawPath, "", []string{"Content-Encoding", "gzip"}, 415, `Content-Encoding`},
		{rawPath, "", []string{"Idempotency-Key", ""}, 400, `Idempotency-Key header is empty`},
		{rawPath + "?delay=1", "", nil, 400, `delay: is not a query parameter`},
		{rawPath + "?queue=other", "", nil, 400, `queue: is not a query parameter`},
		{rawPath + "?attributes=a", "", nil, 400, `attributes: is not a query parameter`},
		{rawPath + "?priority=1&priority=2", "", nil, 400, `priority: is repeated`},
		{rawPath + "?priority=high", "", nil, 400, `priority: has an invalid value`},
		{rawPath + "?ordering_key=%ff", "", nil, 400, `ordering_key: is not valid UTF-8`},
		{rawPath + "?ordering_key=%", "", nil, 400, `\(query\): is malformed`},
	} {
		got := h.post(tt.path, tt.body, tt.header...)
		require.Regexp(t, tt.want, got.Reason+" "+got.Message)
		require.Equal(t, tt.status, got.status, tt.want)
		require.True(t, strings.HasPrefix(got.Message, got.Field), got.body)
		require.Equal(t, "no-store nosniff", got.header.Get("Cache-Control")+" "+got.header.Get("X-Content-Type-Options"))
	}
	for _, path := range []string{enqueuePath, rawPath} {
		got := h.send(http.MethodGet, path, http.NoBody)
		require.Equal(t, "405 POST", fmt.Sprint(got.status, " ", got.header.Get("Allow")))
		require.Equal(t, http.StatusRequestEntityTooLarge, h.receive(h.open(path, 17<<20, "")).status)

		truncated := h.open(path, len(valid)+1, valid)
		require.NoError(t, truncated.(*net.TCPConn).CloseWrite())
		require.Contains(t, h.receive(truncated).Message, "ended after 14 bytes")
	}
	chunked := io.MultiReader(strings.NewReader(strings.Repeat("x", 1001)))
	require.Equal(t, "PAYLOAD_TOO_LARGE", h.send(http.MethodPost, rawPath, chunked).Reason)

	h.requireNoQueues()
	require.NotContains(t, h.log.String(), "SECRET")
	require.NotContains(t, h.log.String(), "level=ERROR")
}

func TestHTTP_RawEnqueue(t *testing.T) {
	h := serve(t)
	const trace, payload = "00-0af7651916cd43dd8448eb211c80319c-b7ad6b7169203331-01", "\x00\xff not JSON"
	for path, queue := range map[string]string{"a/b": "a/b", "c%2Fd": "c/d", "..": "..", "e//../f/messages": "e//../f/messages", "%C3%A9%20%25": "é %"} {
		send := func() httpResult {
			return h.post("/v1/queues/"+path+"/messages?priority=-3&ordering_key=k&attributes.a.b=1&attributes.c=&expire_time=2100-01-01T00:00:00Z",
				payload, "Content-Type", "image/png; a=b", "Idempotency-Key", "once", "Traceparent", trace)
		}
		require.Regexp(t, `"duplicate": ?false`, send().body)
		require.Regexp(t, `"duplicate": ?true`, send().body)
		out, err := h.GetMessage(h.ctx(), &queueboxv1.GetMessageRequest{Queue: queue, IdempotencyKey: "once", IncludePayload: true})
		require.NoError(t, err, queue)
		m := out.GetMessage()
		require.Equal(t,
			[]any{payload, "image/png; a=b", int32(-3), "k", map[string]string{"a.b": "1", "c": ""}, 2100, trace},
			[]any{string(m.GetPayload()), m.GetContentType(), m.GetPriority(), m.GetOrderingKey(), m.GetAttributes(), m.GetExpireTime().AsTime().Year(), m.GetMetadata()["traceparent"]})
	}
}

func TestHTTP_ConnectClient(t *testing.T) {
	h := serve(t)
	for i, options := range [][]connect.ClientOption{nil, {connect.WithProtoJSON()}} {
		client := connect.NewClient[queueboxv1.EnqueueRequest, queueboxv1.EnqueueResponse](h.client, h.url+enqueuePath, options...)
		out, err := client.CallUnary(h.ctx(), connect.NewRequest(&queueboxv1.EnqueueRequest{Queue: "q", Payload: make([]byte, 1<<20)}))
		require.NoError(t, err)
		require.Equal(t, out.Msg.GetMessageId(), h.claim().GetMessage().GetMessageId())

		_, err = client.CallUnary(h.ctx(), connect.NewRequest(&queueboxv1.EnqueueRequest{Queue: "q", Payload: make([]byte, 1<<20+1)}))
		e, _ := errors.AsType[*connect.Error](err)
		require.Equal(t, connect.CodeInvalidArgument, e.Code(), i)
		info, err := e.Details()[0].Value()
		require.NoError(t, err)
		require.Equal(t, "PAYLOAD_TOO_LARGE", info.(*errdetails.ErrorInfo).GetReason())
	}
	// A call that reads payloads must release its slot.
	for range 3 {
		require.Equal(t, http.StatusOK, h.post(queueboxv1.AdminService_ListMessages_FullMethodName, `{"queue": "q", "includePayload": true}`).status)
	}
}

func TestHTTP_OpenAPIDescribesServedPaths(t *testing.T) {
	h := serve(t)
	got := h.send(http.MethodGet, "/openapi.json", http.NoBody)
	var doc struct {
		Paths map[string]any `json:"paths"`
	}
	require.NoError(t, json.Unmarshal([]byte(got.body), &doc))
	want := []string{"/v1/queues/{queue}/messages", "/v1/queues/{queue}/stats"}
	for _, m := range h.server.grpc.Gateway.Methods {
		if m.Unary() {
			want = append(want, fmt.Sprintf("/%s/%s", m.Parent().FullName(), m.Name()))
		}
	}
	require.ElementsMatch(t, want, slices.Collect(maps.Keys(doc.Paths)))
}

func TestHTTP_StatsReportTheDemandForWorkers(t *testing.T) {
	h := serve(t)
	for range 3 {
		h.enqueue("q", "x")
	}
	h.claim()
	require.Equal(t, http.StatusOK, h.post(rawPath+"?delay_ms=3600000", "").status)
	requireDemand := func(want string) {
		t.Helper()
		require.Regexp(t, `"demand": ?"`+want+`"`, h.send(http.MethodGet, "/v1/queues/q/stats", http.NoBody).body)
	}
	requireDemand("3")

	limit := `{"queue": {"queue": "q", "maxInFlight": 2}}`
	require.Equal(t, http.StatusOK, h.post(queueboxv1.AdminService_UpdateQueue_FullMethodName, limit).status)
	requireDemand("2")

	_, err := h.PauseQueue(h.ctx(), &queueboxv1.PauseQueueRequest{Queue: "q"})
	require.NoError(t, err)
	requireDemand("1")

	require.Equal(t, "QUEUE_NOT_FOUND", h.send(http.MethodGet, "/v1/queues/no/such/stats", http.NoBody).Reason)
	require.Equal(t, "(query)", h.send(http.MethodGet, "/v1/queues/q/stats?queue=other", http.NoBody).Field)
	require.Equal(t, "queue", h.send(http.MethodGet, "/v1/queues/%ff/stats", http.NoBody).Field)
}

func TestHTTP_CallsAreObserved(t *testing.T) {
	h := serve(t)
	got := h.post(claimPath, `{"queue": "q", "workerId": "w"}`, "User-Agent", "script/1", "X-Request-Id", "mine")
	require.Equal(t, "mine", got.header.Get("X-Request-Id"))
	require.Regexp(t, `"messages": ?\[\]`, got.body)
	require.Regexp(t, `request_id=mine protocol=http .*grpc.method=Claim .*peer.address=127`, h.log.String())
	generated := h.post(claimPath, `{`).header.Get("X-Request-Id")
	require.Contains(t, h.log.String(), "request_id="+generated+" ")
	for _, code := range []string{"OK", "InvalidArgument"} {
		require.Equal(t, 1, h.value(`grpc_server_handled_total{grpc_code="`+code+`",grpc_method="Claim",grpc_service="queuebox.v1.WorkerService",grpc_type="unary"}`))
	}
	workers, err := h.ListWorkers(h.ctx(), &queueboxv1.ListWorkersRequest{Queue: "q"})
	require.NoError(t, err)
	require.Len(t, workers.GetWorkers(), 1)
	require.Regexp(t, `^127.0.0.1:\d+ script/1$`, workers.GetWorkers()[0].GetAddress()+" "+workers.GetWorkers()[0].GetUserAgent())
}

func TestHTTP_Authentication(t *testing.T) {
	h := serveRoles(t, func(c *Config) { c.PrincipalLimits.Rate = 1e-6 })
	for _, path := range []string{enqueuePath, rawPath} {
		got := h.receive(h.open(path, 100, "")) // the body never arrives
		require.Equal(t, []any{401, "MISSING", "Bearer"}, []any{got.status, got.Metadata["cause"], got.header.Get("WWW-Authenticate")})
	}
	require.Regexp(t, `msg=audit action=Enqueue outcome=unauthenticated peer=127\S+ request_id=\w`, h.log.String())
	require.Equal(t, "UNAUTHENTICATED", h.post(infoPath, `{}`, "Cookie", "token="+h.tokens["worker"]).Reason)

	require.Equal(t, http.StatusOK, h.post(infoPath, `{}`, "Authorization", "Bearer "+h.tokens["worker"]).status)
	got := h.post(infoPath, `{}`, "Authorization", "Bearer "+h.tokens["worker"])
	require.Equal(t, []any{429, "resource_exhausted", "PRINCIPAL_LIMIT", "3600"}, []any{got.status, got.Code, got.Reason, got.header.Get("Retry-After")})
}

func TestHTTP_ConsoleSharesAuthenticationAndErrors(t *testing.T) {
	h := serveRoles(t, func(c *Config) { c.Console = ConsoleOff })
	h.newTarget("mine.q")
	got := h.post("/?queue=mine.q", "")
	require.Equal(t, []any{401, "UNAUTHENTICATED"}, []any{got.status, got.Reason})
	require.Contains(t, h.log.String(), "action=Console outcome=unauthenticated peer=127")
	require.Equal(t, http.StatusForbidden, h.post("/?queue=mine.q", "", "Cookie", "token="+h.tokens["observer"]).status)

	got = h.post("/?queue=mine.q", "", "Cookie", "token="+h.tokens["admin"])
	require.Equal(t, http.StatusOK, got.status)
	require.Regexp(t, `action=PauseQueue outcome=ok principal=admin queue=mine.q peer=127\S+ request_id=`+got.header.Get("X-Request-Id"), h.log.String())
}

func TestHTTP_HostAndOriginChecks(t *testing.T) {
	h := serve(t, func(c *Config) { c.HTTPHosts = []string{"queue.example"} })
	for _, path := range []string{enqueuePath, rawPath, "/"} {
		for _, tt := range [][3]string{
			{"Host", "evil.example:7422", `"evil.example" is not allowed.*--http-hosts`},
			{"Host", "localhost.evil.example", "--http-hosts"},
			{"Host", "127.0.0.1.evil.example", "--http-hosts"},
			{"Origin", "https://evil.example", "cross-origin"},
			{"Origin", "http://127.0.0.1:1", "cross-origin"},
			{"Sec-Fetch-Site", "cross-site", "cross-origin"},
			{"Sec-Fetch-Site", "same-site", "cross-origin"},
		} {
			got := h.post(path, `{"queue": "q"}`, tt[0], tt[1])
			require.Equal(t, http.StatusForbidden, got.status, tt)
			require.Regexp(t, tt[2], got.Message)
		}
	}
	require.Equal(t, http.StatusForbidden, h.send(http.MethodGet, "/", http.NoBody, "Host", "evil.example").status)
	h.requireNoQueues()
	for _, host := range []string{"localhost", "LOCALHOST.:80", "[::1]:7422", "192.0.2.1", "Queue.Example:443"} {
		require.Equal(t, http.StatusOK, h.post(infoPath, `{}`, "Host", host, "Origin", "http://"+host).status, host)
	}
}

func TestHTTP_WithTLS(t *testing.T) {
	ca := testcert.NewCA(t)
	cert, authFile := ca.Issue(t, "127.0.0.1", "old.example"), filepath.Join(t.TempDir(), "auth.yaml")
	require.NoError(t, os.WriteFile(authFile, []byte("principals:\n  app:\n    certificates: [app.example]\n    grants: [\"producer:q\"]\n"), 0o600))
	h := serve(t, func(c *Config) {
		c.Security.CertFile, c.Security.KeyFile, c.Security.ClientCAFile, c.Security.AuthFile = cert.CertFile, cert.KeyFile, ca.CertFile, authFile
	})
	plaintext := h.open(rawPath, 0, "")
	reply, _ := io.ReadAll(plaintext)
	require.Contains(t, string(reply), "HTTP request to an HTTPS server")

	h.url = strings.Replace(h.url, "http:", "https:", 1)
	present := func(certs ...tls.Certificate) {
		config := ca.ClientConfig()
		config.Certificates = certs
		h.client.Transport = &http.Transport{TLSClientConfig: config, DisableKeepAlives: true}
	}
	present()
	require.Equal(t, "MISSING", h.post(rawPath, "").Metadata["cause"])
	present(ca.Issue(t, "other.example").Certificate)
	require.Equal(t, "UNMAPPED", h.post(rawPath, "").Metadata["cause"])
	present(ca.Issue(t, "app.example").Certificate)
	require.Equal(t, "INVALID", h.post(rawPath, "", "Authorization", "Bearer wrong").Metadata["cause"])
	require.Equal(t, http.StatusOK, h.post(rawPath, "", "Host", "old.example").status)
	require.Equal(t, "PERMISSION_DENIED", h.post(claimPath, `{"queue": "q"}`).Reason)

	require.Equal(t, http.StatusForbidden, h.post(infoPath, `{}`, "Host", "new.example").status)
	cert.Rotate(t, ca.Issue(t, "127.0.0.1", "new.example"))
	require.Eventually(t, func() bool { return h.server.authn.HasHostname("new.example") }, time.Minute, 10*time.Millisecond)
	h.client.Transport.(*http.Transport).TLSClientConfig.ServerName = "new.example"
	require.Equal(t, http.StatusOK, h.post(infoPath, `{}`, "Host", "new.example").status)
}

func TestHTTP_DrainEndsAWaitingHTTPClaim(t *testing.T) {
	h := serve(t, func(c *Config) { c.DrainTimeout = time.Minute })
	claim := h.waitingClaim()
	h.stop()
	got := h.receive(claim)
	require.Contains(t, got.body, "DRAINING")
	require.NotContains(t, h.log.String(), "drain timeout reached")
}

func TestHTTP_ConnectionLimits(t *testing.T) {
	h := serve(t, func(c *Config) { c.MaxClientConnections = 1 })
	claim := h.waitingClaim()
	got := h.post(infoPath, `{}`)
	require.Equal(t, []any{429, "OVERLOADED", "1"}, []any{got.status, got.Reason, got.header.Get("Retry-After")})

	// Silent connections displace each other, but not the claim.
	silent := make([]net.Conn, 257)
	for i := range silent {
		conn, err := net.Dial("tcp", strings.TrimPrefix(h.url, "http://"))
		require.NoError(t, err)
		defer func() { _ = conn.Close() }()
		silent[i] = conn
	}
	require.NoError(t, silent[0].SetDeadline(time.Now().Add(9*time.Second))) // before the header timeout
	_, err := silent[0].Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
	id := h.enqueue("q", "")
	require.Contains(t, h.receive(claim).body, id)

	// The claim's connection becomes idle, so a new one can replace it.
	h.eventually("a request is admitted", func() bool { return h.post(infoPath, `{}`).status == http.StatusOK })
	_, err = claim.Read(make([]byte, 1))
	require.ErrorIs(t, err, io.EOF)
}
