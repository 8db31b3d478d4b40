package ops

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"
)

// bulkFlags are shared by redrive, purge, reschedule and replay.
type bulkFlags struct {
	DryRun bool  `help:"Count the matching messages without changing them."`
	Max    int64 `default:"0" placeholder:"N" help:"Maximum number of messages to process. 0 means all that match at the start."`
	Yes    bool  `short:"y" help:"Skip the confirmation prompt."`
}

// bulkOp runs a redrive, purge, reschedule or replay as a series of batches.
type bulkOp struct {
	verb, pastTense string // for example, "redrive" and "redriven"
	queue           string
	flags           *bulkFlags
	// mustConfirm makes the command fail if it cannot prompt the user and --yes was not given.
	mustConfirm bool
	// resumable is set if the command prints its own instructions, with a resume token, when
	// messages remain. bulkOp then does not advise the user to run the command again.
	resumable bool
	// runBatch makes one RPC that affects at most maxCount messages.
	runBatch func(ctx context.Context, maxCount int32, dryRun bool) (n int64, more bool, err error)
	// report prints, as JSON, the number of messages processed and whether more match.
	report func(n int64, more bool) error
	// explainCount, if set, is called with the number of matching messages when that number is
	// exact. It may print a hint about why other messages did not match.
	explainCount func(n int64)
}

const (
	// The batch size starts at firstBatch messages and stays between firstBatch and largestBatch.
	// It doubles after an RPC faster than quickBatch and halves after one slower than slowBatch.
	// Large batches are more efficient, because every redrive, purge or reschedule RPC rescans the
	// queue from its oldest message.
	firstBatch, largestBatch = 1000, 1 << 20
	quickBatch, slowBatch    = 500 * time.Millisecond, 4 * time.Second
	// batchTries is the maximum number of attempts for one batch. The command retries a batch after
	// a transient error, or if other transactions have locked all remaining messages.
	batchTries = 8
)

// run counts the matching messages, asks for confirmation and processes them.
func (b *bulkOp) run(ctx context.Context, s *session) error {
	if b.flags.Max < 0 {
		return UsageError{fmt.Errorf("--max: want 0 or more, got %d", b.flags.Max)}
	}
	total, exact, err := b.count(ctx)
	if err != nil {
		return queueError(b.queue, err)
	}
	if b.explainCount != nil && exact {
		b.explainCount(total)
	}
	if b.flags.DryRun {
		if s.json {
			return b.report(total, !exact)
		}
		return s.printLine("%s%s in queue %s would be %s", atLeast(exact), plural(total, "message"), escape(b.queue), b.pastTense)
	}
	if total == 0 && exact {
		return b.end(s, 0, false)
	}
	if err := b.confirm(s, total, exact); err != nil {
		return err
	}
	p := newProgress(s.Stderr, s.ProgressBar, b.pastTense, total)
	if !exact {
		p.total = -1
	}
	// If the count is exact, process at most that many messages. Without this limit the command
	// might never end, because redriven messages can fail and match the filter again.
	maxCount := b.flags.Max
	if exact && (maxCount == 0 || maxCount > total) {
		maxCount = total
	}
	more, err := b.loop(ctx, s, p, maxCount)
	p.end()
	if err != nil {
		if p.count > 0 && s.json {
			err = errors.Join(b.report(p.count, true), err)
		}
		return fmt.Errorf("%s: %w; %s %s %s so far", b.verb, err, plural(p.count, "message"), wasOrWere(p.count), b.pastTense)
	}
	return b.end(s, p.count, more)
}

// count returns the number of matching messages, capped at --max. If exact is false, n is a lower
// bound.
func (b *bulkOp) count(ctx context.Context) (n int64, exact bool, err error) {
	n, more, err := b.runBatch(ctx, int32(min(b.flags.Max, 1<<31-1)), true)
	return n, !more || (b.flags.Max > 0 && n >= b.flags.Max), err
}

func atLeast(exact bool) string {
	if exact {
		return ""
	}
	return "at least "
}

func (b *bulkOp) confirm(s *session, total int64, exact bool) error {
	if b.flags.Yes {
		return nil
	}
	if !s.Interactive {
		if b.mustConfirm {
			return UsageError{fmt.Errorf("%s: confirmation required for %s%s in queue %q; pass --yes, or --dry-run to preview",
				b.verb, atLeast(exact), plural(total, "message"), b.queue)}
		}
		return nil
	}
	return s.confirm(b.verb, fmt.Sprintf("%s%s in queue %s", atLeast(exact), plural(total, "message"), escape(b.queue)))
}

// confirm asks the user to approve an action. It returns an error unless the answer is yes.
func (s *session) confirm(verb, object string) error {
	s.prompt("%s %s? [y/N] ", verb, object)
	answer, err := bufio.NewReader(s.Stdin).ReadString('\n')
	if err != nil && answer == "" {
		return fmt.Errorf("%s: aborted: no confirmation received", verb)
	}
	switch strings.ToLower(strings.TrimSpace(answer)) {
	case "y", "yes":
		return nil
	}
	return fmt.Errorf("%s: aborted", verb)
}

// loop processes the matching messages in batches. After an interrupt, it waits for the current RPC
// so that it can report an accurate number of processed messages.
func (b *bulkOp) loop(ctx context.Context, s *session, p *progress, maxCount int64) (more bool, err error) {
	size := int64(firstBatch)
	for idle := 0; ; {
		if ctx.Err() != nil {
			return true, b.stopped("interrupted")
		}
		want := size
		if maxCount > 0 {
			want = min(want, maxCount-p.count)
		}
		begun := time.Now()
		n, more, err := b.runBatchWithRetry(ctx, s, int32(want))
		if err != nil {
			return true, err
		}
		switch took := time.Since(begun); {
		case took < quickBatch:
			size = min(2*size, largestBatch)
		case took > slowBatch:
			size = max(size/2, firstBatch)
		}
		if n > 0 {
			p.add(n)
			idle = 0
		}
		if !more || (maxCount > 0 && p.count >= maxCount) {
			return more, nil
		}
		if n == 0 {
			// Other transactions have locked all remaining rows.
			idle++
			if idle >= batchTries {
				return true, b.stopped("the remaining messages are locked by other transactions")
			}
			s.pause(ctx, idle)
		}
	}
}

// stopped returns the error for a command that ends before it has processed all matching messages.
func (b *bulkOp) stopped(cause string) error {
	if b.resumable {
		return errors.New(cause)
	}
	return errors.New(cause + "; run the command again to continue")
}

// runBatchWithRetry runs one batch and retries transient errors. It does not retry if --max is set,
// because the failed RPC may have been applied and a second batch could exceed the limit.
func (b *bulkOp) runBatchWithRetry(ctx context.Context, s *session, maxCount int32) (n int64, more bool, err error) {
	for try := 1; ; try++ {
		n, more, err = b.runBatch(context.WithoutCancel(ctx), maxCount, false)
		rpcErr, ok := errors.AsType[*rpcError](err)
		if !ok || !transient(rpcErr.code) || try == batchTries || ctx.Err() != nil {
			return n, more, err
		}
		if b.flags.Max > 0 {
			return n, more, fmt.Errorf("%w; the last batch may have been applied and a retry could exceed --max, so check the queue first", err)
		}
		s.note("%s; retrying", rpcErr)
		s.pause(ctx, try)
	}
}

func (b *bulkOp) end(s *session, n int64, more bool) error {
	if s.json {
		return b.report(n, more)
	}
	if err := s.printLine("%s in queue %s %s %s", plural(n, "message"), escape(b.queue), wasOrWere(n), b.pastTense); err != nil {
		return err
	}
	if more && !b.resumable {
		s.note("more messages match; run the command again to process them")
	}
	return nil
}

var errNoFilter = UsageError{errors.New("specify a filter, such as --error-contains=TEXT or --since=2h")}
