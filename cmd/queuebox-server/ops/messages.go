package ops

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/internal/duration"
)

type messagesListCmd struct {
	Queue   string `arg:"" predictor:"queue" help:"Queue name."`
	Limit   int    `default:"100" placeholder:"N" help:"Maximum number of messages to list. Default ${default}."`
	All     bool   `help:"List all matching messages."`
	Payload bool   `help:"Include payloads and results. Requires -o json."`
	stateFlag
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
		filter, err := c.filter(ctx, s, c.State)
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
		t := newTable(s.Stdout, "ID", "STATE", "ATTEMPT", "AGE", "NEXT", "KEY", "WORKER", "REASON", "ERROR")
		req := &queueboxv1.ListMessagesRequest{Queue: c.Queue, Filter: filter, IncludePayload: c.Payload}
		for left := c.Limit; ; {
			req.PageSize = listPage
			if !c.All {
				req.PageSize = int32(min(left, listPage))
			}
			page, err := call(ctx, s, s.admin.ListMessages, req)
			if err != nil {
				return queueError(c.Queue, err)
			}
			if err := c.show(s, t, page.GetMessages(), time.Now().Add(skew)); err != nil {
				return err
			}
			left -= len(page.GetMessages())
			req.PageToken = page.GetNextPageToken()
			if req.GetPageToken() == "" {
				return nil
			}
			if !c.All && left <= 0 {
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

// errorRunes is the width of the ERROR column. 'messages get' prints the full text.
const errorRunes = 60

func messageRow(m *queueboxv1.Message, now time.Time) []string {
	// A message can have a ReasonCode without a DeadReason, because redriving it clears only the
	// DeadReason.
	reason := deadName(m.GetDeadReason())
	switch code := m.GetReasonCode(); {
	case code == "" || strings.EqualFold(strings.ReplaceAll(reason, "-", "_"), code):
	case reason == "":
		reason = code
	default:
		reason += "/" + code
	}
	return []string{
		m.GetMessageId(), stateName(m.GetState()), attempts(m), duration.Format(max(0, now.Sub(m.GetCreateTime().AsTime()))),
		formatNext(m, now), m.GetOrderingKey(), m.GetWorkerId(), reason, truncate(m.GetLastError(), errorRunes),
	}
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
	switch m.GetState() {
	case queueboxv1.MessageState_MESSAGE_STATE_PENDING:
		switch {
		case !m.GetBlocked():
		case m.GetOrderingKey() != "":
			return "blocked by key"
		case m.GetAfterGroup() != "":
			return "after group " + m.GetAfterGroup()
		default:
			return "waiting in group " + cmp.Or(m.GetGroupKey(), defaultGroup)
		}
		if d := m.GetAvailableTime().AsTime().Sub(now); d > 0 {
			return "ready in " + duration.Format(d)
		}
		return "ready"
	case queueboxv1.MessageState_MESSAGE_STATE_PROCESSING:
		if d := m.GetLeaseExpireTime().AsTime().Sub(now); d > 0 {
			return "running for " + duration.Format(max(0, now.Sub(m.GetClaimTime().AsTime()))) + ", lease ends in " + duration.Format(d)
		}
		return "lease expired"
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
		{"state", stateName(m.GetState())},
		{"dead reason", deadName(m.GetDeadReason())},
		{"reason code", m.GetReasonCode()},
		{"last error", m.GetLastError()},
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
		{"after group", m.GetAfterGroup()},
		{"group outcome", formatOutcome(m.GetGroupOutcome())},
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

type messagesCancelCmd struct {
	Queue          string   `arg:"" predictor:"queue" help:"Queue name."`
	ID             []string `arg:"" name:"id" optional:"" help:"Message IDs."`
	IdempotencyKey string   `placeholder:"KEY" help:"Select the message by idempotency key instead of ID."`
	connection
}

// Run cancels the messages in order and stops at the first error.
func (c *messagesCancelCmd) Run(e *Env) error {
	if (len(c.ID) == 0) == (c.IdempotencyKey == "") {
		return UsageError{errors.New("messages cancel: specify either message IDs or --idempotency-key")}
	}
	return c.withSession(e, func(ctx context.Context, s *session) error {
		if c.IdempotencyKey != "" {
			return c.cancel(ctx, s, c.IdempotencyKey, &queueboxv1.CancelRequest{
				Queue: c.Queue, Target: &queueboxv1.CancelRequest_IdempotencyKey{IdempotencyKey: c.IdempotencyKey},
			})
		}
		for _, id := range c.ID {
			err := c.cancel(ctx, s, id, &queueboxv1.CancelRequest{Queue: c.Queue, Target: &queueboxv1.CancelRequest_MessageId{MessageId: id}})
			if err != nil {
				return err
			}
		}
		return nil
	})
}

func (c *messagesCancelCmd) cancel(ctx context.Context, s *session, name string, req *queueboxv1.CancelRequest) error {
	resp, err := call(ctx, s, s.producer.Cancel, req)
	if err != nil {
		return fmt.Errorf("message %s: %w", escape(name), queueError(c.Queue, err))
	}
	if s.json {
		return s.print(resp)
	}
	what := "is " + stateName(resp.GetState())
	if resp.GetState() == queueboxv1.MessageState_MESSAGE_STATE_PROCESSING {
		what = "is claimed and its worker was asked to stop; use 'messages revoke' to end the claim now"
	}
	return s.printLine("%s %s", escape(name), what)
}

type messagesRevokeCmd struct {
	Queue  string `arg:"" predictor:"queue" help:"Queue name."`
	ID     string `arg:"" name:"id" help:"Message ID."`
	Refund bool   `help:"Do not count the revoked attempt. Otherwise, revoking the last attempt dead-letters the message."`
	connection
}

// Run revokes a claim and prints the updated message.
func (c *messagesRevokeCmd) Run(e *Env) error {
	return c.withSession(e, func(ctx context.Context, s *session) error {
		resp, err := call(ctx, s, s.admin.RevokeClaim, &queueboxv1.RevokeClaimRequest{Queue: c.Queue, MessageId: c.ID, RefundAttempt: c.Refund})
		if err != nil {
			return queueError(c.Queue, err)
		}
		return s.printMessage(ctx, resp.GetMessage())
	})
}
