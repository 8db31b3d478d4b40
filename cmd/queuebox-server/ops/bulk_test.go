package ops

import (
	"context"
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/require"
	"google.golang.org/genproto/googleapis/rpc/errdetails"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/config"
)

func serverOptions() []string {
	var out []string
	for _, o := range config.Table() {
		out = append(out, o.Flag)
	}
	return out
}

func errorInfo(reason string, metadata ...string) *errdetails.ErrorInfo {
	info := &errdetails.ErrorInfo{Domain: "queuebox.dev", Reason: reason, Metadata: map[string]string{}}
	for i := 0; i < len(metadata); i += 2 {
		info.Metadata[metadata[i]] = metadata[i+1]
	}
	return info
}

// backlog simulates a run over the messages that match a redrive or purge filter on a fake server.
// A call treats 1000 messages. Its token is the number treated so far, or "previewed N" in a dry run.
type backlog struct {
	left    int64
	changed int64
	skipped []*queueboxv1.SkippedMessages
	// requests records all requests except dry runs.
	requests []*queueboxv1.RedriveMessagesRequest
	// after, if set, runs after each recorded request has taken effect. Its error replaces the response.
	after func(call int) error
}

func (h *backlog) redrive(r *queueboxv1.RedriveMessagesRequest) (*queueboxv1.RedriveMessagesResponse, error) {
	prefix := textIf(r.GetDryRun(), "previewed ")
	from, _ := strconv.ParseInt(strings.TrimPrefix(r.GetResumeToken(), prefix), 10, 64)
	total := h.left + h.changed
	end := total
	if r.GetMaxMessages() > 0 {
		end = min(end, int64(r.GetMaxMessages()))
	}
	to := min(from+1000, end)
	resp := &queueboxv1.RedriveMessagesResponse{
		MessageCount: to - from, More: to < end, ResumeToken: prefix + strconv.FormatInt(to, 10),
		Report: &queueboxv1.RunReport{
			MessageCount: to, FractionDone: float64(to) / float64(max(1, end)), LimitReached: to == end && end < total,
		},
	}
	if r.GetDryRun() {
		return resp, nil
	}
	resp.Report.Skipped = h.skipped
	h.requests = append(h.requests, r)
	h.changed = max(h.changed, to)
	h.left = total - h.changed
	if h.after == nil {
		return resp, nil
	}
	return resp, h.after(len(h.requests))
}

func (h *backlog) tokens() []string {
	tokens := make([]string, len(h.requests))
	for i, r := range h.requests {
		tokens[i] = r.GetResumeToken()
	}
	return tokens
}

func (h *backlog) serve(t *testing.T) *fixture {
	t.Helper()
	return serveFake(t, &fake{redrive: h.redrive, purge: func(r *queueboxv1.PurgeMessagesRequest) (*queueboxv1.PurgeMessagesResponse, error) {
		resp, err := h.redrive(&queueboxv1.RedriveMessagesRequest{
			Filter: r.GetFilter(), All: r.GetAll(), MaxMessages: r.GetMaxMessages(), DryRun: r.GetDryRun(), ResumeToken: r.GetResumeToken(),
		})
		return &queueboxv1.PurgeMessagesResponse{
			MessageCount: resp.GetMessageCount(), More: resp.GetMore(), ResumeToken: resp.GetResumeToken(), Report: resp.GetReport(),
		}, err
	}})
}

// continuation returns the arguments of the command that stderr suggests. They must need no quoting.
func continuation(t *testing.T, stderr string) []string {
	t.Helper()
	found := regexp.MustCompile(`run:\n  queuebox-server (.*)\n`).FindStringSubmatch(stderr)
	require.NotNil(t, found, stderr)
	return strings.Fields(found[1])
}

func TestBulk_RedriveContinuesFromItsPreview(t *testing.T) {
	h := &backlog{left: 2500}
	got := h.serve(t).run("redrive", "jobs", "--error-contains=printer", "--spread=10m", "--max-attempts=3")
	require.NoError(t, got.err)
	require.Equal(t, "2,500 messages in queue jobs were redriven\n", got.stdout)
	require.Equal(t, []string{"previewed 2500", "1000", "2000"}, h.tokens())
	for _, r := range h.requests {
		require.Equal(t, int64(600_000), r.GetSpreadMs())
		require.Equal(t, int32(3), r.GetMaxAttempts())
		require.Equal(t, "printer", r.GetFilter().GetErrorContains())
		require.False(t, r.GetAll())
	}
	require.Equal(t, `found 1,000, 40% done
found 2,000, 80% done
2,500 messages in queue jobs would be redriven
redriven 1,000 of 2,500, 40% done
redriven 2,000 of 2,500, 80% done
`, got.stderr)
}

func TestBulk_RedriveStopsAtMax(t *testing.T) {
	h := &backlog{left: 5000}
	b := h.serve(t)
	got := b.run("redrive", "jobs", "--all-dead", "--max", "1500")
	require.NoError(t, got.err)
	require.Equal(t, "1,500 messages in queue jobs were redriven\nmore messages match than --max allows\n", got.stdout)
	require.Equal(t, int64(3500), h.left)
	require.Equal(t, "5,000 messages in queue jobs were redriven\n", b.ok(continuation(t, got.stderr)...))
}

func TestBulk_AccountNamesSkippedMessages(t *testing.T) {
	changed := &queueboxv1.SkippedMessages{Reason: queueboxv1.SkipReason_SKIP_REASON_CHANGED, MessageCount: 7, MessageIds: []string{"a", "b", "c"}}
	locked := &queueboxv1.SkippedMessages{Reason: queueboxv1.SkipReason_SKIP_REASON_LOCKED, MessageCount: 1, MessageIds: []string{"d"}}
	h := &backlog{left: 2, skipped: []*queueboxv1.SkippedMessages{changed}}
	require.Equal(t, "2 messages in queue jobs were redriven\n7 messages were skipped (changed in the meantime): a, b, c, ...\n",
		h.serve(t).ok("redrive", "jobs", "--all"))

	h = &backlog{left: 2, skipped: []*queueboxv1.SkippedMessages{locked}}
	got := h.serve(t).run("redrive", "jobs", "--all")
	require.Contains(t, got.stdout, "1 message was skipped (locked by another transaction): d\n")
	requireFailure(t, got.err, "1 message was locked")
}

func TestBulk_DryRunChangesNothing(t *testing.T) {
	h := &backlog{left: 1234}
	b := h.serve(t)
	require.Equal(t, "1,234 messages in queue jobs would be redriven\n", b.ok("redrive", "jobs", "--all-dead", "--dry-run"))
	require.Equal(t, "1,234 messages in queue jobs would be purged\n", b.ok("purge", "jobs", "--state=dead", "--dry-run"))
	require.Equal(t, "1234", b.object("purge", "jobs", "--state=dead", "--dry-run")["messageCount"])
	require.Equal(t, "10 messages in queue jobs would be purged\nmore messages match than --max allows\n", b.ok("purge", "jobs", "--state=dead", "--dry-run", "--max=10"))
	require.Empty(t, h.requests)
}

func TestBulk_PurgeRequiresFilterAndConfirmation(t *testing.T) {
	h := &backlog{left: 12}
	b := h.serve(t)
	requireUsage(t, b.run("purge", "jobs", "--yes").err, "specify a filter")
	requireUsage(t, b.run("redrive", "jobs", "--yes").err, "--all for every dead message")
	requireUsage(t, b.run("purge", "jobs", "--state=dead").err, `confirmation required for 12 messages in queue "jobs"; pass --yes`)
	requireUsage(t, b.run("purge", "jobs", "--state=dead", "--max=-1").err, "--max: want 0 or more")
	require.Empty(t, h.requests)
	require.Equal(t, "12 messages in queue jobs were purged\n", b.ok("purge", "jobs", "--state=dead", "--yes"))
	require.True(t, h.requests[0].GetAll(), "the API wants all for a filter that has only states")
	require.Equal(t, "0 messages in queue jobs were purged\n", new(backlog).serve(t).ok("purge", "jobs", "--state=dead"), "nothing to confirm")
}

func TestConfirmationPrompt(t *testing.T) {
	for answer, want := range map[string]int64{"y\n": 0, "YES\n": 0, "n\n": 12, "\n": 12, "yeah\n": 12, "": 12} {
		h := &backlog{left: 12}
		b := h.serve(t)
		b.env.Interactive, b.env.Stdin = true, strings.NewReader(answer)
		got := b.run("purge", "jobs", "--state=dead")
		require.Contains(t, got.stderr, "would be purged\npurge 12 messages in queue jobs? [y/N] ")
		require.Equal(t, want, h.left, "%q", answer)
		if want > 0 {
			requireFailure(t, got.err, "aborted")
		} else {
			require.NoError(t, got.err)
		}
	}
}

func TestProgressBar(t *testing.T) {
	h := &backlog{left: 3000}
	b := h.serve(t)
	b.env.ProgressBar = true
	got := b.run("redrive", "jobs", "--all-dead", "--yes")
	require.NoError(t, got.err)
	require.Regexp(t, `\r\[########\.{16}\] redriven 1,000 of 3,000, 33% done`, got.stderr)
	require.True(t, strings.HasSuffix(got.stderr, "\r"), "the progress bar must be erased")
	require.NotContains(t, got.stderr, "\n")
}

func unavailable(t *testing.T) error {
	t.Helper()
	st, err := status.New(codes.Unavailable, "the server is shutting down; connect again").WithDetails(errorInfo("DRAINING"))
	require.NoError(t, err)
	return st.Err()
}

func TestBulk_LostResponsesAreRetriedWithTheSameToken(t *testing.T) {
	h := &backlog{left: 5000}
	h.after = func(call int) error {
		if call == 1 || call == 3 || call == 4 {
			return unavailable(t)
		}
		return nil
	}
	got := h.serve(t).run("redrive", "jobs", "--all-dead", "--max=1500", "-o", "json")
	require.NoError(t, got.err)
	require.Equal(t, []string{"previewed 1500", "previewed 1500", "1000", "1000", "1000"}, h.tokens())
	require.Equal(t, 2, strings.Count(got.stderr, "(DRAINING); retrying"), "each outage is reported once")
	require.Equal(t, "1500", objects(t, got.stdout)[0]["messageCount"])
	require.EqualValues(t, 3500, h.left)
}

func TestBulk_LastingFailurePrintsHowToContinue(t *testing.T) {
	full, err := status.New(codes.ResourceExhausted, "the queue is full").WithDetails(errorInfo("QUEUE_FULL"))
	require.NoError(t, err)
	for reason, failure := range map[string]error{"QUEUE_FULL": full.Err(), "DRAINING": unavailable(t)} {
		h := &backlog{left: 3000}
		h.after = func(call int) error {
			if call > 1 {
				return failure
			}
			return nil
		}
		b := h.serve(t)
		if reason == "DRAINING" {
			b.env.RetryFor = time.Millisecond
		}
		got := b.run("redrive", "jobs", "--since", "2h", "--finished-before=1m", "--token", "secret", "--spread=1m")
		requireFailure(t, got.err, reason)
		require.Equal(t, reason == "DRAINING", strings.Contains(got.stderr, "retrying"))
		require.Equal(t, "1,000 messages in queue jobs were redriven\n", got.stdout)
		args := continuation(t, got.stderr)
		require.Equal(t, "redrive jobs --spread=1m --since=2026-11-30T05:00:00.5Z --finished-before=2026-11-30T06:59:00.5Z --yes --resume=1000",
			strings.Join(args, " "))

		h.after = nil
		require.Equal(t, "3,000 messages in queue jobs were redriven\n", b.ok(args...))
		require.Equal(t, h.requests[0].GetFilter().String(), h.requests[len(h.requests)-1].GetFilter().String())
	}
}

func TestBulk_ContinuationIsQuotedForTheShell(t *testing.T) {
	k, err := parser(t, &Env{}, nil).Parse([]string{"purge", "--search", "it's $5", "--resume=old", "--yes", "--", "-q"})
	require.NoError(t, err)
	require.Equal(t, `queuebox-server purge --search 'it'\''s $5' --yes --resume=new -- -q`, commandWith(k, "--yes", "--resume=new"))
}

// After an interrupt, the command must finish its current call so that its account is accurate.
func TestBulk_InterruptStopsBetweenCalls(t *testing.T) {
	h := &backlog{left: 9000}
	ctx, cancel := context.WithCancel(t.Context())
	h.after = func(call int) error {
		if call == 2 {
			cancel()
		}
		return nil
	}
	b := h.serve(t)
	b.env.NewContext = func() (context.Context, context.CancelFunc) { return ctx, cancel }
	got := b.run("redrive", "jobs", "--all-dead", "-o", "json")
	requireFailure(t, got.err, "interrupted")
	require.Subset(t, objects(t, got.stdout)[0], map[string]any{"messageCount": "2000", "more": true, "resumeToken": "2000"})
	require.Contains(t, continuation(t, got.stderr), "--resume=2000")
	require.Equal(t, int64(7000), h.left)
}

func TestExplainOutput(t *testing.T) {
	resp := &queueboxv1.ExplainMessageResponse{Blockers: []string{"the queue is paused", "a\x1b"}, BlockingMessageId: "m1", MessagesAhead: -1}
	b := serveFake(t, &fake{explain: func() (*queueboxv1.ExplainMessageResponse, error) { return resp, nil }})
	require.Equal(t, fmt.Sprintf("%-14s  no\n%-14s  the queue is paused\n%-14s  a\\x1b\n%-14s  m1\n%-14s  more than 10,000 messages\n",
		"claimable now", "blocked by", "blocked by", "behind message", "ahead in queue"), b.ok("explain", "jobs", "m2"))
	require.Equal(t, []any{"the queue is paused", "a\x1b"}, b.object("explain", "jobs", "m2")["blockers"])
	resp = &queueboxv1.ExplainMessageResponse{Claimable: true}
	require.Equal(t, "claimable now   yes\nahead in queue  0 messages\n", b.ok("explain", "jobs", "m2"))
}
