package webhook

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"net/http/httptest"
	"net/netip"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
	"golang.org/x/net/dns/dnsmessage"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/expr"
)

// Every test secret is valid base64, as Standard Webhooks requires.
const oldSecret, newSecret = "b2xkIHNlY3JldCA/Pz8/", "bmV3IHNlY3JldCA/Pz8/"

const loopback = ", allow-networks: [127.0.0.0/8]"

const quoted = ", quote-response: true"

func getenv(name string) string {
	return map[string]string{"OLD": oldSecret, "NEW": newSecret, "TEXT": "not base64!", "TOKEN": "Token " + newSecret}[name]
}

func parse(config string, p relay.Protocol) (*relay.Config, error) {
	return relay.Parse([]byte(config), relay.ParseOptions{Protocols: []relay.Protocol{p}, Getenv: getenv})
}

// senderFor returns the sender of a destination with the given URL and further options.
func senderFor(t *testing.T, url, options string) *sender {
	t.Helper()
	var s relay.Sender
	p := Protocol()
	p.NewSender = func(section *relay.Section) (_ relay.Sender, err error) {
		s, err = newSender(section)
		return s, err
	}
	_, err := parse(fmt.Sprintf("destinations: {d: {http: {url: %q%s}}}", url, options), p)
	require.NoError(t, err)
	t.Cleanup(s.Close)
	return s.(*sender)
}

func serve(t *testing.T, h http.HandlerFunc) string {
	t.Helper()
	s := httptest.NewServer(h)
	t.Cleanup(s.Close)
	return s.URL
}

func delivery() *relay.Delivery {
	return &relay.Delivery{ID: "id-1", Body: []byte(`{"n": 1}`), Headers: map[string]string{}, Input: &expr.Input{}}
}

func sendError(t *testing.T, err error) *relay.SendError {
	t.Helper()
	failure, ok := errors.AsType[*relay.SendError](err)
	require.True(t, ok, "%v", err)
	return failure
}

func oauth2Option(tokenURL string) string {
	return fmt.Sprintf(", auth: {oauth2: {token-url: %q, client-id: app, client-secret: {env: NEW}, scopes: [a, b], params: {audience: api}}}", tokenURL)
}

// serveTokens issues the tokens "access-1", "access-2" and so on.
func serveTokens(t *testing.T, issued *atomic.Int32) string {
	t.Helper()
	return serve(t, func(w http.ResponseWriter, r *http.Request) {
		assert.Equal(t, "client_credentials a b api", r.FormValue("grant_type")+" "+r.FormValue("scope")+" "+r.FormValue("audience"))
		w.Header().Set("Content-Type", "application/json")
		_, _ = fmt.Fprintf(w, `{"access_token": "access-%d", "expires_in": 3600}`, issued.Add(1))
	})
}

func TestSender_InvalidOptionsNameTheirPath(t *testing.T) {
	check := func(section, options, want string) {
		_, err := parse(section+": {x: {http: {"+options+"}}}", Protocol())
		require.ErrorContains(t, err, section+".x.http."+want, options)
		require.NotContains(t, err.Error(), "hunter2")
	}
	for _, url := range []string{
		"", "ftp://h/?hunter2", "https://u:hunter2@h/", "https://h/a/../b", "https://h/#f",
		"{{ key }}", "https://{{ key }}/", "https://h{{ key }}", "https://h:{{ key }}/", "https://h.{{ key }}/a",
	} {
		check("destinations", fmt.Sprintf("url: %q", url), "url:")
	}
	check("destinations", "url: {env: TEXT}", "url:")
	for options, want := range map[string]string{
		"method: GET":                                         "method:",
		"dead-on: [200]":                                      "dead-on[0]:",
		"sign: [{env: OLD}, {env: TEXT}]":                     "sign[1]:",
		"allow-networks: [intranet]":                          "allow-networks[0]:",
		"proxy: 'ftp://u:hunter2@p'":                          "proxy:",
		"proxy: 'http://p'" + loopback:                        "allow-networks:",
		"auth: {}":                                            "auth:",
		"auth: {basic: {username: u}}":                        "auth.basic:",
		"auth: {header: {value: {env: OLD}}}":                 "auth.header:",
		"auth: {oauth2: {token-url: 'https://u:hunter2@h/'}}": "auth.oauth2.token-url:",
	} {
		check("destinations", "url: 'https://h', "+options, want)
	}
	for options, want := range map[string]string{
		"":                                 "verify.scheme:",
		"verify: {scheme: github}":         "verify.secrets:",
		"verify: {scheme: none}, rate: -1": "rate:",
		"verify: {scheme: none, secrets: [{env: OLD}]}":                                         "verify.secrets:",
		"verify: {scheme: hmac, secrets: [{env: OLD}]}":                                         "verify.header:",
		"verify: {scheme: hmac, secrets: [{env: OLD}], header: S, algorithm: md5}":              "verify.algorithm:",
		"verify: {scheme: github, secrets: [{env: OLD}], prefix: x}":                            "verify:",
		"verify: {scheme: slack, secrets: [{env: OLD}], url: 'https://h'}":                      "verify.url:",
		"verify: {scheme: twilio, secrets: [{env: OLD}], url: h/sms}":                           "verify.url:",
		"verify: {scheme: twilio, secrets: [{env: OLD}], url: 'https://u:hunter2@h'}":           "verify.url:",
		"verify: {scheme: hmac, secrets: [{env: OLD}], header: S, timestamp-header: T}":         "verify.signed:",
		"verify: {scheme: hmac, secrets: [{env: OLD}], header: S, signed: '{timestamp}{body}'}": "verify.signed:",
		"verify: {scheme: hmac, secrets: [{env: OLD}], header: S, signed: '{id}{body}'}":        "verify.signed:",
		"verify: {scheme: hmac, secrets: [{env: OLD}], header: S, signed: text}":                "verify.signed:",
		"verify: {scheme: standard-webhooks, secrets: [{env: TEXT}]}":                           "verify.secrets[0]:",
	} {
		check("sources", options, want)
	}
}

func TestSender_Statuses(t *testing.T) {
	now := time.Date(2030, 1, 1, 0, 0, 0, 0, time.UTC)
	for _, c := range []struct {
		status     int
		retryAfter string
		want       relay.SendError
	}{
		{status: 200},
		{status: 299},
		{status: 302},
		{status: 307},
		{status: 400},
		{status: 401},
		{status: 500, retryAfter: "7"},
		{422, "", relay.SendError{DeadCode: "http_422"}},
		{410, "", relay.SendError{Unroutable: true, Gone: true}},
		{429, "7", relay.SendError{RetryAfter: 7 * time.Second}},
		{429, "0", relay.SendError{RetryAfter: time.Second}},
		{429, "99999999999999999999", relay.SendError{RetryAfter: (1<<32 - 1) * time.Second}},
		{429, "soon", relay.SendError{}},
		{503, now.Add(time.Minute).Format(http.TimeFormat), relay.SendError{RetryAfter: time.Minute}},
		{503, now.Add(-time.Minute).Format(http.TimeFormat), relay.SendError{RetryAfter: time.Second}},
		{502, "7", relay.SendError{}},
		{504, "", relay.SendError{}},
	} {
		t.Run(fmt.Sprint(c.status, " ", c.retryAfter), func(t *testing.T) {
			var requests atomic.Int32
			s := senderFor(t, serve(t, func(w http.ResponseWriter, _ *http.Request) {
				requests.Add(1)
				w.Header().Set("Retry-After", c.retryAfter)
				w.Header().Set("Location", "/elsewhere")
				http.Error(w, "details", c.status)
			}), loopback+", dead-on: [422]"+quoted)
			s.now = func() time.Time { return now }
			d := delivery()
			err := s.Send(t.Context(), d)
			require.Equal(t, c.status, d.StatusCode)
			require.EqualValues(t, 1, requests.Load())
			if c.status < 300 {
				require.NoError(t, err)
				return
			}
			require.Regexp(t, fmt.Sprintf("^HTTP %d .*: details$", c.status), err.Error())
			got := *sendError(t, err)
			got.Err = nil
			require.Equal(t, c.want, got)
		})
	}
}

func TestSender_OnlyAFailureToConnectIsUnreachable(t *testing.T) {
	unreachable := func(url string) bool {
		err := senderFor(t, url, loopback).Send(t.Context(), delivery())
		require.Error(t, err)
		failure, ok := errors.AsType[*relay.SendError](err)
		return ok && failure.Unreachable
	}
	untrusted := httptest.NewTLSServer(http.NotFoundHandler())
	require.True(t, unreachable(untrusted.URL), "failed handshake")
	untrusted.Close()
	require.True(t, unreachable(untrusted.URL), "refused connection")
	require.False(t, unreachable(serve(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) })))
}

// Rules: A12
func TestSender_ErrorsDoNotQuoteThePeer(t *testing.T) {
	for response, want := range map[string]string{
		"HTTP/1.1 422 canary\r\nContent-Length: 6\r\n\r\ncanary": "^HTTP 422 Unprocessable Entity$",
		"canary\r\n\r\n":                    "is not valid HTTP$",
		"HTTP/1.1 200 OK\r\ncanary\r\n\r\n": "is not valid HTTP$",
		"":                                  "EOF|closed|reset",
	} {
		url := serve(t, func(w http.ResponseWriter, r *http.Request) {
			_, _ = io.Copy(io.Discard, r.Body)
			if conn, _, err := http.NewResponseController(w).Hijack(); assert.NoError(t, err) {
				_, _ = io.WriteString(conn, response)
				_ = conn.Close()
			}
		})
		d := delivery()
		d.Input.Key = "canary"
		err := senderFor(t, url+"/{{ key }}?k={{ key }}", loopback).Send(t.Context(), d)
		require.Error(t, err)
		require.Regexp(t, want, err.Error())
		require.NotContains(t, err.Error(), "canary")
	}
}

func TestSender_ResponsesAreBounded(t *testing.T) {
	endless := senderFor(t, serve(t, func(w http.ResponseWriter, _ *http.Request) {
		w.WriteHeader(http.StatusInternalServerError)
		for err := error(nil); err == nil; {
			_, err = io.WriteString(w, strings.Repeat("x", 4096))
		}
	}), loopback+quoted)
	require.EqualError(t, endless.Send(t.Context(), delivery()), "HTTP 500 Internal Server Error: "+strings.Repeat("x", maxExcerpt))

	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	silent := senderFor(t, serve(t, func(http.ResponseWriter, *http.Request) {
		cancel()
		<-t.Context().Done()
	}), loopback)
	require.ErrorContains(t, silent.Send(ctx, delivery()), "context canceled")
}

func TestSender_OAuth2RefreshesOnce(t *testing.T) {
	var issued, requests atomic.Int32
	var accepted atomic.Value
	accepted.Store("Bearer access-2")
	s := senderFor(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
		if requests.Add(1); r.Header.Get("Authorization") != accepted.Load() {
			w.WriteHeader(http.StatusUnauthorized)
		}
	}), loopback+oauth2Option(serveTokens(t, &issued)))
	var wg sync.WaitGroup
	for range 8 {
		wg.Go(func() { assert.NoError(t, s.Send(t.Context(), delivery())) })
	}
	wg.Wait()
	require.EqualValues(t, 2, issued.Load(), "concurrent sends share a token and its refresh")

	accepted.Store("nothing")
	requests.Store(0)
	require.ErrorContains(t, s.Send(t.Context(), delivery()), "HTTP 401")
	require.EqualValues(t, 2, requests.Load())
}

func TestSender_BrokenConnectionDoesNotResend(t *testing.T) {
	for _, name := range []string{"X-Idempotency-Key", "idempotency-key"} {
		for _, body := range []string{"", "body"} {
			var requests atomic.Int32
			s := senderFor(t, serve(t, func(_ http.ResponseWriter, r *http.Request) {
				assert.Equal(t, "k", r.Header.Get(name))
				if requests.Add(1) == 2 { // net/http resends only on a reused connection
					panic(http.ErrAbortHandler)
				}
			}), loopback)
			d := delivery()
			d.Body, d.Headers[name] = []byte(body), "k"
			require.NoError(t, s.Send(t.Context(), d))
			require.Error(t, s.Send(t.Context(), d))
			require.EqualValues(t, 2, requests.Load())
		}
	}
}

func TestSender_ConnectionsAreReused(t *testing.T) {
	const concurrency = 32
	var arrived sync.WaitGroup
	var clients sync.Map
	var connections atomic.Int32
	s := senderFor(t, serve(t, func(w http.ResponseWriter, r *http.Request) {
		if _, seen := clients.LoadOrStore(r.RemoteAddr, true); !seen {
			connections.Add(1)
		}
		arrived.Done()
		arrived.Wait()
		_, _ = io.WriteString(w, "a body that the sender must read")
	}), loopback)
	// net/http discards a connection if its writing goroutine is delayed by 50 ms, so a round may
	// dial on a busy machine. Without reuse, every round dials.
	for round, before := 0, int32(-1); connections.Load() != before; round++ {
		require.Less(t, round, 10, "every round opened a connection")
		before = connections.Load()
		arrived.Add(concurrency)
		var wg sync.WaitGroup
		for range concurrency {
			wg.Go(func() { assert.NoError(t, s.Send(t.Context(), delivery())) })
		}
		wg.Wait()
	}
}

func TestSender_SignaturesDuringRotation(t *testing.T) {
	headers := make(chan http.Header, 1)
	s := senderFor(t, serve(t, func(_ http.ResponseWriter, r *http.Request) { headers <- r.Header }), loopback+", sign: [{env: NEW}, {env: OLD}]")
	d := delivery()
	require.NoError(t, s.Send(t.Context(), d))
	h := <-headers
	require.Equal(t, d.ID, h.Get("Webhook-Id"))
	for secret, valid := range map[string]bool{oldSecret: true, "whsec_" + newSecret: true, "b3RoZXIh": false} {
		key, err := standardwebhooks.NewWebhook(secret)
		require.NoError(t, err)
		require.Equal(t, valid, key.Verify(d.Body, h) == nil, secret)
	}
	s.now = func() time.Time { return time.Unix(2e9, 0) }
	require.NoError(t, s.Send(t.Context(), d))
	require.Equal(t, "2000000000", (<-headers).Get("Webhook-Timestamp"), "each attempt has its own timestamp")
}

func TestSender_AttributesDoNotOverrideCredentials(t *testing.T) {
	headers := make(chan http.Header, 1)
	url := serve(t, func(_ http.ResponseWriter, r *http.Request) { headers <- r.Header })
	d := delivery()
	d.Headers = map[string]string{"x-api-key": "forged", "X_API_KEY": "forged", "tenant": "a"}
	require.NoError(t, senderFor(t, url, loopback+", auth: {header: {name: X-API-Key, value: {env: NEW}}}").Send(t.Context(), d))
	require.Equal(t, http.Header{
		"X-Api-Key": {newSecret}, "Tenant": {"a"}, "Content-Length": {"8"}, "User-Agent": {"QueueBox"},
	}, <-headers)
}

func TestSender_ErrorsHaveNoSecrets(t *testing.T) {
	const query = "/?code=query%2Fsecret"
	echo := serve(t, func(w http.ResponseWriter, r *http.Request) {
		scheme, credential, _ := strings.Cut(r.Header.Get("Authorization"), " ")
		_, password, _ := r.BasicAuth()
		http.Error(w, strings.TrimSpace(fmt.Sprintln(r.URL, r.FormValue("code"), scheme+":", credential, password)), http.StatusUnauthorized)
	})
	var issued atomic.Int32
	for options, want := range map[string]string{
		", auth: {basic: {username: u, password: {env: NEW}}}":         "Basic: (secret) (secret)",
		", auth: {bearer: {env: NEW}}":                                 "Bearer: (secret)",
		", auth: {header: {name: Authorization, value: {env: TOKEN}}}": "Token: (secret)",
		oauth2Option(serveTokens(t, &issued)):                          "Bearer: (secret)",
	} {
		require.EqualError(t, senderFor(t, echo+query, loopback+quoted+options).Send(t.Context(), delivery()), "HTTP 401 Unauthorized: /?(secret) (secret) "+want)
	}
	require.EqualError(t, senderFor(t, echo, loopback+oauth2Option(echo+query)).Send(t.Context(), delivery()),
		"get an OAuth2 token: the token endpoint responded with HTTP 401; check http.auth.oauth2")

	broken := serve(t, func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }) + query
	for _, s := range []*sender{senderFor(t, broken, loopback), senderFor(t, broken, loopback+oauth2Option(broken))} {
		err := s.Send(t.Context(), delivery())
		require.Error(t, err)
		address, _ := s.Address(delivery())
		require.NotContains(t, err.Error()+address, "query")
	}

	padding := strings.Repeat("x", maxExcerpt-4)
	cut := serve(t, func(w http.ResponseWriter, _ *http.Request) { http.Error(w, padding+newSecret, http.StatusBadRequest) })
	require.ErrorContains(t, senderFor(t, cut, loopback+quoted+", auth: {bearer: {env: NEW}}").Send(t.Context(), delivery()), padding+"(sec")
}

func TestSender_URLFromASecretIsUsedButNeverShown(t *testing.T) {
	var s relay.Sender
	p := Protocol()
	p.NewSender = func(section *relay.Section) (_ relay.Sender, err error) {
		s, err = newSender(section)
		return s, err
	}
	peer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, r.URL.Path, http.StatusNotFound)
	}))
	defer peer.Close()
	_, err := relay.Parse([]byte("destinations: {d: {http: {url: {env: URL}"+loopback+quoted+"}}}"), relay.ParseOptions{
		Protocols: []relay.Protocol{p}, Getenv: func(string) string { return peer.URL + "/hooks/T0123456789" },
	})
	require.NoError(t, err)
	defer s.Close()
	require.EqualError(t, s.Send(t.Context(), delivery()), "HTTP 404 Not Found: /hooks/(secret)")
	address, err := s.Address(delivery())
	require.NoError(t, err)
	require.Equal(t, "(secret)", address)
	peer.Close()
	require.NotContains(t, s.Send(t.Context(), delivery()).Error(), "127.0.0.1")
}

func TestSender_MethodIsConfigurable(t *testing.T) {
	requests := make(chan string, 1)
	url := serve(t, func(_ http.ResponseWriter, r *http.Request) {
		body, _ := io.ReadAll(r.Body)
		requests <- r.Method + " " + string(body)
	})
	for option, want := range map[string]string{"": "POST", ", method: PUT": "PUT", ", method: PATCH": "PATCH", ", method: DELETE": "DELETE"} {
		require.NoError(t, senderFor(t, url, loopback+option).Send(t.Context(), delivery()))
		require.Equal(t, want+` {"n": 1}`, <-requests)
	}
}

func TestSender_Templates(t *testing.T) {
	uris := make(chan string, 1)
	url := serve(t, func(_ http.ResponseWriter, r *http.Request) { uris <- r.RequestURI })
	s := senderFor(t, url+"/a/{{ key }}/b?t={{ attributes.t }}", loopback)
	send := func(key string, attributes map[string]string) error {
		d := delivery()
		d.Input = &expr.Input{Key: key, Attributes: attributes}
		return s.Send(t.Context(), d)
	}
	require.NoError(t, send("x/y?z#@ %", map[string]string{"t": "1&u=2+"}))
	require.Equal(t, "/a/x%2Fy%3Fz%23%40%20%25/b?t=1%26u%3D2%2B", <-uris)
	tenant := func(s *sender, name string) string {
		return s.AddressKey(&relay.Delivery{Input: &expr.Input{Key: "k", Attributes: map[string]string{"t": name}}})
	}
	require.NotEqual(t, tenant(s, "a"), tenant(s, "b"), "the query is part of the address")
	require.Empty(t, tenant(senderFor(t, url, loopback), "a"))
	require.NoError(t, send("v1..2", map[string]string{"t": ""}))
	require.Equal(t, "/a/v1..2/b?t=", <-uris)
	for _, key := range []string{"", ".", "..", "../admin", `..\admin`} {
		require.Equal(t, relay.CodeInvalidAddress, sendError(t, send(key, map[string]string{"t": "1"})).DeadCode, key)
	}
	require.Equal(t, relay.CodeExpressionFailed, sendError(t, send("k", nil)).DeadCode)
}

func TestSender_AddressCheck(t *testing.T) {
	g := newGuard([]netip.Prefix{netip.MustParsePrefix("10.1.0.0/16"), netip.MustParsePrefix("fd00:1::/32")})
	check := func(ip string) error { return g.control("tcp", net.JoinHostPort(ip, "8443"), nil) }
	for ip := range strings.FieldsSeq("8.8.8.8 2606:4700::1 ::ffff:8.8.8.8 64:ff9b::8.8.8.8 10.1.2.3 ::ffff:10.1.2.3 fd00:1::5") {
		require.NoError(t, check(ip), ip)
	}
	for ip := range strings.FieldsSeq(`127.0.0.1 0.0.0.0 10.2.0.1 169.254.169.254 100.64.0.1 224.0.0.1 :: ::1 fe80::1%eth0 fd00:ec2::254
		::ffff:127.0.0.1 ::ffff:169.254.169.254 64:ff9b::169.254.169.254 64:ff9b:1::a00:1 2002:7f00:1:: 2002:7f00:1::%eth0 ::127.0.0.1`) {
		require.ErrorContains(t, check(ip), "allow-networks", ip)
	}
}

// resolverFor returns a resolver that maps every name to the IPv4 address in ip.
func resolverFor(t *testing.T, ip *atomic.Value) *net.Resolver {
	t.Helper()
	dns, err := net.ListenPacket("udp", "127.0.0.1:0")
	require.NoError(t, err)
	t.Cleanup(func() { _ = dns.Close() })
	go func() {
		for buf := make([]byte, 1500); ; {
			var m dnsmessage.Message
			n, client, err := dns.ReadFrom(buf)
			if err != nil || m.Unpack(buf[:n]) != nil {
				return
			}
			m.Response, m.RecursionAvailable = true, true
			if q := m.Questions[0]; q.Type == dnsmessage.TypeA {
				m.Answers = []dnsmessage.Resource{{Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class}, Body: &dnsmessage.AResource{A: ip.Load().([4]byte)}}}
			}
			response, _ := m.Pack()
			_, _ = dns.WriteTo(response, client)
		}
	}()
	return &net.Resolver{PreferGo: true, Dial: func(context.Context, string, string) (net.Conn, error) {
		return net.Dial("udp", dns.LocalAddr().String())
	}}
}

func TestSender_DNSRebinding(t *testing.T) {
	address := strings.Replace(serve(t, nil), "http://127.0.0.1", "hooks.example.", 1)
	var ip atomic.Value
	dialer := newGuard([]netip.Prefix{netip.MustParsePrefix("127.0.0.1/32")}).dialer()
	dialer.Resolver = resolverFor(t, &ip)
	ip.Store([4]byte{127, 0, 0, 1})
	c, err := dialer.DialContext(t.Context(), "tcp", address)
	require.NoError(t, err)
	require.NoError(t, c.Close())
	ip.Store([4]byte{169, 254, 169, 254})
	_, err = dialer.DialContext(t.Context(), "tcp", address)
	require.ErrorContains(t, err, "169.254.169.254 is not a public address")
}

func TestSender_EveryDialIsChecked(t *testing.T) {
	url := serve(t, func(http.ResponseWriter, *http.Request) { t.Error("a request reached a private address") })
	const want = "add 127.0.0.1/32 to the destination's http.allow-networks"
	s := senderFor(t, url, "")
	require.ErrorContains(t, s.Send(t.Context(), delivery()), want)
	require.Nil(t, s.transport.Proxy, "proxy variables are ignored")
	require.ErrorContains(t, senderFor(t, "https://hooks.example", oauth2Option(url)).Send(t.Context(), delivery()), want)

	redirect := serve(t, http.RedirectHandler(url, http.StatusTemporaryRedirect).ServeHTTP)
	require.ErrorContains(t, senderFor(t, url, loopback+oauth2Option(redirect)).Send(t.Context(), delivery()), "HTTP 307")
}

func TestSender_ProxyTakesOverTheCheck(t *testing.T) {
	proxy := serve(t, func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, r.RequestURI+" "+r.Header.Get("Proxy-Authorization"), http.StatusForbidden)
	})
	s := senderFor(t, "http://10.0.0.1/hooks", quoted+fmt.Sprintf(", proxy: %q", strings.Replace(proxy, "//", "//u:hunter2@", 1)))
	require.EqualError(t, s.Send(t.Context(), delivery()), "HTTP 403 Forbidden: http://10.0.0.1/hooks Basic (secret)")
}

func TestMutualTLS(t *testing.T) {
	peer := httptest.NewUnstartedServer(http.HandlerFunc(func(http.ResponseWriter, *http.Request) {}))
	peer.TLS = &tls.Config{ClientAuth: tls.RequireAnyClientCert}
	peer.StartTLS()
	defer peer.Close()
	// One file serves as the CA, the client's certificate and its key.
	key, err := x509.MarshalPKCS8PrivateKey(peer.TLS.Certificates[0].PrivateKey)
	require.NoError(t, err)
	file := filepath.Join(t.TempDir(), "all.pem")
	require.NoError(t, os.WriteFile(file, append(
		pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: peer.Certificate().Raw}),
		pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: key})...), 0o600))
	send := func(options string) error {
		return senderFor(t, peer.URL, loopback+options).Send(t.Context(), delivery())
	}
	require.ErrorContains(t, send(""), "failed to verify certificate")
	require.Error(t, send(fmt.Sprintf(", tls: {ca: %q}", file)))
	require.NoError(t, send(fmt.Sprintf(", tls: {ca: %q, cert: %[1]q, key: %[1]q}", file)))
}

func TestSender_ReferenceExampleIsValid(t *testing.T) {
	page, err := os.ReadFile("../../../docs/reference/relay-http.md")
	require.NoError(t, err)
	_, example, _ := strings.Cut(string(page), "```yaml\n")
	example, _, _ = strings.Cut(example, "```")
	c, err := relay.Parse([]byte(example), relay.ParseOptions{Protocols: []relay.Protocol{Protocol()}, Getenv: func(string) string { return newSecret }})
	require.NoError(t, err)
	require.True(t, c.HasWebhooks())
}
