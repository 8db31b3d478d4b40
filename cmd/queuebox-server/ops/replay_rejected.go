package ops

import (
	"cmp"
	"context"
	"fmt"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// ReplayRejectedCmd is the command "relay replay".
type ReplayRejectedCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue of the source that rejected the events."`
	bulkFlags
	connection
}

// Run replays the events in batches. It fails if any event is rejected again.
func (c *ReplayRejectedCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		token := ""
		kept := c.Queue + ".rejected"
		sum := map[string]int64{}
		b := &bulkOp{
			verb: "replay", pastTense: "replayed", queue: c.Queue, flags: &c.bulkFlags,
			runBatch: func(ctx context.Context, maxCount int32, dryRun bool) (int64, bool, error) {
				resp, err := call(ctx, s, s.admin.ReplayMessages, &queueboxv1.ReplayMessagesRequest{
					Queue: c.Queue, Rejected: true, MaxMessages: maxCount, DryRun: dryRun, ResumeToken: token,
				})
				if err == nil {
					token = resp.GetResumeToken()
				}
				for outcome, n := range resp.GetOutcomes() {
					sum[outcome] += n
				}
				return resp.GetMessageCount(), resp.GetMore(), err
			},
			report: func(n int64, more bool) error {
				return s.print(&queueboxv1.ReplayMessagesResponse{MessageCount: n, More: more, Outcomes: sum})
			},
		}
		err := b.run(ctx, s)
		if len(sum) > 0 && !s.json {
			err = cmp.Or(err, s.printLine("%d stored, %d duplicate, %d filtered, %d rejected again", sum["stored"], sum["duplicate"], sum["filtered"], sum["rejected"]))
		}
		if err == nil && sum["rejected"] > 0 {
			err = fmt.Errorf("%s failed again and %s kept; check that the replica at %s has reloaded its configuration, and list the dead messages of queue %q for the reasons",
				plural(sum["rejected"], "event"), wasOrWere(sum["rejected"]), s.server, kept)
		}
		return err
	})
}
