package console

import (
	"fmt"
	"slices"
	"strconv"

	"github.com/queuebox/queuebox/server/internal/admin"
	"github.com/queuebox/queuebox/server/internal/api"
	"github.com/queuebox/queuebox/server/internal/console/monitor"
	"github.com/queuebox/queuebox/server/internal/diagnosis"
	"github.com/queuebox/queuebox/storage"
)

const (
	queuesPerPage = 25
	// deadQueuesPerPage is small because the dead letters page reads all dead letters of every queue
	// that it shows.
	deadQueuesPerPage = 5
	// workersPerQueue limits how many workers are shown for each queue on the page that lists the
	// workers of all queues.
	workersPerQueue = 20
)

// queueList is a page of queues.
type queueList struct {
	monitor.Overview

	// First and Last are the positions, counted from 1, of this page's first and last queue in the
	// full list. Previous and Next are page numbers, or 0 if there is no such page.
	First, Last, Previous, Next int
}

func (c *console) listQueues(r *request, order monitor.OverviewOrder, size int) (queueList, error) {
	page, _ := strconv.ParseInt(r.Param("page"), 10, 32)
	number := max(int(page), 1)
	offset := (number - 1) * size
	o, err := c.Monitor.Overview(r.ctx, r.caller, monitor.OverviewRequest{Order: order, Search: r.Param("search"), Offset: offset, Size: size})
	list := queueList{Overview: o, First: offset + 1, Last: offset + len(o.Queues), Previous: number - 1}
	if list.Last < o.Total {
		list.Next = number + 1
	}
	r.Now = o.Now
	return list, err
}

// oneQueue returns a list that has only the request's queue.
func (c *console) oneQueue(r *request) (queueList, error) {
	s, err := c.summary(r)
	return queueList{Overview: monitor.Overview{Queues: []monitor.QueueSummary{s}, Total: 1}}, err
}

func (c *console) summary(r *request) (s monitor.QueueSummary, err error) {
	s, r.Now, err = c.Monitor.QueueSummary(r.ctx, r.caller, r.Queue)
	return s, err
}

func (c *console) overview(r *request) error {
	order := monitor.ProblemsFirst
	switch r.Param("sort") {
	case "backlog":
		order = monitor.LargestFirst
	case "dead":
		order = monitor.MostDeadFirst
	}
	list, err := c.listQueues(r, order, queuesPerPage)
	if err != nil {
		return err
	}
	// The origin appears only in the example command that the page shows when there are no queues.
	origin := "http://" + r.http.Host
	if r.http.TLS != nil || (c.Authenticator != nil && c.Authenticator.BehindTLSProxy()) {
		origin = "https://" + r.http.Host
	}
	return c.show(r, "overview", struct {
		List   queueList
		Origin string
	}{list, origin})
}

func (c *console) queue(r *request) error {
	s, err := c.summary(r)
	if err != nil {
		return err
	}
	q, err := c.Admin.GetQueue(r.ctx, r.caller, r.Queue)
	if err != nil {
		return err
	}
	p := periods()[1]
	if i := slices.IndexFunc(periods(), func(p period) bool { return p.Param == r.Param("period") }); i >= 0 {
		p = periods()[i]
	}
	history, err := c.Monitor.History(r.ctx, r.caller, r.Queue, p.span)
	if err != nil {
		return err
	}
	return c.show(r, "queue", struct {
		Summary   *monitor.QueueSummary
		Charts    charts
		Settings  []settingValue
		Overrides map[string]storage.GroupLimit
	}{&s, queueCharts(history, p, &s.Stats), settingValues(&q.QueueSettings), q.GroupOverrides.Map()})
}

func (c *console) setPaused(paused bool) func(*request) error {
	done := "resumed"
	if paused {
		done = "paused"
	}
	return func(r *request) error {
		if _, err := c.Admin.SetPaused(r.ctx, r.caller, r.Queue, paused); err != nil {
			return err
		}
		if r.Param("from") == "overview" {
			return c.finish(r, r.Queue, link("/", "search", r.Param("search"), "sort", r.Param("sort"), "page", r.Param("page"), "done", done))
		}
		return c.finish(r, r.Queue, link("/queue", "queue", r.Queue, "done", done))
	}
}

// deletePage is the data of the page that confirms a queue's deletion.
type deletePage struct {
	*monitor.QueueSummary
	// ETag keeps an old page from deleting a new queue with the same name.
	ETag string
}

func (c *console) deletePage(r *request) (deletePage, error) {
	q, err := c.Admin.GetQueue(r.ctx, r.caller, r.Queue)
	if err != nil {
		return deletePage{}, err
	}
	c.refresh(r, r.Queue)
	s, err := c.summary(r)
	return deletePage{QueueSummary: &s, ETag: admin.ETag(q)}, err
}

// deleteQueue shows what a deletion would destroy, and deletes the queue once the user confirms.
func (c *console) deleteQueue(r *request) error {
	if r.Param("confirm") == "" {
		page, err := c.deletePage(r)
		if err != nil {
			return err
		}
		return c.show(r, "delete", page)
	}
	if _, err := c.Admin.DeleteQueue(r.ctx, r.caller, r.Queue, r.Param("etag"), r.Param("force") != ""); err != nil {
		page, pageErr := c.deletePage(r)
		if pageErr != nil {
			return err
		}
		return c.reject(r, err, "delete", page)
	}
	return c.finish(r, r.Queue, link("/", "done", "deleted"))
}

// queuesOrOne returns the request's queue, or a page of all queues if the request names none.
func (c *console) queuesOrOne(r *request, order monitor.OverviewOrder, size int) (queueList, error) {
	if r.Queue != "" {
		return c.oneQueue(r)
	}
	return c.listQueues(r, order, size)
}

func (c *console) workers(r *request) error {
	list, err := c.queuesOrOne(r, monitor.WithWorkers, queuesPerPage)
	if err != nil {
		return err
	}

	type worker struct {
		diagnosis.WorkerInfo

		QueueExists bool
	}
	page := struct {
		List     queueList
		Workers  []worker
		Warnings []string
		Loading  bool
	}{List: list}

	for i := range list.Queues {
		q := &list.Queues[i]
		shown := q.Workers
		if r.Queue == "" && len(shown) > workersPerQueue {
			shown = shown[:workersPerQueue]
			page.Warnings = append(page.Warnings, fmt.Sprintf("queue %q has %d workers; open the queue to see more than %d", q.Name, len(q.Workers), len(shown)))
		}

		for _, w := range shown {
			page.Workers = append(page.Workers, worker{w, q.ID != 0})
		}
		page.Warnings = append(page.Warnings, q.Warnings...)
		page.Loading = page.Loading || (q.ID != 0 && len(q.Findings) == 0)
	}

	slices.Sort(page.Warnings)
	page.Warnings = slices.Compact(page.Warnings)
	return c.show(r, "workers", page)
}

func (c *console) deadLetters(r *request) error {
	list, err := c.queuesOrOne(r, monitor.MostDeadFirst, deadQueuesPerPage)
	if err != nil {
		return err
	}
	type section struct {
		monitor.DeadLetters

		Name  string
		Stats storage.QueueStats
	}
	var sections []section
	for i := range list.Queues {
		q := &list.Queues[i]
		dead, err := c.Monitor.DeadLetters(r.ctx, r.caller, q.Name)
		// Ignore a missing queue. The list of queues is cached, so it can include a deleted one.
		if err != nil && api.AsError(err).Reason != api.ReasonQueueNotFound {
			return err
		}
		if dead.Examined > 0 || dead.Loading {
			sections = append(sections, section{dead, q.Name, q.Stats})
		}
	}
	return c.show(r, "dead-letters", struct {
		List     queueList
		Sections []section
	}{list, sections})
}

func (c *console) system(r *request) error {
	s, err := c.Diagnoser.System(r.ctx, r.caller)
	if err != nil {
		return err
	}
	return c.show(r, "system", struct {
		diagnosis.System

		NotReady string
	}{s, c.NotReady()})
}
