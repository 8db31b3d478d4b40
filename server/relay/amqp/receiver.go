package amqp

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"

	amqp091 "github.com/rabbitmq/amqp091-go"

	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/internal/link"
)

// receiver consumes an existing RabbitMQ queue.
type receiver struct {
	Endpoint endpoint `yaml:",inline"`
	// Required. The RabbitMQ queue. To choose the QueueBox queue, set `queue` outside the `amqp` block.
	Queue string `yaml:"queue"`
	// The maximum number of unacknowledged messages that a replica holds in memory, up to 65535.
	Prefetch int `yaml:"prefetch" default:"256"`
}

func newReceiver(s *relay.Section) (relay.Receiver, error) {
	r := &receiver{}
	if err := s.Decode(r); err != nil {
		return nil, err
	}
	switch {
	case r.Queue == "" || !isShortString(r.Queue):
		return nil, s.Errorf("queue", "want the name of a RabbitMQ queue, 1 to %d bytes long", maxShortString)
	case r.Prefetch < 1 || r.Prefetch > math.MaxUint16:
		return nil, s.Errorf("prefetch", "is %d; use 1 to %d", r.Prefetch, math.MaxUint16)
	}
	return r, r.Endpoint.init(s)
}

func (r *receiver) Consume(ctx context.Context, s *relay.Source) error {
	dial, abort := link.NewDialer(ctx)
	defer abort()
	conn, err := r.Endpoint.connect(dial)
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer conn.Close() //nolint:errcheck // the broker redelivers what was not acknowledged
	for err == nil {
		err = r.consume(ctx, conn, s)
	}
	return fmt.Errorf("consume queue %q: %w", r.Queue, err)
}

// consume stores the messages of one subscription. A quorum queue discards a message that has been
// returned too often, so consume asks only for as many messages as it can store. It returns nil
// when there is room for a larger subscription.
func (r *receiver) consume(ctx context.Context, conn *amqp091.Connection, s *relay.Source) error {
	prefetch := s.AwaitRoom(ctx, r.Prefetch)
	if prefetch == 0 {
		return ctx.Err()
	}

	ch, err := conn.Channel()
	if err != nil {
		return fmt.Errorf("open a channel: %w", err)
	}
	// Close the channel before the connection, so that the broker processes the last acknowledgement.
	defer ch.Close() //nolint:errcheck // the broker redelivers what was not acknowledged
	closed := ch.NotifyClose(make(chan *amqp091.Error, 1))

	if err := ch.Qos(prefetch, 0, false); err != nil {
		return err
	}
	const (
		autoAck   = false
		exclusive = false
		noLocal   = false
		noWait    = false
	)
	deliveries, err := ch.Consume(r.Queue, "queuebox", autoAck, exclusive, noLocal, noWait, nil)
	if err != nil {
		return err
	}
	s.Connected()

	// Copy the deliveries to a buffered channel, so that all those that have arrived can be stored in
	// one batch. The library's own Go channel is unbuffered. The prefetch limit ensures that the
	// copying never blocks.
	arrived := make(chan *amqp091.Delivery, r.Prefetch)
	go func() {
		defer close(arrived)
		for d := range deliveries {
			arrived <- &d
		}
	}()

	for ctx.Err() == nil {
		var last *amqp091.Delivery
		select {
		case last = <-arrived:
		case <-ctx.Done():
			return ctx.Err()
		}
		switch {
		case ch.IsClosed(): // the broker will redeliver the buffered messages
			return closeReason(closed)
		case last == nil:
			return errors.New("the broker canceled the consumer; the queue was deleted or is unavailable")
		}

		events := []relay.Event{eventOf(last)}
		for range len(arrived) {
			last = <-arrived
			events = append(events, eventOf(last))
		}
		if err := s.Store(ctx, events); err != nil {
			return err
		}

		const multiple = true
		if err := last.Ack(multiple); err != nil && !ch.IsClosed() {
			return err
		}

		if larger := min(2*prefetch, r.Prefetch); larger > prefetch && s.AwaitRoom(ctx, larger) == larger {
			return nil
		}
	}
	return ctx.Err()
}

// eventOf converts a delivery to an event. The optional message-id property becomes the event's
// BrokerID, which the relay can use for deduplication.
func eventOf(d *amqp091.Delivery) relay.Event {
	headers := make(map[string]string, len(d.Headers)+1)
	if d.CorrelationId != "" {
		headers["x-correlation-id"] = d.CorrelationId
	}
	// If two header names differ only in case, the later one overwrites the earlier. Sort the names
	// so that a redelivery produces the same result.
	for _, original := range slices.Sorted(maps.Keys(d.Headers)) {
		name := strings.ToLower(original)
		// The CloudEvents binding for AMQP permits both "cloudEvents:" and "cloudEvents_" as the
		// prefix.
		if attribute, ok := strings.CutPrefix(name, "cloudevents:"); ok {
			name = "cloudevents_" + attribute
		}
		headers[name] = textOf(d.Headers[original])
	}
	relay.SetEnvelope(headers, envelopeOf(d))
	if d.ContentEncoding != "" {
		headers["content-encoding"] = d.ContentEncoding
	}
	return relay.Event{Body: d.Body, ContentType: cmp.Or(d.ContentType, headers["content-type"]), Headers: headers, Topic: d.RoutingKey, BrokerID: d.MessageId}
}
