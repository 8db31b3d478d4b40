package authn_test

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"encoding/json"
	"maps"
	"net/http"
	"net/http/httptest"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
)

const issuerURL = "https://login.example.com"

type claims = map[string]any

// issuer serves OIDC discovery and one signing key. It is also a RoundTripper, for use in synctest.
type issuer struct {
	t            *testing.T
	url, keysURL string
	key          atomic.Pointer[jose.JSONWebKey]
	down         atomic.Bool
	fetches      atomic.Int64
}

// addIssuer adds the issuer "login" to the auth file. Its subject alice is the principal mailer, and
// its group sre is the principal ops.
func (f *files) addIssuer() *issuer {
	i := &issuer{t: f.t, url: issuerURL, keysURL: issuerURL + "/keys"}
	i.key.Store(newKey(f.t, "first"))
	f.OIDCTransport = i
	f.replace("principals:\n", "issuers:\n  login: {url: '"+i.url+"', audiences: [queuebox]}\nprincipals:\n")
	f.replace("  mailer:\n", "  mailer:\n    subjects: {login: [alice]}\n")
	f.replace("  ops:\n", "  ops:\n    groups: {login: [sre]}\n")
	return i
}

func newKey(t *testing.T, id string) *jose.JSONWebKey {
	t.Helper()
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	return &jose.JSONWebKey{Key: key, KeyID: id, Algorithm: "ES256"}
}

func (i *issuer) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	if r.URL.Path == "/keys" {
		_ = json.NewEncoder(w).Encode(claims{"keys": []any{claims{"kty": "unknown"}, i.key.Load().Public()}})
		return
	}
	i.fetches.Add(1)
	if i.down.Load() {
		w.WriteHeader(http.StatusBadGateway)
		return
	}
	_ = json.NewEncoder(w).Encode(claims{"issuer": i.url, "jwks_uri": i.keysURL})
}

func (i *issuer) RoundTrip(r *http.Request) (*http.Response, error) {
	w := httptest.NewRecorder()
	i.ServeHTTP(w, r)
	return w.Result(), nil
}

// sign returns a JWT for alice with the given claims changed. A nil value removes a claim.
func (i *issuer) sign(changes claims) string { return i.signWith(i.key.Load(), changes) }

func (i *issuer) signWith(key *jose.JSONWebKey, changes claims) string {
	i.t.Helper()
	all := claims{"iss": i.url, "aud": "queuebox", "sub": "alice", "exp": time.Now().Add(time.Hour).Unix()}
	maps.Copy(all, changes)
	maps.DeleteFunc(all, func(_ string, v any) bool { return v == nil })
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.SignatureAlgorithm(key.Algorithm), Key: key}, nil)
	require.NoError(i.t, err)
	token, err := jwt.Signed(signer).Claims(all).Serialize()
	require.NoError(i.t, err)
	return token
}

// Rules: A3
func TestOIDC_JWTSubjectsAndGroups(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFiles(t)
		i := f.addIssuer()
		f.replace("audiences:", "groups-claim: roles, audiences:")
		r := f.run()
		token := i.sign(claims{"groups": []string{"sre"}, "exp": time.Now().Add(6 * time.Minute).Unix()})
		alice := r.accepts(token)
		require.Same(t, alice, r.accepts(token), "the result is cached")
		require.Equal(t, "login:alice", alice.Name)
		require.Len(t, alice.Grants, 2)
		both := r.accepts(i.sign(claims{"roles": []string{"staff", "sre"}}))
		require.Len(t, both.Grants, 3)
		require.Equal(t, 70, both.Limits.Streams)
		require.True(t, r.accepts(i.sign(claims{"sub": "bob", "roles": "sre"})).Allows(auth.Admin, "q"))
		r.rejects(authn.Unmapped, i.sign(claims{"sub": "sre", "roles": "alice"}))

		f.replace("[sre]", "[]")
		advance(time.Second)
		require.Error(t, both.Revoked.Err())
		advance(6 * time.Minute)
		require.NoError(t, alice.Revoked.Err())
		r.rejects(authn.Expired, token)
	})
}

func TestOIDC_IssuerOutageAndKeyRotation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFiles(t)
		i, static := f.addIssuer(), f.token("ops", time.Time{})
		i.down.Store(true)
		r, token := f.run(), i.sign(nil)
		r.rejects(authn.Unavailable, token)
		r.accepts(static)
		i.down.Store(false)
		advance(10 * time.Second)
		p := r.accepts(token)

		before := i.fetches.Load()
		for range 60 {
			advance(time.Second)
			r.rejects(authn.Invalid, i.signWith(newKey(t, rand.Text()), nil))
		}
		require.EqualValues(t, 6, i.fetches.Load()-before, "forged key ids cause one fetch in 10 seconds")

		i.down.Store(true)
		advance(6 * time.Minute)
		r.accepts(i.sign(nil))
		i.down.Store(false)
		advance(time.Minute)

		i.key.Store(newKey(t, "second"))
		second := r.accepts(i.sign(nil))
		require.Error(t, p.Revoked.Err())
		r.rejects(authn.Invalid, token)

		i.key.Store(newKey(t, "third"))
		advance(5 * time.Minute)
		require.Error(t, second.Revoked.Err(), "a withdrawn key is noticed without any call")
	})
}

func TestOIDC_IssuerKeysRequireHTTPS(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFiles(t)
		i := f.addIssuer()
		i.keysURL = "http://login.example.com/keys"
		f.run().rejects(authn.Unavailable, i.sign(nil))
	})
}
