package authn

import (
	"bytes"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/pem"
	"errors"
	"fmt"
	"strings"
)

// TLSConfig returns a server configuration that offers the given ALPN protocols, or nil if TLS is
// disabled. Each handshake uses the latest certificate and client CAs.
func (a *Authenticator) TLSConfig(protocols ...string) *tls.Config {
	if a.cfg.CertFile == "" {
		return nil
	}
	return &tls.Config{MinVersion: tls.VersionTLS12, GetConfigForClient: func(*tls.ClientHelloInfo) (*tls.Config, error) {
		c := &tls.Config{
			MinVersion: tls.VersionTLS12, NextProtos: protocols,
			Certificates: []tls.Certificate{*a.certificate.Load()}, ClientCAs: a.clientCAs.Load(),
		}
		if c.ClientCAs != nil {
			c.ClientAuth = tls.VerifyClientCertIfGiven // health checks and token users have no certificate
		}
		return c, nil
	}}
}

// HasHostname reports whether the server's current certificate is valid for host.
func (a *Authenticator) HasHostname(host string) bool {
	c := a.certificate.Load()
	return c != nil && c.Leaf.VerifyHostname(host) == nil
}

func (a *Authenticator) setCertificate(contents [][]byte) error {
	chain, err := parseCertificates(contents[0])
	if err != nil {
		return err
	}
	pair, err := tls.X509KeyPair(contents[0], contents[1])
	if err != nil {
		return err
	}
	pair.Leaf = chain[0]
	if expired(pair.Leaf.NotAfter) {
		return expiredError("the certificate", pair.Leaf.NotAfter)
	}
	a.certificate.Store(&pair)
	return nil
}

func (a *Authenticator) setClientCAs(contents [][]byte) error {
	cas, err := parseCertificates(contents[0])
	if err != nil {
		return err
	}
	pool := x509.NewCertPool()
	fingerprints := make([]digest, len(cas))
	facts := map[fact]bool{}
	for i, ca := range cas {
		pool.AddCert(ca)
		fingerprints[i] = sha256.Sum256(ca.Raw)
		facts[fact{text: fmt.Sprintf("client CA %x (%s)", fingerprints[i], ca.Subject)}] = true
	}
	a.update(func() {
		a.clientCAs.Store(pool)
		a.trustedCAs = fingerprints
	})
	a.auditChanges(&a.caFacts, facts)
	return nil
}

// parseCertificates returns the certificates in a PEM file. It rejects a truncated block, which the
// standard library would silently skip.
func parseCertificates(data []byte) ([]*x509.Certificate, error) {
	var der []byte
	undecoded := bytes.Count(data, []byte("-----BEGIN"))
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		undecoded--
		if block.Type == "CERTIFICATE" {
			der = append(der, block.Bytes...)
		}
	}
	if len(der) == 0 || undecoded > 0 {
		return nil, errors.New("want one or more complete PEM certificates")
	}
	return x509.ParseCertificates(der)
}

// verifyCertificate repeats the verification that the handshake did. The certificate may have
// expired since then, or its CA may have been removed.
func (a *Authenticator) verifyCertificate(presented []*x509.Certificate) (credential, error) {
	leaf := presented[0]
	intermediates := x509.NewCertPool()
	if expired(leaf.NotAfter) {
		return credential{}, expiredError("the certificate", leaf.NotAfter)
	}
	for _, cert := range presented[1:] {
		intermediates.AddCert(cert)
	}
	chains, err := leaf.Verify(x509.VerifyOptions{
		Roots: a.clientCAs.Load(), Intermediates: intermediates, KeyUsages: []x509.ExtKeyUsage{x509.ExtKeyUsageClientAuth},
	})
	if err != nil {
		return credential{}, &Error{Invalid, "the client certificate is not trusted (" + err.Error() + "); reconnect with a new one"}
	}

	chain := chains[0]
	c := credential{signer: sha256.Sum256(chain[len(chain)-1].Raw), expires: leaf.NotAfter}
	for _, cert := range chain {
		if cert.NotAfter.Before(c.expires) {
			c.expires = cert.NotAfter
		}
	}

	for _, uri := range leaf.URIs {
		c.identities = append(c.identities, identity{certificateURI, uri.String()})
	}
	for _, name := range leaf.DNSNames {
		c.identities = append(c.identities, identity{certificateDNS, strings.ToLower(name)})
	}
	if len(c.identities) == 0 {
		return c, &Error{Unmapped, "the client certificate has no URI or DNS subject alternative name; reissue it with one"}
	}
	return c, nil
}
