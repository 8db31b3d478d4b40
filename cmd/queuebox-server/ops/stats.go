package ops

import (
	"context"
	"slices"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type queuesStatsCmd struct {
	Queue []string `arg:"" optional:"" predictor:"queue" help:"Queue names. Defaults to all queues."`
	connection
}

// Run prints the current statistics.
func (c *queuesStatsCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		t := newTable(s.Stdout, statsHeader...)
		if err := s.eachStats(ctx, c.Queue, func(queue string, st *queueboxv1.GetQueueStatsResponse) error {
			if s.json {
				return s.printWithQueue(queue, st)
			}
			t.add(statsRow(queue, st)...)
			return nil
		}); err != nil {
			return err
		}
		if s.json {
			return nil
		}
		return t.flush()
	})
}

// eachStats calls f with the statistics of each named queue, or of every queue if queues is empty.
func (s *session) eachStats(ctx context.Context, queues []string, f func(string, *queueboxv1.GetQueueStatsResponse) error) error {
	one := func(queue string) error {
		st, err := call(ctx, s, s.admin.GetQueueStats, &queueboxv1.GetQueueStatsRequest{Queue: queue})
		if err != nil {
			return queueError(queue, err)
		}
		return f(queue, st)
	}
	if len(queues) > 0 {
		for _, q := range queues {
			if err := one(q); err != nil {
				return err
			}
		}
		return nil
	}
	return s.eachQueuePage(ctx, func(page []*queueboxv1.Queue) error {
		for _, q := range page {
			if err := one(q.GetQueue()); err != nil {
				return err
			}
		}
		return nil
	})
}

var statsHeader = []string{
	"QUEUE", "PAUSED", "READY", "SCHEDULED", "RETRYING", "BLOCKED", "RUNNING", "LEASE-EXPIRED", "COMPLETED", "DEAD",
	"OLDEST DUE", "LONGEST ATTEMPT", "WAITING CLAIMS",
}

func statsRow(queue string, st *queueboxv1.GetQueueStatsResponse) []string {
	paused := "no"
	oldest := ""
	longest := ""
	if st.GetPaused() {
		paused = "yes"
	}
	if st.GetLeasedCount() > 0 {
		longest = formatMillis(st.GetLongestAttemptMs())
	}
	if st.GetReadyCount() > 0 || st.GetOldestDueAgeMs() > 0 {
		oldest = formatMillis(st.GetOldestDueAgeMs())
	}

	of := func(status queueboxv1.MessageStatus, n int64) string {
		if slices.Contains(st.GetEstimatedStatuses(), status) {
			return "~" + count(n)
		}
		return count(n)
	}

	return []string{
		queue,
		paused,
		of(queueboxv1.MessageStatus_MESSAGE_STATUS_READY, st.GetReadyCount()),
		of(queueboxv1.MessageStatus_MESSAGE_STATUS_SCHEDULED, st.GetScheduledCount()),
		of(queueboxv1.MessageStatus_MESSAGE_STATUS_RETRYING, st.GetRetryingCount()),
		of(queueboxv1.MessageStatus_MESSAGE_STATUS_BLOCKED, st.GetBlockedCount()),
		of(queueboxv1.MessageStatus_MESSAGE_STATUS_RUNNING, st.GetLeasedCount()),
		of(queueboxv1.MessageStatus_MESSAGE_STATUS_LEASE_EXPIRED, st.GetLeaseExpiredCount()),
		of(queueboxv1.MessageStatus_MESSAGE_STATUS_COMPLETED, st.GetCompletedCount()),
		of(queueboxv1.MessageStatus_MESSAGE_STATUS_DEAD, st.GetDeadCount()),
		oldest,
		longest,
		count(int64(st.GetWaitingClaims())),
	}
}
