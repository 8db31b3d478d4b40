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
	// AuthFile enables authentication. It lists the principals; see docs/guides/secure.md.
	AuthFile string
	// ClientCAFile holds the PEM certificates of the CAs that sign client certificates. It requires
	// CertFile and AuthFile. A client without a certificate can still use a token.
	ClientCAFile string

	// OIDCIssuer is the URL of an OpenID Connect issuer whose JWTs are accepted as tokens. It
	// requires OIDCAudience and AuthFile. The URL must use HTTPS unless its host is loopback. This
	// issuer is named "oidc". The auth file can define others.
	OIDCIssuer string
	// OIDCAudience must appear in the "aud" claim of every JWT.
	OIDCAudience string
	// OIDCGroupsClaim is the claim that lists a JWT's groups: a name, or a JSON Pointer to a nested
	// claim. The default is "groups".
	OIDCGroupsClaim string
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
	case (c.OIDCIssuer == "") != (c.OIDCAudience == ""):
		return errors.New("OIDCIssuer and OIDCAudience must be set together")
	case (c.OIDCIssuer != "" || c.BehindTLSProxy) && c.AuthFile == "":
		return errors.New("OIDCIssuer and BehindTLSProxy require AuthFile")
	case c.OIDCIssuer != "":
		if err := c.issuer().validate(); err != nil {
			return fmt.Errorf("OIDC issuer: %w", err)
		}
	}
	return nil
}

func (c *Config) issuer() issuerEntry {
	return issuerEntry{URL: c.OIDCIssuer, Audiences: []string{c.OIDCAudience}, GroupsClaim: c.OIDCGroupsClaim}
}

// CheckListener returns an error if addr is a non-loopback TCP address and c lacks encryption or
// authentication, unless c.Insecure is set.
func (c *Config) CheckListener(addr net.Addr) error {
	tcp, ok := addr.(*net.TCPAddr)
	if !ok || tcp.IP.IsLoopback() || c.Insecure || c.AuthFile != "" && (c.CertFile != "" || c.BehindTLSProxy) {
		return nil
	}
	return fmt.Errorf("%s is not a loopback address; set AuthFile and either CertFile or BehindTLSProxy, or set Insecure on a trusted network", addr)
}
