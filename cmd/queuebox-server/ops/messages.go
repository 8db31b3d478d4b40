package ops

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"google.golang.org/protobuf/types/known/timestamppb"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/duration"
	"github.com/queuebox/queuebox/storage"
)

type messagesListCmd struct {
	Queue   string `arg:"" predictor:"queue" help:"Queue name."`
	Limit   int    `default:"100" placeholder:"N" help:"Maximum number of messages to list. Default ${default}."`
	All     bool   `help:"List all matching messages."`
	Payload bool   `help:"Include payloads and results. Requires -o json."`
	filterFlags
	connection
}

// listPage is the maximum number of results that the server returns from one list RPC.
const listPage = 1000

// Run lists the matching messages. To limit memory use, it prints each page of results before it
// fetches the next.
func (c *messagesListCmd) Run(e *Env) error {
	if c.Limit <= 0 {
		return UsageError{fmt.Errorf("--limit: want 1 or more, got %d", c.Limit)}
	}
	if c.Payload && c.Output != "json" {
		return UsageError{errors.New("--payload: table output cannot show payloads; pass -o json too")}
	}

	return c.withSession(e, func(ctx context.Context, s *session) error {
		filter, err := c.filter(ctx, s, c.Queue)
		if err != nil {
			return err
		}

		// Compute ages from the database clock, because the local clock may be skewed.
		var skew time.Duration
		if !s.json {
			now, err := s.databaseTime(ctx)
			if err != nil {
				return err
			}
			skew = time.Until(now)
		}

		t := newMessageTable(s.Stdout)
		p := s.newProgress("found")
		defer p.end()
		req := &queueboxv1.ListMessagesRequest{Queue: c.Queue, Filter: filter, IncludePayload: c.Payload, IncludePreview: !s.json}
		for found := 0; ; {
			req.PageSize = listPage
			if !c.All {
				req.PageSize = int32(min(c.Limit-found, listPage))
			}
			page, err := call(ctx, s, s.admin.ListMessages, req)
			if err != nil {
				return queueError(c.Queue, err)
			}

			found += len(page.GetMessages())
			req.PageToken = page.GetNextPageToken()
			if len(page.GetMessages()) == 0 && req.GetPageToken() != "" {
				p.print("searching; found " + count(int64(found)) + " so far")
				continue
			}

			p.end()
			if err := c.show(s, t, page.GetMessages(), time.Now().Add(skew)); err != nil {
				return err
			}
			if req.GetPageToken() == "" {
				return nil
			}
			if !c.All && found >= c.Limit {
				s.note("more messages may match; raise --limit or use --all")
				return nil
			}
		}
	})
}

// show prints a page of messages with a single write to standard output.
func (c *messagesListCmd) show(s *session, t *table, page []*queueboxv1.Message, now time.Time) error {
	if !s.json {
		for _, m := range page {
			t.add(messageRow(m, now)...)
		}
		return t.flush()
	}
	var text bytes.Buffer
	for _, m := range page {
		line, err := jsonLine(m)
		if err != nil {
			return err
		}
		text.Write(line)
		text.WriteByte('\n')
	}
	return write(s.Stdout, text.Bytes())
}

// textRunes is the width of the columns ERROR and PAYLOAD. An error's cause gets as much again.
// 'messages get' prints the full text.
const textRunes = 60

func formatErrorCell(text string) string {
	if utf8.RuneCountInString(text) <= textRunes {
		return text
	}
	return storage.ShortError(text, textRunes-1)
}

func newMessageTable(w io.Writer) *table {
	return newTable(w, "ID", "STATUS", "TASK", "ATTEMPT", "AGE", "NEXT", "KEY", "WORKER", "REASON", "ERROR", "PAYLOAD")
}

func messageRow(m *queueboxv1.Message, now time.Time) []string {
	return []string{
		m.GetMessageId(), statusName(m.GetStatus()), m.GetTask(), attempts(m), duration.Format(max(0, now.Sub(m.GetCreateTime().AsTime()))),
		formatNext(m, now), m.GetOrderingKey(), m.GetWorkerId(), formatReason(m.GetDeadReason(), m.GetReasonCode()),
		formatErrorCell(m.GetLastError()), formatPreview(m),
	}
}

// printSample prints the messages that a dry run returned, if there are any.
func (s *session) printSample(ctx context.Context, w io.Writer, sample []*queueboxv1.Message) error {
	if len(sample) == 0 {
		return nil
	}
	now, err := s.databaseTime(ctx)
	if err != nil {
		return err
	}
	t := newMessageTable(w)
	for _, m := range sample {
		t.add(messageRow(m, now)...)
	}
	return t.flush()
}

// formatReason formats the REASON column. A message can have a code without a reason, because
// redriving it clears only the reason.
func formatReason(dead queueboxv1.DeadReason, code string) string {
	reason := deadName(dead)
	switch {
	case code == "" || strings.EqualFold(strings.ReplaceAll(reason, "-", "_"), code):
		return reason
	case reason == "":
		return code
	default:
		return reason + "/" + code
	}
}

// formatPreview formats the PAYLOAD column. The table escapes control characters.
func formatPreview(m *queueboxv1.Message) string {
	preview := m.GetPayloadPreview()
	cut := len(preview) > 0 && int64(len(preview)) < m.GetPayloadBytes()
	// The server may have cut the last character in two.
	for i := 1; cut && i < utf8.UTFMax && !utf8.Valid(preview); i++ {
		preview = preview[:len(preview)-1]
	}
	if !utf8.Valid(preview) {
		return "(" + plural(m.GetPayloadBytes(), "byte") + " of binary data)"
	}
	if cut {
		return truncate(string(preview)+"…", textRunes)
	}
	return truncate(string(preview), textRunes)
}

func attempts(m *queueboxv1.Message) string {
	text := strconv.Itoa(int(m.GetAttempt()))
	if m.GetMaxAttempts() > 0 {
		text += "/" + strconv.Itoa(int(m.GetMaxAttempts()))
	}
	return text
}

// formatNext formats the NEXT column: what a message is waiting for, or how long it has been running.
func formatNext(m *queueboxv1.Message, now time.Time) string {
	switch m.GetStatus() {
	case queueboxv1.MessageStatus_MESSAGE_STATUS_BLOCKED:
		switch {
		case m.GetAfterBatch() != "" && m.GetBatchOutcome() == nil:
			return "after batch " + m.GetAfterBatch()
		case m.GetOrderingKey() != "" && m.GetGroupKey() != "":
			return "blocked by key or group " + m.GetGroupKey()
		case m.GetOrderingKey() != "":
			return "blocked by key"
		default:
			return "waiting in group " + cmp.Or(m.GetGroupKey(), defaultGroup)
		}
	case queueboxv1.MessageStatus_MESSAGE_STATUS_SCHEDULED, queueboxv1.MessageStatus_MESSAGE_STATUS_RETRYING:
		return "ready in " + duration.Format(max(0, m.GetAvailableTime().AsTime().Sub(now)))
	case queueboxv1.MessageStatus_MESSAGE_STATUS_RUNNING:
		running := max(0, now.Sub(m.GetClaimTime().AsTime()))
		left := max(0, m.GetLeaseExpireTime().AsTime().Sub(now))
		return "running for " + duration.Format(running) + ", lease ends in " + duration.Format(left)
	default:
		return ""
	}
}

func (s *session) printMessage(ctx context.Context, m *queueboxv1.Message) error {
	if s.json {
		return s.print(m)
	}
	now, err := s.databaseTime(ctx)
	if err != nil {
		return err
	}
	return s.printFields(messageFields(m, now)...)
}

// messageArgs selects one message by ID or idempotency key.
type messageArgs struct {
	Queue          string `arg:"" predictor:"queue" help:"Queue name."`
	ID             string `arg:"" name:"id" optional:"" help:"Message ID."`
	IdempotencyKey string `placeholder:"KEY" help:"Select the message by idempotency key instead of ID."`
}

// Validate requires either a message ID or an idempotency key, but not both. Kong calls it after
// parsing the command line.
func (a *messageArgs) Validate() error {
	if (a.ID == "") == (a.IdempotencyKey == "") {
		return errors.New("specify a queue and either a message ID or --idempotency-key")
	}
	return nil
}

type messagesGetCmd struct {
	messageArgs
	Payload bool `help:"Include the payload and checkpoint. Binary payloads require -o json."`
	connection
}

// Run prints a message's details.
func (c *messagesGetCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.GetMessage, &queueboxv1.GetMessageRequest{
			Queue: c.Queue, MessageId: c.ID, IdempotencyKey: c.IdempotencyKey, IncludePayload: c.Payload,
		})
		if err != nil {
			return queueError(c.Queue, err)
		}
		if err := s.printMessage(ctx, resp.GetMessage()); err != nil || s.json || !c.Payload {
			return err
		}
		return s.printLine("\n%s", formatPayload(resp.GetMessage().GetPayload()))
	})
}

func messageFields(m *queueboxv1.Message, now time.Time) [][2]string {
	fields := [][2]string{
		{"id", m.GetMessageId()},
		{"queue", m.GetQueue()},
		{"task", m.GetTask()},
		{"status", statusName(m.GetStatus())},
		{"state", stateName(m.GetState())},
		{"dead reason", deadName(m.GetDeadReason())},
		{"reason code", m.GetReasonCode()},
		{"last error", m.GetLastError()},
		{"error group", m.GetErrorGroup()},
		{"attempt", attempts(m)},
		{"created", formatTime(m.GetCreateTime(), now)},
		{"available", formatTime(m.GetAvailableTime(), now)},
		{"claimed", formatTime(m.GetClaimTime(), now)},
		{"finished", formatTime(m.GetFinishTime(), now)},
		{"expires", formatTime(m.GetExpireTime(), now)},
		{"lease expires", formatTime(m.GetLeaseExpireTime(), now)},
		{"worker", m.GetWorkerId()},
		{"idempotency key", m.GetIdempotencyKey()},
		{"ordering key", m.GetOrderingKey()},
		{"group", m.GetGroupKey()},
		{"batch", m.GetBatchKey()},
		{"batch queue", m.GetBatchQueue()},
		{"after batch", m.GetAfterBatch() + textIf(m.GetRequireSuccess(), " (requires success)")},
		{"batch outcome", formatOutcome(m.GetBatchOutcome())},
		{"replaced by", m.GetReplacedBy()},
		{"progress", m.GetProgress()},
		{"checkpoint", formatPayload(m.GetCheckpoint())},
		{"priority", strconv.Itoa(int(m.GetPriority()))},
		{"content type", m.GetContentType()},
	}

	for _, name := range slices.Sorted(maps.Keys(m.GetAttributes())) {
		fields = append(fields, [2]string{"attribute", name + " = " + m.GetAttributes()[name]})
	}
	for _, name := range slices.Sorted(maps.Keys(m.GetMetadata())) {
		fields = append(fields, [2]string{"metadata", name + " = " + m.GetMetadata()[name]})
	}

	fields = append(fields, [2]string{"payload", plural(m.GetPayloadBytes(), "byte")})
	if len(m.GetResult()) > 0 {
		fields = append(fields, [2]string{"result", formatPayload(m.GetResult())})
	}
	for _, a := range m.GetFailedAttempts() {
		fields = append(fields, [2]string{fmt.Sprint("attempt ", a.GetAttempt()), formatAttempt(a, now)})
	}
	return fields
}

// formatAttempt formats a failed attempt, for example
// "retried after running for 2s on worker-1, 5m ago: EOF".
func formatAttempt(a *queueboxv1.FailedAttempt, now time.Time) string {
	end := a.GetEndTime().AsTime()
	text := plainName("ATTEMPT_OUTCOME_", a.GetOutcome().String()) + " after running for " + duration.Format(end.Sub(a.GetClaimTime().AsTime()))
	if a.GetWorkerId() != "" {
		text += " on " + a.GetWorkerId()
	}
	text += ", " + formatOffset(end, now)
	if a.GetError() != "" {
		text += ": " + a.GetError()
	}
	return text
}

// formatPayload returns b as escaped text, or a placeholder if b is not UTF-8.
func formatPayload(b []byte) string {
	if !utf8.Valid(b) {
		return fmt.Sprintf("(%s of binary data; use -o json for base64)", plural(int64(len(b)), "byte"))
	}
	return replaceControls(string(b), "\n\t")
}

type messagesRevokeCmd struct {
	Queue     string    `arg:"" predictor:"queue" help:"Queue name."`
	ID        string    `arg:"" name:"id" help:"Message ID."`
	ClaimTime time.Time `placeholder:"TIME" help:"Revoke the claim only if it was made at this time. The message's JSON output shows the time as claimTime. Default: the current claim."`
	Refund    bool      `help:"Do not count the revoked attempt. Otherwise, revoking the last attempt dead-letters the message."`
	connection
}

func (*messagesRevokeCmd) Help() string {
	return "The command prints the time at which the claim was made. To repeat the command safely, pass that time as " +
		"--claim-time, so that it cannot revoke a later claim on the same message."
}

// Run revokes a claim and prints the updated message.
func (c *messagesRevokeCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		claimTime, err := c.claimTime(ctx, s)
		if err != nil {
			return err
		}
		resp, err := call(ctx, s, s.admin.RevokeClaim, &queueboxv1.RevokeClaimRequest{
			Queue: c.Queue, MessageId: c.ID, ClaimTime: claimTime, RefundAttempt: c.Refund,
		})
		if err != nil {
			return queueError(c.Queue, err)
		}
		return s.printMessage(ctx, resp.GetMessage())
	})
}

// claimTime identifies the claim to revoke. Unless the user named one, it reads and shows the
// current claim, so that a user who must repeat the command can name it.
func (c *messagesRevokeCmd) claimTime(ctx context.Context, s *session) (*timestamppb.Timestamp, error) {
	if !c.ClaimTime.IsZero() {
		return timestamppb.New(c.ClaimTime), nil
	}
	resp, err := call(ctx, s, s.admin.GetMessage, &queueboxv1.GetMessageRequest{Queue: c.Queue, MessageId: c.ID})
	if err != nil {
		return nil, queueError(c.Queue, err)
	}
	m := resp.GetMessage()
	if m.GetClaimTime() == nil {
		return nil, fmt.Errorf("no claim to revoke: message %s has not been claimed; nothing changed", c.ID)
	}
	if m.GetState() == queueboxv1.MessageState_MESSAGE_STATE_PROCESSING {
		s.note("Revoking the claim of worker %q (--claim-time=%s).", m.GetWorkerId(), m.GetClaimTime().AsTime().Format(time.RFC3339Nano))
	}
	return m.GetClaimTime(), nil
}
