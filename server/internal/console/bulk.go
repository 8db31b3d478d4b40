package console

import (
	"bytes"
	"context"
	"net/http"
	"slices"
	"strconv"

	"github.com/queuebox/queuebox/server/auth"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

// sampleSize is the number of messages that a confirmation page shows.
const sampleSize = 5

// bulkOp is an operation on the messages that match a filter. The console first makes a dry run and
// asks the user to confirm. An action on a single message is also a bulkOp, with a filter that names
// that message's id.
type bulkOp struct {
	// Name identifies the operation in the "op" request parameter. Verb is the label of the
	// operation's button.
	Name, Verb string
	// Question and Result are formats for the confirmation and the result. Their argument is text
	// such as "3 messages".
	Question, Result string
	Effect           string
	Destructive      bool
	// role is the role that a user needs to be offered the operation.
	role auth.Role
	// statuses lists the statuses for which the operation is offered.
	statuses []storage.Status
	// step makes one call of the operation's run.
	step func(context.Context, *console, access.Caller, admin.BulkRequest) (admin.BulkResult, error)
}

func bulkOps() []bulkOp {
	pending := []storage.Status{storage.StatusReady, storage.StatusScheduled, storage.StatusRetrying, storage.StatusBlocked}
	return []bulkOp{{
		Name: "run-now", Verb: "Run now", role: auth.Operator, Question: "Run %s now", Result: "Made %s ready",
		Effect:   "The messages become ready immediately.",
		statuses: []storage.Status{storage.StatusScheduled, storage.StatusRetrying},
		step: func(ctx context.Context, con *console, c access.Caller, r admin.BulkRequest) (admin.BulkResult, error) {
			res, err := con.Admin.Reschedule(ctx, c, admin.RescheduleRequest{BulkRequest: r})
			return res.BulkResult, err
		},
	}, {
		Name: "redrive", Verb: "Redrive", role: auth.Operator, Question: "Redrive %s", Result: "Returned %s to the queue",
		Effect:   "The messages return to the queue with a new set of attempts.",
		statuses: []storage.Status{storage.StatusDead},
		step: func(ctx context.Context, con *console, c access.Caller, r admin.BulkRequest) (admin.BulkResult, error) {
			return con.Admin.Redrive(ctx, c, admin.RedriveRequest{BulkRequest: r})
		},
	}, {
		Name: "replay", Verb: "Replay", role: auth.Admin, Question: "Replay %s", Result: "Replayed %s",
		Effect:   "A copy of each message joins the end of the queue with a new id, and is processed again. Starting another replay creates more copies.",
		statuses: []storage.Status{storage.StatusCompleted},
		step: func(ctx context.Context, con *console, c access.Caller, r admin.BulkRequest) (admin.BulkResult, error) {
			return con.Admin.Replay(ctx, c, r)
		},
	}, {
		Name: "revoke", Verb: "Revoke", role: auth.Operator, Question: "Revoke the claim on %s", Result: "Revoked the claim on %s",
		Effect:   "The worker loses its claim and the attempt counts as failed. Its handler may still be running when another worker starts.",
		statuses: []storage.Status{storage.StatusRunning},
		step:     revokeClaims,
	}, {
		Name: "cancel", Verb: "Cancel", role: auth.Admin, Question: "Cancel %s", Result: "Cancelled %s", Destructive: true,
		Effect:   "A pending message is never delivered. A running message's worker is asked to stop, but can still complete it. This cannot be undone.",
		statuses: slices.Concat(pending, []storage.Status{storage.StatusRunning, storage.StatusLeaseExpired}),
		step: func(ctx context.Context, con *console, c access.Caller, r admin.BulkRequest) (admin.BulkResult, error) {
			return con.Admin.CancelMessages(ctx, c, r)
		},
	}, {
		Name: "purge", Verb: "Purge", role: auth.Admin, Question: "Purge %s", Result: "Purged %s", Destructive: true,
		Effect:   "The messages and their payloads are deleted. This cannot be undone.",
		statuses: slices.Concat(pending, []storage.Status{storage.StatusCompleted, storage.StatusDead, storage.StatusCancelled}),
		step: func(ctx context.Context, con *console, c access.Caller, r admin.BulkRequest) (admin.BulkResult, error) {
			return con.Admin.Purge(ctx, c, r)
		},
	}}
}

// findOp returns the named operation, or the zero bulkOp if there is none.
func findOp(name string) bulkOp {
	for _, op := range bulkOps() {
		if op.Name == name {
			return op
		}
	}
	return bulkOp{}
}

// opsFor returns the operations that the user may apply to the queue's messages that have a status.
func (r *request) opsFor(status storage.Status) []bulkOp {
	return slices.DeleteFunc(bulkOps(), func(op bulkOp) bool {
		return !slices.Contains(op.statuses, status) || !r.caller.Principal.Allows(op.role, r.Queue)
	})
}

// bulkPage is the data of the confirmation and progress pages.
type bulkPage struct {
	Op         bulkOp
	Conditions []string
	// Request is the next call of the run. Its MaxMessages is the count that the user confirms.
	Request admin.BulkRequest
	// Report is the account of the run so far. Sample holds the first messages of a dry run.
	Report admin.Report
	Sample []storage.Message
}

// Selection describes the messages that the user confirms, such as "all 3 dead messages".
func (p *bulkPage) Selection(status string) string {
	switch {
	case !p.Request.All:
		return plural(p.Request.MaxMessages, "message")
	case p.Request.MaxMessages == 1:
		return "the only " + status + " message"
	default:
		return "all " + plural(p.Request.MaxMessages, status+" message")
	}
}

// Handled returns the number of messages that the run has changed or skipped.
func (p *bulkPage) Handled() int64 {
	n := p.Report.Count
	for _, skipped := range p.Report.Skipped {
		n += skipped.Count
	}
	return n
}

func parseBulk(r *request) (*bulkPage, error) {
	op := findOp(r.Param("op"))
	if op.Name == "" {
		return nil, api.InvalidField(api.ReasonInvalidArgument, "op", "is %q, which is not a bulk operation", r.Param("op"))
	}
	filter, conditions, err := r.filter()
	if err != nil {
		return nil, err
	}
	// No page lists the messages of several statuses with an action, so none may change them.
	if len(filter.Statuses)+len(filter.MessageIDs) == 0 {
		return nil, api.InvalidField(api.ReasonInvalidArgument, "status", "is required unless messages are selected by id")
	}
	return &bulkPage{Op: op, Conditions: conditions, Request: admin.BulkRequest{Queue: r.Queue, Filter: filter}}, nil
}

// run makes the calls of p's run until it ends or fails. It calls progress between them.
func (c *console) run(r *request, p *bulkPage, progress func()) error {
	for {
		res, err := p.Op.step(r.ctx, c, r.caller, p.Request)
		if res.ResumeToken != "" { // a call that fails may have made progress
			p.Report = res.Report
			p.Request.ResumeToken = res.ResumeToken
		}
		p.Sample = append(p.Sample, res.Report.Sample...)
		if err != nil || !res.More {
			return err
		}
		progress()
	}
}

// previewBulk makes a dry run and asks for confirmation. The confirmation carries the dry run's
// count and token, which limit the operation. Submitting it twice therefore repeats nothing.
func (c *console) previewBulk(r *request) error {
	page, err := parseBulk(r)
	if err != nil {
		return err
	}
	page.Request.DryRun = true
	page.Request.All = !page.Request.Filter.Narrow()
	err = c.run(r, page, func() {})
	if err != nil {
		return err
	}
	page.Request.MaxMessages = page.Report.Count
	page.Sample = page.Sample[:min(len(page.Sample), sampleSize)]
	info, err := c.Admin.Info(r.ctx, r.caller)
	if err != nil {
		return err
	}
	r.Now = info.Now
	return c.show(r, "bulk-preview", page)
}

// RunLink returns the address that starts or continues the run of p.
func (r *request) RunLink(p *bulkPage) string {
	all := ""
	if p.Request.All {
		all = "1"
	}
	return r.FilterLink("/bulk/run", "op", p.Op.Name, "all", all, "count", p.Request.MaxMessages, "resume", p.Request.ResumeToken)
}

// stepsMarker is the tag in the progress page after which runBulk inserts each progress update.
const stepsMarker = `<div class="steps" role="status">`

// runBulk performs a confirmed operation. It streams the page and appends a new progress bar after
// each call of the run; the style sheet shows only the last bar. Leaving the page stops the
// operation.
func (c *console) runBulk(r *request) error {
	page, err := parseBulk(r)
	if err != nil {
		return err
	}
	page.Request.All = r.Param("all") != ""
	page.Request.ResumeToken = r.Param("resume")
	page.Request.MaxMessages, err = strconv.ParseInt(r.Param("count"), 10, 64)
	if err != nil || page.Request.MaxMessages < 1 {
		return api.InvalidField(api.ReasonInvalidArgument, "count", "is %q; use the count of a dry run", r.Param("count"))
	}

	html, err := c.execute(r, "bulk-run", "layout", page)
	if err != nil {
		return err
	}
	head, tail, _ := bytes.Cut(html, []byte(stepsMarker))

	started := false
	send := func(name string) {
		if !started {
			started = true
			r.w.Header().Set("Content-Type", "text/html; charset=utf-8")
			r.w.Header().Set("X-Accel-Buffering", "no") // asks nginx to forward each step at once
			_, _ = r.w.Write(slices.Concat(head, []byte(stepsMarker)))
		}
		step, _ := c.execute(r, "bulk-run", name, page)
		_, _ = r.w.Write(step)
		_ = http.NewResponseController(r.w).Flush()
	}

	err = c.run(r, page, func() { send("step") })
	if page.Report.Count > 0 && slices.Contains(page.Request.Filter.Statuses, storage.StatusDead) {
		_ = c.Monitor.Regroup(r.ctx, r.caller, r.Queue) // as in refresh
	}
	c.refresh(r, r.Queue)

	if err != nil && r.ctx.Err() == nil {
		var status int
		status, r.Error = c.Report(r.ctx, err)
		if !started {
			r.w.Header().Set("Content-Type", "text/html; charset=utf-8")
			r.w.WriteHeader(status)
		}
	}

	send("result")
	_, _ = r.w.Write(tail)
	return nil
}
