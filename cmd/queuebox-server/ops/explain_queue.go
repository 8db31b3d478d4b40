package ops

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// explainQueues prints the server's diagnosis of the named queue. If the name is empty, it prints
// the diagnosis of every queue that has a problem.
func (s *session) explainQueues(ctx context.Context, queue string) error {
	var checked, printed int64
	warn := s.warner()
	shown := map[queueboxv1.QueueCause]bool{}
	explain := func(name string) error {
		resp, err := call(ctx, s, s.admin.ExplainQueue, &queueboxv1.ExplainQueueRequest{Queue: name})
		if e, ok := errors.AsType[*rpcError](err); ok && e.code == codes.NotFound && queue == "" {
			return nil // the queue was deleted after it was listed
		}
		if err != nil {
			return queueError(name, err)
		}

		checked++
		warn(resp.GetWarnings())
		if queue == "" && !slices.ContainsFunc(resp.GetFindings(), (*queueboxv1.QueueFinding).GetProblem) {
			return nil
		}

		printed++
		if s.json {
			return s.printWithQueue(name, resp)
		}
		resp.Findings = slices.DeleteFunc(resp.GetFindings(), func(f *queueboxv1.QueueFinding) bool { return shown[f.GetCause()] })
		for _, f := range resp.GetFindings() {
			// Every queue has these findings, so print them only for the first.
			cause := f.GetCause()
			shown[cause] = cause == queueboxv1.QueueCause_QUEUE_CAUSE_RELOAD_FAILED || cause == queueboxv1.QueueCause_QUEUE_CAUSE_STORAGE_FAILING
		}
		return write(s.Stdout, formatFindings(name, resp.GetFindings()))
	}

	if queue != "" {
		return explain(queue)
	}

	missing, err := s.refusedCounts(ctx, "") // messages can be refused for queues that do not exist
	if err != nil {
		return err
	}
	err = s.eachQueuePage(ctx, func(page []*queueboxv1.Queue) error {
		for _, q := range page {
			delete(missing, q.GetQueue())
			if err := explain(q.GetQueue()); err != nil {
				return err
			}
		}
		return nil
	})
	for _, name := range slices.Sorted(maps.Keys(missing)) {
		if err == nil {
			err = explain(name)
		}
	}
	if err != nil || s.json {
		return err
	}

	return s.printLine("%s checked, %s with a problem", plural(checked, "queue"), count(printed))
}

// sentenceEnd matches the gap between two sentences of a finding's description. formatFindings
// starts a new line at each match. A description can contain untrusted worker IDs and ordering
// keys. The pattern requires a capital letter after the gap, so that an untrusted value cannot
// start a line with "$ " and pose as a suggested shell command.
var sentenceEnd = regexp.MustCompile(`\. ([A-Z])`)

func formatFindings(queue string, findings []*queueboxv1.QueueFinding) (text []byte) {
	for _, f := range findings {
		cause := strings.ToLower(strings.TrimPrefix(f.GetCause().String(), "QUEUE_CAUSE_"))
		sentences := sentenceEnd.ReplaceAllString(escape(f.GetDescription()), ".\n  $1")
		text = fmt.Appendf(text, "%s: %s\n  %s\n", escape(queue), strings.ReplaceAll(cause, "_", " "), sentences)
		if f.GetCommand() != "" {
			text = fmt.Appendf(text, "  $ %s\n", escape(f.GetCommand()))
		}
	}
	return text
}

// workerSummary returns a one-line description of a queue's workers. It prints a warning and
// returns "" if the ListWorkers call fails.
func (s *session) workerSummary(ctx context.Context, queue string) string {
	resp, err := call(ctx, s, s.admin.ListWorkers, &queueboxv1.ListWorkersRequest{Queue: queue})
	if err != nil {
		s.note("warning: cannot list the workers: %v", err)
		return ""
	}
	s.warner()(resp.GetWarnings())
	if len(resp.GetWorkers()) == 0 {
		return "none found; start a worker for this queue"
	}
	var free int64
	for _, w := range resp.GetWorkers() {
		free += w.GetFreeSlots()
	}
	return fmt.Sprintf("%d, with %s", len(resp.GetWorkers()), plural(free, "free slot"))
}
