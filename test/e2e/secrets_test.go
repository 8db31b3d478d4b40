package e2e

import (
	"context"
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/base64"
	"encoding/hex"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/stretchr/testify/require"
	"google.golang.org/grpc/metadata"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/otlptest"
)

const canary = "canary5ecret"

// requireNoSecret fails if output contains a secret as text, hexadecimal, base64 or a Go byte list.
func requireNoSecret(t *testing.T, output string, secrets ...string) {
	t.Helper()
	for _, secret := range secrets {
		raw := []byte(secret)
		for _, form := range []string{secret, hex.EncodeToString(raw), base64.RawStdEncoding.EncodeToString(raw), strings.Trim(fmt.Sprintf("%d", raw), "[]")} {
			for line := range strings.Lines(output) {
				require.NotContains(t, line, form)
			}
		}
	}
}

// canaryIssuer starts an OIDC issuer. The JWTs from sign have the canary in a private claim.
func canaryIssuer(t *testing.T) (issuerURL string, sign func(subject, audience string, life time.Duration) string) {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	issuer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		_ = json.NewEncoder(w).Encode(map[string]any{
			"issuer": "http://" + r.Host, "jwks_uri": "http://" + r.Host, "keys": []jose.JSONWebKey{{Key: key.Public()}},
		})
	}))
	t.Cleanup(issuer.Close)
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: key}, nil)
	require.NoError(t, err)
	return issuer.URL, func(subject, audience string, life time.Duration) string {
		token, err := jwt.Signed(signer).Claims(map[string]any{
			"iss": issuer.URL, "sub": subject, "aud": audience, "exp": time.Now().Add(life).Unix(), "private": canary,
		}).Serialize()
		require.NoError(t, err)
		return token
	}
}

// Rules: A12
func TestSecrets_AppearInNoOutput(t *testing.T) {
	need.Slow(t, "runs many commands")
	EachParallel(t, func(t *testing.T, db *Database) {
		issuer, sign := canaryIssuer(t)
		authFile := filepath.Join(t.TempDir(), "auth.yaml")
		require.NoError(t, os.WriteFile(authFile, []byte(`issuers:
  login: {url: '`+issuer+`', audiences: [qb]}
principals:
  admin: {grants: ['admin:*'], subjects: {login: [ann]}}
  other: {grants: ['admin:other']}
`), 0o600))
		admin, err := authn.CreateToken(authFile, "admin", nil, time.Time{})
		require.NoError(t, err)
		denied, err := authn.CreateToken(authFile, "other", nil, time.Time{})
		require.NoError(t, err)
		traces, storageURL := otlptest.Start(t), db.URL
		if u, _ := url.Parse(db.URL); db.Name == EnginePostgres {
			u.User = url.UserPassword(newRole(t, db, canary), canary)
			storageURL = u.String()
		}
		s := Start(t, Options{Storage: storageURL, Env: traces.Env(), Args: []string{
			"--log-level=debug", "--max-payload-bytes=1KiB", "--auth-file", authFile,
		}})
		c, secrets := s.Client(t), []string{canary}
		as := func(token string) context.Context {
			secrets = append(secrets, token[strings.LastIndex(token, ".")+1:]) // of a JWT, the signature
			return metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+token)
		}
		var output strings.Builder
		succeeds := func(_ any, err error) { t.Helper(); require.NoError(t, err) }
		fails := func(_ any, err error) {
			t.Helper()
			require.Error(t, err)
			fmt.Fprintln(&output, err, status.Convert(err).Details())
		}
		ctx, values, tooLong := as(admin), map[string]string{"k": canary}, strings.Repeat(canary, 10_000)
		message := &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte(canary), Attributes: values, Metadata: values, IdempotencyKey: "key"}

		// Credentials.
		validJWT := sign("ann", "qb", time.Hour)
		succeeds(c.Enqueue(ctx, message))
		succeeds(c.Enqueue(as(validJWT), message))
		for _, token := range []string{
			denied, canary, canary + "." + canary + "." + canary, admin + "x", validJWT + "xx",
			sign("ann", "other", time.Hour), sign("ann", "qb", -time.Hour), sign("unknown", "qb", time.Hour),
		} {
			fails(c.Enqueue(as(token), message))
		}
		fails(c.Enqueue(metadata.AppendToOutgoingContext(t.Context(), "authorization", admin), message))

		// Message content.
		fails(c.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte(canary + "2"), IdempotencyKey: "key"}))
		fails(c.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "q", Payload: []byte(tooLong)}))
		fails(c.Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "q", Attributes: map[string]string{"k": tooLong, "": canary + "\x00"}}))
		succeeds(c.Admin.ListMessages(ctx, &queueboxv1.ListMessagesRequest{
			Queue: "q", IncludePayload: true, Filter: &queueboxv1.MessageFilter{Attributes: values},
		}))

		// Claim tokens and results.
		delivered, err := c.Claim(ctx, &queueboxv1.ClaimRequest{Queue: "q", WorkerId: "w", LeaseMs: 3_600_000, WaitMs: 20_000})
		require.NoError(t, err)
		m := delivered.GetMessages()[0]
		stream := openHeartbeat(ctx, t, c)
		renewOnStream(t, stream, 1, m)
		id, token := m.GetMessage().GetMessageId(), m.GetClaimToken()
		secrets = append(secrets, token)
		finish := func(ctx context.Context, id, token, result string) (any, error) {
			return c.Complete(ctx, &queueboxv1.CompleteRequest{Queue: "q", MessageId: id, ClaimToken: token, Result: []byte(result)})
		}
		cli := func(bearer string, wantCode int, args ...string) {
			out, code := Run(t, []string{"QUEUEBOX_SERVER=" + s.Addr, "QUEUEBOX_TOKEN=" + bearer}, args...)
			require.Equal(t, wantCode, code, out)
			output.WriteString(out)
		}
		cli(admin, 0, "explain", "q", id)
		fails(finish(as(denied), id, token, canary))
		fails(finish(ctx, id, token+"x", canary))
		fails(finish(ctx, token, id, canary)) // swapped arguments
		fails(finish(ctx, id, token, tooLong))
		succeeds(finish(ctx, id, token, canary))
		fails(c.Renew(ctx, &queueboxv1.RenewRequest{Queue: "q", MessageId: id, ClaimToken: token}))
		fails(c.Release(ctx, &queueboxv1.ReleaseRequest{Queue: "q", MessageId: id, ClaimToken: token}))

		cli(validJWT, 0, "enqueue", "q", "--payload="+canary, "--attribute=k="+canary)
		cli(canary, 1, "queues", "list")
		cli(admin, 0, "queues", "list", "--help")

		// A database error, which the server logs with its cause.
		inspect(t, db).breakEnqueue()
		message.IdempotencyKey = ""
		fails(c.Enqueue(ctx, message))

		traces.Wait(t, "deliver q", 1)
		_, metrics := s.Get(t, "/metrics")
		_, ready := s.Get(t, "/readyz")
		require.NoError(t, stream.CloseSend())
		s.Signal(syscall.SIGTERM) // flushes the remaining spans
		succeeds(s.ExitCode(hangTimeout))
		for _, want := range []string{"level=DEBUG", "outcome=denied", "outcome=unauthenticated", "action=ReadPayloads"} {
			require.Contains(t, s.Log(), want)
		}
		require.Contains(t, metrics, `queue="q"`)
		requireNoSecret(t, output.String()+s.Log()+metrics+ready+traces.String(), secrets...)
	})
}

// Rules: A12
func TestSecrets_DatabasePasswordAppearsInNoOutput(t *testing.T) {
	need.Slow(t, "runs many commands")
	t.Parallel()
	for _, e := range Engines() {
		if e.Name == EngineSQLite {
			continue
		}
		t.Run(e.Name, func(t *testing.T) {
			t.Parallel()
			u, err := url.Parse(e.NewUnmigrated(t).URL)
			require.NoError(t, err)
			u.User = url.UserPassword("no_such_user", canary)
			env := []string{"QUEUEBOX_STORAGE=" + u.String(), "QUEUEBOX_LOG_LEVEL=debug", "QUEUEBOX_LISTEN=" + FreeAddr(t), "QUEUEBOX_HTTP_LISTEN=off", "QUEUEBOX_METRICS_LISTEN=off"}
			for _, command := range []string{"serve", "migrate", "doctor"} {
				out, code := Run(t, env, command)
				require.Equal(t, 1, code, out)
				requireNoSecret(t, out, canary)
			}
		})
	}
}

// The router and the destinations fail with errors whose original text quotes the message.
//
// Rules: A12
func TestSecrets_FailingRelayAndMistypedCommandsRevealNothing(t *testing.T) {
	need.Slow(t, "runs many commands")
	t.Parallel()
	const payload, password, attribute = "payload5ecret", "password5ecret", "attribute5ecret"
	peer := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(http.StatusUnprocessableEntity)
		_, secret, _ := r.BasicAuth()
		_, _ = fmt.Fprintln(w, r.URL, r.Header, secret)
		_, _ = io.Copy(w, r.Body)
	}))
	t.Cleanup(peer.Close)
	dir := t.TempDir()
	authFile, configFile := filepath.Join(dir, "auth.yaml"), filepath.Join(dir, "config.yaml")
	require.NoError(t, os.WriteFile(authFile, []byte("principals: {admin: {grants: ['admin:*']}, observer: {grants: ['observer:*']}}"), 0o600))
	admin, err := authn.CreateToken(authFile, "admin", nil, time.Time{})
	require.NoError(t, err)
	observer, err := authn.CreateToken(authFile, "observer", nil, time.Time{})
	require.NoError(t, err)
	require.NoError(t, os.WriteFile(configFile, fmt.Appendf(nil, `
routers:
  date: {routes: [{when: 'timestamp(body.v) > timestamp(0)', to: []}]}
  key: {routes: [{when: 'body[attributes.topic] == 1', to: []}]}
  unrouted: {routes: [{topic: other, to: []}]}
destinations:
  http:
    send-attributes: [a]
    http: {url: "%s/{{ body.v }}", dead-on: [422], allow-networks: [127.0.0.0/8], auth: {basic: {username: u, password: {env: PASSWORD}}}}
  kafka: {kafka: {brokers: ["127.0.0.1:1"], topic: "{{ body.v }} {{ topic }}"}}
  nats: {nats: {url: "nats://127.0.0.1:1", subject: "{{ body.v }} {{ topic }}"}}
  amqp: {amqp: {url: "amqp://127.0.0.1:1", routing-key: "{{ body.v }}{{ topic }}%s"}}
`, peer.URL, strings.Repeat("x", 250)), 0o600))
	traces, web := otlptest.Start(t), FreeAddr(t)
	s := Start(t, Options{Storage: "sqlite://" + filepath.Join(dir, "q.db"), Env: append(traces.Env(), "PASSWORD="+password), Args: []string{
		"--log-level=debug", "--auth-file", authFile, "--config", configFile, "--http-listen", web,
	}})
	c := s.Client(t)
	as := func(token string) context.Context {
		return metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer "+token)
	}

	// Observers may see attributes, so their responses are kept apart from other output.
	var output, observed strings.Builder
	observe := func(method, path, body string) {
		req, err := http.NewRequestWithContext(t.Context(), method, "http://"+web+path, strings.NewReader(body))
		require.NoError(t, err)
		req.Header = http.Header{"Authorization": {"Bearer " + observer}, "Content-Type": {"application/json"}}
		resp, err := http.DefaultClient.Do(req)
		require.NoError(t, err)
		defer func() { _ = resp.Body.Close() }()
		require.Equal(t, http.StatusOK, resp.StatusCode, path)
		_, err = io.Copy(&observed, resp.Body)
		require.NoError(t, err)
	}
	const body = `{"v":"` + payload + `"}`
	for queue, want := range map[string]string{
		"date": "invalid RFC 3339 timestamp", "key": "no such key", "unrouted": "no route", "http": "HTTP 422",
		"kafka": "not a valid topic", "nats": "whitespace", "amqp": "255 bytes",
	} {
		sent, err := c.Enqueue(as(admin), &queueboxv1.EnqueueRequest{
			Queue: queue, Payload: []byte(body), Attributes: map[string]string{"a": attribute, "topic": attribute},
		})
		require.NoError(t, err)
		var got *queueboxv1.GetMessageResponse
		require.Eventually(t, func() bool {
			got, err = c.Admin.GetMessage(as(observer), &queueboxv1.GetMessageRequest{Queue: queue, MessageId: sent.GetMessageId()})
			return err == nil && got.GetMessage().GetLastError() != ""
		}, hangTimeout, 10*time.Millisecond, queue)
		require.Contains(t, got.GetMessage().GetLastError(), want)
		fmt.Fprintln(&output, got.GetMessage().GetLastError())
		fmt.Fprintln(&observed, got)
		observe(http.MethodPost, queueboxv1.AdminService_ListMessages_FullMethodName, fmt.Sprintf(`{"queue": %q}`, queue))
		observe(http.MethodPost, queueboxv1.AdminService_ExplainQueue_FullMethodName, fmt.Sprintf(`{"queue": %q}`, queue))
		for _, page := range []string{"/queue?", "/dead-letters?", "/message?id=" + url.QueryEscape(sent.GetMessageId()) + "&"} {
			observe(http.MethodGet, page+"queue="+queue, "")
		}
	}

	storageURL := "postgres://u:" + password + "@db/q"
	for _, args := range [][]string{
		{"migrate", storageURL},
		{"migrate", "--storage-file", storageURL},
		{"enqueue", "q", body},
		{"enqueue", admin, "--payload", body},
		{"enqueue", storageURL, "--payload", body},
		{"messages", "get", "http", admin},
		{"enqueue", "q", "--attribuet", "a=" + attribute},
	} {
		out, code := Run(t, []string{"QUEUEBOX_SERVER=" + s.Addr, "QUEUEBOX_TOKEN=" + admin}, args...)
		require.NotZero(t, code, out)
		output.WriteString(out)
	}
	for _, token := range []string{admin, observer} {
		for _, queue := range []string{admin, storageURL} {
			_, err := c.Enqueue(as(token), &queueboxv1.EnqueueRequest{Queue: queue})
			require.Error(t, err)
			fmt.Fprintln(&output, err, status.Convert(err).Details())
		}
	}
	observe(http.MethodGet, "/", "")
	observe(http.MethodGet, "/relay", "")
	require.Contains(t, observed.String(), "send failed: HTTP 422")

	_, metrics := s.Get(t, "/metrics")
	s.Signal(syscall.SIGTERM) // flushes the spans
	_, err = s.ExitCode(hangTimeout)
	require.NoError(t, err)
	traces.Wait(t, "enqueue http", 1)
	require.Contains(t, s.Log(), "relay error")
	requireNoSecret(t, output.String()+s.Log()+metrics+traces.String(), payload, password, attribute, admin, observer)
	requireNoSecret(t, observed.String(), payload, password, admin, observer)
}
