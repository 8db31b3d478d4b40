package webhook

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net"
	"net/http"
	"net/http/httptrace"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"
	"time"

	standardwebhooks "github.com/standard-webhooks/standard-webhooks/libraries/go"
	"golang.org/x/oauth2"

	"github.com/queuebox/queuebox/server/internal/compression"
	"github.com/queuebox/queuebox/server/relay"
)

const (
	// maxResponseBytes limits the headers and, separately, the body of a response.
	maxResponseBytes = 64 << 10
	// maxExcerpt is the maximum number of characters that an error quotes from a response.
	maxExcerpt = 512
	// minURLSecret is the length from which a part of a URL is redacted. Shorter values, such as "1",
	// would match unrelated text.
	minURLSecret = 8
)

type senderSpec struct {
	// Required. `{{ }}` expressions may appear in the path and query. The URL must not contain a user
	// name or password. If the URL itself is a credential, as with Slack, write it as a secret; it then
	// cannot have expressions.
	URL relay.TextOrSecret `yaml:"url"`
	// `POST`, `PUT`, `PATCH` or `DELETE`.
	Method string `yaml:"method" default:"POST"`
	// A list of [secrets](relay.md#secrets) for [Standard Webhooks](https://www.standardwebhooks.com/)
	// signatures. Each secret is base64 text, with an optional `whsec_` prefix. A request has one
	// signature per secret, so list both the old and the new secret during a rotation.
	Sign []relay.Secret `yaml:"sign"`
	// Exactly one of the following ways to authenticate.
	Auth *authSpec `yaml:"auth"`
	// Status codes that dead-letter a message at once.
	DeadOn []int `yaml:"dead-on"`
	// [TLS settings](relay.md#tls), which also apply to the OAuth2 token endpoint and to an HTTPS
	// proxy.
	TLS *relay.TLS `yaml:"tls"`
	// Non-public networks that the destination may connect to, such as `[10.0.0.0/8]`.
	AllowNetworks []string `yaml:"allow-networks"`
	// An `http`, `https` or `socks5` URL. `HTTP_PROXY` and similar variables are ignored.
	Proxy string `yaml:"proxy"`
	// If `true`, errors quote the first 512 characters of the response body. Set it only if the
	// receiver never repeats the payload, because observers can read errors.
	QuoteResponse bool `yaml:"quote-response"`
}

// sender sends each message to a URL.
type sender struct {
	target target
	method string
	// transport is used without an http.Client, which would follow redirects and put the URL in errors.
	transport *http.Transport
	keys      []*standardwebhooks.Webhook
	deadOn    []int
	now       func() time.Time
	// quoteResponse lets errors quote the peer, whose response may repeat the payload (A12).
	quoteResponse bool

	// authHeader is the name of the authentication header, or "" if there is none. The header holds
	// an OAuth2 access token if tokens is set, and authValue otherwise.
	authHeader, authValue string
	tokens                *tokenSource
	// secrets lists the configured credentials, which redact removes from error messages.
	secrets []string
}

func newSender(section *relay.Section) (relay.Sender, error) {
	var spec senderSpec
	err := section.Decode(&spec)
	if err != nil {
		return nil, err
	}

	s := &sender{method: spec.Method, deadOn: spec.DeadOn, quoteResponse: spec.QuoteResponse, now: time.Now} //nolint:forbidigo // compared only with the peer's clock
	if s.target, err = parseTarget(section, spec.URL); err != nil {
		return nil, err
	}

	// net/http would resend a GET by itself.
	if !slices.Contains([]string{http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete}, s.method) {
		return nil, section.Errorf("method", "is %q; use POST, PUT, PATCH or DELETE", s.method)
	}
	for i, status := range spec.DeadOn {
		if status < 300 || status > 599 {
			return nil, section.Errorf(fmt.Sprintf("dead-on[%d]", i), "is %d; use a status code from 300 to 599", status)
		}
	}

	if s.keys, err = standardKeys(section, "sign", spec.Sign); err != nil {
		return nil, err
	}
	for _, secret := range spec.Sign {
		s.secrets = append(s.secrets, strings.TrimPrefix(secret.Value(), "whsec_"))
	}

	if err := s.configureTransport(section, &spec); err != nil {
		return nil, err
	}
	if spec.Auth != nil {
		err = s.configureAuth(section, spec.Auth)
	}
	return s, err
}

func (s *sender) configureTransport(section *relay.Section, spec *senderSpec) (err error) {
	allowed := make([]netip.Prefix, len(spec.AllowNetworks))
	for i, text := range spec.AllowNetworks {
		if allowed[i], err = netip.ParsePrefix(text); err != nil {
			return section.Errorf(fmt.Sprintf("allow-networks[%d]", i), "is %q; use a network such as 10.0.0.0/8 or 127.0.0.1/32", text)
		}
	}

	// Use only HTTP/1.1. Over HTTP/2, net/http resends a request after some stream resets, although
	// the peer may already be processing that request.
	var protocols http.Protocols
	protocols.SetHTTP1(true)
	s.transport = &http.Transport{
		DialContext: newGuard(allowed).dialer().DialContext, TLSHandshakeTimeout: connectTimeout,
		// The destination's concurrency setting already limits the number of connections, so keep
		// every idle connection for reuse.
		MaxIdleConnsPerHost: math.MaxInt, IdleConnTimeout: 30 * time.Second,
		Protocols: &protocols, DisableCompression: true, MaxResponseHeaderBytes: maxResponseBytes,
	}
	if s.transport.TLSClientConfig, err = section.TLS(spec.TLS); err != nil || spec.Proxy == "" {
		return err
	}

	proxy, err := url.Parse(spec.Proxy)
	switch {
	case err != nil || proxy.Hostname() == "" || !slices.Contains([]string{"http", "https", "socks5"}, proxy.Scheme):
		return section.Errorf("proxy", "want an http, https or socks5 URL such as http://proxy.internal:3128")
	case len(allowed) > 0:
		return section.Errorf("allow-networks", "has no effect with a proxy, which resolves the names; restrict the addresses in the proxy")
	}

	if password, ok := proxy.User.Password(); ok {
		s.secrets = append(s.secrets, password, basicCredential(proxy.User.Username(), password))
	}
	s.transport.Proxy = http.ProxyURL(proxy)
	s.transport.DialContext = (&net.Dialer{Timeout: connectTimeout}).DialContext
	return nil
}

// Address returns the URL without its query, which may hold a secret.
func (s *sender) Address(d *relay.Delivery) (string, error) {
	u, err := s.target.render(d.Input)
	if err != nil {
		return "", err
	}
	if s.target.secrets != nil {
		return "(secret)", nil
	}
	return u.Scheme + "://" + u.Host + u.EscapedPath(), nil
}

func (s *sender) AddressKey(d *relay.Delivery) string {
	if s.target.constant != nil {
		return ""
	}
	return s.target.template.Key(d.Input)
}

func (s *sender) Close() {
	s.transport.CloseIdleConnections()
	if s.tokens != nil {
		s.tokens.client.CloseIdleConnections()
	}
}

func (s *sender) Send(ctx context.Context, d *relay.Delivery) error {
	u, err := s.target.render(d.Input)
	if err != nil {
		return err
	}
	if s.tokens == nil {
		return s.post(ctx, d, u, s.authValue)
	}
	var token *oauth2.Token
	var used []string
	for range 2 { // after a 401, refresh the token and resend once
		if token, err = s.tokens.get(ctx, token); err != nil {
			// After a 401, the old token may still serve the other addresses.
			return &relay.SendError{Err: errors.New(s.redact(err.Error(), u, used)), Unreachable: len(used) == 0}
		}
		used = append(used, token.AccessToken)
		err = s.post(ctx, d, u, "Bearer "+token.AccessToken, used...)
		if d.StatusCode != http.StatusUnauthorized {
			break
		}
	}
	return err
}

// post sends one request and classifies the result. The tokens argument lists the OAuth2
// access tokens to redact from the error.
func (s *sender) post(ctx context.Context, d *relay.Delivery, u *url.URL, credential string, tokens ...string) error {
	var connecting, responded atomic.Bool
	ctx = httptrace.WithClientTrace(ctx, &httptrace.ClientTrace{
		GetConn:              func(string) { connecting.Store(true) },
		GotConn:              func(httptrace.GotConnInfo) { connecting.Store(false) },
		GotFirstResponseByte: func() { responded.Store(true) },
	})

	req, err := http.NewRequestWithContext(ctx, s.method, "", bytes.NewReader(d.Body))
	if err != nil {
		return err
	}
	req.URL = u
	req.Host = u.Host
	if req.Header, err = s.header(d, credential); err != nil {
		return err
	}

	resp, err := s.transport.RoundTrip(req)
	if err != nil {
		// The error can quote a malformed response from the peer.
		if responded.Load() && !s.quoteResponse {
			err = cmp.Or(ctx.Err(), errors.New("the response is incomplete or is not valid HTTP"))
		}
		err = fmt.Errorf("%s to %s: %.*s", s.method, s.redact(u.Host, u, nil), maxExcerpt, s.redact(err.Error(), u, tokens))
		if connecting.Load() { // all messages have the same host
			return &relay.SendError{Err: err, Unreachable: true}
		}
		return err
	}
	defer func() { _ = resp.Body.Close() }()

	// The status alone decides the result. Reading the body lets the transport reuse the connection.
	status := resp.StatusCode
	limited := io.LimitReader(resp.Body, maxResponseBytes)
	d.StatusCode = status
	if status/100 == 2 {
		_, _ = io.Copy(io.Discard, limited)
		return nil
	}

	body, _ := io.ReadAll(limited)
	text := strings.TrimSpace(fmt.Sprintf("HTTP %d %s", status, http.StatusText(status)))
	if status/100 == 3 {
		text += " (redirects are not followed; set url to the final address)"
	}
	// Redact before truncating. Otherwise, the excerpt could end with part of a secret.
	if excerpt := strings.TrimSpace(s.redact(string(body), u, tokens)); s.quoteResponse && excerpt != "" {
		text += fmt.Sprintf(": %.*s", maxExcerpt, excerpt)
	}

	failure := &relay.SendError{Err: errors.New(text)}
	switch {
	case slices.Contains(s.deadOn, status):
		failure.DeadCode = "http_" + strconv.Itoa(status)
	case status == http.StatusGone:
		failure.Unroutable = true
		failure.Gone = true
	case status == http.StatusTooManyRequests || status == http.StatusServiceUnavailable:
		failure.RetryAfter = retryAfter(resp.Header.Get("Retry-After"), s.now())
	}
	return failure
}

// header returns the headers of one attempt.
func (s *sender) header(d *relay.Delivery, credential string) (http.Header, error) {
	h := make(http.Header, len(d.Headers)+6)
	// Drop any message header that could be mistaken for the authentication header. Some web
	// frameworks treat "_" in a header name as "-", so the comparison does the same.
	authHeader := strings.ReplaceAll(s.authHeader, "_", "-")
	for name, value := range d.Headers {
		if len(name) != len(authHeader) || !strings.EqualFold(strings.ReplaceAll(name, "_", "-"), authHeader) { // only the credential may set authHeader
			h.Add(name, value)
		}
	}

	if d.ContentType != "" {
		h.Set("Content-Type", d.ContentType)
	}
	if coding := compression.Coding(d.ContentEncoding); coding != "" {
		h.Set("Content-Encoding", coding)
	}
	h.Set("User-Agent", cmp.Or(h.Get("User-Agent"), "QueueBox"))
	if s.authHeader != "" {
		h.Set(s.authHeader, credential)
	}

	// If a connection breaks, net/http automatically resends a POST that has one of the headers
	// below. The resent request could succeed while the peer is still handling the original, and the
	// next message with the same ordering key would then overlap with the original. To prevent
	// that, store these header names in lowercase, which hides them from net/http's check. net/http
	// then resends a request only if none of it was written.
	for _, name := range [...]string{"Idempotency-Key", "X-Idempotency-Key"} {
		if values, ok := h[name]; ok {
			delete(h, name)
			h[strings.ToLower(name)] = values
		}
	}

	if len(s.keys) == 0 {
		return h, nil
	}

	now := s.now()
	signatures := make([]string, len(s.keys))
	for i, key := range s.keys {
		var err error
		if signatures[i], err = key.Sign(d.ID, now, d.Body); err != nil {
			return nil, fmt.Errorf("sign the request: %w", err)
		}
	}

	h.Set("Webhook-Id", d.ID) // these three headers follow Standard Webhooks
	h.Set("Webhook-Timestamp", strconv.FormatInt(now.Unix(), 10))
	h.Set("Webhook-Signature", strings.Join(signatures, " "))
	return h, nil
}

// redact removes the credentials and the query of a request from text that the peer wrote.
func (s *sender) redact(text string, u *url.URL, tokens []string) string {
	secrets := slices.Concat(s.secrets, s.target.secrets, tokens)
	query := []string{u.RawQuery}
	for _, values := range u.Query() {
		query = append(query, values...)
	}
	secrets = append(secrets, slices.DeleteFunc(query, func(v string) bool { return len(v) < minURLSecret })...)
	// Replace longer secrets first, in case one contains another.
	slices.SortFunc(secrets, func(a, b string) int { return cmp.Compare(len(b), len(a)) })
	var pairs []string
	for _, secret := range secrets {
		if secret != "" {
			// Include the forms that the secret has in a URL and in the output of some JSON encoders.
			pairs = append(pairs, secret, "(secret)", url.QueryEscape(secret), "(secret)", strings.ReplaceAll(secret, "/", `\/`), "(secret)")
		}
	}
	return strings.NewReplacer(pairs...).Replace(text)
}

// retryAfter converts a Retry-After header to a delay of at least a second. It returns 0 if the
// header is absent or invalid.
func retryAfter(header string, now time.Time) time.Duration {
	// Treat a number that is too large as math.MaxUint32, which ParseUint returns with ErrRange.
	if seconds, err := strconv.ParseUint(header, 10, 32); err == nil || errors.Is(err, strconv.ErrRange) {
		return max(time.Duration(seconds)*time.Second, time.Second)
	}
	if at, err := http.ParseTime(header); err == nil {
		return max(at.Sub(now), time.Second)
	}
	return 0
}
