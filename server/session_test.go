package server

import (
	"crypto/ecdsa"
	"crypto/elliptic"
	"crypto/rand"
	"database/sql/driver"
	"encoding/json"
	"fmt"
	"html"
	"io"
	"maps"
	"net/http"
	"net/http/cookiejar"
	"net/http/httptest"
	"net/url"
	"os"
	"path/filepath"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-jose/go-jose/v4"
	"github.com/go-jose/go-jose/v4/jwt"
	"github.com/stretchr/testify/require"
	"golang.org/x/oauth2"
	driversqlite "modernc.org/sqlite"

	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/storage"
	"github.com/queuebox/queuebox/storage/sqlite"
	"github.com/queuebox/queuebox/test/testutil/faults"
)

// The SQL function session_now runs sessionClockShift ahead of the real clock.
var (
	sessionClockShift atomic.Int64
	errSessionNow     = driversqlite.RegisterScalarFunction("session_now", 0, func(*driversqlite.FunctionContext, []driver.Value) (driver.Value, error) {
		return time.Now().Add(time.Duration(sessionClockShift.Load())).UnixMicro(), nil
	})
)

type jwtClaims = map[string]any

// site is two replicas that share a database and an auth file, and their identity provider.
type site struct {
	t        *testing.T
	a, b     *harness
	store    *faults.Store
	authFile string
	token    string // of the principal "sam"

	provider *httptest.Server
	key      jose.JSONWebKey
	// grants maps an unused authorization code and its PKCE challenge to the token response.
	grants   sync.Map
	userInfo atomic.Value
}

func newSite(t *testing.T) *site {
	t.Helper()
	require.NoError(t, errSessionNow)
	dir := t.TempDir()
	store, err := sqlite.Open(t.Context(), sqlite.Config{Path: filepath.Join(dir, "q.db"), ClockExpr: "session_now()"})
	require.NoError(t, err)
	t.Cleanup(func() { require.NoError(t, store.Close()) })
	key, err := ecdsa.GenerateKey(elliptic.P256(), rand.Reader)
	require.NoError(t, err)
	s := &site{t: t, store: faults.Wrap(store), authFile: filepath.Join(dir, "auth.yaml"), key: jose.JSONWebKey{Key: key}}
	s.userInfo.Store(jwtClaims{})
	s.provider = httptest.NewServer(s)
	t.Cleanup(s.provider.Close)
	require.NoError(t, os.WriteFile(filepath.Join(dir, "secret"), []byte("hunter2\n"), 0o600))
	require.NoError(t, os.WriteFile(s.authFile, fmt.Appendf(nil, `
issuers:
  corp:
    url: %s
    audiences: [api]
    console: {url: 'https://q.example/', client-id: web, client-secret-file: secret}
  down:
    url: http://127.0.0.1:1
    console: {url: 'https://q.example', client-id: web}
principals:
  sam: {grants: ['observer:*']}
  sre: {grants: ['operator:*'], groups: {corp: [sre]}}
`, s.provider.URL), 0o600))
	s.token, err = authn.CreateToken(s.authFile, "sam", nil, time.Time{})
	require.NoError(t, err)
	start := func() *harness {
		h := serve(t, func(c *Config) { c.Store, c.Security.AuthFile = s.store, s.authFile })
		h.client.CheckRedirect = func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse }
		return h
	}
	s.a, s.b = start(), start()
	return s
}

func (s *site) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	w.Header().Set("Content-Type", "application/json")
	base := "http://" + r.Host
	var body any = jwtClaims{
		"issuer": base, "jwks_uri": base + "/keys", "authorization_endpoint": base + "/auth", "token_endpoint": base + "/token", "userinfo_endpoint": base + "/me",
	}
	switch r.URL.Path {
	case "/keys":
		body = jose.JSONWebKeySet{Keys: []jose.JSONWebKey{s.key.Public()}}
	case "/me":
		body = s.userInfo.Load()
	case "/token":
		var ok bool
		body, ok = s.grants.LoadAndDelete(r.FormValue("code") + oauth2.S256ChallengeFromVerifier(r.FormValue("code_verifier")))
		if _, secret, _ := r.BasicAuth(); !ok || secret != "hunter2" {
			w.WriteHeader(http.StatusBadRequest)
			body = jwtClaims{"error": "invalid_grant", "error_description": "hunter2"}
		}
	}
	_ = json.NewEncoder(w).Encode(body)
}

// sign returns an ID token for ann, a member of sre, with the given claims changed.
func (s *site) sign(changes ...jwtClaims) string {
	s.t.Helper()
	all := jwtClaims{"iss": s.provider.URL, "aud": "web", "sub": "ann", "groups": []string{"sre"}, "jti": "j1", "exp": time.Now().Add(time.Hour).Unix()}
	for _, c := range changes {
		maps.Copy(all, c)
	}
	signer, err := jose.NewSigner(jose.SigningKey{Algorithm: jose.ES256, Key: s.key}, nil)
	require.NoError(s.t, err)
	token, err := jwt.Signed(signer).Claims(all).Serialize()
	require.NoError(s.t, err)
	return token
}

func (s *site) editAuthFile(old, replacement string) {
	s.t.Helper()
	text, err := os.ReadFile(s.authFile)
	require.NoError(s.t, err)
	require.Contains(s.t, string(text), old)
	require.NoError(s.t, os.WriteFile(s.authFile, []byte(strings.Replace(string(text), old, replacement, 1)), 0o600))
}

type consolePage struct {
	status         int
	text, location string
	cookies        map[string]*http.Cookie
}

func (p consolePage) session() *http.Cookie { return p.cookies["queuebox_session"] }

// browse requests a console page. With a form, it uses POST.
func (h *harness) browse(path string, cookie *http.Cookie, form url.Values) consolePage {
	h.t.Helper()
	req, err := http.NewRequestWithContext(h.ctx(), http.MethodGet, h.url+path, strings.NewReader(form.Encode()))
	require.NoError(h.t, err)
	if form != nil {
		req.Method = http.MethodPost
		req.Header.Set("Content-Type", "application/x-www-form-urlencoded")
	}
	if cookie != nil {
		req.AddCookie(cookie)
	}
	resp, err := h.client.Do(req)
	require.NoError(h.t, err)
	defer func() { _ = resp.Body.Close() }()
	body, err := io.ReadAll(resp.Body)
	require.NoError(h.t, err)
	p := consolePage{resp.StatusCode, html.UnescapeString(string(body)), resp.Header.Get("Location"), map[string]*http.Cookie{}}
	for _, c := range resp.Cookies() {
		p.cookies[c.Name] = c
	}
	return p
}

func (s *site) paste(token string) *http.Cookie {
	s.t.Helper()
	p := s.a.browse("/sign-in", nil, url.Values{"token": {token}})
	require.Equal(s.t, http.StatusSeeOther, p.status, p.text)
	return p.session()
}

// authorize starts a single sign-on on replica a and plays the provider's part. It returns the
// callback's path and the browser's cookie.
func (s *site) authorize(next string, changes jwtClaims) (string, *http.Cookie) {
	s.t.Helper()
	p := s.a.browse("/sign-in/start/corp?next="+url.QueryEscape(next), nil, nil)
	raw, ok := strings.CutPrefix(p.location, s.provider.URL+"/auth?")
	require.True(s.t, ok, p.text)
	query, err := url.ParseQuery(raw)
	require.NoError(s.t, err)
	require.Equal(s.t, "https://q.example/sign-in/callback/corp", query.Get("redirect_uri"))
	code := rand.Text()
	s.grants.Store(code+query.Get("code_challenge"), jwtClaims{"access_token": "x", "id_token": s.sign(jwtClaims{"nonce": query.Get("nonce")}, changes)})
	return "/sign-in/callback/corp?code=" + code + "&state=" + query.Get("state"), p.cookies["queuebox_sign_in_"+query.Get("state")]
}

// singleSignOn returns replica b's response to the callback.
func (s *site) singleSignOn(changes jwtClaims) consolePage {
	s.t.Helper()
	callback, cookie := s.authorize("/", changes)
	return s.b.browse(callback, cookie, nil)
}

func (s *site) requireRefused(p consolePage, status int, text string) {
	s.t.Helper()
	require.Contains(s.t, p.text, text)
	require.Equal(s.t, status, p.status)
	require.Nil(s.t, p.session())
}

func TestSession_WorksOnEveryReplicaUntilSignOut(t *testing.T) {
	s := newSite(t)
	s.requireRefused(s.a.browse("/", nil, nil), http.StatusUnauthorized, `href="https://q.example/sign-in/start/corp?next=%2f"`)
	require.NotContains(t, s.a.log.String(), "msg=audit", "a visit without a credential is normal")
	s.requireRefused(s.a.browse("/sign-in", nil, url.Values{"token": {"wrong"}}), http.StatusUnauthorized, "unknown or was revoked")
	require.Zero(t, s.store.Calls(faults.PutRecord))

	cookie := s.paste(s.token)
	require.True(t, cookie.HttpOnly)
	records, err := s.store.ListRecords(t.Context(), storage.RecordRange{Kind: "session"}, 10)
	require.NoError(t, err)
	var stored struct{ Identity []byte }
	require.NoError(t, json.Unmarshal(records[0].Body, &stored))
	require.NotContains(t, cookie.Value+string(stored.Identity), s.token)
	require.Contains(t, s.b.browse("/system", cookie, nil).text, ">sam<")
	require.Equal(t, http.StatusUnauthorized, s.b.post(infoPath, `{}`, "Cookie", "queuebox_session="+cookie.Value).status)
	require.Equal(t, http.StatusUnauthorized, s.b.post(infoPath, `{}`, "Authorization", "Bearer "+cookie.Value).status)

	s.store.Inject(faults.GetRecords, faults.Fault{Refuse: true})
	s.requireRefused(s.b.browse("/system", cookie, nil), http.StatusServiceUnavailable, "cannot verify your session")
	s.store.Clear()

	require.Negative(t, s.b.browse("/sign-out", cookie, url.Values{}).session().MaxAge)
	require.Contains(t, s.a.browse("/system", cookie, nil).text, "Your session has ended")
	record := ` outcome=ok principal=sam .*credential=token:` + authn.TokenID(s.token) + ` params.session=\w{12}\n`
	require.Regexp(t, "action=SignIn"+record, s.a.log.String())
	require.Regexp(t, "action=SignOut"+record, s.b.log.String())
	require.NotContains(t, s.a.log.String()+s.b.log.String(), cookie.Value)
}

func TestSession_AutomaticRefreshDoesNotKeepASessionAlive(t *testing.T) {
	s := newSite(t)
	watched, used := s.paste(s.token), s.singleSignOn(nil).session()
	for _, want := range []int{http.StatusOK, http.StatusUnauthorized} {
		sessionClockShift.Add(int64(40 * time.Minute))
		require.Equal(t, want, s.b.browse("/system?done=refresh", watched, nil).status)
		require.Equal(t, http.StatusOK, s.b.browse("/system", used, nil).status)
	}
}

func TestSessions_FollowTheAuthFile(t *testing.T) {
	s := newSite(t)
	byToken, byJWT, bySSO := s.paste(s.token), s.paste(s.sign(jwtClaims{"aud": "api"})), s.singleSignOn(nil).session()
	shows := func(cookie *http.Cookie, text string) {
		t.Helper()
		s.b.eventually(text, func() bool { return strings.Contains(s.b.browse("/system", cookie, nil).text, text) })
	}
	require.NotContains(t, s.b.browse("/system", bySSO, nil).text, "Read-only")
	s.editAuthFile("operator:*", "observer:*")
	shows(bySSO, "Read-only")
	shows(byJWT, "Read-only")

	_, err := authn.RevokeTokens(s.authFile, "sam")
	require.NoError(t, err)
	s.editAuthFile(s.provider.URL, s.provider.URL+"/other")
	shows(byToken, "unknown or was revoked")
	shows(byJWT, "no longer trusted")
	shows(bySSO, "no longer trusted")
}

func TestSession_SingleSignOn(t *testing.T) {
	s := newSite(t)
	t.Run("finishes on another replica and returns only to console pages", func(t *testing.T) {
		callback, attempt := s.authorize("/queue?queue=a%3Bb", nil)
		p := s.b.browse(callback, attempt, nil)
		require.Equal(t, "/queue?queue=a%3Bb", p.location)
		require.True(t, attempt.Secure && attempt.HttpOnly && p.session().Secure, "behind a TLS proxy")
		require.Negative(t, p.cookies[attempt.Name].MaxAge)
		require.Contains(t, s.a.browse("/system", p.session(), nil).text, ">corp:ann<")
		require.Regexp(t, `action=SignIn outcome=ok principal=corp:ann .*credential=corp:j1`, s.b.log.String())
		s.requireRefused(s.a.browse(callback, attempt, nil), http.StatusUnauthorized, `answered "invalid_grant"`)

		callback, attempt = s.authorize("//evil.example", nil)
		attempt.Value = strings.Replace(attempt.Value, "next=%2F", "next=//evil.example", 1)
		require.Equal(t, "/", s.b.browse(callback, attempt, nil).location)
	})
	t.Run("takes missing groups from the UserInfo endpoint", func(t *testing.T) {
		s.userInfo.Store(jwtClaims{"sub": "bob", "groups": []string{"sre"}})
		require.NotNil(t, s.singleSignOn(jwtClaims{"sub": "bob", "groups": nil}).session())
		s.requireRefused(s.singleSignOn(jwtClaims{"groups": nil}), http.StatusUnauthorized, "no grants")
	})

	writes := s.store.Calls(faults.PutRecord)
	t.Run("refuses a forged callback", func(*testing.T) {
		callback, attempt := s.authorize("/", nil)
		otherCallback, otherAttempt := s.authorize("/", nil)
		code, state, _ := strings.Cut(callback, "&")
		_, otherState, _ := strings.Cut(otherCallback, "&")
		for path, cookie := range map[string]*http.Cookie{callback: nil, callback + "&": otherAttempt, code: attempt, code + "&" + state + "0": attempt} {
			s.requireRefused(s.b.browse(path, cookie, nil), http.StatusUnauthorized, "started in another browser")
		}
		s.requireRefused(s.b.browse(code+"&"+otherState, otherAttempt, nil), http.StatusUnauthorized, "invalid_grant") // a stolen code
	})
	t.Run("refuses an unsuitable ID token", func(*testing.T) {
		for _, changes := range []jwtClaims{{"nonce": "x"}, {"nonce": nil}, {"aud": "api"}, {"azp": "other"}} {
			s.requireRefused(s.singleSignOn(changes), http.StatusUnauthorized, "another client or sign-in")
		}
		s.requireRefused(s.singleSignOn(jwtClaims{"exp": 1}), http.StatusUnauthorized, "expired")
		s.requireRefused(s.singleSignOn(jwtClaims{"iss": "https://evil.example"}), http.StatusUnauthorized, "unknown issuer")
	})
	t.Run("explains a failure", func(*testing.T) {
		s.requireRefused(s.singleSignOn(jwtClaims{"groups": "dev"}), http.StatusUnauthorized, `subjects: {corp: ["ann"]}, or one of your groups ["dev"]`)
		s.requireRefused(s.singleSignOn(jwtClaims{"groups": nil}), http.StatusUnauthorized, `sent no "groups" claim, so check console.scopes`)
		callback, attempt := s.authorize("/", nil)
		for code, advice := range map[string]string{
			"access_denied": "denied access", "invalid_client": "console.client-secret-file", "invalid_scope": "console.scopes",
		} {
			s.requireRefused(s.b.browse(callback+"&error="+code, attempt, nil), http.StatusUnauthorized, advice)
		}
		s.requireRefused(s.a.browse("/sign-in/start/down", nil, nil), http.StatusServiceUnavailable, `cannot reach the identity provider "down"`)
		s.requireRefused(s.a.browse("/sign-in/start/nobody", nil, nil), http.StatusUnauthorized, "no such identity provider")
	})
	require.Equal(t, writes, s.store.Calls(faults.PutRecord))
	require.NotContains(t, s.a.log.String()+s.b.log.String(), "hunter2")
}

// tabs makes both replicas' requests share the cookies of one browser, and returns the size of
// those that it sends to a path.
func (s *site) tabs() (size func(path string) int) {
	s.t.Helper()
	jar, err := cookiejar.New(nil)
	require.NoError(s.t, err)
	s.a.client.Jar = secureJar{jar}
	s.b.client.Jar = secureJar{jar}
	return func(path string) (n int) {
		for _, c := range (secureJar{jar}).Cookies(&url.URL{Path: path}) {
			n += len(c.String())
		}
		return n
	}
}

// secureJar treats every request as one to the console's public address.
type secureJar struct{ jar http.CookieJar }

func (j secureJar) SetCookies(u *url.URL, cookies []*http.Cookie) {
	j.jar.SetCookies(&url.URL{Scheme: "https", Host: "q.example", Path: u.Path}, cookies)
}

func (j secureJar) Cookies(u *url.URL) []*http.Cookie {
	return j.jar.Cookies(&url.URL{Scheme: "https", Host: "q.example", Path: u.Path})
}

func TestSession_SignInsInSeveralTabsAllSucceed(t *testing.T) {
	s := newSite(t)
	size := s.tabs()
	for _, order := range [][]int{{0, 1}, {1, 0}} {
		pages := []string{"/system", "/workers"}
		first, _ := s.authorize(pages[0], nil)
		second, _ := s.authorize(pages[1], nil)
		s.requireRefused(s.b.browse("/sign-in/callback/corp?state=forged", nil, nil), http.StatusUnauthorized, "another browser")
		for _, tab := range order {
			require.Equal(t, pages[tab], s.b.browse([]string{first, second}[tab], nil, nil).location)
			require.Equal(t, http.StatusOK, s.a.browse(pages[tab], nil, nil).status)
		}
		require.Equal(t, size("/"), size("/sign-in/start/corp"), "only the session's cookie remains")
	}
}

func TestSession_AbandonedSignInsAreBounded(t *testing.T) {
	s := newSite(t)
	size := s.tabs()
	for next, kept := range map[string]int{"/system": 10, "/queue?queue=" + strings.Repeat("x", 3400): 2} {
		pageBytes := size("/")
		callbacks := make([]string, 30)
		for i := range callbacks {
			callbacks[i], _ = s.authorize(next, nil)
		}
		require.Equal(t, pageBytes, size("/"))
		require.Less(t, size("/sign-in/start/corp"), 8000)
		dropped := len(callbacks) - kept
		s.requireRefused(s.b.browse(callbacks[dropped-1], nil, nil), http.StatusUnauthorized, "has expired")
		for _, callback := range callbacks[dropped:] {
			require.Equal(t, next, s.b.browse(callback, nil, nil).location)
		}
	}
}

func TestSession_SingleSignOnTakesAMissingSubjectClaimFromUserInfo(t *testing.T) {
	s := newSite(t)
	s.editAuthFile("audiences: [api]", "audiences: [api]\n    subject-claim: email")
	for _, h := range []*harness{s.a, s.b} {
		h.eventually("the reload", func() bool {
			return h.post(infoPath, `{}`, "Authorization", "Bearer "+s.sign(jwtClaims{"aud": "api"})).status == http.StatusUnauthorized
		})
	}
	s.userInfo.Store(jwtClaims{"sub": "ann", "email": "ann@q.example", "email_verified": true})
	require.Contains(t, s.a.browse("/system", s.singleSignOn(nil).session(), nil).text, ">corp:ann@q.example<")
	own := s.singleSignOn(jwtClaims{"email": "own@q.example", "email_verified": true}).session()
	require.Contains(t, s.a.browse("/system", own, nil).text, ">corp:own@q.example<")
	s.requireRefused(s.singleSignOn(jwtClaims{"email": "own@q.example"}), http.StatusUnauthorized, `subject-claim to a claim that users cannot change, such as "sub"`)
	s.requireRefused(s.singleSignOn(jwtClaims{"sub": "bob"}), http.StatusUnauthorized, `no "email" claim; request a scope`)

	s.userInfo.Store(jwtClaims{"sub": "ann", "email": "ann@q.example"})
	s.requireRefused(s.singleSignOn(jwtClaims{"email_verified": true}), http.StatusUnauthorized, "unverified")
	s.userInfo.Store(jwtClaims{"email": "ann@q.example", "email_verified": true})
	s.requireRefused(s.singleSignOn(jwtClaims{"sub": nil}), http.StatusUnauthorized, `no "email" claim`)
}

func TestSession_ConsoleExampleUsesHTTPSBehindAProxy(t *testing.T) {
	s := newSite(t)
	cookie := s.paste(s.token)
	require.Contains(t, s.a.browse("/", cookie, nil).text, "curl http://")
	proxied := serve(t, func(c *Config) { c.Store, c.Security.AuthFile, c.Security.BehindTLSProxy = s.store, s.authFile, true })
	require.Contains(t, proxied.browse("/", cookie, nil).text, "curl https://")
}

func TestSession_ConsoleIDTokenIsNoBearerToken(t *testing.T) {
	s := newSite(t)
	status := func(audience ...string) int {
		return s.a.post(infoPath, `{}`, "Authorization", "Bearer "+s.sign(jwtClaims{"aud": audience})).status
	}
	require.Equal(t, []int{200, 401, 401}, []int{status("api"), status("web"), status("api", "web")})
}
