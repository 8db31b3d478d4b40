package ops

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/alecthomas/kong"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
)

// previewFlags are shared by the commands that count messages and then change them.
type previewFlags struct {
	DryRun bool  `help:"Show what would change, and change nothing."`
	Max    int32 `default:"0" placeholder:"N" help:"Maximum number of messages to change. 0 means all that match. If more pending messages match than this, purge and cancel start with those that wait for a batch, and continue from newest to oldest."`
	Yes    bool  `short:"y" help:"Skip the confirmation prompt."`
}

func (f *previewFlags) check() error {
	if f.Max < 0 {
		return UsageError{fmt.Errorf("--max: want 0 or more, got %d", f.Max)}
	}
	return nil
}

// bulkFlags are shared by the commands that change the messages that match a filter.
type bulkFlags struct {
	All bool `group:"Filter" help:"Select every message that the command applies to. Required if there is no other filter."`
	filterFlags
	previewFlags
	Resume string `condition:"" placeholder:"TOKEN" help:"Continue a command that stopped early. When a command stops early, it prints the command line to run, including this token."`
}

// bulkRequest holds the fields that the requests of all bulk operations share.
type bulkRequest struct {
	filter *queueboxv1.MessageFilter
	all    bool
	dryRun bool
	token  string
}

// bulkOp is a redrive, purge, reschedule, replay or cancellation.
type bulkOp struct {
	verb, pastTense string // for example, "redrive" and "redriven"
	queue           string
	flags           *bulkFlags
	// states are those of the messages that the operation can change.
	states []string
	// allFlag names the command's own synonym of --all, if that was given.
	allFlag string
	// mustConfirm makes the command fail if it cannot prompt the user and --yes was not given.
	mustConfirm bool
	// call makes one RPC.
	call func(ctx context.Context, r bulkRequest) (runResponse, error)
	// previewed, if set, receives the result of the dry run. It may print a hint.
	previewed func(report *queueboxv1.RunReport)
}

// run previews the operation, asks for confirmation, performs it and prints the account.
func (b *bulkOp) run(ctx context.Context, s *session, k *kong.Context) error {
	req, err := b.request(ctx, s)
	if err != nil {
		return err
	}

	p := s.newProgress(b.pastTense)
	object := "the remaining messages"
	if req.token == "" {
		preview, err := b.preview(ctx, s, req)
		if err != nil {
			return queueError(b.queue, err)
		}
		report := preview.GetReport()
		p.total = report.GetMessageCount()
		affected := p.total + skipped(report, queueboxv1.SkipReason_SKIP_REASON_STOP_REQUESTED)
		if b.flags.DryRun || affected == 0 {
			return b.finish(ctx, s, preview)
		}

		if !b.flags.Yes {
			// Standard output is reserved for the result.
			s.note("%s", b.account(report, true))
			if err := s.printSample(ctx, s.Stderr, report.GetSample()); err != nil {
				return err
			}
		}

		object = plural(affected, "message")
		// With this token the run covers only what was previewed, and its first call can be retried.
		req.token = preview.GetResumeToken()
	}

	if err := b.confirm(s, object); err != nil {
		return err
	}

	last, err := s.follow(ctx, p, req.token, func(ctx context.Context, token string) (runResponse, error) {
		req.token = token
		return b.call(ctx, req)
	})
	if last != nil {
		req.token = last.GetResumeToken()
	}
	if err == nil {
		err = b.finish(ctx, s, last)
		if last.GetReport().GetLimitReached() {
			// A new run would treat the same messages again if they still match.
			s.note("to continue with the rest, run:\n  %s", resumeCommand(k, req, "--max=0"))
		}
		return err
	}

	if last != nil {
		err = errors.Join(err, b.print(s, last))
	}
	if rpcErr, ok := errors.AsType[*rpcError](err); !ok || rpcErr.reason != "INVALID_ARGUMENT" {
		s.note("the command stopped early; to continue and get the full account, run:\n  %s", resumeCommand(k, req))
	}
	return fmt.Errorf("%s: %w", b.verb, err)
}

// resumeCommand returns the command that continues a run.
func resumeCommand(k *kong.Context, req bulkRequest, flags ...string) string {
	// The token is valid only with the same filter, so relative times must not be evaluated again.
	times := timeArgs(req.filter)
	return commandWith(k, slices.Concat(times, flags, []string{"--yes", "--resume=" + req.token})...)
}

// request checks the flags and converts them.
func (b *bulkOp) request(ctx context.Context, s *session) (bulkRequest, error) {
	f := b.flags
	if err := f.check(); err != nil {
		return bulkRequest{}, err
	}
	if f.DryRun && f.Resume != "" {
		return bulkRequest{}, UsageError{errors.New("--resume: cannot be combined with --dry-run")}
	}
	allFlag := b.allFlag
	if f.All {
		allFlag = "--all"
	}
	switch {
	case allFlag != "" && f.narrow():
		return bulkRequest{}, UsageError{fmt.Errorf("%s: cannot be combined with a filter other than --state and --status; omit it", allFlag)}
	case allFlag == "" && !f.narrow() && f.covers(b.states):
		return bulkRequest{}, UsageError{fmt.Errorf("%s: specify a filter, such as --task=NAME or --since=2h, or --all for every %s message",
			b.verb, alternatives(b.states))}
	}
	filter, err := f.filter(ctx, s, b.queue)
	return bulkRequest{filter: filter, all: !f.narrow(), token: f.Resume}, err
}

// preview performs a dry run to its end. The last response has the samples of all calls.
func (b *bulkOp) preview(ctx context.Context, s *session, req bulkRequest) (runResponse, error) {
	req.dryRun = true
	var sample []*queueboxv1.Message
	last, err := s.follow(ctx, s.newProgress("found"), "", func(ctx context.Context, token string) (runResponse, error) {
		req.token = token
		resp, err := b.call(ctx, req)
		if err == nil {
			sample = append(sample, resp.GetReport().GetSample()...)
		}
		return resp, err
	})
	if err != nil {
		return nil, err
	}
	if len(sample) > 0 {
		last.GetReport().Sample = sample
	}
	if b.previewed != nil {
		b.previewed(last.GetReport())
	}
	return last, nil
}

func (b *bulkOp) confirm(s *session, object string) error {
	switch {
	case b.flags.Yes:
		return nil
	case s.Interactive:
		return s.confirm(b.verb, fmt.Sprintf("%s in queue %s", object, escape(b.queue)))
	case b.mustConfirm:
		return UsageError{fmt.Errorf("%s: confirmation required for %s in queue %q; pass --yes, or --dry-run to preview", b.verb, object, b.queue)}
	default:
		return nil
	}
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

// finish prints the result of a run that has ended. It fails if the run left locked messages.
func (b *bulkOp) finish(ctx context.Context, s *session, last runResponse) error {
	if err := b.print(s, last); err != nil {
		return err
	}
	if b.flags.DryRun && !s.json {
		return s.printSample(ctx, s.Stdout, last.GetReport().GetSample())
	}
	if n := skipped(last.GetReport(), queueboxv1.SkipReason_SKIP_REASON_LOCKED); n > 0 {
		return fmt.Errorf("%s: %s %s locked; run the command again, without --resume, to try again", b.verb, plural(n, "message"), wasOrWere(n))
	}
	return nil
}

func (b *bulkOp) print(s *session, last runResponse) error {
	if s.json {
		setTotal(last)
		return s.print(last)
	}
	return s.printLine("%s", b.account(last.GetReport(), b.flags.DryRun))
}

func (b *bulkOp) account(report *queueboxv1.RunReport, dryRun bool) string {
	return formatAccount(b.queue, b.pastTense, report, dryRun)
}

// formatAccount describes what a run changed and skipped, with one line for each fact.
func formatAccount(queue, pastTense string, report *queueboxv1.RunReport, dryRun bool) string {
	be := wasOrWere
	if dryRun {
		be = func(int64) string { return "would be" }
	}
	n := report.GetMessageCount()
	lines := []string{fmt.Sprintf("%s in queue %s %s %s", plural(n, "message"), escape(queue), be(n), pastTense)}
	for _, skip := range report.GetSkipped() {
		n := skip.GetMessageCount()
		ids := escape(strings.Join(skip.GetMessageIds(), ", "))
		if n > int64(len(skip.GetMessageIds())) {
			ids += ", ..."
		}
		lines = append(lines, fmt.Sprintf("%s %s %s: %s", plural(n, "message"), be(n), formatSkip(skip.GetReason()), ids))
	}
	if report.GetLimitReached() {
		lines = append(lines, "more messages match than --max allows")
	}
	return strings.Join(lines, "\n")
}

func formatSkip(reason queueboxv1.SkipReason) string {
	switch reason {
	case queueboxv1.SkipReason_SKIP_REASON_LOCKED:
		return "skipped (locked by another transaction)"
	case queueboxv1.SkipReason_SKIP_REASON_CHANGED:
		return "skipped (changed in the meantime)"
	case queueboxv1.SkipReason_SKIP_REASON_CLAIMED:
		return "skipped (claimed by a worker)"
	case queueboxv1.SkipReason_SKIP_REASON_STOP_REQUESTED:
		return "asked to stop (running, and may still complete)"
	case queueboxv1.SkipReason_SKIP_REASON_ALREADY_DUE:
		return "skipped (already due then)"
	case queueboxv1.SkipReason_SKIP_REASON_DUE_LATER:
		return "skipped (due later; see --allow-earlier)"
	case queueboxv1.SkipReason_SKIP_REASON_WOULD_EXPIRE:
		return "skipped (would expire first)"
	case queueboxv1.SkipReason_SKIP_REASON_CALLBACK:
		return "skipped (a callback, whose copy would have no batch to wait for)"
	case queueboxv1.SkipReason_SKIP_REASON_OBSOLETE:
		return "skipped (replaced by a newer version, or part of a cancelled batch; purge instead)"
	default:
		return "skipped (" + plainName("SKIP_REASON_", reason.String()) + ")"
	}
}

// skipped returns the number of messages that a run skipped for the given reason.
func skipped(report *queueboxv1.RunReport, reason queueboxv1.SkipReason) int64 {
	for _, skip := range report.GetSkipped() {
		if skip.GetReason() == reason {
			return skip.GetMessageCount()
		}
	}
	return 0
}

// textIf returns text if the condition holds, and otherwise "".
func textIf(condition bool, text string) string {
	if condition {
		return text
	}
	return ""
}
