package ops

import (
	"cmp"
	"context"
	"fmt"
	"strconv"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type queuesListCmd struct {
	connection
}

// Run lists all queues, a page at a time.
func (c *queuesListCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		t := newTable(s.Stdout, "QUEUE", "STATE", "LEASE", "MAX ATTEMPTS", "RETRY", "MAX IN FLIGHT", "MAX RATE", "ORDERING", "KEEP COMPLETED", "CREATED")
		return s.eachQueuePage(ctx, func(page []*queueboxv1.Queue) error {
			for _, q := range page {
				if s.json {
					if err := s.print(q); err != nil {
						return err
					}
					continue
				}
				t.add(q.GetQueue(), activity(q), formatMillis(q.GetDefaultLeaseMs()), limit(q.GetMaxAttempts()), retries(q), limit(q.GetMaxInFlight()),
					rate(q.GetMaxClaimsPerSecond()), plainName(orderingPrefix, q.GetOrderingMode().String()), formatMillis(q.GetCompletedRetentionMs()),
					q.GetCreateTime().AsTime().Format("2006-01-02"))
			}
			if s.json {
				return nil
			}
			return t.flush()
		})
	})
}

// eachQueuePage calls f for every page of queues. If there are no queues, it calls f once with an
// empty page.
func (s *session) eachQueuePage(ctx context.Context, f func([]*queueboxv1.Queue) error) error {
	req := &queueboxv1.ListQueuesRequest{PageSize: 1000}
	for {
		page, err := call(ctx, s, s.admin.ListQueues, req)
		if err != nil {
			return fmt.Errorf("list queues: %w", err)
		}
		if err := f(page.GetQueues()); err != nil {
			return err
		}
		if page.GetNextPageToken() == "" {
			return nil
		}
		req.PageToken = page.GetNextPageToken()
	}
}

func activity(q *queueboxv1.Queue) string {
	if q.GetPaused() {
		return "paused"
	}
	return "active"
}

func retries(q *queueboxv1.Queue) string {
	p := q.GetRetryPolicy()
	return fmt.Sprintf("%s to %s", formatMillis(p.GetMinBackoffMs()), formatMillis(p.GetMaxBackoffMs()))
}

// show prints the settings of a queue.
func (s *session) show(q *queueboxv1.Queue) error {
	if s.json {
		return s.print(q)
	}

	p := q.GetRetryPolicy()
	duration := "unlimited"
	if q.GetMaxAttemptDurationMs() != 0 {
		duration = formatMillis(q.GetMaxAttemptDurationMs()) + " per attempt"
	}
	dead := "forever"
	if q.GetDeadRetentionMs() != 0 {
		dead = formatMillis(q.GetDeadRetentionMs())
	}

	return s.printFields(
		[2]string{"queue", q.GetQueue()},
		[2]string{"state", activity(q)},
		[2]string{"lease", fmt.Sprintf("%s (%s to %s)", formatMillis(q.GetDefaultLeaseMs()), formatMillis(q.GetMinLeaseMs()), formatMillis(q.GetMaxLeaseMs()))},
		[2]string{"max attempts", limit(q.GetMaxAttempts())},
		[2]string{"max duration", duration},
		[2]string{"retry", fmt.Sprintf("%s, multiplier %s, jitter %s", retries(q),
			strconv.FormatFloat(p.GetMultiplier(), 'f', -1, 64), strconv.FormatFloat(p.GetJitter(), 'f', -1, 64))},
		[2]string{"max in flight", limit(q.GetMaxInFlight())},
		[2]string{"max claims", rate(q.GetMaxClaimsPerSecond())},
		[2]string{"per group", formatGroupLimit(q.GetMaxInFlightPerGroup(), q.GetMaxClaimsPerSecondPerGroup())},
		[2]string{"overrides", formatOverrides(q.GetGroupOverrides())},
		[2]string{"paused groups", formatPaused(q.GetGroupOverrides())},
		[2]string{"max messages", limit(q.GetMaxMessages())},
		[2]string{"ordering", plainName(orderingPrefix, q.GetOrderingMode().String())},
		[2]string{"keep completed", formatMillis(q.GetCompletedRetentionMs())},
		[2]string{"keep dead", dead},
		[2]string{"declared", ownedBy(q, queueboxv1.SettingOwner_SETTING_OWNER_DECLARATION)},
		[2]string{"in config file", ownedBy(q, queueboxv1.SettingOwner_SETTING_OWNER_CONFIGURATION)},
		[2]string{"by operator", ownedBy(q, queueboxv1.SettingOwner_SETTING_OWNER_OPERATOR)},
		[2]string{"created", q.GetCreateTime().AsTime().Format("2006-01-02T15:04:05Z07:00")},
		[2]string{"etag", q.GetEtag()},
	)
}

type queuesGetCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	connection
}

// Run shows one queue.
func (c *queuesGetCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.GetQueue, &queueboxv1.GetQueueRequest{Queue: c.Queue})
		if err != nil {
			return queueError(c.Queue, err)
		}
		return s.show(resp.GetQueue())
	})
}

// queueError prefixes err with the queue name.
func queueError(queue string, err error) error {
	return fmt.Errorf("queue %q: %w", queue, err)
}

type queuesCreateCmd struct {
	Queue string `arg:"" help:"Name of the new queue."`
	settingsFlags
	connection
}

// Run creates a queue and prints its settings.
func (c *queuesCreateCmd) Run(e *Env) error {
	q, _, err := c.queue(e, c.Queue)
	if err != nil {
		return err
	}
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.CreateQueue, &queueboxv1.CreateQueueRequest{Queue: q})
		if err != nil {
			return queueError(c.Queue, err)
		}
		return s.show(resp.GetQueue())
	})
}

type queuesUpdateCmd struct {
	Queue string   `arg:"" predictor:"queue" help:"Queue name."`
	Etag  string   `condition:"" placeholder:"ETAG" help:"Update only if the queue's settings have not changed since 'queues get' showed this etag."`
	Reset []string `placeholder:"SETTING" help:"Remove the value that an operator gave to a setting, such as max-attempts. The setting returns to the value that application code declared, or else to the default. Repeatable."`
	settingsFlags
	connection
}

// Run changes settings and shows the queue.
func (c *queuesUpdateCmd) Run(e *Env) error {
	q, given, err := c.queue(e, c.Queue)
	if err != nil {
		return err
	}
	q.Etag = cmp.Or(c.Etag, q.GetEtag())
	reset, err := settingFields(c.Reset)
	if err != nil {
		return err
	}
	if !given && len(reset) == 0 {
		return errNoSetting
	}

	return c.withSession(e, func(ctx context.Context, s *session) error {
		req := &queueboxv1.UpdateQueueRequest{Queue: q, ResetSettings: reset}
		if len(c.GroupOverride) == 0 {
			resp, err := call(ctx, s, s.admin.UpdateQueue, req)
			if err != nil {
				return queueError(c.Queue, err)
			}
			return s.show(resp.GetQueue())
		}

		updated, err := s.updateOverrides(ctx, req, func(current overrides) overrides {
			return withLimits(current, q.GetGroupOverrides())
		})
		if err != nil {
			return queueError(c.Queue, err)
		}
		return s.show(updated)
	})
}

// reportChange prints the outcome of an RPC that changed the named queue and returned q or err.
func (s *session) reportChange(name, outcome string, q *queueboxv1.Queue, err error) error {
	if err != nil {
		return queueError(name, err)
	}
	if s.json {
		return s.print(q)
	}
	return s.printLine("%s %s", escape(name), outcome)
}

type queuesPauseCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	connection
}

// Run pauses a queue.
func (c *queuesPauseCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.PauseQueue, &queueboxv1.PauseQueueRequest{Queue: c.Queue})
		return s.reportChange(c.Queue, "is paused; existing claims can still be settled", resp.GetQueue(), err)
	})
}

type queuesResumeCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	connection
}

// Run resumes a paused queue.
func (c *queuesResumeCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.ResumeQueue, &queueboxv1.ResumeQueueRequest{Queue: c.Queue})
		return s.reportChange(c.Queue, "is active", resp.GetQueue(), err)
	})
}

type queuesDeleteCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	Force bool   `help:"Delete the queue even if it has unfinished or dead messages."`
	Etag  string `condition:"" placeholder:"ETAG" help:"Delete only if the queue's settings have not changed since 'queues get' showed this etag."`
	Yes   bool   `short:"y" help:"Skip the confirmation prompt."`
	connection
}

func (*queuesDeleteCmd) Help() string {
	return "Stop the producers first: by default, the next enqueue creates the queue again with default settings."
}

// Run deletes a queue. It requires confirmation unless --yes was given.
func (c *queuesDeleteCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		if err := c.confirm(s); err != nil {
			return err
		}
		resp, err := call(ctx, s, s.admin.DeleteQueue, &queueboxv1.DeleteQueueRequest{Queue: c.Queue, Force: c.Force, Etag: c.Etag})
		return s.reportChange(c.Queue, "was deleted", resp.GetQueue(), err)
	})
}

func (c *queuesDeleteCmd) confirm(s *session) error {
	switch {
	case c.Yes:
		return nil
	case !s.Interactive:
		return UsageError{fmt.Errorf("delete: confirmation required for queue %q; pass --yes", c.Queue)}
	case c.Force:
		return s.confirm("delete", "queue "+escape(c.Queue)+" and all its messages")
	default:
		return s.confirm("delete", "queue "+escape(c.Queue))
	}
}
