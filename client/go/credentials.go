package queuebox

import (
	"context"
	"crypto/tls"
	"crypto/x509"
	"errors"
	"fmt"
	"net"
	"os"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/grpc/credentials"
)

// StaticToken returns a source that always returns token, without surrounding white space.
func StaticToken(token string) TokenSource {
	token = strings.TrimSpace(token)
	return func(context.Context) (string, error) { return token, nil }
}

// TokenFile returns a source that reads a token from a file and caches it for one second. Replace
// the file to rotate the token. While the file is missing or empty, the source returns the previous
// token, or an error if there is none.
func TokenFile(path string) TokenSource {
	var (
		mu     sync.Mutex
		token  string
		readAt time.Time
	)
	return func(context.Context) (string, error) {
		mu.Lock()
		defer mu.Unlock()
		if token != "" && now().Sub(readAt) < time.Second {
			return token, nil
		}

		readAt = now()
		data, err := os.ReadFile(path) //nolint:gosec // the application names the file
		if text := strings.TrimSpace(string(data)); err == nil && text != "" {
			token = text
		}
		if token != "" {
			return token, nil
		}
		if err == nil {
			err = fmt.Errorf("%s is empty", path)
		}
		return "", err
	}
}

// WithCAFile enables TLS and trusts the PEM certificates in a file instead of the system's. The
// file is read by Dial and again for each new connection. An empty path has no effect. Dial returns
// an error if the file is unreadable or contains no certificate.
func WithCAFile(path string) Option {
	return func(s *settings) { s.tls.caFile = path }
}

// WithClientCertificate enables TLS and authenticates with a PEM certificate and key (mutual TLS).
// The files are read by Dial and again for each new connection, so they can be renewed in place.
// Two empty paths have no effect. Dial returns an error if a file is unreadable or the key does not
// match the certificate.
func WithClientCertificate(certFile, keyFile string) Option {
	return func(s *settings) {
		s.tls.certFile = certFile
		s.tls.keyFile = keyFile
	}
}

// tlsSettings holds the values passed to the WithTLS, WithCAFile and WithClientCertificate options.
type tlsSettings struct {
	base                      *tls.Config
	caFile, certFile, keyFile string
}

// load builds TLS credentials from s. Each call rereads any CA, certificate and key files named in s.
func (s tlsSettings) load() (credentials.TransportCredentials, error) {
	config := &tls.Config{MinVersion: tls.VersionTLS12}
	if s.base != nil {
		config = s.base.Clone()
	}

	if s.caFile != "" {
		data, err := os.ReadFile(s.caFile)
		if err != nil {
			return nil, fmt.Errorf("CA file: %w", err)
		}
		config.RootCAs = x509.NewCertPool()
		if !config.RootCAs.AppendCertsFromPEM(data) {
			return nil, fmt.Errorf("CA file: %s contains no PEM certificate", s.caFile)
		}
	}

	if s.certFile != "" || s.keyFile != "" {
		pair, err := tls.LoadX509KeyPair(s.certFile, s.keyFile)
		if err != nil {
			return nil, fmt.Errorf("client certificate: %w", err)
		}
		// Always send the certificate. By default, crypto/tls sends none if the server does not
		// list the issuing CA as acceptable. The server would then report a missing certificate
		// instead of an untrusted one.
		config.GetClientCertificate = func(*tls.CertificateRequestInfo) (*tls.Certificate, error) { return &pair, nil }
	}
	return credentials.NewTLS(config), nil
}

// reloadingTLS reads the certificate files before each handshake. While they are unusable, as in
// the middle of a replacement, it keeps their previous contents.
type reloadingTLS struct {
	credentials.TransportCredentials
	settings tlsSettings
	current  atomic.Pointer[credentials.TransportCredentials]
}

func newReloadingTLS(initial credentials.TransportCredentials, settings tlsSettings) *reloadingTLS {
	r := &reloadingTLS{TransportCredentials: initial, settings: settings}
	r.current.Store(&initial)
	return r
}

func (r *reloadingTLS) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	loaded, loadErr := r.settings.load()
	if loadErr == nil {
		r.current.Store(&loaded)
	}
	conn, info, err := (*r.current.Load()).ClientHandshake(ctx, authority, conn)
	if err != nil && loadErr != nil {
		err = fmt.Errorf("%w; the previous TLS files were used: %w", err, loadErr)
	}
	return conn, info, err
}

func (r *reloadingTLS) Clone() credentials.TransportCredentials {
	return newReloadingTLS((*r.current.Load()).Clone(), r.settings)
}

// impliedTLS is the transport that was chosen only because the address is not loopback.
type impliedTLS struct {
	credentials.TransportCredentials
}

func (t impliedTLS) ClientHandshake(ctx context.Context, authority string, conn net.Conn) (net.Conn, credentials.AuthInfo, error) {
	conn, info, err := t.TransportCredentials.ClientHandshake(ctx, authority, conn)
	if err != nil {
		err = fmt.Errorf("%w; if the server does not use TLS, set QUEUEBOX_SERVER_PLAINTEXT=true", err)
	}
	return conn, info, err
}

func (t impliedTLS) Clone() credentials.TransportCredentials {
	return impliedTLS{t.TransportCredentials.Clone()}
}

// credentialGrace is how long workers, settlements and Wait keep retrying after the server starts
// rejecting the client's credential. This leaves time for a token or certificate to be renewed, and
// for the server to reload the tokens that it accepts.
const credentialGrace = 30 * time.Second

// rejections records when a series of consecutive authentication failures began. Reset it to the
// zero value after a success.
type rejections struct{ first time.Time }

// retry records an authentication failure and reports whether the caller should try again. It
// returns true until credentialGrace has passed since the first failure of the series.
func (r *rejections) retry() bool {
	if r.first.IsZero() {
		r.first = now()
	}
	return now().Sub(r.first) < credentialGrace
}

// credentialRejected reports whether err is an authentication failure from a QueueBox server.
func credentialRejected(err error) bool {
	e, ok := errors.AsType[*Error](err)
	return ok && e.Reason == ReasonUnauthenticated
}
