package console

import (
	"cmp"
	"errors"
	"net/http"
	"net/url"
	"slices"
	"strings"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/api"
)

const (
	// sessionCookie holds the id of a session in console.Sessions until the browser closes.
	sessionCookie = "queuebox_session"
	// Each single sign-on in progress has a cookie, named attemptPrefix and its state. The cookie
	// holds its secret and the page to show afterwards.
	attemptPrefix, attemptSeconds = "queuebox_sign_in_", 600
	// maxNextBytes keeps an attempt's cookie within the 4,096 bytes that browsers must support.
	maxNextBytes = 3500
	// A browser keeps at most this many attempts and bytes. Many proxies limit a header to 8 KiB.
	maxAttempts, maxAttemptsBytes = 10, 7200
	// anonymousUser is the principal in the audit log if authentication is disabled.
	anonymousUser = "console"
)

// errSignedOut means that a request has no credential. That is normal, so it is not logged.
var errSignedOut = errors.New("not signed in")

func (c *console) requiresSignIn() bool { return c.Authenticator != nil && c.Authenticator.Required() }

// authenticate identifies the user by an Authorization header, which a proxy may add, or else by
// a session or a client certificate.
func (c *console) authenticate(r *request) (err error) {
	session := cookieValue(r.http, sessionCookie)
	tls := r.http.TLS
	switch {
	case !c.requiresSignIn() || r.http.Header.Get("Authorization") != "", session == "" && tls != nil && len(tls.PeerCertificates) > 0:
		r.caller, err = c.Authenticate(r.http)
	case session == "":
		err = errSignedOut
	case c.NotReady() != "" && r.http.URL.Path != "/system":
		err = &api.Error{Reason: api.ReasonStorageUnavailable} // do not wait for a timeout
	default:
		// console.js marks the requests that it makes by itself.
		active := r.http.URL.Query().Get("done") != "refresh"
		r.CanSignOut = true
		r.caller.FairnessKey = r.http.RemoteAddr
		r.caller.Principal, err = c.Sessions.ResumeSession(r.ctx, session, active, c.Authenticator.Resolve)
	}
	if err != nil {
		return err
	}

	if r.caller.Principal == nil {
		r.caller.Principal = auth.Unrestricted(anonymousUser)
	} else {
		r.User = r.caller.Principal.Name
	}
	if c.ReadOnly {
		r.caller.Principal = asObserver(*r.caller.Principal)
	}
	return nil
}

// asObserver returns a principal that can observe the queues that p can observe, and nothing else.
func asObserver(p auth.Principal) *auth.Principal {
	p.Grants = slices.DeleteFunc(slices.Clone(p.Grants), func(g auth.Grant) bool { return !g.Role.Includes(auth.Observer) })
	for i := range p.Grants {
		p.Grants[i].Role = auth.Observer
	}
	return &p
}

type signInPage struct {
	Next      string
	Providers []authn.Provider
}

// askToSignIn responds to a request whose authentication failed with err.
func (c *console) askToSignIn(r *request, err error) {
	if e, ok := errors.AsType[*api.Error](err); ok && e.Reason == api.ReasonStorageUnavailable {
		r.caller.Principal = &auth.Principal{}
		// The session is not verified, but the cause is safe to show to any client.
		cause := cmp.Or(c.NotReady(), "the server cannot verify your session until it can read the database")
		c.render(r, http.StatusServiceUnavailable, "unavailable", cause)
		return
	}
	// Delete a rejected cookie, unless the request is a background refresh by the page's script
	// (Sec-Fetch-Dest: empty). When a refresh is rejected, the script reloads the page. The reload
	// must still send the cookie, so that the sign-in page can show why the session has ended.
	err = c.audited(r, "Console", err)
	if r.CanSignOut && api.AsError(err).Reason == api.ReasonUnauthenticated && r.http.Header.Get("Sec-Fetch-Dest") != "empty" {
		setCookie(r, sessionCookie, "", -1)
	}
	next := "/"
	if r.IsGet() {
		next = r.With()
	}
	c.showSignIn(r, next, err)
}

func (c *console) showSignIn(r *request, next string, err error) {
	page := signInPage{localURL(next), c.Authenticator.Providers()}
	if errors.Is(err, errSignedOut) {
		c.render(r, http.StatusUnauthorized, "sign-in", page)
	} else {
		_ = c.reject(r, err, "sign-in", page)
	}
}

// audited records an *authn.Error in the audit log and converts it. It returns other errors as is.
func (c *console) audited(r *request, action string, err error) error {
	e, ok := errors.AsType[*authn.Error](err)
	switch {
	case !ok:
		return err
	case e.Cause == authn.Unavailable:
		return &api.Error{Reason: api.ReasonIssuerUnavailable, Message: e.Message}
	}
	c.Access.AuthenticationFailed(r.ctx, action, e.Message)
	return &api.Error{Reason: api.ReasonUnauthenticated, Message: e.Message}
}

// signInStep runs h, which returns the page that the user wants, and sends the browser to that page
// unless h has set another Location. If h fails, signInStep shows the sign-in page with the error.
func (c *console) signInStep(h func(*request) (next string, err error)) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, hr *http.Request) {
		r := &request{w: w, http: hr, ctx: hr.Context()}
		next := "/"
		if c.requiresSignIn() {
			var err error
			if next, err = h(r); err != nil {
				c.showSignIn(r, next, c.audited(r, "SignIn", err))
				return
			}
		}
		if w.Header().Get("Location") == "" {
			w.Header().Set("Location", localURL(next))
		}
		w.WriteHeader(http.StatusSeeOther)
	})
}

func (c *console) signInWithToken(r *request) (next string, err error) {
	token := strings.TrimSpace(r.http.PostFormValue("token"))
	next = r.http.PostFormValue("next")
	credentials := r.http.Clone(r.ctx)
	credentials.Header.Set("Authorization", "Bearer "+token)
	if _, err := c.Authenticate(credentials); err != nil {
		return next, err
	}
	identity, err := c.Authenticator.Reference(r.ctx, token)
	if err != nil {
		return next, err
	}
	return next, c.startSession(r, identity)
}

// goToProvider starts a single sign-on. It is the target of a link rather than a form, because the
// Content Security Policy keeps a form from redirecting to another site.
func (c *console) goToProvider(r *request) (next string, err error) {
	next = localURL(r.http.URL.Query().Get("next"))
	attempt, err := c.Authenticator.StartSignIn(r.ctx, c.provider(r))
	if err != nil {
		return next, err
	}
	kept := url.Values{"secret": {attempt.Secret}, "next": {next}}
	if len(kept.Encode()) > maxNextBytes {
		kept.Del("next")
	}
	addAttempt(r, attemptPrefix+attempt.State, kept.Encode())
	r.w.Header().Set("Location", attempt.Address)
	return next, nil
}

// addAttempt sets the cookie of a new attempt, and deletes the oldest ones that exceed the limits.
func addAttempt(r *request, name, value string) {
	setCookie(r, name, value, attemptSeconds)
	count := 1
	size := len(name) + len(value)
	for _, cookie := range slices.Backward(r.http.Cookies()) { // browsers send the oldest first
		if !strings.HasPrefix(cookie.Name, attemptPrefix) {
			continue
		}
		count++
		size += len(cookie.Name) + len(cookie.Value)
		if count > maxAttempts || size > maxAttemptsBytes {
			setCookie(r, cookie.Name, "", -1)
		}
	}
}

func (c *console) returnFromProvider(r *request) (next string, err error) {
	query := r.http.URL.Query()
	name := attemptPrefix + query.Get("state")
	kept, _ := url.ParseQuery(cookieValue(r.http, name))
	identity, err := c.Authenticator.FinishSignIn(r.ctx, c.provider(r), kept.Get("secret"), query)
	if len(kept) > 0 {
		setCookie(r, name, "", -1)
	}
	if err == nil {
		err = c.startSession(r, identity)
	}
	return kept.Get("next"), err
}

// provider returns the name of the provider in the request's path, and sets r.origin.
func (c *console) provider(r *request) string {
	name := r.http.PathValue("provider")
	for _, p := range c.Authenticator.Providers() {
		if p.Name == name {
			r.origin = p.Origin
		}
	}
	return name
}

func (c *console) startSession(r *request, identity []byte) error {
	p, err := c.Authenticator.Resolve(identity)
	if err != nil {
		return err
	}
	id, err := c.Sessions.StartSession(r.ctx, access.Caller{Principal: p}, identity)
	if err == nil {
		setCookie(r, sessionCookie, id, 0)
	}
	return err
}

func (c *console) signOut(r *request) (next string, err error) {
	setCookie(r, sessionCookie, "", -1)
	return "/", c.Sessions.EndSession(r.ctx, cookieValue(r.http, sessionCookie), c.Authenticator.Resolve)
}

func cookieValue(r *http.Request, name string) string {
	if cookie, err := r.Cookie(name); err == nil {
		return cookie.Value
	}
	return ""
}

// setCookie sets a cookie that scripts cannot read. maxAge is that of http.Cookie.
func setCookie(r *request, name, value string, maxAge int) {
	path := "/"
	if name != sessionCookie {
		path = "/sign-in/" // no other page needs the attempts
	}
	http.SetCookie(r.w, &http.Cookie{ //nolint:gosec // Secure is set whenever the browser uses HTTPS
		Name: name, Value: value, Path: path, MaxAge: maxAge, HttpOnly: true,
		// Lax mode sends the cookie when the user arrives from another site, such as the identity
		// provider or an alert. That is safe, because GET requests change no queue.
		SameSite: http.SameSiteLaxMode,
		// Behind a proxy that terminates TLS, only the origin shows the browser's scheme.
		Secure: r.http.TLS != nil || strings.HasPrefix(cmp.Or(r.origin, r.http.Header.Get("Origin")), "https://"),
	})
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
