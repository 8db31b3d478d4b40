package authn_test

import (
	"context"
	"crypto/x509"
	"fmt"
	"log/slog"
	"net"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

const principals = `principals:
  mailer:
    grants: ['producer:mail', 'worker:mail']
    limits: {streams: 70}
    certificates: ['spiffe://example.com/mailer', Mailer.example.com]
  ops:
    grants: ['admin:*']
`

// files is a configuration with TLS, mutual TLS and the principals above.
type files struct {
	authn.Config
	t        *testing.T
	ca, cert *testcert.Cert
}

func newFiles(t *testing.T) *files {
	t.Helper()
	f, dir := &files{t: t, ca: testcert.NewCA(t)}, t.TempDir()
	f.cert = f.ca.Issue(t, "127.0.0.1")
	f.CertFile, f.KeyFile = f.cert.CertFile, f.cert.KeyFile
	f.AuthFile, f.ClientCAFile = filepath.Join(dir, "auth.yaml"), filepath.Join(dir, "ca.crt")
	f.write(f.AuthFile, principals)
	f.write(f.ClientCAFile, string(f.ca.CertPEM))
	return f
}

func (f *files) write(path, text string) {
	f.t.Helper()
	require.NoError(f.t, os.WriteFile(path, []byte(text), 0o600))
}

func (f *files) authText() string {
	f.t.Helper()
	data, err := os.ReadFile(f.AuthFile)
	require.NoError(f.t, err)
	return string(data)
}

// replace changes the first occurrence of a text in the auth file.
func (f *files) replace(old, replacement string) {
	f.t.Helper()
	text := f.authText()
	require.Contains(f.t, text, old)
	f.write(f.AuthFile, strings.Replace(text, old, replacement, 1))
}

func (f *files) token(principal string, expires time.Time) string {
	f.t.Helper()
	secret, err := authn.CreateToken(f.AuthFile, principal, nil, expires)
	require.NoError(f.t, err)
	return secret
}

func (f *files) revoke(target string) {
	f.t.Helper()
	_, err := authn.RevokeTokens(f.AuthFile, target)
	require.NoError(f.t, err)
}

// running is an Authenticator that runs in a synctest bubble.
type running struct {
	*authn.Authenticator
	t        *testing.T
	registry *prometheus.Registry
	logFile  string
}

func (f *files) run() *running {
	f.t.Helper()
	r := &running{t: f.t, registry: prometheus.NewRegistry(), logFile: filepath.Join(f.t.TempDir(), "log")}
	log, err := os.Create(r.logFile)
	require.NoError(f.t, err)
	r.Authenticator, err = authn.New(f.Config, slog.New(slog.NewTextHandler(log, nil)), r.registry)
	require.NoError(f.t, err)
	var wg sync.WaitGroup
	wg.Go(func() { r.Run(f.t.Context()) })
	f.t.Cleanup(func() {
		wg.Wait()
		require.NoError(f.t, log.Close())
	})
	return r
}

func advance(d time.Duration) {
	time.Sleep(d)
	synctest.Wait()
}

func (r *running) accepts(token string, chain ...*x509.Certificate) *auth.Principal {
	r.t.Helper()
	p, err := r.Authenticate(r.t.Context(), token, chain)
	require.NoError(r.t, err)
	require.NoError(r.t, p.Revoked.Err())
	return p
}

func (r *running) rejects(want authn.Cause, token string, chain ...*x509.Certificate) {
	r.t.Helper()
	_, err := r.Authenticate(r.t.Context(), token, chain)
	var e *authn.Error
	require.ErrorAs(r.t, err, &e)
	require.Equal(r.t, want, e.Cause, e.Message)
}

// metric sums the series of a gauge or counter.
func (r *running) metric(name string) (sum int64) {
	r.t.Helper()
	families, err := r.registry.Gather()
	require.NoError(r.t, err)
	for _, family := range families {
		for _, m := range family.GetMetric() {
			if family.GetName() == name {
				sum += int64(m.GetGauge().GetValue() + m.GetCounter().GetValue())
			}
		}
	}
	return sum
}

func (r *running) served() *x509.Certificate {
	r.t.Helper()
	config, err := r.TLSConfig().GetConfigForClient(nil)
	require.NoError(r.t, err)
	return config.Certificates[0].Leaf
}

// Rules: A1
func TestAuthn_ListenerPolicy(t *testing.T) {
	for config, allowed := range map[authn.Config]bool{
		{}: false, {CertFile: "c"}: false, {AuthFile: "a"}: false, {BehindTLSProxy: true}: false,
		{CertFile: "c", AuthFile: "a"}: true, {BehindTLSProxy: true, AuthFile: "a"}: true, {Insecure: true}: true,
	} {
		require.Equal(t, allowed, config.CheckListener(&net.TCPAddr{IP: net.IPv6unspecified}) == nil, "%+v", config)
		require.NoError(t, config.CheckListener(&net.TCPAddr{IP: net.IPv6loopback}))
	}
}

func TestAuthn_ExpiringTokenIsNamedUntilItIsRevoked(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const metric = "queuebox_token_expiry_timestamp_seconds"
		f := newFiles(t)
		expires := time.Now().Add(time.Minute)
		token := f.token("mailer", expires)
		id := authn.TokenID(token)
		f.token("ops", time.Time{})
		r := f.run()
		require.Equal(t, expires.Unix(), r.metric(metric))
		families, err := r.registry.Gather()
		require.NoError(t, err)
		require.Regexp(t, `"principal" +value:"mailer".*"token_id" +value:"`+id, fmt.Sprint(families))

		advance(time.Minute)
		_, err = r.Authenticate(t.Context(), token, nil)
		require.ErrorContains(t, err, "token "+id+" of principal mailer expired", "the audit log records this text")

		f.revoke(id)
		advance(time.Minute)
		require.Zero(t, r.metric(metric))
	})
}

func TestInvalidConfiguration(t *testing.T) {
	f := newFiles(t)
	old := f.ca.IssueUntil(t, time.Now().Add(-time.Minute))
	for want, config := range map[string]authn.Config{
		"ClientCAFile requires":   {CertFile: f.CertFile, KeyFile: f.KeyFile, ClientCAFile: f.ClientCAFile},
		"BehindTLSProxy requires": {BehindTLSProxy: true},
		"does not match":          {CertFile: f.CertFile, KeyFile: old.KeyFile},
		"expired at":              {CertFile: old.CertFile, KeyFile: old.KeyFile},
		"auth file: open":         {AuthFile: f.AuthFile + ".missing"},
	} {
		_, err := authn.New(config, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
		require.ErrorContains(t, err, want)
	}
	for entries, want := range map[string]string{
		"":                            "no principals",
		"{a: {grant: []}}":            `line 1: unknown key "grant"`,
		"{a: {grants: ['root:*']}}":   "unknown role",
		"{a: {limits: {rate: -2}}}":   "limits are",
		"{a: {tokens: [sha256: ab]}}": "tokens[0].sha256",
		"{a: {groups: {i: ['']}}}\nissuers: {i: {url: 'https://i', audiences: [q]}}": "OIDC group is empty",
		"{'oidc:alice': {}}": "want a name",
		"{}\n---\n{}":        "single YAML document",
		"{a: {certificates: [x]}, b: {certificates: [X]}}": `already belongs to principal "a"`,
		f.token("ops", time.Time{}):                        "line 1 contains a token",
	} {
		require.ErrorContains(t, authn.Check([]byte("principals: "+entries)), want)
	}
}

func TestAuthn_YAMLErrorsSayWhatToWrite(t *testing.T) {
	for file, want := range map[string]string{
		"issuer: {}": `line 1: unknown key "issuer"; check its indentation, or use one of issuers, principals`,
		"issuers: {a: {console: {client_id: x}}}": "use one of url, client-id, client-secret-file, scopes",
		"issuers: {a: {audience: x}}":             "use one of url, audiences, ",
		"principals: {a: {grant: []}}":            "use one of grants, limits, ",
		"principals: {a: {limits: {queue: 1}}}":   "use one of rate, waiters, ",
		"principals: {a: {tokens: [hash: x]}}":    "use one of expires, sha256",
		"issuers: {a: {audiences: queuebox}}":     "line 1: want a list, such as [a, b]",
		"principals: {a: {grants: 'admin:*'}}":    "line 1: want a list, such as [a, b]",
		"principals: {a: {groups: [sre]}}":        "line 1: want a list for each issuer, such as {company: [a, b]}",
		"principals: [a]":                         "line 1: want keys with values",
		"issuers: {a: x}":                         "line 1: want keys with values",
		"issuers:\n  a:\n    url: x\n   console:": "check the indentation and quotes from that line on",
	} {
		require.ErrorContains(t, authn.Check([]byte(file)), want, file)
	}
}

func TestAuthn_MissingCredentialNamesClientCAOption(t *testing.T) {
	path := filepath.Join(t.TempDir(), "auth.yaml")
	require.NoError(t, os.WriteFile(path, []byte("principals: {}"), 0o600))
	a, err := authn.New(authn.Config{AuthFile: path}, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
	require.NoError(t, err)
	_, err = a.Authenticate(t.Context(), "", nil)
	require.ErrorContains(t, err, "--tls-client-ca")
}

// Rules: A3
func TestAuthn_ReloadRevokesOnlyChangedTokens(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, expires := newFiles(t), time.Now().Add(time.Minute)
		old, ops := f.token("mailer", time.Time{}), f.token("ops", expires)
		r := f.run()
		oldPrincipal, opsPrincipal := r.accepts(old), r.accepts(ops)
		require.Equal(t, "mailer", oldPrincipal.Name)
		require.Equal(t, 70, oldPrincipal.Limits.Streams)

		next := f.token("mailer", time.Time{})
		advance(time.Second)
		nextPrincipal := r.accepts(next)
		require.NoError(t, oldPrincipal.Revoked.Err())

		f.revoke(old)
		advance(time.Second)
		r.rejects(authn.Invalid, old)
		require.ErrorIs(t, oldPrincipal.Revoked.Err(), context.Canceled)
		require.NoError(t, nextPrincipal.Revoked.Err())

		f.write(f.AuthFile, strings.Replace(f.authText(), "worker:mail", "worker:sms", 1))
		advance(time.Second)
		require.Error(t, nextPrincipal.Revoked.Err())
		require.False(t, r.accepts(next).Allows(auth.Worker, "mail"))
		require.NoError(t, opsPrincipal.Revoked.Err())

		require.True(t, r.accepts(ops).Expires.Equal(expires))
		advance(time.Until(expires))
		r.rejects(authn.Expired, ops)
		require.EqualValues(t, 2, r.metric("queuebox_authentication_failures_total"))
	})
}

// Rules: A3
func TestAuthn_ClientCertificates(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, otherCA := newFiles(t), testcert.NewCA(t)
		byURI := f.ca.Issue(t, "spiffe://example.com/mailer").Leaf
		byDNS := otherCA.IssueUntil(t, time.Now().Add(time.Minute), "mailer.EXAMPLE.com").Leaf
		r := f.run()
		first := r.accepts("", byURI)
		require.Equal(t, "mailer", first.Name)
		r.rejects(authn.Invalid, string(byURI.Raw)) // a certificate is public, so it is not a token
		r.rejects(authn.Invalid, "wrong", byURI)
		r.rejects(authn.Invalid, "", byDNS, otherCA.Leaf)
		r.rejects(authn.Unmapped, "", f.ca.Issue(t, "alice").Leaf)
		require.Equal(t, f.ca.Leaf.NotAfter, r.accepts("", f.ca.IssueUntil(t, time.Now().AddDate(1, 0, 0), "mailer.example.com").Leaf).Expires)

		f.write(f.ClientCAFile, string(slices.Concat(f.ca.CertPEM, otherCA.CertPEM)))
		advance(time.Second)
		second := r.accepts("", byDNS)
		require.NoError(t, first.Revoked.Err())

		f.write(f.ClientCAFile, string(otherCA.CertPEM))
		advance(time.Second)
		r.rejects(authn.Invalid, "", byURI)
		require.Error(t, first.Revoked.Err())
		require.NoError(t, second.Revoked.Err())

		require.Equal(t, byDNS.NotAfter, r.accepts("", byDNS).Expires)
		advance(time.Minute)
		r.rejects(authn.Expired, "", byDNS)
	})
}

func TestAuthn_UnusableFilesKeepThePreviousState(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFiles(t)
		token, client := f.token("ops", time.Time{}), f.ca.Issue(t, "mailer.example.com").Leaf
		good, next := f.authText(), f.ca.IssueUntil(t, time.Now().Add(time.Hour))
		r := f.run()
		p := r.accepts(token)

		// This prefix is a valid file, but the server sees it only once.
		f.write(f.AuthFile, strings.Split(good, "  ops:")[0])
		advance(500 * time.Millisecond)
		f.write(f.AuthFile, "")
		f.write(f.CertFile, string(next.CertPEM))
		f.write(f.ClientCAFile, string(slices.Concat(testcert.NewCA(t).CertPEM, f.ca.CertPEM[:100])))
		advance(time.Minute)
		require.NoError(t, os.Remove(f.AuthFile))
		advance(time.Minute)
		r.accepts(token)
		r.accepts("", client)
		require.Equal(t, f.cert.Leaf, r.served())
		require.Zero(t, r.metric("queuebox_credentials_reload_successful"))
		log, err := os.ReadFile(r.logFile)
		require.NoError(t, err)
		require.Equal(t, 4, strings.Count(string(log), "reload failed"), "each failure is logged once")

		f.write(f.AuthFile, good)
		f.write(f.KeyFile, string(next.KeyPEM))
		f.write(f.ClientCAFile, string(f.ca.CertPEM))
		advance(time.Second)
		require.NoError(t, p.Revoked.Err())
		require.Equal(t, next.Leaf, r.served())
		require.EqualValues(t, 3, r.metric("queuebox_credentials_reload_successful"))
		require.Equal(t, next.Leaf.NotAfter.Unix(), r.metric("queuebox_tls_certificate_expiry_timestamp_seconds"))
	})
}
