// Package authn turns a bearer token or a client certificate into an [auth.Principal]. It also
// supplies the server's TLS configuration. It does not depend on a transport.
//
// Credentials and certificates are read from files, which are reloaded while the server runs. See
// docs/guides/secure.md.
package authn

import (
	"context"
	"crypto/sha256"
	"crypto/tls"
	"crypto/x509"
	"encoding/hex"
	"errors"
	"fmt"
	"log/slog"
	"reflect"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	lru "github.com/hashicorp/golang-lru/v2"
	"github.com/prometheus/client_golang/prometheus"

	"github.com/queuebox/queuebox/server/auth"
)

// cacheSize limits the number of verified credentials that are cached.
const cacheSize = 10_000

// Cause classifies an [Error].
type Cause string

const (
	// Missing means that the caller presented no credential.
	Missing Cause = "missing"
	// Invalid means that the credential is malformed, forged, revoked or meant for another service.
	Invalid Cause = "invalid"
	// Expired means that the credential's validity period has ended.
	Expired Cause = "expired"
	// Unmapped means that a valid JWT or certificate matches no principal in the auth file.
	Unmapped Cause = "unmapped"
	// Unavailable means that the OIDC issuer's keys could not be fetched. A retry may succeed.
	Unavailable Cause = "unavailable"
)

// Error reports why a credential was not accepted. It never contains the credential, so it is safe
// to log and to send to the caller.
type Error struct {
	Cause   Cause
	Message string
}

func (e *Error) Error() string { return e.Message }

func expiredError(what string, at time.Time) error {
	return &Error{Expired, what + " expired at " + at.UTC().Format(time.RFC3339) + "; obtain a new one"}
}

// Authenticator verifies credentials. It is safe for concurrent use.
type Authenticator struct {
	// Audit, if set before Run, is called for each change that a reload makes to the auth file or
	// the client CAs. Its arguments are slog key-value pairs, which contain no secret.
	Audit func(params ...any)
	// Reloaded, if set before Run, is called after each attempt to reload a file, such as "auth file".
	Reloaded func(file string, failed bool)
	// authFacts and caFacts hold the contents of the two files, for comparison at the next reload.
	authFacts, caFacts map[fact]bool

	cfg         Config
	log         *slog.Logger
	files       []*watchedFile
	reloaded    chan struct{} // tells runIssuers that the issuers may have changed
	certificate atomic.Pointer[tls.Certificate]
	clientCAs   atomic.Pointer[x509.CertPool]
	failures    *prometheus.CounterVec
	tokenExpiry *prometheus.GaugeVec

	// mu guards the fields below. The cache can be read without it.
	mu         sync.Mutex
	cache      *lru.Cache[cacheKey, *auth.Principal]
	index      index
	issuers    []*issuer // replaced, never modified
	trustedCAs []digest  // fingerprints of the client CAs
	bindings   map[string]*binding
}

type digest = [sha256.Size]byte

type cacheKey struct {
	hash          digest
	isCertificate bool
}

// credential holds the verified contents of a token or certificate.
type credential struct {
	identities []identity
	// signer is the fingerprint of the client CA or OIDC issuer key that signed the credential, or
	// the issuer's origin after a single sign-on. It is zero for a token in the auth file.
	signer digest
	// id, if set, becomes the principal's Credential.
	id string
	// name and expires, if set, override the principal's name and expiry time in the auth file.
	name    string
	expires time.Time
}

// binding records the principal that the auth file gave to a credential, so that a later reload can
// revoke that principal. Credentials with the same identities and signer share one binding.
// Bindings are stored outside the credential cache, because revocation must still end an open
// stream whose credential has been evicted from the cache.
type binding struct {
	identities []identity
	signer     digest
	principal  auth.Principal
	revoke     context.CancelFunc
}

// New reads the files named by cfg and registers the package's metrics. It returns an error if a
// file is unusable. It does not contact any OIDC issuer. The caller must also call Run.
func New(cfg Config, log *slog.Logger, registry prometheus.Registerer) (*Authenticator, error) {
	if err := cfg.validate(); err != nil {
		return nil, fmt.Errorf("invalid configuration: %w", err)
	}
	cache, err := lru.New[cacheKey, *auth.Principal](cacheSize)
	if err != nil {
		return nil, err
	}
	a := &Authenticator{cfg: cfg, log: log, cache: cache, bindings: map[string]*binding{}, reloaded: make(chan struct{}, 1)}
	a.tokenExpiry = prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "queuebox_token_expiry_timestamp_seconds",
		Help: "[STABLE] Unix time at which a token of the auth file expires. `token list` shows the ids. A token " +
			"that never expires has no series.",
	}, []string{"principal", "token_id"})
	if err := a.loadFiles(); err != nil {
		return nil, err
	}
	if err := a.registerMetrics(registry); err != nil {
		return nil, fmt.Errorf("register metrics: %w", err)
	}
	return a, nil
}

func (a *Authenticator) registerMetrics(registry prometheus.Registerer) error {
	a.failures = prometheus.NewCounterVec(prometheus.CounterOpts{
		Name: "queuebox_authentication_failures_total",
		Help: "Calls whose credential was `missing`, `invalid`, `expired` or `unmapped` (it matches no caller in the " +
			"auth file), or whose OIDC issuer was `unavailable`. Failed TLS handshakes are not counted.",
	}, []string{"cause"})
	if a.Required() {
		for _, cause := range []Cause{Missing, Invalid, Expired, Unmapped, Unavailable} {
			a.failures.WithLabelValues(string(cause))
		}
	}
	reloaded := prometheus.NewGaugeVec(prometheus.GaugeOpts{
		Name: "queuebox_credentials_reload_successful",
		Help: "0 while the `auth`, `certificate` or `client_ca` file is unusable and the server uses its previous " +
			"contents.",
	}, []string{"file"})
	for _, f := range a.files {
		f.usable = reloaded.WithLabelValues(f.label)
		f.usable.Set(1)
	}
	err := errors.Join(registry.Register(a.failures), registry.Register(reloaded), registry.Register(a.tokenExpiry))
	if err != nil || a.cfg.CertFile == "" {
		return err
	}
	return registry.Register(prometheus.NewGaugeFunc(prometheus.GaugeOpts{
		Name: "queuebox_tls_certificate_expiry_timestamp_seconds",
		Help: "[STABLE] Unix time at which the server's current certificate expires.",
	}, func() float64 { return float64(a.certificate.Load().Leaf.NotAfter.Unix()) }))
}

// Run reloads changed files and fetches the OIDC issuers' keys until ctx ends.
func (a *Authenticator) Run(ctx context.Context) {
	var wg sync.WaitGroup
	for _, f := range a.files {
		wg.Go(func() { f.watch(ctx, a.log, a.Reloaded) })
	}
	a.runIssuers(ctx)
	wg.Wait()
}

// Required reports whether callers must authenticate.
func (a *Authenticator) Required() bool { return a.cfg.AuthFile != "" }

// Authenticate returns the principal for a bearer token. If token is empty, it uses the client
// certificate chain instead. The chain must be the PeerCertificates of a completed TLS handshake,
// because the handshake proves that the client has the private key.
//
// Authenticate may wait up to five seconds for the OIDC issuer's keys. Every error is an [*Error].
func (a *Authenticator) Authenticate(ctx context.Context, token string, chain []*x509.Certificate) (*auth.Principal, error) {
	p, err := a.authenticate(ctx, token, chain)
	if e, ok := errors.AsType[*Error](err); ok {
		a.failures.WithLabelValues(string(e.Cause)).Inc()
	}
	return p, err
}

func (a *Authenticator) authenticate(ctx context.Context, token string, chain []*x509.Certificate) (*auth.Principal, error) {
	var key cacheKey
	switch {
	case token != "":
		// Tokens are looked up by hash, so the lookup time reveals nothing about a valid token.
		key.hash = sha256.Sum256([]byte(token))
	case len(chain) > 0 && a.cfg.ClientCAFile != "":
		key = cacheKey{sha256.Sum256(chain[0].Raw), true}
	case a.cfg.ClientCAFile == "":
		return nil, &Error{Missing, "this server requires a bearer token; it accepts client certificates only if started with --tls-client-ca"}
	default:
		return nil, &Error{Missing, "this server requires authentication; send a bearer token or a client certificate"}
	}
	if p, ok := a.cache.Get(key); ok && !expired(p.Expires) {
		return p, nil
	}
	c, err := a.verify(ctx, key, token, chain)
	if err != nil {
		return nil, err
	}
	return a.bind(&key, c)
}

// BehindTLSProxy reports whether clients use TLS even though their requests arrive in plaintext.
func (a *Authenticator) BehindTLSProxy() bool { return a.cfg.BehindTLSProxy }

// verify checks the token or certificate that key stands for.
func (a *Authenticator) verify(ctx context.Context, key cacheKey, token string, chain []*x509.Certificate) (c credential, err error) {
	switch {
	case key.isCertificate:
		c, err = a.verifyCertificate(chain)
	case strings.Count(token, ".") == 2 && len(a.currentIssuers()) > 0:
		c, err = a.verifyJWT(ctx, token, (*issuer).checkAudience, nil)
	default:
		c.identities = []identity{{tokenHash, hex.EncodeToString(key.hash[:])}}
	}
	if c.id == "" {
		c.id = key.id()
	}
	return c, err
}

// bind looks up a verified credential's identities in the auth file, and returns the resulting
// principal. It caches the principal under key, unless key is nil.
func (a *Authenticator) bind(key *cacheKey, c credential) (*auth.Principal, error) {
	a.mu.Lock()
	defer a.mu.Unlock()

	matched := slices.DeleteFunc(slices.Clone(c.identities), func(id identity) bool { return a.index[id] == nil })
	switch {
	case len(matched) == 0 && c.signer == digest{}:
		return nil, &Error{Invalid, "the token is unknown or was revoked; ask the server's operator for a new one"}
	case len(matched) == 0:
		var names []string
		for _, id := range c.identities[:min(len(c.identities), 5)] {
			names = append(names, id.String())
		}
		return nil, &Error{Unmapped, fmt.Sprintf("no principal matches [%s]; add one to the server's auth file", strings.Join(names, ", "))}
	case !a.trusts(c.signer): // the signer was removed during verification
		return nil, &Error{Invalid, "the credential's signer is no longer trusted; obtain a new credential"}
	}

	bindingKey := fmt.Sprint(c.signer, matched)
	b := a.bindings[bindingKey]
	if b == nil {
		b = &binding{identities: matched, signer: c.signer, principal: a.index.resolve(matched)}
		b.principal.Revoked, b.revoke = context.WithCancel(context.Background()) //nolint:fatcontext // a new root context, not a nested one
		a.bindings[bindingKey] = b
	}

	p := b.principal
	p.Identities = a.index.lasting(c)
	if c.name != "" {
		p.Name = c.name
	}
	if c.id != "" {
		p.Credential = c.id
	}
	if !c.expires.IsZero() {
		p.Expires = c.expires
	}

	if expired(p.Expires) {
		what := "the credential"
		if id := matched[0]; id.kind == tokenHash {
			what = fmt.Sprintf("token %s of principal %s", id.value[:idLength], p.Name)
		}
		return nil, expiredError(what, p.Expires)
	}

	if key != nil {
		a.cache.Add(*key, &p)
	}
	return &p, nil
}

// update calls change with a.mu held. It then revokes each principal that the change affected.
func (a *Authenticator) update(change func()) {
	a.mu.Lock()
	defer a.mu.Unlock()
	change()
	a.cache.Purge()
	for key, b := range a.bindings {
		previous := b.principal
		previous.Revoked = nil
		if !a.trusts(b.signer) || !reflect.DeepEqual(previous, a.index.resolve(b.identities)) {
			b.revoke()
			delete(a.bindings, key)
		}
	}
}

// trusts reports whether signer is a current client CA, issuer or issuer key. A token in the auth
// file has a zero signer, which is always trusted. a.mu must be held.
func (a *Authenticator) trusts(signer digest) bool {
	return signer == digest{} || slices.Contains(a.trustedCAs, signer) ||
		slices.ContainsFunc(a.issuers, func(i *issuer) bool { return signer == i.origin || slices.Contains(i.signers, signer) })
}

// expired reports whether a nonzero expiry time has passed. It uses the replica's clock, so that
// authentication works while the database is down.
func expired(at time.Time) bool { return !at.IsZero() && time.Until(at) <= 0 }
