package ops

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"google.golang.org/grpc/codes"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

type watchCmd struct {
	Queue []string      `arg:"" optional:"" predictor:"queue" help:"Queue names. Defaults to all queues."`
	Every time.Duration `default:"1s" placeholder:"DURATION" help:"Polling interval. Default ${default}. The server caches counts, so those of a large queue change less often."`
	Count int           `default:"0" placeholder:"N" help:"Exit after this many polls. 0 runs until interrupted."`
	connection
}

// headerEvery is the number of rows after which watch repeats the table header.
const headerEvery = 40

// Run prints queue statistics periodically until it is interrupted or has polled --count times.
// After the first successful poll, it reports transient errors and continues.
func (c *watchCmd) Run(e *Env) error {
	if c.Every < 10*time.Millisecond || c.Count < 0 {
		return UsageError{errors.New("watch: --every must be at least 10ms and --count must not be negative")}
	}

	return c.withSession(e, func(ctx context.Context, s *session) error {
		header := append([]string{"TIME"}, statsHeader...)
		t := newTable(s.Stdout, slices.Clone(header)...)
		rows, down := 0, false
		for poll := 1; ; poll++ {
			err := s.eachStats(ctx, c.Queue, func(queue string, st *queueboxv1.GetQueueStatsResponse) error {
				if s.json {
					return s.printWithQueue(queue, st)
				}
				rows++
				if rows%headerEvery == 0 {
					t.add(slices.Clone(header)...)
				}
				t.add(append([]string{st.GetServerTime().AsTime().Format(time.TimeOnly)}, statsRow(queue, st)...)...)
				return nil
			})
			switch rpcErr, ok := errors.AsType[*rpcError](err); {
			case ctx.Err() != nil:
				return nil //nolint:nilerr // an interrupt is a normal exit
			case ok && transient(rpcErr.code) && (down || poll > 1):
				if !down {
					s.note("%s; retrying", rpcErr)
				}
				down = true
			case err != nil:
				return err
			case down:
				s.note("%s is reachable again", s.server)
				down = false
			}

			if !s.json {
				if err := t.flush(); err != nil {
					return err
				}
			}
			if poll == c.Count {
				if down {
					return fmt.Errorf("watch: %w", err)
				}
				return nil
			}

			select {
			case <-ctx.Done():
				return nil
			case <-time.After(c.Every):
			}
		}
	})
}

// transient reports whether an RPC that failed with code is worth retrying.
func transient(code codes.Code) bool {
	return code == codes.Unavailable || code == codes.DeadlineExceeded
}
