package mssql

import (
	"bytes"
	"crypto/ed25519"
	"crypto/rand"
	"crypto/tls"
	"crypto/x509"
	"crypto/x509/pkix"
	"math/big"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/mssql/internal/faketds"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// negativeSerial returns a self-signed certificate like those that some SQL Server versions generate.
// Package x509 refuses to create one, so the function sets the sign bit and signs again.
func negativeSerial(t *testing.T) tls.Certificate {
	t.Helper()
	public, private, err := ed25519.GenerateKey(rand.Reader)
	require.NoError(t, err)
	serial := []byte("a serial number")
	template := &x509.Certificate{
		SerialNumber: new(big.Int).SetBytes(serial), Subject: pkix.Name{CommonName: "SSL_Self_Signed_Fallback"}, NotAfter: time.Now().Add(time.Hour),
	}
	der, err := x509.CreateCertificate(rand.Reader, template, template, public, private)
	require.NoError(t, err)
	der[bytes.Index(der, serial)] |= 0x80
	parsed, err := x509.ParseCertificate(der)
	require.NoError(t, err, "go.mod must set x509negativeserial=1")
	copy(der[len(der)-ed25519.SignatureSize:], ed25519.Sign(private, parsed.RawTBSCertificate))
	require.NoError(t, parsed.CheckSignature(parsed.SignatureAlgorithm, parsed.RawTBSCertificate, der[len(der)-ed25519.SignatureSize:]))
	require.Negative(t, parsed.SerialNumber.Sign())
	return tls.Certificate{Certificate: [][]byte{der}, PrivateKey: private}
}

// startTLS starts a server that requires TLS 1.2, the only version that TDS 7 supports.
func startTLS(t *testing.T, cert tls.Certificate) *faketds.Server {
	t.Helper()
	return faketds.StartTLS(t, &tls.Config{Certificates: []tls.Certificate{cert}, MaxVersion: tls.VersionTLS12}, withStartupChecks(nil))
}

// openWith opens and closes a store whose URL has the given TLS parameters.
func openWith(t *testing.T, s *faketds.Server, parameters string) error {
	t.Helper()
	store, err := Open(t.Context(), Config{URL: strings.Replace(s.URL(), "encrypt=disable", parameters, 1)})
	if err != nil {
		return err
	}
	return store.Close()
}

func TestTLS_NegativeSerialNumberIsAccepted(t *testing.T) {
	s := startTLS(t, negativeSerial(t))
	for _, parameters := range []string{"", "encrypt=true&trustservercertificate=true"} {
		require.NoError(t, openWith(t, s, parameters), parameters)
	}
	require.ErrorContains(t, openWith(t, s, "encrypt=true"), "cannot verify the database's certificate")
}

// A program that embeds QueueBox does not inherit the setting in go.mod.
func TestTLS_RejectedSerialNumberNamesTheRemedies(t *testing.T) {
	s := startTLS(t, negativeSerial(t))
	t.Setenv("GODEBUG", "x509negativeserial=0")
	for _, parameters := range []string{"", "encrypt=true&trustservercertificate=true", "encrypt=strict"} {
		err := openWith(t, s, parameters)
		require.ErrorContains(t, err, "the database's certificate has a negative serial number", parameters)
		require.Equal(t, "install another certificate on the database, or set GODEBUG=x509negativeserial=1", storage.Advice(err))
	}
}

// pemFile returns the value of a URL parameter that names c.
func pemFile(t *testing.T, c *testcert.Cert) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(path, c.CertPEM, 0o600))
	return url.QueryEscape(path)
}

func TestTLS_UnusableCertificateFileIsNamed(t *testing.T) {
	for _, parameter := range []string{"certificate", "servercertificate"} {
		for file, want := range map[string]string{testcert.NewCA(t).CertFile: "ends in .pem or .der", "missing.pem": "open missing.pem"} {
			require.ErrorContains(t, CheckURL("sqlserver://u:p@db?database=q&encrypt=true&"+parameter+"="+url.QueryEscape(file)), want)
		}
	}
}

func TestTLS_FailuresNameTheCause(t *testing.T) {
	ca, other := testcert.NewCA(t), testcert.NewCA(t)
	issued := ca.Issue(t, "database.example")
	cert, err := tls.LoadX509KeyPair(issued.CertFile, issued.KeyFile)
	require.NoError(t, err)
	s, trusted := startTLS(t, cert), "&certificate="+pemFile(t, ca)
	const name, unverified = "&hostnameincertificate=database.example", "cannot verify the database's certificate"
	requireCause := func(s *faketds.Server, parameters, want string) {
		t.Helper()
		err := openWith(t, s, parameters)
		require.ErrorContains(t, err, want, parameters)
		require.Contains(t, storage.Advice(err), "docs/reference/sqlserver.md", parameters)
		require.NotRegexp(t, `127\.0\.0\.1|database\.example`, err.Error())
	}
	for _, encrypt := range []string{"encrypt=true", "encrypt=strict"} {
		require.NoError(t, openWith(t, s, encrypt+trusted+name))
		requireCause(s, encrypt+trusted, unverified)
		requireCause(s, encrypt+"&certificate="+pemFile(t, other)+name, unverified)
		requireCause(s, encrypt+"&servercertificate="+pemFile(t, other), "doesn't match the provided certificate")
		requireCause(s, encrypt+trusted+name+"&tlsmin=1.3", "protocol version not supported")
	}
	requireCause(faketds.Start(t, nil), "encrypt=true", "server does not support encryption")
}

func TestTLS_ConnectsWithTheCurrentCertificateFile(t *testing.T) {
	ca := testcert.NewCA(t)
	issued := ca.Issue(t, "database.example")
	cert, err := tls.LoadX509KeyPair(issued.CertFile, issued.KeyFile)
	require.NoError(t, err)
	s := startTLS(t, cert)
	path := filepath.Join(t.TempDir(), "ca.pem")
	require.NoError(t, os.WriteFile(path, ca.CertPEM, 0o600))
	parameters := "encrypt=true&hostnameincertificate=database.example&certificate=" + url.QueryEscape(path)
	store, err := Open(t.Context(), Config{URL: strings.Replace(s.URL(), "encrypt=disable", parameters, 1)})
	require.NoError(t, err)
	defer func() { require.NoError(t, store.Close()) }()

	require.NoError(t, os.Remove(path))
	s.Disconnect()
	require.NoError(t, store.Ready(t.Context()), "the last usable file stays in use")

	require.NoError(t, os.WriteFile(path, testcert.NewCA(t).CertPEM, 0o600))
	s.Disconnect()
	require.ErrorContains(t, store.Ready(t.Context()), "cannot verify the database's certificate")
}
