package sdk

import (
	"crypto/tls"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/grpc"
	"google.golang.org/grpc/credentials"

	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// useSecureServer starts a server with TLS and authentication. The returned token and certificate
// can produce and work on the scenario's queue only.
func (s *scenario) useSecureServer() (token string, client *testcert.Cert) {
	ca := testcert.NewCA(s.t)
	s.caFile = ca.CertFile
	return s.serveTLS(ca, ca.Issue(s.t, "127.0.0.1")), ca.Issue(s.t, "sdk.test")
}

// serveTLS starts a server that presents the given certificate and trusts the CA's file.
func (s *scenario) serveTLS(ca, server *testcert.Cert, args ...string) (token string) {
	authFile := filepath.Join(s.t.TempDir(), "auth.yaml")
	require.NoError(s.t, os.WriteFile(authFile, fmt.Appendf(nil, `principals:
  harness: {grants: ['admin:*', 'producer:*'], certificates: [harness.test]}
  sdk: {grants: ['producer:%[1]s', 'worker:%[1]s'], certificates: [sdk.test]}
`, s.queue), 0o600))
	token, err := authn.CreateToken(authFile, "sdk", nil, time.Time{})
	require.NoError(s.t, err)
	config := ca.ClientConfig()
	config.Certificates = []tls.Certificate{ca.Issue(s.t, "harness.test").Certificate}
	args = append(args, "--auth-file", authFile, "--tls-cert", server.CertFile, "--tls-key", server.KeyFile, "--tls-client-ca", ca.CertFile)
	s.useOwnServer(args, grpc.WithTransportCredentials(credentials.NewTLS(config)))
	return token
}

// requireAccess enqueues, claims, renews and completes. An SDK may use several connections for these.
func (s *scenario) requireAccess(credential obj) *driver {
	gate, open := s.gate()
	d := s.connect(obj{"ca_file": s.caFile}, credential)
	id := d.ok("enqueue", withData([]obj{gate})).ID
	d.work(1, withLease(leases(3))).await("started", id)
	s.renews("renewals carry the credential", id)
	open()
	s.completes("settlements carry the credential", id)
	return d
}

func bearerToken(s *scenario) {
	token, _ := s.useSecureServer()
	s.env = []string{"QUEUEBOX_TOKEN=overridden", "QUEUEBOX_SERVER=127.0.0.1:1"}
	s.NotContains(s.requireAccess(obj{"token": token}).log(), token)

	d := s.connect(obj{"ca_file": s.caFile, "token": token + "x"})
	e := d.fails("a wrong token is an error", "enqueue", withData(1))
	s.Equal([]string{"UNAUTHENTICATED", "UNAUTHENTICATED"}, []string{e.Code, e.Reason}, e.Message)
	s.NotContains(e.Message+d.log(), token)
}

func clientCertificate(s *scenario) {
	_, cert := s.useSecureServer()
	s.requireAccess(obj{"cert_file": cert.CertFile, "key_file": cert.KeyFile})
}

// replacedCertificates follows the rotation in docs/guides/secure.md under running clients.
func replacedCertificates(s *scenario) {
	ca, clientCA, nextCA := testcert.NewCA(s.t), testcert.NewCA(s.t), testcert.NewCA(s.t)
	server, client := ca.Issue(s.t, "127.0.0.1"), clientCA.Issue(s.t, "sdk.test")
	write := func(path string, contents ...[]byte) {
		require.NoError(s.t, os.WriteFile(path, slices.Concat(contents...), 0o600))
	}
	write(ca.CertFile, ca.CertPEM, clientCA.CertPEM)
	s.serveTLS(ca, server)
	s.caFile = filepath.Join(s.t.TempDir(), "ca.crt")
	write(s.caFile, ca.CertPEM)
	files := obj{"ca_file": s.caFile, "cert_file": client.CertFile, "key_file": client.KeyFile}
	producer := s.connect(files)
	s.connect(files).work(1, withLease(leases(2)))
	recovers := func(rule string) {
		// The calls that meet the broken connection may fail.
		deadline := time.Now().Add(leases(6))
		var failure *sdkError
		s.until("an enqueue: "+rule, func() bool {
			late := time.Now().After(deadline)
			failure = producer.call("enqueue", withData([]obj{})).Error
			return failure == nil || late
		})
		s.Nil(failure, rule)
		s.completesLater(s.enqueue())
	}
	recovers("the first files are used")

	write(client.KeyFile)
	s.network.Cut()
	recovers("the previous contents apply while a file is unusable")

	write(client.KeyFile, client.KeyPEM)
	write(s.caFile, ca.CertPEM, nextCA.CertPEM)
	server.Rotate(s.t, nextCA.Issue(s.t, "127.0.0.1"))
	s.until("the server's new certificate", func() bool { return s.handshake(nextCA, nil) == nil })
	s.network.Cut()
	recovers("a replaced CA file is read")

	renewed := nextCA.Issue(s.t, "sdk.test")
	write(ca.CertFile, ca.CertPEM, nextCA.CertPEM)
	client.Rotate(s.t, renewed)
	s.until("the server's new client CAs", func() bool { return s.handshake(nextCA, renewed) == nil })
	// As when a certificate expires, the server itself ends the old one's connections.
	recovers("a replaced client certificate is read")
}

// expiredCertificate renews a client certificate in time, and lets the old one expire while the
// producer is idle. Without keys, the producer cannot retry a request that it may have sent.
func expiredCertificate(s *scenario) {
	ca := testcert.NewCA(s.t)
	s.serveTLS(ca, ca.Issue(s.t, "127.0.0.1"), "--max-connection-age="+leases(1).String())
	producer := s.launch(s.variants[0])
	expires := time.Now().Add(leases(5)).Truncate(time.Second)
	cert := ca.IssueUntil(s.t, expires, "sdk.test")
	producer.ok("connect", obj{
		"address":       s.defect.wrap(s),
		"deadline_ms":   leases(6).Milliseconds(),
		"generate_keys": false,
		"ca_file":       ca.CertFile,
		"cert_file":     cert.CertFile,
		"key_file":      cert.KeyFile,
	})
	failure := producer.call("enqueue", withData([]obj{})).Error
	if time.Now().Before(expires) { // a driver may start slowly
		s.Nil(failure, "the first certificate is used")
	}

	cert.Rotate(s.t, ca.Issue(s.t, "sdk.test"))
	// Outlast both the connection and the certificate.
	time.Sleep(max(leases(3), time.Until(expires)+time.Second))
	s.Nil(producer.call("enqueue", withData([]obj{})).Error, "a renewed certificate is used")
}

// handshake connects to the server, with a client certificate unless client is nil.
func (s *scenario) handshake(ca, client *testcert.Cert) error {
	dialer := tls.Dialer{Config: ca.ClientConfig()}
	dialer.Config.NextProtos = []string{"h2"}
	if client != nil {
		dialer.Config.GetClientCertificate = func(request *tls.CertificateRequestInfo) (*tls.Certificate, error) {
			return &client.Certificate, request.SupportsCertificate(&client.Certificate)
		}
	}
	conn, err := dialer.DialContext(s.t.Context(), "tcp", s.network.Addr())
	if err != nil {
		return err
	}
	return conn.Close()
}

func untrustedServer(s *scenario) {
	token, _ := s.useSecureServer()
	// The deadline must also cover loading the TLS library, which takes a busy JVM several seconds.
	d := s.connect(obj{"ca_file": testcert.NewCA(s.t).CertFile, "token": token, "deadline_ms": leases(3).Milliseconds()})
	e := d.fails("the server's certificate is verified", "enqueue", withData(1))
	s.Equal("UNAVAILABLE", e.Code, e.Message)
	s.Regexp("(?i)certif", e.Message, "the error names the certificate as the cause")
	s.Empty(s.messages())
}

// permissionDenied also checks that the address and the token default to the environment.
func permissionDenied(s *scenario) {
	token, _ := s.useSecureServer()
	s.env = []string{"QUEUEBOX_TOKEN=" + token, "QUEUEBOX_SERVER=" + s.network.Addr()}
	d := s.connect(obj{"address": nil, "ca_file": s.caFile})
	d.ok("enqueue", withData([]obj{}))
	e := d.fails("a permanent error ends the worker", "work", obj{"queues": []obj{workQueue(s.queue, 1), workQueue("forbidden", 1)}})
	s.Equal([]string{"PERMISSION_DENIED", "PERMISSION_DENIED"}, []string{e.Code, e.Reason}, e.Message)
}
