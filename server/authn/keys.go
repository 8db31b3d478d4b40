package authn

import (
	"bytes"
	"context"
	"crypto"
	"crypto/rsa"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"os"
	"slices"
	"strings"
	"time"

	"github.com/go-jose/go-jose/v4"

	"github.com/queuebox/queuebox/internal/retry"
)

const (
	// An issuer's keys are fetched every refreshInterval. A failed fetch or a JWT that no key
	// verifies causes an earlier fetch, but fetches are at least minFetchInterval apart.
	// oidc.RemoteKeySet, in contrast, contacts the issuer for every forged token and keeps a
	// withdrawn key until a verification fails.
	refreshInterval  = 5 * time.Minute
	minFetchInterval = 10 * time.Second
	fetchTimeout     = 5 * time.Second
	maxResponseBytes = 1 << 20
	minRSABits       = 2048
)

// issuerState is an immutable record of the latest fetch of the issuer's keys.
type issuerState struct {
	keys   []signingKey
	failed bool // the latest fetch failed, so keys still holds the result of an earlier one
	// A send on request starts a fetch, and fetched is closed when that fetch ends. Both channels
	// are nil for minFetchInterval after each fetch, and remain nil while fetches keep failing.
	request, fetched chan struct{}
}

type signingKey struct {
	jose.JSONWebKey
	// fingerprint covers the issuer's settings too, so that changing them revokes the key's JWTs.
	fingerprint digest
}

func fingerprints(keys []signingKey) []digest {
	all := make([]digest, len(keys))
	for n, key := range keys {
		all[n] = key.fingerprint
	}
	return all
}

// allowFetch lets signerOf request the next fetch of the issuer's keys, and returns the channel on
// which that request arrives. Until the fetch ends, signerOf uses the given keys.
func (i *issuer) allowFetch(keys []signingKey) (request <-chan struct{}) {
	state := &issuerState{keys: keys, request: make(chan struct{}, 1), fetched: make(chan struct{})}
	i.state.Store(state)
	return state.request
}

// run fetches the issuer's keys periodically until ctx ends. Whenever they change, it calls the
// trust function with their fingerprints.
func (i *issuer) run(ctx context.Context, log *slog.Logger, trust func([]digest)) {
	for {
		previous := i.state.Load()
		keys, err := i.fetch(ctx)
		if err != nil {
			keys = previous.keys
			if ctx.Err() == nil {
				log.WarnContext(ctx, "cannot fetch the OIDC issuer's keys; retrying", "issuer", i.name, "url", i.URL, "error", fmt.Sprintf("%.500s", err))
			}
		} else if signers := fingerprints(keys); !slices.Equal(signers, fingerprints(previous.keys)) {
			trust(signers)
		}

		i.state.Store(&issuerState{keys: keys, failed: err != nil})
		if previous.fetched != nil {
			close(previous.fetched)
		}

		pause := minFetchInterval
		if i.KeyFile != "" && err == nil {
			pause = 2 * pollInterval
		}
		if retry.Sleep(ctx, pause) != nil {
			return
		}
		if i.KeyFile == "" && err == nil {
			select {
			case <-i.allowFetch(keys):
			case <-time.After(refreshInterval - minFetchInterval):
			case <-ctx.Done(): // the next fetch fails immediately and releases any waiting callers
			}
		}
	}
}

// signerOf returns the fingerprint of the key that signed jws. If there is none, it requests a
// fetch and waits for it, unless the last fetch failed or was too recent. A known key id does not
// prevent the fetch, because an issuer may replace a key and keep its id.
func (i *issuer) signerOf(ctx context.Context, jws *jose.JSONWebSignature) (digest, error) {
	header := jws.Signatures[0].Header
	signed := func(k signingKey) bool {
		if (header.KeyID != "" && k.KeyID != "" && k.KeyID != header.KeyID) || (k.Algorithm != "" && k.Algorithm != header.Algorithm) {
			return false
		}
		_, err := jws.Verify(k.Key)
		return err == nil
	}

	state := i.state.Load()
	at := slices.IndexFunc(state.keys, signed)
	if at < 0 && state.request != nil {
		select {
		case state.request <- struct{}{}:
		default:
		}
		select {
		case <-state.fetched:
			state = i.state.Load()
		case <-ctx.Done():
			state = &issuerState{failed: true}
		}
		at = slices.IndexFunc(state.keys, signed)
	}

	switch {
	case at >= 0:
		return state.keys[at].fingerprint, nil
	case state.failed:
		return digest{}, &Error{Unavailable, fmt.Sprintf("the server cannot fetch the keys of the OIDC issuer %q; retry later", i.name)}
	}
	return digest{}, invalidJWT("is not signed by a current key of the issuer %q", i.name)
}

// fetch reads the issuer's key file, or else its discovery document and then its key set.
func (i *issuer) fetch(ctx context.Context) ([]signingKey, error) {
	if i.KeyFile != "" {
		return i.readKeyFile()
	}

	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	token, err := i.token()
	if err != nil {
		return nil, err
	}

	data, err := i.get(ctx, strings.TrimSuffix(i.DiscoveryURL, "/")+"/.well-known/openid-configuration", token)
	if err != nil {
		return nil, err
	}
	var discovery struct {
		Issuer  string `json:"issuer"`
		KeysURL string `json:"jwks_uri"`
	}
	if json.Unmarshal(data, &discovery) != nil || discovery.Issuer != i.URL {
		return nil, fmt.Errorf("the discovery document names the issuer %q, not %q; correct the URL", discovery.Issuer, i.URL)
	}

	home, homeErr := url.Parse(i.DiscoveryURL)
	keysURL, err := url.Parse(discovery.KeysURL)
	if err := errors.Join(homeErr, err); err != nil {
		return nil, err
	}
	if token != "" {
		// The token goes only to the configured host. A Kubernetes API server advertises its keys
		// under another of its addresses, and serves them on all.
		keysURL.Scheme = home.Scheme
		keysURL.Host = home.Host
		var keys []signingKey
		if keys, homeErr = i.getKeys(ctx, keysURL.String(), token); homeErr == nil || keysURL.String() == discovery.KeysURL {
			return keys, homeErr
		}
	}

	keys, err := i.getKeys(ctx, discovery.KeysURL, "")
	if err != nil {
		return nil, errors.Join(homeErr, err)
	}
	return keys, nil
}

// token returns the current contents of the issuer's token file, if it has one.
func (i *issuer) token() (string, error) {
	if i.TokenFile == "" {
		return "", nil
	}
	data, err := os.ReadFile(i.TokenFile)
	if err != nil {
		return "", fmt.Errorf("token-file: %w", err)
	}
	return string(bytes.TrimSpace(data)), nil
}

func (i *issuer) get(ctx context.Context, address, token string) ([]byte, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, address, http.NoBody)
	if err != nil {
		return nil, err
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	resp, err := i.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	switch resp.StatusCode {
	case http.StatusOK:
		return io.ReadAll(resp.Body)
	case http.StatusUnauthorized, http.StatusForbidden:
		return nil, fmt.Errorf("%s returned status %d; give the issuer a valid token-file in the auth file", address, resp.StatusCode)
	}
	return nil, fmt.Errorf("%s returned status %d", address, resp.StatusCode)
}

func (i *issuer) getKeys(ctx context.Context, address, token string) ([]signingKey, error) {
	data, err := i.get(ctx, address, token)
	if err != nil {
		return nil, err
	}
	keys, ok := parseKeySet(data)
	if !ok {
		return nil, fmt.Errorf("%s returned no key set", address)
	}
	return i.usable(keys), nil
}

// readKeyFile returns the keys in the issuer's key file, if it has one.
func (i *issuer) readKeyFile() ([]signingKey, error) {
	if i.KeyFile == "" {
		return nil, nil
	}
	data, err := os.ReadFile(i.KeyFile)
	if err != nil {
		return nil, fmt.Errorf("key-file: %w", err)
	}
	keys, ok := parseKeySet(data)
	if !ok {
		keys = parsePEMKeys(data)
	}
	// An empty key set withdraws all keys.
	if usable := i.usable(keys); len(usable) > 0 || (ok && len(keys) == 0) {
		return usable, nil
	}
	return nil, fmt.Errorf("key-file %s: want a JWKS, or complete PEM public keys or certificates; an RSA key needs %d bits", i.KeyFile, minRSABits)
}

// parseKeySet parses a JWKS. A key that cannot verify signatures is returned as the zero value.
func parseKeySet(data []byte) (keys []jose.JSONWebKey, ok bool) {
	var set struct{ Keys []json.RawMessage }
	if json.Unmarshal(data, &set) != nil || set.Keys == nil {
		return nil, false
	}
	keys = make([]jose.JSONWebKey, len(set.Keys))
	for n, raw := range set.Keys {
		var key jose.JSONWebKey
		var extra struct {
			Operations []string `json:"key_ops"`
		}
		if key.UnmarshalJSON(raw) == nil && json.Unmarshal(raw, &extra) == nil && (key.Use == "" || key.Use == "sig") &&
			(extra.Operations == nil || slices.Contains(extra.Operations, "verify")) {
			keys[n] = key
		}
	}
	return keys, true
}

// parsePEMKeys returns nil unless every block is a complete public key or certificate.
func parsePEMKeys(data []byte) (keys []jose.JSONWebKey) {
	for block, rest := pem.Decode(data); block != nil; block, rest = pem.Decode(rest) {
		if key, err := x509.ParsePKIXPublicKey(block.Bytes); err == nil {
			keys = append(keys, jose.JSONWebKey{Key: key})
		} else if key, err := x509.ParsePKCS1PublicKey(block.Bytes); err == nil {
			keys = append(keys, jose.JSONWebKey{Key: key})
		} else if cert, err := x509.ParseCertificate(block.Bytes); err == nil {
			keys = append(keys, jose.JSONWebKey{Key: cert.PublicKey})
		}
	}
	if len(keys) != bytes.Count(data, []byte("-----BEGIN")) {
		return nil
	}
	return keys
}

// usable returns the strong public keys. RFC 7517, section 5, says to ignore the others.
func (i *issuer) usable(all []jose.JSONWebKey) (keys []signingKey) {
	for _, key := range all {
		if k, ok := key.Key.(*rsa.PublicKey); !key.IsPublic() || (ok && k.N.BitLen() < minRSABits) {
			continue
		}
		if thumbprint, err := key.Thumbprint(crypto.SHA256); err == nil {
			keys = append(keys, signingKey{key, sha256.Sum256(fmt.Appendf(thumbprint, "%q%#v", i.name, i.issuerEntry))})
		}
	}
	return keys
}

// issuerTransport limits the size of responses, and requires HTTPS unless the host is a loopback
// address. It removes the credential from a redirected request.
type issuerTransport struct {
	next   http.RoundTripper
	caFile string
}

// current returns a transport that trusts the present contents of the CA file, if there is one.
func (t issuerTransport) current() (http.RoundTripper, error) {
	if t.caFile == "" {
		return t.next, nil
	}
	data, err := os.ReadFile(t.caFile)
	if err != nil {
		return nil, fmt.Errorf("ca-file: %w", err)
	}
	config := &tls.Config{MinVersion: tls.VersionTLS12, RootCAs: x509.NewCertPool()}
	if !config.RootCAs.AppendCertsFromPEM(data) {
		return nil, fmt.Errorf("ca-file %s: want one or more PEM certificates", t.caFile)
	}
	return &http.Transport{Proxy: http.ProxyFromEnvironment, TLSClientConfig: config, TLSHandshakeTimeout: fetchTimeout, DisableKeepAlives: true}, nil
}

func (t issuerTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	next, err := t.current()
	if err := errors.Join(err, requireHTTPS(req.URL)); err != nil {
		return nil, err
	}
	if req.Response != nil {
		req = req.Clone(req.Context())
		req.Header.Del("Authorization")
	}
	resp, err := next.RoundTrip(req)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponseBytes)
	}
	return resp, err
}

func requireHTTPS(u *url.URL) error {
	host := u.Hostname()
	if (u.Scheme == "https" && host != "") || (u.Scheme == "http" && (host == "localhost" || net.ParseIP(host).IsLoopback())) {
		return nil
	}
	return fmt.Errorf("want an https:// URL, got %q", u.Redacted())
}
