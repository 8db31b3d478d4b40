package webhook

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/sha1"
	"crypto/sha256"
	"encoding/base64"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/http/httptest"
	"net/url"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/relay"
)

// receiverFor returns the receiver of a source with the secrets NEW and OLD. options starts with the
// name of the scheme.
func receiverFor(t *testing.T, options string) *receiver {
	t.Helper()
	var r relay.Receiver
	p := Protocol()
	p.NewReceiver = func(section *relay.Section) (_ relay.Receiver, err error) {
		r, err = newReceiver(section)
		return r, err
	}
	_, err := parse("sources: {s: {http: {verify: {secrets: [{env: NEW}, {env: OLD}], scheme: "+options+"}}}}", p)
	require.NoError(t, err)
	return r.(*receiver)
}

// requestTo returns a request with headers of the form "Name: value".
func requestTo(url, body string, headers ...string) *http.Request {
	req := httptest.NewRequest(http.MethodPost, url, strings.NewReader(body))
	for _, header := range headers {
		name, value, _ := strings.Cut(header, ": ")
		req.Header.Add(name, value)
	}
	return req
}

func signSlack(secret, body string, at int64) []string {
	return []string{
		fmt.Sprint("X-Slack-Request-Timestamp: ", at),
		fmt.Sprintf("X-Slack-Signature: v0=%x", mac(sha256.New, secret, fmt.Sprintf("v0:%d:%s", at, body))),
	}
}

func signTwilio(secret, text string) string {
	return "X-Twilio-Signature: " + base64.StdEncoding.EncodeToString(mac(sha1.New, secret, text))
}

func TestPresets_SupplyTheIDAndTopic(t *testing.T) {
	const token = "I-Twilio-Idempotency-Token: t"
	for _, c := range []struct {
		scheme, body string
		headers      []string
		id, topic    string
	}{
		{"github", `{}`, []string{"X-GitHub-Delivery: d", "X-GitHub-Event: ping"}, "d", "ping"},
		{"stripe", `{"id": "evt_1", "type": "invoice.paid", "data": {"object": {"id": "in_1"}}}`, nil, "evt_1", "invoice.paid"},
		{"svix", `{"type": "user.created"}`, []string{"Svix-Id: signed", "Svix-Id: added", "Webhook-Id: added"}, "signed", "user.created"},
		{"svix", `{"event_type": "ping"}`, []string{"Webhook-Id: m"}, "m", "ping"},
		{"standard-webhooks", `text`, []string{"Webhook-Id: m"}, "m", ""},
		{"slack", `{"type": "event_callback", "event_id": "Ev1", "event": {"type": "app_mention"}}`, nil, "Ev1", "app_mention"},
		{"slack", `command=%2Fdeploy&trigger_id=1.2`, nil, "1.2", "/deploy"},
		{"slack", `payload={"type":"block_actions","trigger_id":"1.3"}`, nil, "1.3", "block_actions"},
		{"twilio", `SmsStatus=received&MessageSid=SM1`, []string{token}, "t", "message.received"},
		{"twilio", `MessageStatus=read&EventType=READ`, []string{token}, "t", "message.read"},
		{"twilio", `CallStatus=ringing`, []string{token}, "t", "call.ringing"},
		{"twilio", `CallStatus=completed&RecordingStatus=absent`, []string{token}, "t", "recording.absent"},
		{"twilio", `EventType=onMessageAdded`, []string{token}, "t", "onMessageAdded"},
		{"twilio", `[{"id": "EZ1", "type": "com.twilio.a"}]`, []string{token}, "EZ1", "com.twilio.a"},
		{"twilio", `[{"id": "EZ1", "type": "com.twilio.a"}, {"id": "EZ2"}]`, []string{token}, "t", ""},
	} {
		e := receiverFor(t, c.scheme).event(requestTo("/inbox/s", c.body, c.headers...), []byte(c.body))
		require.Equal(t, []string{c.id, c.topic}, []string{e.DeliveryID, e.Topic}, c.body)
	}
}

func TestPresets_RequestsWithoutAnIDAreIdentifiedByTheirSignedContent(t *testing.T) {
	id := func(scheme, query, body string, headers ...string) string {
		return receiverFor(t, scheme).event(requestTo("/inbox/s"+query, body, headers...), []byte(body)).DeliveryID
	}
	const sent, closed = "MessageSid=SM1&MessageStatus=sent", `payload={"type":"view_closed"}`
	require.Equal(t, id("twilio", "", sent), id("twilio", "", sent, "User-Agent: TwilioProxy/1.1"))
	require.NotEqual(t, id("twilio", "", sent), id("twilio", "", "MessageSid=SM1&MessageStatus=delivered"))
	require.NotEqual(t, id("twilio", "", sent), id("twilio", "?step=2", sent))
	require.Equal(t, id("slack", "", closed, signSlack(newSecret, closed, 1)...), id("slack", "?a", closed, signSlack(oldSecret, closed, 1)...))
	require.NotEqual(t, id("slack", "", closed, signSlack(newSecret, closed, 1)...), id("slack", "", closed, signSlack(newSecret, closed, 2)...))
}

func TestPresets_TraceUsesThePreset(t *testing.T) {
	config, err := parse("sources: {s: {http: {verify: {scheme: slack, secrets: [{env: NEW}]}}}}", Protocol())
	require.NoError(t, err)
	trace, err := config.TraceEvent("s", &relay.Event{Body: []byte("command=/deploy&trigger_id=7")})
	require.NoError(t, err)
	require.Regexp(t, `(?s)key "s:7".*topic: /deploy`, strings.Join(trace.Lines, "\n"))
}

func TestPresets_SlackHandshakes(t *testing.T) {
	in, now := startInbox(t, "sources: {s: {http: {verify: {scheme: slack, secrets: [{env: NEW}, {env: OLD}]}}, queue-settings: {max-messages: 1}}}"), time.Now().Unix()
	const challenge = `{"type": "url_verification", "challenge": "abc"}`
	require.NotContains(t, in.expect(t, 401, "s", challenge, signSlack("wrong", challenge, now)...), "abc")
	in.expect(t, 401, "s", challenge, signSlack(newSecret, challenge, now-301)...)
	require.JSONEq(t, `{"challenge": "abc"}`, in.expect(t, 200, "s", challenge, signSlack(oldSecret, challenge, now)...))
	require.Empty(t, in.expect(t, 200, "s", "ssl_check=1&token=x&command=/forged"))

	// The queue has room for one message. It takes this event, and therefore took no handshake.
	const event, command = `{"event_id": "1", "event": {"text": "&ssl_check=1&"}}`, "command=/deploy&trigger_id=2"
	require.Empty(t, in.expect(t, 200, "s", event, signSlack(newSecret, event, now)...))
	in.expect(t, 429, "s", command, signSlack(newSecret, command, now)...)
}

func TestPresets_TwilioGetsEmptyTwiML(t *testing.T) {
	in := startInbox(t, "sources: {s: {http: {verify: {scheme: twilio, secrets: [{env: NEW}]}}}}")
	for range 2 {
		require.Regexp(t, `^<\?xml.*\?><Response/>$`, in.expect(t, 200, "s", "A=1", signTwilio(newSecret, in.url+"sA1")))
	}
}

func TestPresets_TwilioSignsThePublicURL(t *testing.T) {
	const json, public = `{"a": 1}`, ", url: 'https://public.example/sms?ignored=1#rc=2'"
	hashed := fmt.Sprintf("/inbox/s?bodySHA256=%x", sha256.Sum256([]byte(json)))
	for _, c := range []struct {
		name, options, url, forwarded, body, signed string
		refused                                     bool
	}{
		{name: "plain HTTP", url: "http://h:8080/inbox/s", signed: "http://h:8080/inbox/s"},
		{name: "proxy ends TLS", signed: "https://h/inbox/s"},
		{name: "port is dropped", url: "http://h:8443/inbox/s", signed: "https://h/inbox/s"},
		{name: "default port is signed", signed: "https://h:443/inbox/s"},
		{name: "IPv6", url: "http://[::1]:8443/inbox/s", signed: "https://[::1]/inbox/s"},
		{name: "proxy changes the host", forwarded: "public.example, inner", signed: "https://public.example/inbox/s"},
		{name: "raw query", url: "http://h/inbox/s?z=a%20b+c&a='", signed: "https://h/inbox/s?z=a%20b+c&a='"},
		{name: "fields", body: "b=2&a=%2B1+x;y&B=&b=1&b=2", signed: "https://h/inbox/sBa+1 x;yb1b2"},
		{name: "hashed body", url: "http://h" + hashed, body: json, signed: "https://h" + hashed},
		{name: "configured URL", options: public, url: "http://h/inbox/s?a=1", signed: "https://public.example/sms?a=1"},

		{name: "other host", signed: "https://other/inbox/s", refused: true},
		{name: "other source", signed: "https://h/inbox/other", refused: true},
		{name: "path in the host", forwarded: "h/staging", signed: "https://h/staging/inbox/s", refused: true},
		{name: "host other than the configured one", options: public, signed: "https://h/inbox/s", refused: true},
		{name: "added query", url: "http://h/inbox/s?a=1", signed: "https://h/inbox/s", refused: true},
		{name: "added value", body: "a=1&a=2", signed: "https://h/inbox/sa1", refused: true},
		{name: "added invalid field", body: "a=1&b=%zz", signed: "https://h/inbox/sa1", refused: true},
		{name: "added JSON", body: json, signed: "https://h/inbox/s", refused: true},
		{name: "changed hashed body", url: "http://h" + hashed, body: json + " ", signed: "https://h" + hashed, refused: true},
	} {
		r := receiverFor(t, "twilio"+c.options)
		for secret, known := range map[string]bool{newSecret: true, oldSecret: true, "wrong": false} {
			req := requestTo(cmp.Or(c.url, "http://h/inbox/s"), c.body, signTwilio(secret, c.signed), "X-Forwarded-Host: "+c.forwarded)
			err := r.scheme.verify(req, []byte(c.body))
			require.Equal(t, known && !c.refused, err == nil, "%s: %v", c.name, err)
		}
	}
}

// These are the settings in docs/reference/relay-http.md.
func TestPresets_GenericOptionsFitOtherSenders(t *testing.T) {
	const body = `{"a": 1}`
	sum := func(text string) []byte { return mac(sha256.New, newSecret, text) }
	now := time.Now().Unix()
	for options, headers := range map[string][]string{
		"hmac, header: X-Shopify-Hmac-Sha256, encoding: base64":         {"X-Shopify-Hmac-Sha256: " + base64.StdEncoding.EncodeToString(sum(body))},
		"hmac, header: Linear-Signature":                                {fmt.Sprintf("Linear-Signature: %x", sum(body))},
		"hmac, header: X-PagerDuty-Signature, prefix: v1=":              {fmt.Sprintf("X-PagerDuty-Signature: v1=00,v1=%x", sum(body))},
		"hmac, header: X-Hub-Signature, prefix: sha1=, algorithm: sha1": {fmt.Sprintf("X-Hub-Signature: sha1=%x", mac(sha1.New, newSecret, body))},
		"hmac, header: S, prefix: 'v1,'":                                {fmt.Sprintf("S: v1,%x", sum(body))},
		"hmac, header: Paddle-Signature, prefix: h1=, timestamp-prefix: ts=, signed: '{timestamp}:{body}'": {
			fmt.Sprintf("Paddle-Signature: ts=%d;h1=%x", now, sum(fmt.Sprintf("%d:%s", now, body))),
		},
	} {
		verify := receiverFor(t, options).scheme.verify
		require.NoError(t, verify(requestTo("/", body, headers...), []byte(body)), options)
		require.ErrorIs(t, verify(requestTo("/", body, headers...), []byte(body+" ")), errMismatch, options)
	}
}

func TestPresets_FailedVerificationSaysWhy(t *testing.T) {
	now := time.Now().Unix()
	for _, c := range []struct {
		scheme  string
		headers []string
		want    string
	}{
		{"github", nil, "X-Hub-Signature-256 header is missing"},
		{"svix", []string{"Svix-Signature: v1,AAAA"}, "no svix-id or webhook-id header"},
		{"slack", signSlack(newSecret, "", now)[1:], "X-Slack-Request-Timestamp header is missing"},
		{"slack", signSlack("wrong", "", now-3600), "matches no secret"},
		{"slack", signSlack(newSecret, "", now-3600), "timestamp is 1h0m"},
		{"twilio", []string{signTwilio(newSecret, "https://other/")}, "verify.url"},
		{"bearer", []string{"Authorization: Bearer wrong"}, "matches no secret"},
	} {
		require.ErrorContains(t, receiverFor(t, c.scheme).scheme.verify(requestTo("/", "", c.headers...), nil), c.want)
	}
}

func TestPresets_FailedVerificationsAreLoggedAtALimitedRate(t *testing.T) {
	var log bytes.Buffer
	t.Run("server", func(t *testing.T) { // stops the server before the log is read
		in := startInbox(t, "sources: {s: {http: {verify: {scheme: api-key, secrets: [{env: NEW}]}}}}", func(c *server.Config) {
			c.Logger = slog.New(slog.NewTextHandler(&log, nil))
		})
		for range 3 {
			require.NotContains(t, in.expect(t, 401, "s", "canary", "X-API-Key: canary"), "verify.secrets")
		}
	})
	require.Equal(t, 1, strings.Count(log.String(), "matches no secret"), log.String())
	require.NotContains(t, log.String(), "canary")
	require.NotContains(t, log.String(), newSecret)
}

// Rules: IN1
func TestPresets_RefusedRequestsAreLoggedAtALimitedRate(t *testing.T) {
	var log bytes.Buffer
	t.Run("server", func(t *testing.T) { // stops the server before the log is read
		in := startInbox(t, `sources: {s: {http: {verify: {scheme: none}, rate: 0.001}}}`, func(c *server.Config) {
			c.Logger = slog.New(slog.NewTextHandler(&log, nil))
		})
		in.expect(t, 202, "s", "", "Idempotency-Key: 1")
		for range 2 {
			in.expect(t, 413, "s", strings.Repeat("x", maxPayload+1))
			in.expect(t, 429, "s", "")
		}
	})
	require.Equal(t, 1, strings.Count(log.String(), "the body is larger than 1024 bytes"), log.String())
	require.Equal(t, 1, strings.Count(log.String(), "rate limit is exceeded"), log.String())
}

func TestPresets_OversizedTwilioEventIsVerified(t *testing.T) {
	in := startInbox(t, "sources: {s: {http: {verify: {scheme: twilio, secrets: [{env: NEW}]}}}}")
	value := strings.Repeat("x", 50*maxPayload)
	for _, framing := range []string{"X-Other: 1", "Transfer-Encoding: chunked"} {
		in.expect(t, 413, "s", "A="+value, signTwilio(newSecret, in.url+"sA"+value), framing)
		require.Contains(t, in.lastError("s"), "refused an event with too_large")
		in.expect(t, 413, "s", "A="+value, signTwilio("wrong", in.url+"sA"+value), framing)
		require.Contains(t, in.lastError("s"), "cannot verify a request")
	}
}

func TestPresets_OversizedEventsAreVerifiedBeyondTheBufferLimit(t *testing.T) {
	in := startInbox(t, "sources: {s: {http: {verify: {scheme: github, secrets: [{env: NEW}]}}}}")
	address, err := url.Parse(in.url)
	require.NoError(t, err)
	body := strings.Repeat("x", maxStreamedBytes)
	request := fmt.Sprintf("POST /inbox/s HTTP/1.1\r\nHost: %s\r\nContent-Length: %d\r\nX-Hub-Signature-256: sha256=%x\r\n\r\n%s",
		address.Host, len(body), mac(sha256.New, newSecret, body), body[1:])
	conns := make([]net.Conn, 4) // together, they send twice the default limit
	for i := range conns {
		conns[i], err = net.Dial("tcp", address.Host)
		require.NoError(t, err)
		t.Cleanup(func() { _ = conns[i].Close() })
		_, err = io.WriteString(conns[i], request)
		require.NoError(t, err)
	}
	for _, conn := range conns {
		_, err = io.WriteString(conn, body[:1])
		require.NoError(t, err)
		status, err := bufio.NewReader(conn).ReadString('\n')
		require.NoError(t, err)
		require.Contains(t, status, "413")
		require.Contains(t, in.lastError("s"), "refused an event with too_large")
	}
}
