package ops

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"google.golang.org/grpc/codes"
	"google.golang.org/protobuf/types/known/fieldmaskpb"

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
		[2]string{"max messages", limit(q.GetMaxMessages())},
		[2]string{"ordering", plainName(orderingPrefix, q.GetOrderingMode().String())},
		[2]string{"keep completed", formatMillis(q.GetCompletedRetentionMs())},
		[2]string{"keep dead", dead},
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
	q := &queueboxv1.Queue{Queue: c.Queue}
	if _, err := c.apply(q); err != nil {
		return err
	}
	c.markUnlimited(q)
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.CreateQueue, &queueboxv1.CreateQueueRequest{Queue: q})
		if err != nil {
			return queueError(c.Queue, err)
		}
		return s.show(resp.GetQueue())
	})
}

type queuesUpdateCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue name."`
	Etag  string `condition:"" placeholder:"ETAG" help:"Update only if the queue still has this etag (see 'queues get')."`
	settingsFlags
	connection
}

// updateTries limits how many times 'queues update' tries to change a queue's retry policy. The
// command reads the current policy first, and tries again if the queue changes before the update.
const updateTries = 5

// Run changes settings and shows the queue.
func (c *queuesUpdateCmd) Run(e *Env) error {
	paths, err := c.apply(&queueboxv1.Queue{})
	if err != nil {
		return err
	}
	if len(paths) == 0 {
		return errNoSetting
	}
	return c.withSession(e, func(ctx context.Context, s *session) error {
		for try := 1; ; try++ {
			q, err := c.update(ctx, s, paths)
			if rpcErr, ok := err.(*rpcError); ok && rpcErr.code == codes.Aborted && c.Etag == "" && try < updateTries { //nolint:errorlint // update does not wrap RPC errors
				continue
			}
			if err != nil {
				return queueError(c.Queue, err)
			}
			return s.show(q)
		}
	})
}

func (c *queuesUpdateCmd) update(ctx context.Context, s *session, paths []string) (*queueboxv1.Queue, error) {
	q := &queueboxv1.Queue{Queue: c.Queue, Etag: c.Etag}
	if slices.Contains(paths, "retry_policy") {
		// The API replaces the whole retry policy, so start from the current one. The etag detects
		// concurrent changes.
		old, err := call(ctx, s, s.admin.GetQueue, &queueboxv1.GetQueueRequest{Queue: c.Queue})
		if err != nil {
			return nil, err
		}
		q.RetryPolicy = old.GetQueue().GetRetryPolicy()
		if q.GetEtag() == "" {
			q.Etag = old.GetQueue().GetEtag()
		}
	}
	if _, err := c.apply(q); err != nil {
		return nil, err
	}
	resp, err := call(ctx, s, s.admin.UpdateQueue, &queueboxv1.UpdateQueueRequest{Queue: q, UpdateMask: &fieldmaskpb.FieldMask{Paths: paths}})
	if err != nil {
		return nil, err
	}
	return resp.GetQueue(), nil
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
	Yes   bool   `short:"y" help:"Skip the confirmation prompt."`
	connection
}

// Run deletes a queue. It requires confirmation unless --yes was given.
func (c *queuesDeleteCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		if err := c.confirm(s); err != nil {
			return err
		}
		resp, err := call(ctx, s, s.admin.DeleteQueue, &queueboxv1.DeleteQueueRequest{Queue: c.Queue, Force: c.Force})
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
