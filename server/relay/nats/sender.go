package nats

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/expr"
	"github.com/queuebox/queuebox/server/relay/internal/link"
)

// maxSubjectBytes limits the length of a subject. A subject is sent in a protocol line, and the
// NATS server closes the connection if that line exceeds max_control_line (4096 bytes by default).
const maxSubjectBytes = 2048

// JetStream error codes for which the library has no constant.
const (
	codeMessageTooLarge jetstream.ErrorCode = 10054
	codeHeadersTooLarge jetstream.ErrorCode = 10097
)

// sender publishes messages to NATS. Unless Core is set, it waits for JetStream to acknowledge each
// one.
type sender struct {
	Endpoint endpoint `yaml:",inline"`
	// Required. The subject, with optional `{{ }}` expressions. An expression's result may contain dots
	// and so add levels to the subject. Start the subject with fixed text to limit the subjects to
	// which a message can be published.
	Subject string `yaml:"subject"`
	// Publish with core NATS instead of JetStream. A message is completed when the NATS server has read
	// it, and **is lost if no subscriber receives it**.
	Core bool `yaml:"core"`

	subject *expr.Template
	shared  link.Shared[*connection]
}

func newSender(s *relay.Section) (relay.Sender, error) {
	out := &sender{}
	out.shared.Connect = out.connect
	err := s.Decode(out)
	if err != nil {
		return nil, err
	}
	if out.subject, err = s.Template("subject", out.Subject); err != nil {
		return nil, err
	}
	sample, constant := out.subject.Prefix()
	if !constant {
		sample += "x"
	}
	if err := checkSubject(sample); err != nil {
		return nil, s.Errorf("subject", "%w", err)
	}
	return out, out.Endpoint.init(s)
}

// checkSubject rejects a subject that is malformed or belongs to NATS itself. A message to a subject
// such as $JS.API.STREAM.DELETE.orders would be executed as a command.
func checkSubject(subject string) error {
	switch {
	case len(subject) > maxSubjectBytes:
		return fmt.Errorf("is longer than %d bytes", maxSubjectBytes)
	case strings.HasPrefix(subject, "$") || strings.HasPrefix(subject, "_"):
		return errors.New(`must not start with "$" or "_", which NATS uses for system subjects and replies`)
	case strings.ContainsAny(subject, "*>"):
		return errors.New(`must not contain the wildcards "*" and ">"`)
	case !utf8.ValidString(subject) || strings.ContainsFunc(subject, isBlank):
		return errors.New("must be text without whitespace or control characters")
	case strings.Contains("."+subject+".", ".."):
		return errors.New("must not be empty, start or end with a dot, or contain consecutive dots")
	}
	return nil
}

func isBlank(r rune) bool { return unicode.IsSpace(r) || unicode.IsControl(r) }

func (s *sender) Address(d *relay.Delivery) (string, error) {
	subject, err := s.subject.Render(d.Input, nil)
	if err != nil {
		return "", &relay.SendError{Err: fmt.Errorf("subject: %w", err), DeadCode: relay.CodeExpressionFailed}
	}
	if err := checkSubject(subject); err != nil {
		return "", &relay.SendError{Err: fmt.Errorf("subject %q %w", s.subject, err), DeadCode: relay.CodeInvalidAddress}
	}
	return subject, nil
}

func (s *sender) AddressKey(d *relay.Delivery) string { return s.subject.Key(d.Input) }

func (s *sender) Send(ctx context.Context, d *relay.Delivery) error {
	subject, err := s.Address(d)
	if err != nil {
		return err
	}
	// Reject an empty message with a Status header. A subscriber's NATS client would mistake it for
	// a status report from the server and never acknowledge it, which would block that consumer.
	if len(d.Body) == 0 && d.Headers["Status"] != "" {
		return &relay.SendError{Err: errors.New(`a message without a body cannot have the header "Status"`), DeadCode: relay.CodeInvalidHeader}
	}

	m := &nats.Msg{Subject: subject, Data: d.Body, Header: make(nats.Header, len(d.Headers)+2)}
	for name := range d.Headers {
		m.Header[name] = d.Values(name)
	}
	m.Header.Set(jetstream.MsgIDHeader, d.ID)
	if d.ContentType != "" {
		m.Header.Set("Content-Type", d.ContentType)
	}
	if d.ContentEncoding != "" {
		m.Header.Set("Content-Encoding", d.ContentEncoding)
	}

	return s.shared.Do(ctx, func(c *connection) error {
		if s.Core {
			return classify(s.Subject, c.publishCore(ctx, m))
		}

		err := c.watched(ctx, m, func(ctx context.Context) error {
			_, err := c.js.PublishMsg(ctx, m)
			return err
		})
		if errors.Is(err, jetstream.ErrNoStreamResponse) {
			return c.explainSilence(ctx, subject, fmt.Errorf("subject %q: %w", s.Subject, err))
		}
		return classify(s.Subject, err)
	})
}

func (s *sender) Close() { s.shared.Close() }

// classify adds the configured subject to a publish error and wraps each known error in a
// [relay.SendError]. The relay retries after any other error.
func classify(subject string, err error) error {
	if err == nil {
		return nil
	}
	if errors.Is(err, nats.ErrPermissionViolation) {
		err = nats.ErrPermissionViolation // without the rendered subject (A12)
	}
	api, refused := errors.AsType[*jetstream.APIError](err)
	if refused {
		err = withoutQuotes(*api)
	}
	err = fmt.Errorf("subject %q: %w", subject, err)
	switch {
	case errors.Is(err, nats.ErrMaxPayload), refused && (api.ErrorCode == codeMessageTooLarge || api.ErrorCode == codeHeadersTooLarge):
		return &relay.SendError{Err: err, DeadCode: relay.CodeTooLarge}
	case errors.Is(err, nats.ErrBadHeaderMsg):
		return &relay.SendError{Err: err, DeadCode: relay.CodeInvalidHeader}
	case refused, errors.Is(err, jetstream.ErrInvalidJSAck), errors.Is(err, nats.ErrPermissionViolation):
		return &relay.SendError{Err: err}
	default:
		return err
	}
}

// withoutQuotes keeps the description of e only if it is a known fixed text. Any subscriber of the
// subject can reply with an error, and may quote the message in it (A12).
func withoutQuotes(e jetstream.APIError) error {
	switch e.Description {
	case "maximum messages exceeded", "maximum messages per subject exceeded", "maximum bytes exceeded", "insufficient resources",
		"resource limits exceeded for account", "message size exceeds maximum allowed", "header size exceeds maximum allowed of 64k":
	default:
		e.Description = "(hidden; look up err_code in the JetStream documentation)"
	}
	return &e
}

// connection is a NATS connection shared by a sender's concurrent Send calls.
type connection struct {
	*nats.Conn

	js jetstream.JetStream
	// closed records that the connection has ended. The library's own IsClosed would block while a
	// write is blocked.
	closed atomic.Bool
	// waiting maps each unacknowledged *nats.Msg to the context.CancelCauseFunc of its publish.
	waiting sync.Map
}

func (s *sender) connect(dial link.Dialer) (_ *connection, err error) {
	c := &connection{}
	if c.Conn, err = s.Endpoint.connect(dial, c.failDenied, func() { c.closed.Store(true) }); err != nil {
		return nil, err
	}
	c.js, err = jetstream.New(c.Conn)
	return c, err
}

func (c *connection) IsClosed() bool { return c.closed.Load() }

func (c *connection) Ping() error { return c.Flush() }

// explainSilence classifies err, which says that no stream answered a publish to subject. A stream
// that is starting or electing a leader does not answer either, so it asks whether one exists.
func (c *connection) explainSilence(ctx context.Context, subject string, err error) error {
	lookup := c.watched(ctx, &nats.Msg{Subject: jetstream.DefaultAPIPrefix + "STREAM.NAMES"}, func(ctx context.Context) error {
		_, err := c.js.StreamNameBySubject(ctx, subject)
		return err
	})
	if errors.Is(lookup, jetstream.ErrStreamNotFound) || errors.Is(lookup, nats.ErrPermissionViolation) {
		// Even a denial of the stream's existence may come from a server that is still loading its streams.
		return &relay.SendError{Err: fmt.Errorf("%w; create a stream that has this subject", err), Unroutable: true, Uncertain: true}
	}
	return fmt.Errorf("%w; JetStream or the stream is unavailable", err)
}

// watched runs request, which publishes to the subject of m, and fails it if the server denies that.
func (c *connection) watched(ctx context.Context, m *nats.Msg, request func(context.Context) error) error {
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	c.waiting.Store(m, cancel)
	defer c.waiting.Delete(m)
	err := request(ctx)
	if errors.Is(err, context.Canceled) {
		return context.Cause(ctx)
	}
	return err
}

// failDenied is called with asynchronous errors from the server. If err denies permission to
// publish to a subject, failDenied fails the pending publishes to that subject. The server never
// replies to those publishes, so they would otherwise time out.
func (c *connection) failDenied(err error) {
	for m, cancel := range c.waiting.Range {
		if denies(err, m.(*nats.Msg)) {
			cancel.(context.CancelCauseFunc)(err)
		}
	}
}

func denies(err error, m *nats.Msg) bool {
	return errors.Is(err, nats.ErrPermissionViolation) && strings.Contains(err.Error(), strconv.Quote(m.Subject))
}

// publishCore publishes m without JetStream and waits until the NATS server has read it. It
// succeeds even if the subject has no subscriber.
func (c *connection) publishCore(ctx context.Context, m *nats.Msg) error {
	// The library's flush requires a deadline.
	ctx, cancel := context.WithTimeout(ctx, time.Hour)
	defer cancel()
	before := c.LastError()
	if err := c.PublishMsg(m); err != nil {
		return err
	}
	if err := c.FlushWithContext(ctx); err != nil {
		return err
	}
	if err := c.LastError(); !errors.Is(err, before) && denies(err, m) {
		return err
	}
	return nil
}
