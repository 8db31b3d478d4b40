package console

import (
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/broker"
)

const (
	// tokenCookie holds the user's bearer token. The server keeps no sessions, so every replica
	// accepts the cookie, and revoking the token signs the user out.
	tokenCookie = "queuebox_token"
	// maxTokenBytes keeps the cookie within the 4,096 bytes that browsers must support (RFC 6265,
	// section 6.1).
	maxTokenBytes = 4000
	// anonymousUser is the principal in the audit log if authentication is disabled.
	anonymousUser = "console"
)

// authenticate identifies the user by an Authorization header, which a proxy may add, or else by
// the cookie or a client certificate.
func (c *console) authenticate(r *request) (err error) {
	credentials := r.http
	if cookie, err := r.http.Cookie(tokenCookie); err == nil && r.http.Header.Get("Authorization") == "" {
		credentials, r.CanSignOut = withToken(r.http, cookie.Value), true
	}
	if r.caller, err = c.Authenticate(credentials); err != nil {
		return err
	}
	if r.caller.Principal == nil {
		r.caller.Principal, r.CanSignOut = auth.Unrestricted(anonymousUser), false
	} else {
		r.User = r.caller.Principal.Name
	}
	if c.ReadOnly {
		r.caller.Principal = asObserver(*r.caller.Principal)
	}
	return nil
}

func withToken(r *http.Request, token string) *http.Request {
	r = r.Clone(r.Context())
	r.Header.Set("Authorization", "Bearer "+token)
	return r
}

// asObserver returns a principal that can observe the queues that p can observe, and nothing else.
func asObserver(p auth.Principal) *auth.Principal {
	p.Grants = slices.DeleteFunc(slices.Clone(p.Grants), func(g auth.Grant) bool { return g.Role != auth.Admin && g.Role != auth.Observer })
	for i := range p.Grants {
		p.Grants[i].Role = auth.Observer
	}
	return &p
}

// askToSignIn renders the sign-in page for a request whose authentication failed with err.
func (c *console) askToSignIn(r *request, err error) {
	status, e := c.Report(r.ctx, err)
	if r.CanSignOut || e.Reason != broker.ReasonUnauthenticated {
		r.Error = e
	}
	// Delete a rejected cookie, unless the request is a background refresh by the page's script
	// (Sec-Fetch-Dest: empty). When a refresh is rejected, the script reloads the page. The reload
	// must still send the cookie, so that the sign-in page can show why the token was rejected.
	if r.CanSignOut && e.Reason == broker.ReasonUnauthenticated && r.http.Header.Get("Sec-Fetch-Dest") != "empty" {
		setToken(r.w, r.http, "")
	}
	next := "/"
	if r.IsGet() {
		next = r.http.URL.RequestURI()
	}
	c.render(r, status, "sign-in", localURL(next))
}

func (c *console) signIn(w http.ResponseWriter, hr *http.Request) {
	token, next := strings.TrimSpace(hr.PostFormValue("token")), localURL(hr.PostFormValue("next"))
	_, err := c.Authenticate(withToken(hr, token))
	if err == nil && len(token) > maxTokenBytes {
		err = broker.InvalidField(broker.ReasonInvalidArgument, "token", "has %d bytes, but a browser cookie can hold only %d; use a shorter token", len(token), maxTokenBytes)
	}
	if err != nil {
		_ = c.reject(&request{w: w, http: hr, ctx: hr.Context()}, err, "sign-in", next)
		return
	}
	setToken(w, hr, token)
	http.Redirect(w, hr, next, http.StatusSeeOther) //nolint:gosec // localURL has checked the address
}

func (c *console) signOut(w http.ResponseWriter, r *http.Request) {
	setToken(w, r, "")
	http.Redirect(w, r, "/", http.StatusSeeOther)
}

// setToken stores token in a cookie that lasts until the browser closes. If token is empty,
// setToken deletes the cookie.
func setToken(w http.ResponseWriter, r *http.Request, token string) {
	cookie := &http.Cookie{ //nolint:gosec // Secure is set whenever the browser uses HTTPS
		Name: tokenCookie, Value: token, Path: "/", HttpOnly: true,
		// Lax mode keeps the user signed in when following a link from another site, such as in an
		// alert. That is safe, because GET requests change nothing.
		SameSite: http.SameSiteLaxMode,
		// Behind a proxy that terminates TLS, only the Origin header shows the browser's scheme.
		Secure: r.TLS != nil || strings.HasPrefix(r.Header.Get("Origin"), "https://"),
	}
	if token == "" {
		cookie.MaxAge = -1
	}
	http.SetCookie(w, cookie)
}

// localURL returns s if it has the form of a console page's address, such as "/queue?queue=mail",
// and otherwise "/". This prevents redirects to other sites.
func localURL(s string) string {
	u, err := url.Parse(s)
	name, rooted := strings.CutPrefix(s, "/")
	if name, _, _ = strings.Cut(name, "?"); err != nil || !rooted || strings.Trim(name, "abcdefghijklmnopqrstuvwxyz-") != "" {
		return "/"
	}
	return u.RequestURI()
}
