// Package console serves the web console. Each page is a handler that calls the broker as the
// signed-in user and renders a template. The broker checks the user's permissions and writes the
// audit log. The templates merely hide the actions that the broker would reject. See
// docs/internals/adr/0016-web-console.md.
package console

import (
	"bytes"
	"context"
	"embed"
	"errors"
	"html/template"
	"io/fs"
	"net/http"
	"path"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/authn"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/broker"
	"github.com/queuebox/queuebox/server/internal/console/monitor"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/server/internal/schedule"
	"github.com/queuebox/queuebox/server/relay"
)

//go:embed static templates
var files embed.FS

// contentSecurityPolicy allows only the console's own script, style sheet and icon. Trusted Types
// also prevent that script from parsing text as HTML.
const contentSecurityPolicy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"form-action 'self'; base-uri 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'; trusted-types 'none'"

// maxFormBytes limits the body of a form submission.
const maxFormBytes = 256 << 10

// Config configures the console. All fields except Authenticator, Admit and ReadOnly are required.
type Config struct {
	Access    *access.Control
	Broker    *broker.Broker
	Admin     *admin.Admin
	Scheduler *schedule.Scheduler
	Diagnoser *diagnosis.Diagnoser
	Sessions  *Sessions
	Monitor   *monitor.Monitor
	Relay     *relay.Relay
	// Authenticator signs users in. It may be nil if authentication is disabled.
	Authenticator *authn.Authenticator
	// Authenticate verifies a request's Authorization header or client certificate. It returns a
	// Caller without a principal if authentication is disabled.
	Authenticate func(*http.Request) (access.Caller, error)
	// Admit, if set, accounts a request to its signed-in user before its form is read, and may delay or
	// refuse it.
	Admit func(r *http.Request, user *auth.Principal, readsPayloads bool) error
	// Report logs an error and returns its HTTP status and the details that a client may see.
	Report func(context.Context, error) (int, *api.Error)
	// NotReady returns the reason why the server is not ready, or "" if it is ready.
	NotReady func() string
	// ReadOnly prevents all changes through the console. The admin and operator roles are treated as the
	// observer role, and the producer and worker roles are ignored.
	ReadOnly bool
}

type console struct {
	Config

	// pages maps a file name in templates/pages, without its extension, to the parsed page.
	pages map[string]*template.Template
	// lists keeps live updates from flooding the audit log.
	lists auditedLists
}

// New returns the console's handler. The caller must check the Host header and reject cross-origin
// requests, as package httpapi does.
func New(cfg Config) http.Handler {
	c := &console{Config: cfg, pages: parsePages()}
	mux := http.NewServeMux()
	for pattern, h := range map[string]func(*request) error{
		"GET /{$}":                    c.overview,
		"GET /queue":                  c.queue,
		"POST /queue/pause":           c.setPaused(true),
		"POST /queue/resume":          c.setPaused(false),
		"POST /queue/delete":          c.deleteQueue,
		"GET /settings":               c.settings,
		"POST /settings":              c.saveSettings,
		"POST /group/pause":           c.setGroupPaused(true),
		"POST /group/resume":          c.setGroupPaused(false),
		"GET /enqueue":                c.enqueueForm,
		"POST /enqueue":               c.enqueue,
		"GET /messages":               c.messages,
		"POST /messages":              c.searchMessages,
		"GET /message":                c.message,
		"GET /message/data":           c.download,
		"GET /dead-letters":           c.deadLetters,
		"POST /bulk/preview":          c.previewBulk,
		"POST /bulk/run":              c.runBulk,
		"GET /batch/accept-failures":  c.confirmBatch(false),
		"POST /batch/accept-failures": c.acceptBatchFailures,
		"GET /batch/cancel":           c.confirmBatch(true),
		"POST /batch/cancel":          c.cancelBatch,
		"GET /refused":                c.refused,
		"POST /refused/retry":         c.retryRefused,
		"GET /workers":                c.workers,
		"GET /schedules":              c.schedules,
		"POST /schedule/pause":        c.setSchedulePaused(true),
		"POST /schedule/resume":       c.setSchedulePaused(false),
		"POST /schedule/run":          c.runSchedule,
		"GET /relay":                  c.relay,
		"GET /system":                 c.system,
		"/":                           c.notFound,
	} {
		mux.Handle(pattern, c.signedIn(h))
	}

	mux.Handle("POST /sign-in", c.signInStep(c.signInWithToken))
	mux.Handle("GET /sign-in/start/{provider...}", c.signInStep(c.goToProvider))
	mux.Handle("GET "+authn.CallbackPath+"{provider...}", c.signInStep(c.returnFromProvider))
	mux.Handle("POST /sign-out", c.signInStep(c.signOut))
	mux.HandleFunc("GET /static/{file}", func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Cache-Control", "max-age=60")
		http.ServeFileFS(w, r, files, "static/"+path.Base(r.PathValue("file")))
	})

	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		h := w.Header()
		h.Set("Content-Security-Policy", contentSecurityPolicy)
		h.Set("X-Content-Type-Options", "nosniff")
		h.Set("Referrer-Policy", "same-origin")
		h.Set("Cross-Origin-Resource-Policy", "same-origin")
		h.Set("Cache-Control", "no-store")
		r.Body = http.MaxBytesReader(w, r.Body, maxFormBytes)
		mux.ServeHTTP(w, r)
	})
}

// parsePages parses each page together with the shared templates. It panics on an error, because
// the files are embedded and an invalid template is a programming error.
func parsePages() map[string]*template.Template {
	shared := template.Must(template.New("").Funcs(templateFuncs()).ParseFS(files, "templates/*.html"))
	names, _ := fs.Glob(files, "templates/pages/*.html")
	pages := map[string]*template.Template{}
	for _, name := range names {
		pages[strings.TrimSuffix(path.Base(name), ".html")] = template.Must(template.Must(shared.Clone()).ParseFS(files, name))
	}
	return pages
}

// request is one HTTP request. Its exported fields and methods are the data of every template.
type request struct {
	w      http.ResponseWriter
	http   *http.Request
	ctx    context.Context //nolint:containedctx // the context of this request
	caller access.Caller
	// origin is the console's configured address during a single sign-on.
	origin string

	// Queue is the "queue" parameter. It is passed in the URL and never in a form field, because a
	// queue name may contain line breaks, and browsers change those in form fields.
	Queue string
	// User is the name of the signed-in principal. It is empty if authentication is disabled.
	User       string
	CanSignOut bool
	ReadOnly   bool
	HasRelay   bool
	// Now is the database time, to which displayed times are relative.
	Now time.Time
	// Page is the name of the page being rendered. Data holds the values specific to that page.
	Page string
	Data any
	// Error is shown above a form that was rejected.
	Error *api.Error
}

// Param returns a query parameter or a submitted form field.
func (r *request) Param(name string) string { return r.http.Form.Get(name) }

// IsGet reports whether the request uses the GET method and can therefore be repeated safely.
func (r *request) IsGet() bool { return r.http.Method == http.MethodGet }

// CanManage reports whether the user may change the named queue and read its payloads.
func (r *request) CanManage(queue string) bool { return r.caller.Principal.Allows(auth.Admin, queue) }

// CanOperate reports whether the user may pause the named queue and repair its messages.
func (r *request) CanOperate(queue string) bool {
	return r.caller.Principal.Allows(auth.Operator, queue)
}

// CanProduce reports whether the user may enqueue to the named queue and control its schedules.
func (r *request) CanProduce(queue string) bool {
	return r.caller.Principal.Allows(auth.Producer, queue)
}

// HasRole reports whether the user has a role on any queue.
func (r *request) HasRole(role auth.Role) bool {
	return slices.ContainsFunc(r.caller.Principal.Grants, func(g auth.Grant) bool { return g.Role.Includes(role) })
}

// With returns the current URL with some query parameters replaced. pairs holds alternating
// parameter names and values. The current "done" parameter (see Notice) is dropped.
func (r *request) With(pairs ...any) string {
	query := r.http.URL.Query()
	query.Del("done")
	return withQuery(r.http.URL.Path, query, pairs)
}

// Notice returns the success message for the action that redirected to this page. The "done"
// parameter only selects one of a few fixed messages, so a crafted link cannot make the console
// display arbitrary text.
func (r *request) Notice() string {
	switch r.Param("done") {
	case "paused":
		return "The queue is paused. Running messages continue."
	case "resumed":
		return "The queue is resumed."
	case "group-paused":
		return "The group is paused. Its running messages continue."
	case "group-resumed":
		return "The group is resumed."
	case "batch-failures-accepted":
		return "The batch's failures are accepted. Its callbacks run once no member is unfinished."
	case "batch-cancelled":
		return "The batch is cancelled. The workers of its running members were asked to stop."
	case "batch-partly-cancelled":
		return "The batch is cancelled, but its members still run in the queues on which you lack the producer role."
	case "schedule-paused":
		return "The schedule is paused. It skips the runs that fall within the pause."
	case "schedule-resumed":
		return "The schedule is resumed."
	case "deleted":
		return "The queue is deleted."
	case "saved":
		return "The settings are saved."
	case "enqueued":
		return "The message is enqueued."
	case "retried":
		return "The server is retrying the messages. They reappear here if it refuses them again."
	case "duplicate":
		return "Nothing was enqueued, because the existing message below has the same idempotency key."
	default:
		return ""
	}
}

// signedIn authenticates a request, runs h and renders the error that h returns.
func (c *console) signedIn(h func(*request) error) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, hr *http.Request) {
		r := &request{w: w, http: hr, ctx: hr.Context(), ReadOnly: c.ReadOnly, HasRelay: c.Relay.Configured()}
		if err := c.authenticate(r); err != nil {
			c.askToSignIn(r, err)
			return
		}
		r.Queue = hr.URL.Query().Get("queue")
		err := c.admit(r)
		if cause := c.NotReady(); err == nil && cause != "" && hr.URL.Path != "/system" {
			// Report the outage at once. The normal page would wait for database timeouts or
			// present cached counts as current.
			c.render(r, http.StatusServiceUnavailable, "unavailable", cause)
			return
		} else if err == nil {
			err = h(r)
		}
		if err != nil && r.ctx.Err() == nil {
			status, e := c.Report(hr.Context(), err)
			c.render(r, status, "error", errorPage{http.StatusText(status), e, r.IsGet() && e.RetryDelay() > 0})
		}
	})
}

// admit applies the server's limits to a request and reads its form.
func (c *console) admit(r *request) error {
	if c.Admit != nil {
		u := r.http.URL
		readsPayload := u.Path == "/message/data" || (u.Path == "/message" && u.Query().Get("payload") != "") || u.Query().Has("copy")
		if err := c.Admit(r.http, r.caller.Principal, readsPayload && (r.IsGet() || r.http.Method == http.MethodHead)); err != nil {
			return err
		}
	}
	err := r.http.ParseForm()
	if _, refused := errors.AsType[*api.Error](err); err == nil || refused {
		return err
	}
	return api.InvalidField(api.ReasonInvalidArgument, "form", "is malformed or larger than %d KiB", maxFormBytes>>10)
}

type errorPage struct {
	Title string
	Cause *api.Error
	// Retry is set if a GET request failed with a temporary error. The error page then repeats the
	// request in the background and reloads when the request succeeds.
	Retry bool
}

func (c *console) notFound(r *request) error {
	c.render(r, http.StatusNotFound, "error", errorPage{Title: "Page not found", Cause: &api.Error{Message: "the console has no page at this address"}})
	return nil
}

// show renders a page with status 200.
func (c *console) show(r *request, page string, data any) error {
	c.render(r, http.StatusOK, page, data)
	return nil
}

// reject renders a form again, with the error that its submission caused.
func (c *console) reject(r *request, err error, page string, data any) error {
	var status int
	status, r.Error = c.Report(r.ctx, err)
	c.render(r, status, page, data)
	return nil
}

func (c *console) render(r *request, status int, page string, data any) {
	html, err := c.execute(r, page, "layout", data)
	if err != nil {
		status, e := c.Report(r.ctx, err)
		http.Error(r.w, e.Message, status)
		return
	}
	r.w.Header().Set("Content-Type", "text/html; charset=utf-8")
	r.w.WriteHeader(status)
	_, _ = r.w.Write(html)
}

// execute runs one named template of a page.
func (c *console) execute(r *request, page, name string, data any) ([]byte, error) {
	r.Page = page
	r.Data = data
	var html bytes.Buffer
	err := c.pages[page].ExecuteTemplate(&html, name, r)
	return html.Bytes(), err
}

// finish responds to a request that has changed a queue. It refreshes the queue's cached summary
// and redirects the browser to location.
func (c *console) finish(r *request, queue, location string) error {
	c.refresh(r, queue)
	http.Redirect(r.w, r.http, location, http.StatusSeeOther)
	return nil
}

// refresh updates the cached summary of a queue, so that the next page shows current counts.
func (c *console) refresh(r *request, queue string) {
	// Ignore the error. Without the refresh, the page is only a few seconds out of date.
	_ = c.Monitor.Refresh(r.ctx, r.caller, queue)
}
