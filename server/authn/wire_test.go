package authn_test

import (
	"context"
	"crypto/x509"
	"encoding/base64"
	"encoding/pem"
	"net"
	"net/http/httptest"
	"path/filepath"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	healthpb "google.golang.org/grpc/health/grpc_health_v1"
	"google.golang.org/grpc/metadata"
	reflectionpb "google.golang.org/grpc/reflection/grpc_reflection_v1"
	"google.golang.org/grpc/status"

	queuebox "github.com/queuebox/queuebox/client/go"
	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/server"
	"github.com/queuebox/queuebox/server/servertest"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/need"
	"github.com/queuebox/queuebox/test/testutil/rawworker"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

func (f *files) serverConfig() server.Config {
	f.t.Helper()
	store, err := sqlite.Open(f.t.Context(), sqlite.Config{Path: filepath.Join(f.t.TempDir(), "queuebox.db")})
	require.NoError(f.t, err)
	f.t.Cleanup(func() { require.NoError(f.t, store.Close()) })
	cfg := server.DefaultConfig()
	cfg.Store, cfg.Security, cfg.DrainTimeout = store, f.Config, 100*time.Millisecond
	return cfg
}

// serve starts a server. It returns a context with a hang timeout and a function that connects.
func (f *files) serve() (context.Context, func(...queuebox.Option) *queuebox.Client) {
	f.t.Helper()
	addr, _ := servertest.Serve(f.t, f.serverConfig(), servertest.AnyPort)
	ctx, cancel := context.WithTimeout(f.t.Context(), time.Minute)
	f.t.Cleanup(cancel)
	return ctx, func(opts ...queuebox.Option) *queuebox.Client {
		c, err := queuebox.Dial(addr, append(opts, queuebox.WithCAFile(f.ca.CertFile), queuebox.WithLogger(nil), queuebox.WithRequestTimeout(time.Minute))...)
		require.NoError(f.t, err)
		f.t.Cleanup(func() { require.NoError(f.t, c.Close()) })
		return c
	}
}

func withToken(token string) queuebox.Option { return queuebox.WithToken(queuebox.StaticToken(token)) }

type wildcardListener struct{ net.Listener }

func (wildcardListener) Addr() net.Addr { return &net.TCPAddr{IP: net.IPv4zero} }

// Rules: A1
func TestWire_EmbeddedServerRefusesAnUnprotectedListener(t *testing.T) {
	s, err := server.New((&files{t: t}).serverConfig())
	require.NoError(t, err)
	lis, err := net.Listen("tcp", servertest.AnyPort)
	require.NoError(t, err)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	require.ErrorContains(t, s.Serve(ctx, wildcardListener{lis}), "not a loopback address")
	require.ErrorContains(t, s.ServeListeners(ctx, server.Listeners{HTTP: wildcardListener{lis}}), "not a loopback address")
}

// Rules: A2
func TestWire_BadCredentialsChangeNothing(t *testing.T) {
	f := newFiles(t)
	i := f.addIssuer()
	web := httptest.NewUnstartedServer(i)
	i.url = "https://" + web.Listener.Addr().String()
	i.keysURL = i.url + "/keys"
	web.StartTLS()
	t.Cleanup(web.Close)
	f.replace(issuerURL, i.url)
	f.OIDCTransport = web.Client().Transport
	valid, expired := f.token("ops", time.Time{}), f.token("ops", time.Now().Add(-time.Hour))
	ctx, dial := f.serve()

	admin := dial(withToken(i.sign(claims{"groups": "sre"})))
	_, err := admin.Enqueue(ctx, "mail", queuebox.NewMessage{})
	require.NoError(t, err)

	der, err := x509.MarshalPKIXPublicKey(i.key.Load().Public().Key)
	require.NoError(t, err)
	hmacKey := &jose.JSONWebKey{Key: pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}), KeyID: "first", Algorithm: "HS256"}
	alice, bob := strings.Split(i.sign(nil), "."), strings.Split(i.sign(claims{"sub": "bob"}), ".")
	stored := strings.Fields(strings.Split(f.authText(), "sha256:")[1])[0]
	conn := dial().Conn()
	for name, tt := range map[string]struct{ header, cause string }{
		"other scheme":          {"Basic " + valid, "MISSING"},
		"forged token":          {"Bearer " + valid[:len(valid)-1] + "x", "INVALID"},
		"stored hash":           {"Bearer " + stored, "INVALID"},
		"expired token":         {"Bearer " + expired, "EXPIRED"},
		"forged signature":      {"Bearer " + i.signWith(newKey(t, "first"), nil), "INVALID"},
		"changed claims":        {"Bearer " + bob[0] + "." + alice[1] + "." + bob[2], "INVALID"},
		"alg none":              {"Bearer " + base64.RawURLEncoding.EncodeToString([]byte(`{"alg":"none"}`)) + "." + alice[1] + ".", "INVALID"},
		"HS256 with public key": {"Bearer " + i.signWith(hmacKey, nil), "INVALID"},
		"expired JWT":           {"Bearer " + i.sign(claims{"exp": time.Now().Unix() - 60}), "EXPIRED"},
		"no expiry":             {"Bearer " + i.sign(claims{"exp": nil}), "EXPIRED"},
		"not yet valid":         {"Bearer " + i.sign(claims{"nbf": time.Now().Unix() + 1800}), "INVALID"},
		"wrong audience":        {"Bearer " + i.sign(claims{"aud": "other"}), "INVALID"},
		"no audience":           {"Bearer " + i.sign(claims{"aud": nil}), "INVALID"},
		"wrong issuer":          {"Bearer " + i.sign(claims{"iss": issuerURL}), "INVALID"},
		"no subject":            {"Bearer " + i.sign(claims{"sub": nil, "groups": "sre"}), "INVALID"},
		"unknown subject":       {"Bearer " + strings.Join(bob, "."), "UNMAPPED"},
	} {
		ctx := metadata.AppendToOutgoingContext(ctx, "authorization", tt.header)
		_, enqueueErr := queueboxv1.NewProducerServiceClient(conn).Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "mail"})
		stream, err := queueboxv1.NewWorkerServiceClient(conn).Heartbeat(ctx)
		require.NoError(t, err)
		_ = stream.Send(&queueboxv1.HeartbeatRequest{Sequence: 1})
		_, streamErr := stream.Recv()
		for _, err := range []error{enqueueErr, streamErr} {
			require.Equal(t, codes.Unauthenticated, status.Code(err), name)
			require.Equal(t, tt.cause, status.Convert(err).Details()[0].(*errdetails.ErrorInfo).GetMetadata()["cause"], name)
			require.NotContains(t, err.Error(), tt.header[len(tt.header)-20:], name)
		}
	}
	forged := testcert.NewCA(t).Issue(t, "mailer.example.com")
	_, err = queueboxv1.NewProducerServiceClient(dial(queuebox.WithClientCertificate(forged.CertFile, forged.KeyFile)).Conn()).
		Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "mail"}, grpc.WaitForReady(false))
	require.Equal(t, codes.Unavailable, status.Code(err), "the handshake fails")
	_, err = dial(withToken(i.sign(nil))).Enqueue(ctx, "other", queuebox.NewMessage{})
	require.ErrorIs(t, err, queuebox.ErrPermissionDenied)

	handles, err := admin.Claim(ctx, queuebox.ClaimOptions{Queue: "mail", Max: 10})
	require.NoError(t, err)
	require.Len(t, handles, 1)
	require.EqualValues(t, 1, handles[0].Message().Attempt)
}

// Rules: A2
func TestWire_OnlyHealthIsExempt(t *testing.T) {
	f := newFiles(t)
	i := f.addIssuer()
	i.down.Store(true)
	ctx, dial := f.serve()
	conn := dial().Conn()
	_, err := healthpb.NewHealthClient(conn).Check(ctx, &healthpb.HealthCheckRequest{})
	require.NoError(t, err)

	// These calls never send a request, so they hang if the server reads before it authenticates.
	for _, method := range []string{
		queueboxv1.ProducerService_Enqueue_FullMethodName, queueboxv1.WorkerService_Claim_FullMethodName,
		queueboxv1.AdminService_GetServerInfo_FullMethodName, queueboxv1.WorkerService_Heartbeat_FullMethodName,
		reflectionpb.ServerReflection_ServerReflectionInfo_FullMethodName, "/unknown.Service/Method",
	} {
		stream, err := conn.NewStream(ctx, &grpc.StreamDesc{ClientStreams: true}, method)
		require.NoError(t, err)
		require.Equal(t, codes.Unauthenticated, status.Code(stream.RecvMsg(&queueboxv1.EnqueueResponse{})), method)
	}
	// Use the stub, because the client would retry this error until its timeout.
	_, err = queueboxv1.NewProducerServiceClient(dial(withToken(i.sign(nil))).Conn()).Enqueue(ctx, &queueboxv1.EnqueueRequest{Queue: "mail"})
	require.Equal(t, codes.Unavailable, status.Code(err))
	require.Equal(t, "ISSUER_UNAVAILABLE", status.Convert(err).Details()[0].(*errdetails.ErrorInfo).GetReason())
}

// Each case revokes a credential while a worker holds a claim, and gives the worker a new one.
//
// Rules: A3
func TestWire_WorkerSurvivesRevocation(t *testing.T) {
	need.Slow(t, "waits for file reloads")
	for name, setup := range map[string]func(*files) (credential queuebox.Option, revoke, renew func()){
		"token": func(f *files) (queuebox.Option, func(), func()) {
			old, next, path := f.token("mailer", time.Time{}), f.token("mailer", time.Time{}), f.AuthFile+".token"
			f.write(path, old)
			return queuebox.WithToken(queuebox.TokenFile(path)), func() { f.revoke(old) }, func() { f.write(path, next) }
		},
		"certificate": func(f *files) (queuebox.Option, func(), func()) {
			cert, ca := f.ca.Issue(f.t, "mailer.example.com"), testcert.NewCA(f.t)
			return queuebox.WithClientCertificate(cert.CertFile, cert.KeyFile),
				func() { f.write(f.ClientCAFile, string(ca.CertPEM)) }, func() { cert.Rotate(f.t, ca.Issue(f.t, "mailer.example.com")) }
		},
		"certificate name": func(f *files) (queuebox.Option, func(), func()) {
			cert := f.ca.Issue(f.t, "mailer.example.com")
			// The server disconnects only once in this case, so the new certificate must be ready.
			return queuebox.WithClientCertificate(cert.CertFile, cert.KeyFile), func() {
				cert.Rotate(f.t, f.ca.Issue(f.t, "new.example.com"))
				f.write(f.AuthFile, strings.Replace(f.authText(), "Mailer.example.com", "new.example.com", 1))
			}, func() {}
		},
	} {
		t.Run(name, func(t *testing.T) {
			f := newFiles(t)
			credential, revoke, renew := setup(f)
			opsToken := f.token("ops", time.Time{})
			ctx, dial := f.serve()
			ops := dial(withToken(opsToken))
			ping := func(s queueboxv1.WorkerService_HeartbeatClient) {
				require.NoError(t, s.Send(&queueboxv1.HeartbeatRequest{Sequence: 1}))
				_, err := s.Recv()
				require.NoError(t, err)
			}
			open := func(c *queuebox.Client) queueboxv1.WorkerService_HeartbeatClient {
				s, err := queueboxv1.NewWorkerServiceClient(c.Conn()).Heartbeat(ctx)
				require.NoError(t, err)
				ping(s)
				return s
			}
			affected, unaffected := open(dial(credential)), open(ops)

			reflection, err := reflectionpb.NewServerReflectionClient(dial(credential).Conn()).ServerReflectionInfo(ctx)
			require.NoError(t, err)
			listServices := func() error {
				_ = reflection.Send(&reflectionpb.ServerReflectionRequest{MessageRequest: &reflectionpb.ServerReflectionRequest_ListServices{}})
				_, err := reflection.Recv()
				return err
			}
			require.NoError(t, listServices())

			var handled atomic.Int64
			working, stop := context.WithCancel(ctx)
			defer stop()
			ended := make(chan error, 1)
			worker := queuebox.NewWorker(dial(credential), queuebox.WorkerConfig{Concurrency: 2, Lease: time.Hour})
			go func() {
				ended <- rawworker.Run(working, worker, "mail", func(context.Context, *queuebox.Handle) error {
					handled.Add(1)
					<-working.Done()
					return nil
				})
			}()
			deliver := func(total int64) {
				_, err := ops.Enqueue(ctx, "mail", queuebox.NewMessage{})
				require.NoError(t, err)
				require.Eventually(t, func() bool { return handled.Load() == total }, time.Minute, 10*time.Millisecond)
			}
			deliver(1)
			revoke()
			_, err = affected.Recv()
			require.Equal(t, codes.Unauthenticated, status.Code(err))
			require.Error(t, listServices())
			ping(unaffected)
			renew()
			deliver(2)
			stop()
			require.NoError(t, <-ended)

			list, err := queueboxv1.NewAdminServiceClient(ops.Conn()).ListMessages(ctx, &queueboxv1.ListMessagesRequest{Queue: "mail"})
			require.NoError(t, err)
			require.Len(t, list.GetMessages(), 2)
			for _, m := range list.GetMessages() {
				require.Equal(t, queueboxv1.MessageState_MESSAGE_STATE_COMPLETED, m.GetState())
				require.EqualValues(t, 1, m.GetAttempt())
			}
		})
	}
}
