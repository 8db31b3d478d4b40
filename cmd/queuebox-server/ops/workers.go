package ops

import (
	"context"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/duration"
)

type workersCmd struct {
	List workersListCmd `cmd:"" default:"withargs" help:"List the workers of all replicas."`
}

type workersListCmd struct {
	Queue string `arg:"" optional:"" predictor:"queue" help:"Queue name. Defaults to all queues."`
	connection
}

// Run lists the workers.
func (c *workersListCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		t := newTable(s.Stdout, "QUEUE", "WORKER", "FREE", "HELD", "LAST SEEN", "REPLICA", "PRINCIPAL", "ADDRESS", "USER AGENT")
		req := &queueboxv1.ListWorkersRequest{Queue: c.Queue}
		warn := s.warner()
		for {
			page, err := call(ctx, s, s.admin.ListWorkers, req)
			if err != nil {
				return err
			}
			warn(page.GetWarnings())

			for _, w := range page.GetWorkers() {
				if s.json {
					if err := s.print(w); err != nil {
						return err
					}
					continue
				}

				seen := "connected"
				if !w.GetConnected() {
					seen = duration.Format(max(0, page.GetServerTime().AsTime().Sub(w.GetLastSeenTime().AsTime()))) + " ago"
				}
				t.add(w.GetQueue(), w.GetWorkerId(), count(w.GetFreeSlots()), count(w.GetHeldCount()), seen,
					w.GetReplica(), w.GetPrincipal(), w.GetAddress(), w.GetUserAgent())
			}

			req.PageToken = page.GetNextPageToken()
			if req.GetPageToken() == "" {
				break
			}
		}

		if s.json {
			return nil
		}
		return t.flush()
	})
}

// warner returns a function that prints each distinct warning once to standard error.
func (s *session) warner() func([]string) {
	printed := map[string]bool{}
	return func(warnings []string) {
		for _, w := range warnings {
			if !printed[w] {
				printed[w] = true
				s.note("warning: %s", escape(w))
			}
		}
	}
}
