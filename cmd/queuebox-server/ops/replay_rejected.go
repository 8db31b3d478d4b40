package ops

import (
	"context"
	"errors"
	"fmt"
	"math"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// ReplayRejectedCmd is the command "relay replay".
type ReplayRejectedCmd struct {
	Queue string `arg:"" predictor:"queue" help:"Queue of the source that rejected the events."`
	previewFlags
	connection
}

// Help returns the details that --help shows.
func (*ReplayRejectedCmd) Help() string {
	return "The command needs the operator role. It is safe to interrupt and to repeat, and exits with 1 if an event " +
		"is rejected again."
}

// Run replays the events. It fails if any event is rejected again.
func (c *ReplayRejectedCmd) Run(e *Env) error {
	if err := c.check(); err != nil {
		return err
	}

	return c.withSession(e, func(ctx context.Context, s *session) error {
		preview, err := call(ctx, s, s.admin.ReplayRejectedEvents, &queueboxv1.ReplayRejectedEventsRequest{
			Queue: c.Queue, MaxMessages: c.Max, DryRun: true,
		})
		if err != nil {
			return queueError(c.Queue, err)
		}
		total := min(preview.GetMessageCount(), math.MaxInt32)
		if c.DryRun || total == 0 {
			return c.print(s, preview)
		}

		if s.Interactive && !c.Yes {
			if err := s.confirm("replay", fmt.Sprintf("%s in queue %s", plural(total, "message"), escape(c.Queue))); err != nil {
				return err
			}
		}

		sum, err := c.replay(ctx, s, total)
		if err != nil {
			err = fmt.Errorf("replay: %w; run the command again to continue", err)
		}
		if err := errors.Join(err, c.print(s, sum)); err != nil {
			return err
		}

		if sum.GetMore() {
			s.note("more events remain; run the command again to replay them")
		}
		if n := sum.GetOutcomes()["rejected"]; n > 0 {
			return fmt.Errorf("%s failed again and %s kept; check that the replica at %s has reloaded its configuration, and list the dead messages of queue %q for the reasons",
				plural(n, "event"), wasOrWere(n), s.server, c.Queue+".rejected")
		}
		return nil
	})
}

// replay replays at most total events, so that it ends even if the sources keep rejecting new ones.
// The server keeps no account of rejected events, so replay returns the sum of its responses.
func (c *ReplayRejectedCmd) replay(ctx context.Context, s *session, total int64) (*queueboxv1.ReplayRejectedEventsResponse, error) {
	sum := &queueboxv1.ReplayRejectedEventsResponse{More: true, Outcomes: map[string]int64{}}
	p := s.newProgress("replayed")
	p.total = total
	_, err := s.follow(ctx, p, "", func(ctx context.Context, token string) (runResponse, error) {
		resp, err := call(ctx, s, s.admin.ReplayRejectedEvents, &queueboxv1.ReplayRejectedEventsRequest{
			Queue: c.Queue, MaxMessages: int32(total - sum.GetMessageCount()), ResumeToken: token,
		})
		if err != nil {
			return nil, err
		}
		sum.MessageCount += resp.GetMessageCount()
		sum.More = resp.GetMore()
		for outcome, n := range resp.GetOutcomes() {
			sum.Outcomes[outcome] += n
		}
		resp.More = resp.GetMore() && sum.GetMessageCount() < total
		return rejectedStep{ReplayRejectedEventsResponse: resp, replayed: sum.GetMessageCount()}, nil
	})
	return sum, err
}

// rejectedStep makes a response a runResponse, by adding the number of events replayed so far.
type rejectedStep struct {
	*queueboxv1.ReplayRejectedEventsResponse
	replayed int64
}

func (r rejectedStep) GetReport() *queueboxv1.RunReport {
	return &queueboxv1.RunReport{MessageCount: r.replayed}
}

func (c *ReplayRejectedCmd) print(s *session, resp *queueboxv1.ReplayRejectedEventsResponse) error {
	if s.json {
		return s.print(resp)
	}
	text := formatAccount(c.Queue, "replayed", &queueboxv1.RunReport{MessageCount: resp.GetMessageCount()}, c.DryRun)
	if n := resp.GetOutcomes(); len(n) > 0 {
		text += fmt.Sprintf("\n%d stored, %d duplicate, %d filtered, %d rejected again", n["stored"], n["duplicate"], n["filtered"], n["rejected"])
	}
	return s.printLine("%s", text)
}
