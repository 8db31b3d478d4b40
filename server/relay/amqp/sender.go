package amqp

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"unicode/utf8"

	amqp091 "github.com/rabbitmq/amqp091-go"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/expr"
	"github.com/queuebox/queuebox/server/relay/internal/link"
)

// sender publishes persistent, mandatory messages and waits for their confirmations.
type sender struct {
	endpoint             endpoint
	exchange, routingKey *expr.Template
	shared               link.Shared[*connection]
	// blocked is the broker's latest notice about a resource alarm on the current connection.
	blocked atomic.Pointer[amqp091.Blocking]
}

type senderSpec struct {
	Endpoint endpoint `yaml:",inline"`
	// The exchange, with optional `{{ }}` expressions.
	// Default: The default exchange.
	Exchange string `yaml:"exchange"`
	// The routing key, with optional `{{ }}` expressions. Required without `exchange`.
	RoutingKey string `yaml:"routing-key"`
}

func newSender(s *relay.Section) (relay.Sender, error) {
	var spec senderSpec
	err := s.Decode(&spec)
	if err != nil {
		return nil, err
	}
	if err := spec.Endpoint.init(s); err != nil {
		return nil, err
	}
	if spec.Exchange == "" && spec.RoutingKey == "" {
		return nil, s.Errorf("", "set exchange, routing-key or both")
	}
	out := &sender{endpoint: spec.Endpoint}
	out.shared.Connect = out.connect
	if out.exchange, err = nameTemplate(s, "exchange", spec.Exchange); err != nil {
		return nil, err
	}
	if out.routingKey, err = nameTemplate(s, "routing-key", spec.RoutingKey); err != nil {
		return nil, err
	}
	return out, nil
}

func nameTemplate(s *relay.Section, field, text string) (*expr.Template, error) {
	t, err := s.Template(field, text)
	if err != nil {
		return nil, err
	}
	if prefix, _ := t.Prefix(); len(prefix) > maxShortString {
		return nil, s.Errorf(field, "is longer than %d bytes", maxShortString)
	}
	return t, nil
}

func deadLetter(code, format string, args ...any) error {
	return &relay.SendError{Err: fmt.Errorf(format, args...), DeadCode: code}
}

func isShortString(s string) bool { return len(s) <= maxShortString && utf8.ValidString(s) }

// route is the address of a message.
type route struct {
	exchange, key string
	sender        *sender
}

// String describes the route by its templates, because their results may quote the payload (A12).
func (r route) String() string {
	return fmt.Sprintf("exchange %q, routing key %q", r.sender.exchange, r.sender.routingKey)
}

func (s *sender) route(d *relay.Delivery) (r route, err error) {
	r.sender = s
	if r.exchange, err = s.exchange.Render(d.Input, nil); err != nil {
		return r, deadLetter(relay.CodeExpressionFailed, "exchange: %w", err)
	}
	if r.key, err = s.routingKey.Render(d.Input, nil); err != nil {
		return r, deadLetter(relay.CodeExpressionFailed, "routing-key: %w", err)
	}
	if !isShortString(r.exchange) || !isShortString(r.key) {
		return r, deadLetter(relay.CodeInvalidAddress, "%v: a name is longer than %d bytes or is not valid UTF-8", r, maxShortString)
	}
	// Reject an empty exchange name if an expression produced it. The empty name selects the default
	// exchange, through which a message could reach any queue.
	if _, constant := s.exchange.Prefix(); r.exchange == "" && !constant {
		return r, deadLetter(relay.CodeInvalidAddress, "the exchange template produced an empty name")
	}
	return r, nil
}

func (s *sender) Address(d *relay.Delivery) (string, error) {
	r, err := s.route(d)
	return fmt.Sprintf("exchange %q, routing key %q", r.exchange, r.key), err
}

func (s *sender) AddressKey(d *relay.Delivery) string {
	return strings.Trim(s.exchange.Key(d.Input)+"\x00"+s.routingKey.Key(d.Input), "\x00")
}

// publishing converts d to an AMQP message. It also returns an upper bound on the size of the
// message's header frame. The caller must check that size against the connection's limit, because
// the AMQP library does not, and an oversized frame breaks the connection.
func publishing(d *relay.Delivery) (_ *amqp091.Publishing, headerBytes int, _ error) {
	if !isShortString(d.ContentType) || !isShortString(d.ContentEncoding) {
		return nil, 0, deadLetter(relay.CodeInvalidHeader, "the content type or encoding is longer than %d bytes or is not valid UTF-8", maxShortString)
	}

	p := &amqp091.Publishing{
		DeliveryMode: amqp091.Persistent, MessageId: d.ID, ContentType: d.ContentType, ContentEncoding: d.ContentEncoding, Body: d.Body,
		Headers: make(amqp091.Table, len(d.Headers)),
	}
	if id := d.Headers["X-Correlation-Id"]; isShortString(id) {
		p.CorrelationId = id
	}

	const frameOverhead, fieldOverhead = 64, 6
	headerBytes = frameOverhead + len(p.MessageId) + len(p.ContentType) + len(p.ContentEncoding) + len(p.CorrelationId)
	for name, value := range d.Headers {
		headerBytes += fieldOverhead + len(name) + len(value)
		isProperty, err := setProperty(p, strings.ToLower(name), value)
		switch {
		case err != nil:
			return nil, 0, deadLetter(relay.CodeInvalidHeader, "%s %w", name, err)
		case isProperty:
			continue
		case !isShortString(name):
			return nil, 0, deadLetter(relay.CodeInvalidHeader, "header name %.300q is longer than %d bytes or is not valid UTF-8", name, maxShortString)
		case name == "CC" || name == "BCC":
			return nil, 0, deadLetter(relay.CodeInvalidHeader, "RabbitMQ reserves header %q for routing; remove it from the destination", name)
		}
		p.Headers[name] = value
	}
	return p, headerBytes, nil
}

func (s *sender) Send(ctx context.Context, d *relay.Delivery) error {
	r, err := s.route(d)
	if err != nil {
		return err
	}
	p, headerBytes, err := publishing(d)
	if err != nil {
		return err
	}
	err = s.shared.Do(ctx, func(c *connection) error {
		if limit := c.Config.FrameSize; limit > 0 && headerBytes > limit {
			return deadLetter(relay.CodeTooLarge, "the headers need %d bytes, but the frame size is %d", headerBytes, limit)
		}
		return c.publish(ctx, r, p)
	})
	if b := s.blocked.Load(); err != nil && b != nil && b.Active {
		return fmt.Errorf("the broker is blocking publishers (%s): %w", b.Reason, err)
	}
	return err
}

func (s *sender) Close() { s.shared.Close() }

func (s *sender) connect(dial link.Dialer) (*connection, error) {
	s.blocked.Store(nil)
	conn, err := s.endpoint.connect(dial)
	if err != nil {
		return nil, err
	}
	notices := conn.NotifyBlocked(make(chan amqp091.Blocking, 1))
	go func() {
		for b := range notices {
			s.blocked.Store(&b)
		}
	}()
	// Reserve one channel of the broker's channel limit for Ping, unless the limit is one.
	return &connection{Connection: conn, slots: make(chan struct{}, max(1, conn.Config.ChannelMax-1))}, nil
}

// connection gives each publish in progress its own channel, so that a failure can be attributed
// to the right message. In two cases, the broker identifies only the channel:
//   - A message is unroutable. The broker sends it back without its delivery tag.
//   - A publish causes an error, such as a missing exchange. The broker closes the whole channel.
type connection struct {
	*amqp091.Connection

	// slots is a semaphore that keeps the number of channels within the broker's limit.
	slots chan struct{}
	mu    sync.Mutex
	idle  []*channel
}

func (c *connection) Ping() error {
	ch, err := c.Channel()
	if err != nil {
		return err
	}
	return ch.Close()
}

func (c *connection) Close() { _ = c.Connection.Close() }

func (c *connection) publish(ctx context.Context, r route, p *amqp091.Publishing) error {
	select {
	case c.slots <- struct{}{}:
		defer func() { <-c.slots }()
	case <-ctx.Done():
		return ctx.Err()
	}
	ch, err := c.acquire()
	if err != nil {
		return fmt.Errorf("open a channel: %w", err)
	}
	reusable, err := ch.publish(ctx, r, p)
	if !reusable {
		_ = ch.Close()
		return err
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.idle = append(c.idle, ch)
	return err
}

// acquire returns an idle channel or opens one.
func (c *connection) acquire() (*channel, error) {
	c.mu.Lock()
	for len(c.idle) > 0 {
		ch := c.idle[len(c.idle)-1]
		c.idle = c.idle[:len(c.idle)-1]
		if !ch.IsClosed() {
			c.mu.Unlock()
			return ch, nil
		}
	}
	c.mu.Unlock()
	ch, err := c.Channel()
	if err != nil {
		return nil, err
	}
	out := &channel{ch, ch.NotifyReturn(make(chan amqp091.Return, 1)), ch.NotifyClose(make(chan *amqp091.Error, 1))}
	return out, ch.Confirm(false)
}

// channel is an AMQP channel in confirm mode.
type channel struct {
	*amqp091.Channel

	returned <-chan amqp091.Return
	closed   <-chan *amqp091.Error
}

// publish sends one message. reusable is true if the broker has responded to the message and the
// channel can be used for another publish.
func (ch *channel) publish(ctx context.Context, r route, p *amqp091.Publishing) (reusable bool, _ error) {
	const mandatory, immediate = true, false
	confirmation, err := ch.PublishWithDeferredConfirmWithContext(ctx, r.exchange, r.key, mandatory, immediate, *p)
	if err != nil {
		return false, err
	}
	acked, err := confirmation.WaitContext(ctx)
	switch {
	case err != nil:
		return false, err
	case !acked && ch.IsClosed():
		return false, classify(r, closeReason(ch.closed))
	}
	// RabbitMQ confirms even an unroutable message, but it sends the message back (basic.return)
	// before the confirmation.
	select {
	case returned, ok := <-ch.returned:
		if ok {
			return true, &relay.SendError{Err: fmt.Errorf("%v: the broker returned the message (%s); bind a queue to the exchange", r, returned.ReplyText), Unroutable: true}
		}
	default:
	}
	if !acked {
		return true, &relay.SendError{Err: fmt.Errorf("%v: the broker refused the message; a queue may be full or unavailable", r)}
	}
	return true, nil
}

// classify converts the error that closed a channel during a publish into the result of Send. The
// result tells the relay whether to dead-letter the message or retry it.
func classify(r route, closed *amqp091.Error) error {
	err := new(*closed)
	err.Reason, _, _ = strings.Cut(err.Reason, " '") // the broker quotes the rendered names (A12)
	switch {
	case err.Code == amqp091.PreconditionFailed && strings.Contains(err.Reason, "message size"):
		return deadLetter(relay.CodeTooLarge, "%v: %w", r, err)
	case err.Server && err.Recover: // only the channel was closed, so the broker is available
		return &relay.SendError{Err: fmt.Errorf("%v: %w", r, err), Unroutable: err.Code == amqp091.NotFound}
	default:
		return err
	}
}
