package authn

import (
	"cmp"
	"context"
	"crypto"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"slices"
	"sync/atomic"
	"time"

	"github.com/coreos/go-oidc/v3/oidc"
	"github.com/go-jose/go-jose/v4"

	"github.com/queuebox/queuebox/internal/retry"
)

const (
	// The issuer's keys are fetched every refreshInterval. A failed fetch or a JWT with an unknown
	// key id causes an earlier fetch, but fetches are at least minFetchInterval apart.
	refreshInterval  = 5 * time.Minute
	minFetchInterval = 10 * time.Second
	fetchTimeout     = 5 * time.Second
	maxResponseBytes = 1 << 20
)

// issuer verifies the JWTs of one OIDC issuer. It does not use oidc.RemoteKeySet, which contacts
// the issuer for every forged token and keeps a withdrawn key until a verification fails.
type issuer struct {
	cfg    Config
	client *http.Client
	state  atomic.Pointer[issuerState]
}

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
	fingerprint digest
}

func newIssuer(cfg Config) (*issuer, error) {
	u, err := url.Parse(cfg.OIDCIssuer)
	if err != nil || u.User != nil {
		return nil, errors.New("OIDC issuer: want a URL without credentials, such as https://login.example.com")
	}
	if err := requireHTTPS(u); err != nil {
		return nil, fmt.Errorf("OIDC issuer: %w", err)
	}
	if cfg.OIDCTransport == nil {
		cfg.OIDCTransport = http.DefaultTransport
	}
	i := &issuer{cfg: cfg, client: &http.Client{Transport: issuerTransport{cfg.OIDCTransport}}}
	i.allowFetch(nil)
	return i, nil
}

// allowFetch lets keysFor request the next fetch of the issuer's keys, and returns the channel on
// which that request arrives. Until the fetch ends, keysFor uses the given keys.
func (i *issuer) allowFetch(keys []signingKey) (request <-chan struct{}) {
	state := &issuerState{keys: keys, request: make(chan struct{}, 1), fetched: make(chan struct{})}
	i.state.Store(state)
	return state.request
}

// run fetches the issuer's keys periodically until ctx ends. After each successful fetch, it calls
// the trust function with their fingerprints.
func (i *issuer) run(ctx context.Context, log *slog.Logger, trust func([]digest)) {
	for {
		previous := i.state.Load()
		keys, err := i.fetch(ctx)
		if err != nil {
			keys = previous.keys
			if ctx.Err() == nil {
				log.WarnContext(ctx, "cannot fetch the OIDC issuer's keys; retrying", "issuer", i.cfg.OIDCIssuer, "error", fmt.Sprintf("%.500s", err))
			}
		} else {
			fingerprints := make([]digest, len(keys))
			for n, key := range keys {
				fingerprints[n] = key.fingerprint
			}
			trust(fingerprints)
		}
		i.state.Store(&issuerState{keys: keys, failed: err != nil})
		if previous.fetched != nil {
			close(previous.fetched)
		}
		if retry.Sleep(ctx, minFetchInterval) != nil {
			return
		}
		if err == nil {
			select {
			case <-i.allowFetch(keys):
			case <-time.After(refreshInterval - minFetchInterval):
			case <-ctx.Done(): // the next fetch fails immediately and releases any waiting callers
			}
		}
	}
}

// fetch reads the issuer's discovery document and then its key set (RFC 7517).
func (i *issuer) fetch(ctx context.Context) ([]signingKey, error) {
	ctx, cancel := context.WithTimeout(ctx, fetchTimeout)
	defer cancel()
	provider, err := oidc.NewProvider(oidc.ClientContext(ctx, i.client), i.cfg.OIDCIssuer)
	if err != nil {
		return nil, err
	}
	var discovery oidc.ProviderConfig
	if err := provider.Claims(&discovery); err != nil {
		return nil, err
	}
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, discovery.JWKSURL, http.NoBody)
	if err != nil {
		return nil, err
	}
	resp, err := i.client.Do(req)
	if err != nil {
		return nil, err
	}
	defer func() { _ = resp.Body.Close() }()
	var set struct{ Keys []json.RawMessage }
	if resp.StatusCode != http.StatusOK || json.NewDecoder(resp.Body).Decode(&set) != nil || set.Keys == nil {
		return nil, fmt.Errorf("%s returned status %d and no key set", discovery.JWKSURL, resp.StatusCode)
	}
	var keys []signingKey
	for _, raw := range set.Keys {
		var key jose.JSONWebKey
		if key.UnmarshalJSON(raw) != nil || !key.IsPublic() || key.Use == "enc" {
			continue // RFC 7517, section 5, says to ignore unusable keys
		}
		if fingerprint, err := key.Thumbprint(crypto.SHA256); err == nil {
			keys = append(keys, signingKey{key, digest(fingerprint)})
		}
	}
	return keys, nil
}

// keysFor returns the keys with the given id, or all keys if id is empty. If there are none, it
// requests a fetch and waits for it, unless the last fetch failed or was too recent.
func (i *issuer) keysFor(ctx context.Context, id string) ([]signingKey, error) {
	matching := func(s *issuerState) []signingKey {
		return slices.DeleteFunc(slices.Clone(s.keys), func(k signingKey) bool { return id != "" && k.KeyID != id })
	}
	state := i.state.Load()
	if len(matching(state)) == 0 && state.request != nil {
		select {
		case state.request <- struct{}{}:
		default:
		}
		select {
		case <-state.fetched:
		case <-ctx.Done():
		}
		state = i.state.Load()
	}
	keys := matching(state)
	if len(keys) == 0 && (state.failed || ctx.Err() != nil) {
		return nil, &Error{Unavailable, "the server cannot fetch the OIDC issuer's keys; retry later"}
	}
	return keys, nil
}

// verify checks a JWT's algorithm, signature, issuer, audience and validity period.
func (i *issuer) verify(ctx context.Context, token string) (credential, error) {
	jws, err := jose.ParseSignedCompact(token, []jose.SignatureAlgorithm{
		jose.RS256, jose.RS384, jose.RS512, jose.PS256, jose.PS384, jose.PS512, jose.ES256, jose.ES384, jose.ES512, jose.EdDSA,
	})
	if err != nil {
		// Omit the parser's error, which may quote the token.
		return credential{}, &Error{Invalid, "the JWT is malformed or is not signed with RSA, ECDSA or EdDSA"}
	}
	header := jws.Signatures[0].Header
	keys, err := i.keysFor(ctx, header.KeyID)
	if err != nil {
		return credential{}, err
	}
	at := slices.IndexFunc(keys, func(k signingKey) bool {
		_, err := jws.Verify(k.Key)
		return err == nil
	})
	if at < 0 {
		return credential{}, &Error{Invalid, "the JWT is not signed by a current key of the server's OIDC issuer"}
	}
	verified, err := oidc.NewVerifier(i.cfg.OIDCIssuer, &oidc.StaticKeySet{PublicKeys: []crypto.PublicKey{keys[at].Key}},
		&oidc.Config{ClientID: i.cfg.OIDCAudience, SupportedSigningAlgs: []string{header.Algorithm}}).Verify(ctx, token)
	if e, ok := errors.AsType[*oidc.TokenExpiredError](err); ok {
		return credential{}, expiredError(e.Expiry)
	}
	if err != nil {
		return credential{}, &Error{Invalid, "the JWT was rejected: " + err.Error()}
	}
	if verified.Subject == "" {
		return credential{}, &Error{Invalid, `the JWT has no "sub" claim`}
	}
	c := credential{
		identities: []identity{{oidcSubject, verified.Subject}},
		signer:     keys[at].fingerprint, name: "oidc:" + verified.Subject, expires: verified.Expiry,
	}
	for _, group := range stringsOf(verified, cmp.Or(i.cfg.OIDCGroupsClaim, "groups")) {
		c.identities = append(c.identities, identity{oidcGroup, group})
	}
	return c, nil
}

// stringsOf returns the sorted values of a JWT claim that is a string or an array of strings. It
// returns nil for any other claim.
func stringsOf(token *oidc.IDToken, claim string) []string {
	var claims map[string]json.RawMessage
	var one string
	var many []string
	switch {
	case token.Claims(&claims) != nil:
	case json.Unmarshal(claims[claim], &many) == nil:
		slices.Sort(many)
		return slices.Compact(many)
	case json.Unmarshal(claims[claim], &one) == nil:
		return []string{one}
	}
	return nil
}

// issuerTransport limits the size of responses. It also requires HTTPS for every request, including
// redirects, unless the host is a loopback address.
type issuerTransport struct{ next http.RoundTripper }

func (t issuerTransport) RoundTrip(req *http.Request) (*http.Response, error) {
	if err := requireHTTPS(req.URL); err != nil {
		return nil, err
	}
	resp, err := t.next.RoundTrip(req)
	if err == nil {
		resp.Body = http.MaxBytesReader(nil, resp.Body, maxResponseBytes)
	}
	return resp, err
}

func requireHTTPS(u *url.URL) error {
	host := u.Hostname()
	if u.Scheme == "https" && host != "" || u.Scheme == "http" && (host == "localhost" || net.ParseIP(host).IsLoopback()) {
		return nil
	}
	return fmt.Errorf("want an https:// URL, got %q", u.Redacted())
}
