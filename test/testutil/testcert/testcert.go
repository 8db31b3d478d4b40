// Package testcert issues TLS certificates for tests.
package testcert

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"encoding/pem"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
)

// Cert is a certificate and its key, both in memory and in temporary PEM files.
type Cert struct {
	tls.Certificate
	CertFile, KeyFile string
	CertPEM, KeyPEM   []byte
}

// NewCA returns a self-signed certificate authority that is valid for a week.
func NewCA(tb testing.TB) *Cert {
	tb.Helper()
	return create(tb, nil, &x509.Certificate{
		IsCA: true, BasicConstraintsValid: true, KeyUsage: x509.KeyUsageCertSign, NotAfter: time.Now().AddDate(0, 0, 7),
	})
}

// Issue returns a server or client certificate that is signed by c and valid for a day. Each name
// is an IP address, a URI or a DNS name.
func (c *Cert) Issue(tb testing.TB, names ...string) *Cert {
	tb.Helper()
	return c.IssueUntil(tb, time.Now().Add(24*time.Hour), names...)
}

// IssueUntil is like Issue with an explicit expiry time.
func (c *Cert) IssueUntil(tb testing.TB, expires time.Time, names ...string) *Cert {
	tb.Helper()
	template := &x509.Certificate{NotAfter: expires}
	for _, name := range names {
		if ip := net.ParseIP(name); ip != nil {
			template.IPAddresses = append(template.IPAddresses, ip)
		} else if uri, err := url.Parse(name); err == nil && strings.Contains(name, ":") {
			template.URIs = append(template.URIs, uri)
		} else {
			template.DNSNames = append(template.DNSNames, name)
		}
	}
	return create(tb, c, template)
}

// ClientConfig returns a TLS configuration that trusts only c.
func (c *Cert) ClientConfig() *tls.Config {
	roots := x509.NewCertPool()
	roots.AddCert(c.Leaf)
	return &tls.Config{RootCAs: roots}
}

// Rotate overwrites c's files with the certificate and key of next.
func (c *Cert) Rotate(tb testing.TB, next *Cert) {
	tb.Helper()
	require.NoError(tb, os.WriteFile(c.CertFile, next.CertPEM, 0o600))
	require.NoError(tb, os.WriteFile(c.KeyFile, next.KeyPEM, 0o600))
}

func create(tb testing.TB, ca *Cert, template *x509.Certificate) *Cert {
	tb.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(tb, err)
	template.Subject, template.NotBefore = pkix.Name{CommonName: rand.Text()}, time.Now().Add(-time.Hour)
	parent, signer := template, any(key)
	if ca != nil {
		parent, signer = ca.Leaf, ca.PrivateKey
	}
	der, err := x509.CreateCertificate(rand.Reader, template, parent, key.Public(), signer)
	require.NoError(tb, err)
	keyDER, err := x509.MarshalPKCS8PrivateKey(key)
	require.NoError(tb, err)
	dir := tb.TempDir()
	c := &Cert{
		CertFile: filepath.Join(dir, "tls.crt"), CertPEM: pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: der}),
		KeyFile: filepath.Join(dir, "tls.key"), KeyPEM: pem.EncodeToMemory(&pem.Block{Type: "PRIVATE KEY", Bytes: keyDER}),
	}
	c.Rotate(tb, c)
	c.Certificate, err = tls.X509KeyPair(c.CertPEM, c.KeyPEM)
	require.NoError(tb, err)
	return c
}
