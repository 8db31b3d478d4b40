package authn_test

import (
	"crypto/rand"
	"crypto/rsa"
	"crypto/x509"
	"encoding/json"
	"encoding/pem"
	"fmt"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/prometheus/client_golang/prometheus"
	"github.com/stretchr/testify/require"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/test/testutil/testcert"
)

// hosts is a RoundTripper that passes each request to the handler of its host. A request to another
// host hangs.
type hosts map[string]http.Handler

func (h hosts) RoundTrip(r *http.Request) (*http.Response, error) {
	handler := h[r.URL.Host]
	if handler == nil {
		<-r.Context().Done()
		return nil, r.Context().Err()
	}
	w := httptest.NewRecorder()
	handler.ServeHTTP(w, r)
	return w.Result(), nil
}

func newIssuer(t *testing.T, host string) *issuer {
	t.Helper()
	i := &issuer{t: t, url: "https://" + host, keysURL: "https://" + host + "/keys"}
	i.key.Store(newKey(t, "first"))
	return i
}

// beside writes a file in the auth file's directory.
func (f *files) beside(name, text string) {
	f.t.Helper()
	f.write(filepath.Join(filepath.Dir(f.AuthFile), name), text)
}

// oneIssuer writes an auth file with the issuer "a", whose subject alice and group sre have grants.
func (f *files) oneIssuer(settings string) {
	f.t.Helper()
	f.write(f.AuthFile, `
issuers:
  a: {audiences: [queuebox], `+settings+`}
principals:
  alice: {grants: ['worker:mail'], subjects: {a: [alice, alice@example.com]}}
  ops: {grants: ['admin:*'], groups: {a: [sre]}}
`)
}

// signRaw signs the given text as a JWT's payload.
func signRaw(t *testing.T, key *jose.JSONWebKey, header map[jose.HeaderKey]any, payload string) string {
	t.Helper()
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.SignatureAlgorithm(key.Algorithm), Key: key}, &jose.SignerOptions{ExtraHeaders: header})
	require.NoError(t, err)
	jws, err := signer.Sign([]byte(payload))
	require.NoError(t, err)
	token, err := jws.CompactSerialize()
	require.NoError(t, err)
	return token
}

func keySet(t *testing.T, keys ...any) string {
	t.Helper()
	data, err := json.Marshal(claims{"keys": append([]any{}, keys...)})
	require.NoError(t, err)
	return string(data)
}

func publicPEM(t *testing.T, key *jose.JSONWebKey) string {
	t.Helper()
	der, err := x509.MarshalPKIXPublicKey(key.Public().Key)
	require.NoError(t, err)
	return string(pem.EncodeToMemory(&pem.Block{Type: "PUBLIC KEY", Bytes: der}))
}

const twoIssuers = `
issuers:
  a: {url: 'https://a', audiences: [queuebox]}
  b: {url: 'https://b', audiences: [other, queuebox]}
principals:
  mailer: {grants: ['worker:mail'], subjects: {a: [alice]}}
  reader: {grants: ['observer:mail'], subjects: {b: [alice]}}
  ops: {grants: ['admin:*'], groups: {a: [sre]}}
`

// Rules: A2
func TestIssuers_IdentitiesBelongToTheirIssuer(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, a, b := newFiles(t), newIssuer(t, "a"), newIssuer(t, "b")
		f.OIDCTransport = hosts{"a": a, "b": b}
		f.write(f.AuthFile, twoIssuers)
		r := f.run()
		for i, want := range map[*issuer]string{a: "a:alice [worker:mail]", b: "b:alice [observer:mail]"} {
			p := r.accepts(i.sign(nil))
			require.Equal(t, want, fmt.Sprint(p.Name, " ", p.Grants))
		}
		require.True(t, r.accepts(a.sign(claims{"sub": "bob", "groups": "sre"})).Allows(auth.Admin, "q"))
		r.rejects(authn.Unmapped, b.sign(claims{"sub": "bob", "groups": []string{"sre", "a:sre"}}))
		r.rejects(authn.Unmapped, b.sign(claims{"sub": "a:alice"}))
		r.rejects(authn.Invalid, b.sign(claims{"iss": a.url}))
		r.rejects(authn.Invalid, a.sign(claims{"aud": "other"}))
		r.accepts(b.sign(claims{"aud": []string{"x", "other"}}))

		require.Equal(t, "a:id-7", r.accepts(a.sign(claims{"jti": "id-7"})).Credential)
		token := a.sign(nil)
		require.Equal(t, "a:"+authn.TokenID(token), r.accepts(token).Credential)
	})
}

func TestIssuers_UnreachableIssuerDoesNotDelayAnother(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, a, b := newFiles(t), newIssuer(t, "a"), newIssuer(t, "b")
		f.OIDCTransport = hosts{"b": b}
		f.write(f.AuthFile, twoIssuers)
		start := time.Now()
		r := f.run()
		blocked := make(chan error)
		go func() {
			_, err := r.Authenticate(t.Context(), a.sign(nil), nil)
			blocked <- err
		}()
		synctest.Wait()
		r.accepts(b.sign(nil))
		require.Zero(t, time.Since(start))
		require.ErrorContains(t, <-blocked, `cannot fetch the keys of the OIDC issuer "a"`)
	})
}

// Rules: A3
func TestIssuers_ReloadAddsChangesAndRemovesIssuers(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, a, b := newFiles(t), newIssuer(t, "a"), newIssuer(t, "b")
		f.OIDCTransport = hosts{"a": a, "b": b}
		f.oneIssuer("url: 'https://a'")
		r := f.run()
		r.accepts(a.sign(nil))
		r.rejects(authn.Invalid, b.sign(nil))

		a.down.Store(true)
		f.write(f.AuthFile, twoIssuers)
		advance(time.Second)
		token := b.sign(claims{"aud": "other"})
		second := r.accepts(token)
		first := r.accepts(a.sign(nil)) // an unchanged issuer keeps its keys

		f.write(f.AuthFile, strings.Replace(twoIssuers, "other, ", "", 1))
		advance(time.Second)
		require.Error(t, second.Revoked.Err())
		require.NoError(t, first.Revoked.Err())
		r.rejects(authn.Invalid, token)

		third := r.accepts(b.sign(nil))
		f.oneIssuer("url: 'https://a'")
		advance(time.Second)
		require.Error(t, third.Revoked.Err())
		fetches := b.fetches.Load()
		advance(time.Hour)
		require.Equal(t, fetches, b.fetches.Load(), "a removed issuer is not contacted")
	})
}

// Rules: A2
func TestIssuers_JWTMustBeAnUnambiguousBearerToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFiles(t)
		i := f.addIssuer()
		r, now := f.run(), time.Now().Unix()
		sign := func(header map[jose.HeaderKey]any, members string) string {
			return signRaw(t, i.key.Load(), header, fmt.Sprintf(`{"iss":%q,"aud":"queuebox","exp":%d,%s}`, i.url, now+600, members))
		}
		for _, members := range []string{
			`"sub":"mallory","Sub":"alice"`, `"Sub":"mallory","sub":"alice"`, `"sub":"mallory","ſub":"alice"`, `"SUB":"alice"`,
			`"sub":"mallory","sub":"alice"`, `"sub":"mallory","\u0073ub":"alice"`, `"sub":"alice","x":{"a":1,"a":2}`,
			`"sub":"alice","Aud":"queuebox"`, `"sub":"alice","EXP":1`, `"sub":"bob","groups":"x","Groups":"sre"`,
			`"sub":"alice","events":{}`, `"sub":"alice","cnf":{"jkt":"x"}`, `"sub":"alice","typ":"Refresh"`, `"sub":"alice","token_use":"refresh"`,
			fmt.Sprintf(`"sub":"alice","nbf":%d`, now+61), fmt.Sprintf(`"sub":"alice","iat":%d`, now+61), `"sub":"alice","nbf":1e300`,
		} {
			_, err := r.Authenticate(t.Context(), sign(nil, members), nil)
			require.ErrorContains(t, err, "the JWT", members)
		}
		r.rejects(authn.Unmapped, sign(nil, `"sub":"bob","Groups":"sre"`))
		r.rejects(authn.Expired, i.sign(claims{"exp": time.Time{}.Unix()}))
		r.accepts(sign(nil, fmt.Sprintf(`"sub":"alice","nbf":%d,"typ":"Bearer","name":"a","Name":"b"`, now+60)))

		for _, header := range []map[jose.HeaderKey]any{
			{"typ": "logout+jwt"},
			{"typ": "application/secevent+jwt"},
			{"typ": "dpop+jwt"},
			{"typ": 1},
			{"crit": []string{"x"}, "x": 1},
			{"crit": []string{"b64"}, "b64": true},
		} {
			r.rejects(authn.Invalid, sign(header, `"sub":"alice"`))
		}
		for _, typ := range []string{"JWT", "at+jwt", "application/AT+JWT"} {
			r.accepts(sign(map[jose.HeaderKey]any{"typ": typ}, `"sub":"alice"`))
		}
	})
}

func TestIssuers_KeyReplacedUnderItsIDIsFetched(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f := newFiles(t)
		i := f.addIssuer()
		r := f.run()
		old := r.accepts(i.sign(nil))
		advance(10 * time.Second)
		i.key.Store(newKey(t, "first"))
		r.accepts(i.sign(nil))
		require.Error(t, old.Revoked.Err())

		before := i.fetches.Load()
		for range 60 {
			advance(time.Second)
			r.rejects(authn.Invalid, i.signWith(newKey(t, "first"), nil))
		}
		require.EqualValues(t, 6, i.fetches.Load()-before, "forged signatures cause one fetch in 10 seconds")
	})
}

// Rules: A2
func TestIssuers_OnlyStrongSigningKeysAreUsed(t *testing.T) {
	weak, err := rsa.GenerateKey(rand.Reader, 1024)
	require.NoError(t, err)
	strong, err := rsa.GenerateKey(rand.Reader, 2048)
	require.NoError(t, err)
	synctest.Test(t, func(t *testing.T) {
		f, i := newFiles(t), newIssuer(t, "a")
		weakKey, strongKey := &jose.JSONWebKey{Key: weak, Algorithm: "RS256"}, &jose.JSONWebKey{Key: strong, Algorithm: "RS256"}
		encrypting, wrapping, private := newKey(t, "e"), newKey(t, "w"), newKey(t, "p")
		encrypting.Use = "enc"
		set := keySet(t, weakKey.Public(), strongKey.Public(), encrypting.Public(), wrapping.Public(), private)
		f.beside("keys", strings.Replace(set, `"kid":"w"`, `"kid":"w","key_ops":["wrapKey"]`, 1))
		f.oneIssuer("url: 'https://a', key-file: keys")
		r := f.run()
		r.accepts(i.signWith(strongKey, nil))
		for _, key := range []*jose.JSONWebKey{weakKey, encrypting, wrapping, private, {Key: strong, Algorithm: "PS256"}} {
			r.rejects(authn.Invalid, i.signWith(key, nil))
		}
	})
}

// Rules: A3
func TestIssuers_KeyFileIsReloaded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, i, next := newFiles(t), newIssuer(t, "a"), newKey(t, "next")
		i.url, f.OIDCTransport = "kubernetes/serviceaccount", hosts{}
		f.beside("keys", publicPEM(t, i.key.Load()))
		f.oneIssuer("url: kubernetes/serviceaccount, key-file: keys")
		r := f.run()
		first := r.accepts(i.sign(nil))
		r.rejects(authn.Invalid, i.signWith(next, nil))

		f.beside("keys", publicPEM(t, next)+publicPEM(t, i.key.Load())[:60])
		advance(time.Minute)
		require.NoError(t, first.Revoked.Err(), "a truncated file changes nothing")

		f.beside("keys", keySet(t, next.Public()))
		advance(10 * time.Second)
		require.Error(t, first.Revoked.Err())
		second := r.accepts(i.signWith(next, nil))

		f.beside("keys", keySet(t))
		advance(time.Second)
		require.Error(t, second.Revoked.Err())
	})
}

// Rules: A2
func TestIssuers_NestedAndEmailClaims(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, i := newFiles(t), newIssuer(t, "a")
		f.OIDCTransport = i
		f.oneIssuer("url: 'https://a'")
		r := f.run()
		use := func(settings string) {
			f.oneIssuer("url: 'https://a', " + settings)
			advance(time.Second)
		}
		use("subject-claim: /kubernetes.io/serviceaccount/name, groups-claim: '/https:~1~1example.com~1claims/roles'")
		account := claims{"serviceaccount": claims{"name": "bob"}}
		require.Equal(t, "a:bob", r.accepts(i.sign(claims{"kubernetes.io": account, "https://example.com/claims": claims{"roles": []string{"sre"}}})).Name)
		r.rejects(authn.Unmapped, i.sign(claims{"kubernetes.io": account, "groups": "sre", "/https:~1~1example.com~1claims/roles": "sre"}))
		r.rejects(authn.Invalid, i.sign(claims{"kubernetes.io": "alice"}))

		use("subject-claim: email, groups-claim: 'https://example.com/roles'")
		p := r.accepts(i.sign(claims{"email": "alice@example.com", "email_verified": true, "https://example.com/roles": "sre"}))
		require.Len(t, p.Grants, 2)
		r.rejects(authn.Invalid, i.sign(claims{"email": "alice@example.com", "email_verified": false}))
		r.rejects(authn.Invalid, i.sign(claims{"email": "alice@example.com"}))
	})
}

func TestIssuers_DiscoveryTokenStaysWithItsHost(t *testing.T) {
	for _, keysAt := range []string{"home", "foreign", "redirect"} {
		t.Run(keysAt, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				f, i := newFiles(t), newIssuer(t, "a")
				i.keysURL = "https://keys.a/keys" // net/http would forward the token to a subdomain
				var mu sync.Mutex
				sent := map[string]bool{}
				handler := http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
					mu.Lock()
					defer mu.Unlock()
					sent[r.URL.Host+" "+r.Header.Get("Authorization")] = true
					switch {
					case r.URL.Host != "a" || r.URL.Path != "/keys" || keysAt == "home":
						i.ServeHTTP(w, r)
					case keysAt == "redirect":
						http.Redirect(w, r, i.keysURL, http.StatusFound)
					default:
						http.NotFound(w, r)
					}
				})
				f.OIDCTransport = hosts{"a": handler, "keys.a": handler}
				f.beside("token", "one\n")
				f.oneIssuer("url: 'https://a', token-file: token")
				r := f.run()
				r.accepts(i.sign(nil))
				f.beside("token", "two")
				advance(5 * time.Minute)
				want := map[string]bool{"a Bearer one": true, "a Bearer two": true}
				if keysAt != "home" {
					want["keys.a "] = true
				}
				mu.Lock()
				defer mu.Unlock()
				require.Equal(t, want, sent)
			})
		})
	}
}

func TestIssuers_ClusterIssuerIsFoundFromThePodsCredentials(t *testing.T) {
	f, i := newFiles(t), newIssuer(t, "kubernetes.default.svc.cluster.local")
	own := i.sign(claims{"sub": "server"})
	api := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if r.Header.Get("Authorization") != "Bearer "+own {
			w.WriteHeader(http.StatusForbidden)
			return
		}
		i.ServeHTTP(w, r)
	}))
	defer api.Close()
	host, port, _ := strings.Cut(api.Listener.Addr().String(), ":")
	t.Setenv("KUBERNETES_SERVICE_HOST", host)
	t.Setenv("KUBERNETES_SERVICE_PORT", port)
	i.keysURL = "https://127.0.0.1:1/keys"
	f.beside("token", own)
	f.beside("cluster.crt", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: api.Certificate().Raw})))
	f.oneIssuer("kubernetes: true, token-file: token, ca-file: cluster.crt")
	f.run().accepts(i.sign(nil))

	f.beside("cluster.crt", string(testcert.NewCA(t).CertPEM))
	f.run().rejects(authn.Unavailable, i.sign(nil))
}

func TestIssuers_InvalidIssuers(t *testing.T) {
	t.Setenv("KUBERNETES_SERVICE_HOST", "")
	f := newFiles(t)
	for text, want := range map[string]string{
		"a: {url: 'https://a'}":                                                                   "want one or more audiences",
		"a: {url: 'https://a', console: {url: 'https://q'}}":                                      "console.client-id is missing",
		"a: {url: 'https://a', console: {client-id: c, url: 'http://q'}}":                         "console.url: want",
		"a: {url: 'https://a', console: {client-id: c, url: 'https://q/x'}}":                      "console.url: want",
		"a: {url: 'https://a', audiences: [c], console: {client-id: c}}":                          "register a separate client",
		"a: {url: 'https://a', console: {client-id: c, url: 'https://q', client-secret-file: x}}": "client-secret-file: open",
		"a: {audiences: [q]}":                                        "want a URL",
		"a: {audiences: [q], url: 'https://u:p@a'}":                  "without credentials",
		"a: {audiences: [q], url: 'http://a'}":                       "want an https:// URL",
		"a: {audiences: [q], url: x, discovery-url: 'http://a'}":     "want an https:// URL",
		"'a:b': {audiences: [q], url: 'https://a'}":                  "want a name",
		"c: {audiences: [q], url: 'https://other'}":                  "the same URL",
		"a: {audiences: [q], url: 'https://a', key-file: auth.yaml}": "want a JWKS",
		"a: {audiences: [q], url: 'https://a', ca-file: auth.yaml}":  "PEM certificates",
		"a: {audiences: [q], url: 'https://a', token-file: missing}": "token-file: open",
		"a: {audiences: [q], kubernetes: true}":                      "outside a pod",
		"b: {audiences: [q], url: 'https://b'}":                      `issuer "a" is not defined`,
	} {
		if !strings.HasPrefix(text, "a:") && !strings.HasPrefix(text, "b:") {
			text += ", a: {audiences: [q], url: 'https://other'}"
		}
		require.NoError(t, os.WriteFile(f.AuthFile, []byte("issuers: {"+text+"}\nprincipals: {p: {groups: {a: [g]}}}"), 0o600))
		_, err := authn.New(f.Config, slog.New(slog.DiscardHandler), prometheus.NewRegistry())
		require.ErrorContains(t, err, want)
	}
}

func TestIssuers_ReferenceExpiresWithItsToken(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, i := newFiles(t), newIssuer(t, "a")
		f.OIDCTransport = hosts{"a": i}
		f.oneIssuer("url: 'https://a'")
		tokens := []string{i.sign(nil), f.token("alice", time.Now().Add(time.Hour))}
		r, other := f.run(), f.run()
		var references [][]byte
		for _, token := range tokens {
			reference, err := r.Reference(t.Context(), token)
			require.NoError(t, err)
			require.NotContains(t, string(reference), token)
			want := other.accepts(token)
			got, err := other.Resolve(reference)
			require.NoError(t, err)
			require.Equal(t, []any{want.Name, want.Credential, want.Grants}, []any{got.Name, got.Credential, got.Grants})
			references = append(references, reference)
		}
		advance(time.Hour)
		for _, reference := range references {
			_, err := other.Resolve(reference)
			require.ErrorContains(t, err, "expired")
		}
	})
}

func TestIssuers_ReloadSucceedsOnceAnIssuersFileAppears(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		f, i := newFiles(t), newIssuer(t, "a")
		r := f.run()
		f.oneIssuer("url: 'https://a', key-file: keys")
		advance(time.Minute)
		r.rejects(authn.Invalid, i.sign(nil))
		f.beside("keys", publicPEM(t, i.key.Load()))
		advance(time.Second)
		r.accepts(i.sign(nil))
	})
}
