package authn

import (
	"errors"
	"fmt"
	"net"
	"net/http"
)

// Config names the sources of credentials. The zero value disables TLS and authentication.
type Config struct {
	// CertFile and KeyFile enable TLS. They hold the server's PEM certificate chain and private key.
	CertFile, KeyFile string
	// AuthFile enables authentication. It lists the principals and the OpenID Connect issuers; see
	// docs/guides/secure.md.
	AuthFile string
	// ClientCAFile holds the PEM certificates of the CAs that sign client certificates. It requires
	// CertFile and AuthFile. A client without a certificate can still use a token.
	ClientCAFile string

	// OIDCTransport sends requests to each issuer that has no CA file. The default is
	// http.DefaultTransport.
	OIDCTransport http.RoundTripper

	// BehindTLSProxy allows a non-loopback listener without CertFile. AuthFile is still required.
	BehindTLSProxy bool
	// Insecure allows a non-loopback listener without CertFile or AuthFile. If those fields are
	// set, TLS and authentication still apply.
	Insecure bool
}

func (c *Config) validate() error {
	switch {
	case (c.CertFile == "") != (c.KeyFile == ""):
		return errors.New("CertFile and KeyFile must be set together")
	case c.ClientCAFile != "" && (c.CertFile == "" || c.AuthFile == ""):
		return errors.New("ClientCAFile requires CertFile and AuthFile")
	case c.BehindTLSProxy && c.AuthFile == "":
		return errors.New("BehindTLSProxy requires AuthFile")
	}
	return nil
}

// CheckListener returns an error if addr is a non-loopback TCP address and c lacks encryption or
// authentication, unless c.Insecure is set.
func (c *Config) CheckListener(addr net.Addr) error {
	tcp, ok := addr.(*net.TCPAddr)
	if !ok || tcp.IP.IsLoopback() || c.Insecure || (c.AuthFile != "" && (c.CertFile != "" || c.BehindTLSProxy)) {
		return nil
	}
	return fmt.Errorf("%s is not a loopback address; set AuthFile and either CertFile or BehindTLSProxy, or set Insecure on a trusted network", addr)
}
