package console

import (
	"context"
	"net/http"
	"slices"
	"strings"
	"time"

	"github.com/queuebox/queuebox/internal/wireid"
	"github.com/queuebox/queuebox/server/internal/access"
	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/storage"
)

const (
	messagesPerPage = 25
	// searchTime limits the search for one page, so that it ends before a reverse proxy gives up.
	searchTime = 20 * time.Second
	// maxPolledScan is the number of other messages through which a list may have to search and still
	// be updated live.
	maxPolledScan = 10_000
)

// messageList is the data of the page that lists messages.
type messageList struct {
	Stats      storage.QueueStats
	Conditions []string
	Actions    []bulkOp
	Live       bool
	Messages   []storage.Message
	// Next continues the list. Unfinished reports that the search ran out of time before the page
	// was full.
	Next       string
	Unfinished bool
}

func (c *console) messages(r *request) error {
	s, err := c.summary(r)
	if err != nil {
		return err
	}

	filter, conditions, err := r.filter()
	status := parseStatus(r.Param("status"))
	page := &messageList{Stats: s.Stats, Conditions: conditions, Actions: r.opsFor(status), Next: r.Param("after")}
	if err != nil {
		return c.reject(r, err, "messages", page)
	}

	budget, cancel := context.WithTimeout(r.ctx, searchTime)
	defer cancel()
	caller := r.caller
	view := viewOf(r)
	caller.Rereads = r.Param("done") == "refresh" && !filter.Narrow() && c.lists.has(view)
	err = page.fill(budget.Done(), func(p api.Page) ([]storage.Message, string, error) {
		if status == storage.StatusRunning && !filter.Narrow() && p.Token == "" {
			return c.Diagnoser.RunningMessages(r.ctx, caller, r.Queue, p.Size)
		}
		return c.Admin.ListMessages(r.ctx, caller, admin.ListRequest{Queue: r.Queue, Filter: filter, Page: p, IncludePreview: true})
	})
	if err != nil {
		return c.reject(r, err, "messages", page)
	}

	page.Live = !filter.Narrow() && !page.Unfinished && cheapToList(&s.Stats, status)
	if page.Live && !caller.Rereads && access.HasContent(page.Messages...) {
		c.lists.add(view)
	}
	return c.show(r, "messages", page)
}

// fill calls list until the page is full, the queue ends or stop is closed. One call examines a
// limited number of messages, and may find none.
func (l *messageList) fill(stop <-chan struct{}, list func(api.Page) ([]storage.Message, string, error)) error {
	for {
		ms, next, err := list(api.Page{Size: messagesPerPage - len(l.Messages), Token: l.Next})
		if err != nil {
			return err
		}
		l.Messages = append(l.Messages, ms...)
		l.Next = next
		if next == "" || len(l.Messages) == messagesPerPage {
			return nil
		}
		select {
		case <-stop:
			l.Unfinished = true
			return nil
		default:
		}
	}
}

// cheapToList reports whether the messages that have a status can be listed without a long scan.
func cheapToList(st *storage.QueueStats, status storage.Status) bool {
	switch status {
	case storage.StatusReady, storage.StatusScheduled, storage.StatusRetrying, storage.StatusBlocked, storage.StatusLeaseExpired:
		return st.Live()-countOf(st, status) <= maxPolledScan
	default:
		return true
	}
}

// countOf returns the number of messages that have a status, or -1 if st does not count them.
func countOf(st *storage.QueueStats, status storage.Status) int64 {
	switch status {
	case storage.StatusReady:
		return st.Ready
	case storage.StatusScheduled:
		return st.Scheduled
	case storage.StatusRetrying:
		return st.Retrying
	case storage.StatusBlocked:
		return st.Blocked
	case storage.StatusRunning:
		return st.Running
	case storage.StatusLeaseExpired:
		return st.LeaseExpired
	case storage.StatusDead:
		return st.Dead
	default:
		return -1
	}
}

// statusCount is the number of a queue's messages that have one status, or -1 if it is unknown.
type statusCount struct {
	Status    storage.Status
	Count     int64
	Estimated bool
}

// Text returns the number, with a tilde if it is an estimate.
func (c statusCount) Text() string {
	if c.Estimated {
		return "~" + number(c.Count)
	}
	return number(c.Count)
}

// countText returns the number of messages that have any of the named statuses, as text.
func countText(st storage.QueueStats, names ...string) string {
	var sum statusCount
	for _, c := range statusCounts(st) {
		if slices.Contains(names, c.Status.String()) {
			sum.Count += c.Count
			sum.Estimated = sum.Estimated || c.Estimated
		}
	}
	return sum.Text()
}

func statusCounts(st storage.QueueStats) (counts []statusCount) {
	for _, status := range storage.Statuses() {
		counts = append(counts, statusCount{status, countOf(&st, status), st.Estimated.Has(status)})
	}
	return counts
}

// searchMessages redirects to the message whose id or idempotency key is in the search box, or else
// to the list for the submitted filter.
func (c *console) searchMessages(r *request) error {
	for name := range r.http.PostForm {
		r.http.Form.Set(name, unlessEdited(r.http.URL.Query().Get(name), r.Param(name)))
	}
	location := r.FilterLink("/messages")
	if r.http.PostForm.Get("search") != "" {
		found, err := c.findMessage(r, r.Param("search"))
		if err != nil {
			return err
		}
		if found != "" {
			location = found
		}
	}
	http.Redirect(r.w, r.http, location, http.StatusSeeOther)
	return nil
}

// findMessage returns the address of the message that has text as its id or idempotency key, or ""
// if there is none.
func (c *console) findMessage(r *request, text string) (string, error) {
	target := api.Target{Queue: r.Queue, IdempotencyKey: text}
	done := "found"
	if _, err := wireid.ParseMessage(strings.TrimSpace(text)); err == nil {
		target = api.Target{Queue: r.Queue, MessageID: strings.TrimSpace(text)}
		done = ""
	}
	m, err := c.Admin.GetMessage(r.ctx, r.caller, admin.GetRequest{Target: target, OmitResult: true})
	if err == nil {
		return link("/message", "queue", r.Queue, "id", wireid.Message(m.Ref), "done", done), nil
	}
	// Text that is not a valid key can still occur in a message.
	if reason := api.AsError(err).Reason; reason == api.ReasonMessageNotFound || reason == api.ReasonInvalidArgument {
		return "", nil
	}
	return "", err
}
