package webhook

import (
	"context"
	"crypto/hmac"
	"crypto/sha256"
	"crypto/sha512"
	"encoding/base64"
	"fmt"
	"hash"
	"io"
	"net"
	"net/http"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
)

const maxPayload = 1024

// inbox is a running server with webhook sources.
type inbox struct {
	url   string
	store storage.Store
	relay *relay.Relay
	admin queueboxv1.AdminServiceClient
}

func startInbox(t *testing.T, yaml string, changes ...func(*server.Config)) inbox {
	t.Helper()
	store, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(t.TempDir(), "queuebox.db")})
	require.NoError(t, err)
	config := server.DefaultConfig()
	config.Store, config.MaxPayloadBytes, config.DrainTimeout = store, maxPayload, time.Second
	config.Relay, err = parse(yaml, Protocol())
	require.NoError(t, err)
	for _, change := range changes {
		change(&config)
	}
	s, err := server.New(config)
	require.NoError(t, err)
	lis, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(t, err)
	ctx, stop := context.WithCancel(t.Context())
	ended := make(chan error, 1)
	go func() { ended <- s.ServeListeners(ctx, server.Listeners{Inbox: lis}) }()
	t.Cleanup(func() {
		stop()
		require.NoError(t, <-ended)
		_ = store.Close() // a test may have closed it
	})
	client, err := s.Client()
	require.NoError(t, err)
	t.Cleanup(func() { _ = client.Close() })
	return inbox{"http://" + lis.Addr().String() + "/inbox/", store, s.Relay(), queueboxv1.NewAdminServiceClient(client.Conn())}
}

// expect posts a body with headers of the form "Name: value" and checks the status code. Only the
// codes that ask for a retry may have a Retry-After header. It returns the response body.
func (in inbox) expect(t *testing.T, want int, source, body string, headers ...string) string {
	t.Helper()
	req, err := http.NewRequest(http.MethodPost, in.url+source, strings.NewReader(body))
	require.NoError(t, err)
	for _, header := range headers {
		if name, value, _ := strings.Cut(header, ": "); name == "Transfer-Encoding" {
			req.ContentLength = -1
		} else {
			req.Header.Add(name, value)
		}
	}
	resp, err := http.DefaultClient.Do(req)
	require.NoError(t, err)
	defer func() { _ = resp.Body.Close() }()
	text, err := io.ReadAll(resp.Body)
	require.NoError(t, err)
	require.Equal(t, want, resp.StatusCode, "%v: %s", headers, text)
	require.Equal(t, want == 429 || want == 503, resp.Header.Get("Retry-After") != "")
	return string(text)
}

// lastError returns the latest failure of a source.
func (in inbox) lastError(source string) string {
	for _, s := range in.relay.Status() {
		if s.Name == source {
			return s.LastError
		}
	}
	return ""
}

func mac(algorithm func() hash.Hash, key, text string) []byte {
	h := hmac.New(algorithm, []byte(key))
	h.Write([]byte(text))
	return h.Sum(nil)
}

func TestReceiver_Schemes(t *testing.T) {
	b64 := base64.StdEncoding.EncodeToString
	// A scheme without a delivery id uses the Idempotency-Key header.
	schemes := map[string]struct {
		options                 string
		signsBody, hasTimestamp bool
		sign                    func(secret, id, body string, at int64) []string
	}{
		"standard-webhooks": {"", true, true, func(secret, id, body string, at int64) []string {
			key, _ := base64.StdEncoding.DecodeString(secret)
			signature := b64(mac(sha256.New, string(key), fmt.Sprintf("%s.%d.%s", id, at, body)))
			return []string{"Webhook-Id: " + id, fmt.Sprint("Webhook-Timestamp: ", at), "Webhook-Signature: v1,AAAA v1," + signature}
		}},
		"stripe": {"", true, true, func(secret, _, body string, at int64) []string {
			return []string{fmt.Sprintf("Stripe-Signature: t=%d,v1=00,v1=%x,v0=00", at, mac(sha256.New, secret, fmt.Sprintf("%d.%s", at, body)))}
		}},
		"svix": {"", true, true, func(secret, id, body string, at int64) []string {
			key, _ := base64.StdEncoding.DecodeString(secret)
			signature := b64(mac(sha256.New, string(key), fmt.Sprintf("%s.%d.%s", id, at, body)))
			return []string{"Svix-Id: " + id, fmt.Sprint("Svix-Timestamp: ", at), "Svix-Signature: v1,AAAA v1," + signature}
		}},
		"github": {"", true, false, func(secret, id, body string, _ int64) []string {
			return []string{"X-GitHub-Delivery: " + id, fmt.Sprintf("X-Hub-Signature-256: sha256=%x", mac(sha256.New, secret, body))}
		}},
		"hmac": {", header: X-Sig, algorithm: sha512, encoding: base64, prefix: v1=", true, false, func(secret, id, body string, _ int64) []string {
			return []string{"Idempotency-Key: " + id, "X-Sig: v1=" + b64(mac(sha512.New, secret, body))}
		}},
		"bearer": {"", false, false, func(secret, id, _ string, _ int64) []string {
			return []string{"Idempotency-Key: " + id, "Authorization: bearer " + secret}
		}},
		"api-key": {"", false, false, func(secret, id, _ string, _ int64) []string {
			return []string{"Idempotency-Key: " + id, "X-API-Key: " + secret}
		}},
	}
	var config strings.Builder
	for name, s := range schemes {
		fmt.Fprintf(&config, "\n  %s: {queue: q, http: {verify: {scheme: %[1]s, secrets: [{env: NEW}, {env: OLD}]%s}}}", name, s.options)
	}
	in := startInbox(t, "sources:"+config.String())
	for name, s := range schemes {
		t.Run(name, func(t *testing.T) {
			const a, b = `{"id": "a"}`, `{"id": "b"}`
			now := time.Now().Unix()
			in.expect(t, 401, name, a)
			in.expect(t, 401, name, a, s.sign("b3RoZXIh", "a", a, now)...)
			in.expect(t, 401, name, a, s.sign("", "a", a, now)...)
			if s.signsBody {
				in.expect(t, 401, name, a+" ", s.sign(newSecret, "a", a, now)...)
			}
			if s.hasTimestamp {
				in.expect(t, 401, name, a, s.sign(newSecret, "a", a, now-301)...)
				in.expect(t, 401, name, a, s.sign(newSecret, "a", a, now+420)...)
			}
			in.expect(t, 202, name, a, s.sign(newSecret, "a", a, now-180)...)
			in.expect(t, 202, name, b, s.sign(oldSecret, "b", b, now+180)...)
			in.expect(t, 200, name, a, append(s.sign(oldSecret, "a", a, now), "Idempotency-Key: other")...)

			// An oversized event is told from a stranger's request.
			large := strings.Repeat("x", 50*maxPayload)
			forged := http.StatusUnauthorized
			if s.signsBody {
				forged = http.StatusRequestEntityTooLarge
			}
			for _, framing := range []string{"X-Other: 1", "Transfer-Encoding: chunked"} {
				in.expect(t, 413, name, large, append(s.sign(oldSecret, "c", large, now), framing)...)
				require.Contains(t, in.lastError(name), "refused an event with too_large")
				in.expect(t, forged, name, large, append(s.sign("b3RoZXIh", "c", large, now), framing)...)
				require.Contains(t, in.lastError(name), "cannot verify a request")
			}
		})
	}
}

// Rules: IN1
func TestReceiver_Statuses(t *testing.T) {
	in := startInbox(t, `
sources:
  s: {http: {verify: {scheme: none}}, filter: body.live}
  full: {http: {verify: {scheme: none}}, queue-settings: {max-messages: 1}}`)
	const key, live = "Idempotency-Key: 1", `{"live": true}`
	in.expect(t, 202, "s", `{"live": false}`, key)
	in.expect(t, 202, "s", live, key)
	in.expect(t, 200, "s", live, key)
	in.expect(t, 200, "s", live+" ", key)
	in.expect(t, 202, "s", live) // kept, although it has no key
	in.expect(t, 404, "other", live, key)
	in.expect(t, 202, "s", "not JSON", key) // kept, although the filter fails
	largest := live + strings.Repeat(" ", maxPayload-len(live))
	in.expect(t, 202, "s", largest, "Idempotency-Key: 2")
	in.expect(t, 413, "s", largest+" ", key)
	in.expect(t, 413, "s", largest+" ", key, "Transfer-Encoding: chunked")
	in.expect(t, 202, "full", live, key)
	in.expect(t, 429, "full", live, "Idempotency-Key: 2")
	require.NoError(t, in.store.Close())
	in.expect(t, 503, "s", live, "Idempotency-Key: 3")
	in.expect(t, 503, "s", "not JSON", key)
}

func TestReceiver_OnlyVerifiedRequestsAreKept(t *testing.T) {
	in := startInbox(t, "sources: {s: {http: {verify: {scheme: api-key, header: X-Pass, secrets: [{env: NEW}]}}, topic: body.type}}")
	in.expect(t, 401, "s", "forged", "X-Pass: wrong")
	in.expect(t, 202, "s", "verified", "X-Pass: "+newSecret, "X-Tenant: a")
	q, err := in.store.GetQueue(t.Context(), "s.rejected")
	require.NoError(t, err)
	page, err := in.store.ListMessages(t.Context(), storage.ListMessagesParams{QueueID: q.ID, Payload: true, Limit: 10})
	require.NoError(t, err)
	require.Len(t, page.Messages, 1)
	envelope, body, _ := strings.Cut(string(page.Messages[0].Payload), "\n")
	require.Equal(t, "verified", body)
	require.Contains(t, envelope, `"x-tenant":"a"`)
	require.NotContains(t, envelope, "x-pass")
}

func TestReceiver_ForgedRequestsDoNotUseTheRate(t *testing.T) {
	in := startInbox(t, "sources: {s: {http: {verify: {scheme: github, secrets: [{env: NEW}]}, rate: 0.001}}}")
	signature := fmt.Sprintf("X-Hub-Signature-256: sha256=%x", mac(sha256.New, newSecret, "body"))
	in.expect(t, 401, "s", "forged", signature, "X-GitHub-Delivery: 1")
	in.expect(t, 202, "s", "body", signature, "X-GitHub-Delivery: 1")
	in.expect(t, 429, "s", "body", signature, "X-GitHub-Delivery: 2")
	require.Contains(t, in.lastError("s"), "refused an event with rate_limited")
	in.expect(t, 401, "s", "stray")
	require.Contains(t, in.lastError("s"), relay.ErrAnonymous.Error())
	in.expect(t, 401, "s", "no secret", "X-GitHub-Delivery: 2")
	require.NotContains(t, in.lastError("s"), relay.ErrAnonymous.Error())
	in.expect(t, 401, "s", "forged", signature, "X-GitHub-Delivery: 2")
}

func TestReceiver_OneRefusalIsAProblemIfTheSenderNeverResends(t *testing.T) {
	in := startInbox(t, `sources:
  once: {http: {verify: {scheme: github, secrets: [{env: NEW}]}, rate: 0.001}}
  again: {http: {verify: {scheme: hmac, header: X-Hub-Signature-256, prefix: sha256=, secrets: [{env: NEW}]}, rate: 0.001}}`)
	signature := fmt.Sprintf("X-Hub-Signature-256: sha256=%x", mac(sha256.New, newSecret, "body"))
	for source, lost := range map[string]bool{"once": true, "again": false} {
		in.expect(t, 202, source, "body", signature, "Idempotency-Key: 1")
		in.expect(t, 429, source, "body", signature, "Idempotency-Key: 2")
		out, err := in.admin.ExplainQueue(t.Context(), &queueboxv1.ExplainQueueRequest{Queue: source})
		require.NoError(t, err)
		var problems []bool
		for _, f := range out.GetFindings() {
			if f.GetCause() == queueboxv1.QueueCause_QUEUE_CAUSE_SOURCE_REJECTING {
				problems = append(problems, f.GetProblem())
			}
		}
		require.Equal(t, []bool{lost}, problems, source)
	}
}

func TestReceiver_DefaultKeys(t *testing.T) {
	in := startInbox(t, "sources: {s: {http: {verify: {scheme: none}}}}")
	in.expect(t, 202, "s", "", "Idempotency-Key: a", "X-Message-Id: b")
	in.expect(t, 200, "s", "", "Idempotency-Key: a", "X-Message-Id: c")
	in.expect(t, 202, "s", "", "X-Message-Id: b")
	in.expect(t, 200, "s", "", "X-Message-Id: b")
	in.expect(t, 202, "s", "", "Ce-Source: /x", "Ce-Id: 1", "X-Message-Id: b")
	in.expect(t, 202, "s", "", "Ce-Source: /y", "Ce-Id: 1")
	in.expect(t, 200, "s", `{"source": "/x", "id": "1"}`, "Content-Type: application/cloudevents+json; charset=utf-8")
}

// The documentation recommends a key from the body, because GitHub does not sign its delivery id.
func TestReceiver_ReplayWithAnotherDeliveryID(t *testing.T) {
	in := startInbox(t, `
sources:
  by-header: {http: {verify: {scheme: github, secrets: [{env: NEW}]}}}
  by-body: {http: {verify: {scheme: github, secrets: [{env: NEW}]}}, idempotency-key: body.deployment.id}`)
	const body = `{"deployment": {"id": 7}}`
	signature := fmt.Sprintf("X-Hub-Signature-256: sha256=%x", mac(sha256.New, newSecret, body))
	for source, replayed := range map[string]int{"by-header": 202, "by-body": 200} {
		in.expect(t, 202, source, body, signature, "X-GitHub-Delivery: 1")
		in.expect(t, replayed, source, body, signature, "X-GitHub-Delivery: 2")
	}
}

func TestReceiver_OnlyKeptHeadersReachACloudEventsDestination(t *testing.T) {
	headers := make(chan http.Header, 1)
	url := serve(t, func(_ http.ResponseWriter, r *http.Request) { headers <- r.Header })
	in := startInbox(t, fmt.Sprintf(`
sources:
  s:
    queue: d
    http: {verify: {scheme: api-key, header: X-Token, secrets: [{env: NEW}]}}
    topic: '"order.paid"'
    keep-headers: [X-Tenant, X-Token, X-Hub-Signature, X-Source]
destinations:
  d: {format: cloudevents, send-attributes: [x-tenant, x-token, x-hub-signature, x-other], http: {url: %q%s}}`, url, loopback))
	in.expect(t, 202, "s", "{}", "Idempotency-Key: k", "Content-Type: application/json",
		"X-Token: "+newSecret, "X-Hub-Signature: sha1=00", "X-Tenant: a", "X-Other: b", "X-Source: forged")
	h := <-headers
	for name, want := range map[string]string{
		"X-Tenant": "a", "X-Token": "", "X-Hub-Signature": "", "X-Other": "", "X-Source": "s", "X-Idempotency-Key": "k", "Content-Type": "application/json",
		"Ce-Specversion": "1.0", "Ce-Id": h.Get("X-Message-Id"), "Ce-Source": "/queuebox/s", "Ce-Type": "order.paid",
	} {
		require.Equal(t, want, strings.Join(h.Values(name), ","), name)
	}
	require.NotEmpty(t, h.Get("Ce-Id"))
	_, err := time.Parse(time.RFC3339, h.Get("Ce-Time"))
	require.NoError(t, err)
}

// Linear and Paddle count any other status than 200 as a failed delivery.
//
// Rules: IN1
func TestReceiver_AlwaysOKReplacesOnlyStatus202(t *testing.T) {
	in := startInbox(t, "sources: {s: {http: {always-200: true, verify: {scheme: api-key, secrets: [{env: NEW}]}}, filter: body.live}}")
	const key = "Idempotency-Key: 1"
	secret := "X-API-Key: " + newSecret
	require.Contains(t, in.expect(t, 200, "s", `{"live": false}`, secret, key), "filtered")
	require.Contains(t, in.expect(t, 200, "s", `{"live": true}`, secret, key), "stored")
	require.Contains(t, in.expect(t, 200, "s", "not JSON", secret, key), "kept")
	in.expect(t, 401, "s", `{"live": true}`, key)
}
