package drive

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go"
)

// natsShape is the load generator for a NATS JetStream work queue. A message counts as completed
// once the consumer has acknowledged it and the server has confirmed the ack ("double ack").
type natsShape struct {
	spec   Spec
	conn   *nats.Conn
	stream nats.JetStreamContext
	bodies *bodies
}

const (
	natsCallers = 8
	natsBatch   = 100
	natsSubject = "bench"
	natsStream  = "BENCH"
	// natsTimeout is the timeout of NATS requests. It is also the time after which the server
	// redelivers an unacknowledged message.
	natsTimeout = 30 * time.Second
)

func (n natsShape) open(_ context.Context, s Spec) (load, error) {
	n.spec, n.bodies = s, newBodies(s.Payload, nil)
	var err error
	if n.conn, err = nats.Connect(s.Server); err != nil {
		return nil, fmt.Errorf("nats: %w", err)
	}
	n.stream, err = n.conn.JetStream(nats.PublishAsyncMaxPending(natsCallers*natsBatch*2), nats.MaxWait(natsTimeout))
	if err != nil {
		return nil, fmt.Errorf("nats: %w", err)
	}
	// AddStream and AddConsumer do nothing if an earlier client process already created the stream
	// and consumer.
	_, err = n.stream.AddStream(&nats.StreamConfig{Name: natsStream, Subjects: []string{natsSubject}, Storage: nats.FileStorage, Retention: nats.WorkQueuePolicy})
	if err != nil {
		return nil, fmt.Errorf("nats: %w", err)
	}
	_, err = n.stream.AddConsumer(natsStream, &nats.ConsumerConfig{Durable: natsSubject, AckPolicy: nats.AckExplicitPolicy, AckWait: natsTimeout, MaxAckPending: 100_000, MaxWaiting: 512})
	if err != nil {
		return nil, fmt.Errorf("nats: %w", err)
	}
	return &n, nil
}

func (n *natsShape) close() { n.conn.Close() }

func (n *natsShape) fill(_ context.Context, count int) error {
	for ; count > 0; count -= natsBatch {
		if err := n.publish(min(count, natsBatch)); err != nil {
			return err
		}
	}
	return nil
}

// publish sends a batch and waits until all of it is acknowledged.
func (n *natsShape) publish(count int) error {
	futures := make([]nats.PubAckFuture, count)
	for i := range futures {
		var err error
		if futures[i], err = n.stream.PublishAsync(natsSubject, n.bodies.bytes()); err != nil {
			return fmt.Errorf("nats: publish: %w", err)
		}
	}
	for _, f := range futures {
		select {
		case <-f.Ok():
		case err := <-f.Err():
			return fmt.Errorf("nats: publish: %w", err)
		}
	}
	return nil
}

func (n *natsShape) cycle(ctx context.Context, m *Meter) error {
	return runGroup(ctx, natsCallers, func(ctx context.Context, _ int) error {
		pull, err := n.stream.PullSubscribe(natsSubject, natsSubject, nats.Bind(natsStream, natsSubject))
		if err != nil {
			return fmt.Errorf("nats: subscribe: %w", err)
		}
		// Receive the server's replies to all acks on one subscription, so that a batch of acks can
		// be sent without waiting for each reply.
		inbox := nats.NewInbox()
		confirmed, err := n.conn.SubscribeSync(inbox)
		if err != nil {
			return fmt.Errorf("nats: subscribe: %w", err)
		}
		for ctx.Err() == nil {
			start := time.Now()
			if err := n.publish(natsBatch); err != nil {
				return err
			}
			m.Took(StepEnqueue, start)
			for left := natsBatch; left > 0 && ctx.Err() == nil; {
				start = time.Now()
				messages, err := pull.Fetch(left, nats.MaxWait(natsTimeout))
				if err != nil && !errors.Is(err, nats.ErrTimeout) {
					return fmt.Errorf("nats: fetch: %w", err)
				}
				m.Took(StepClaim, start)
				start = time.Now()
				for _, message := range messages {
					if err := n.conn.PublishRequest(message.Reply, inbox, []byte("+ACK")); err != nil {
						return fmt.Errorf("nats: ack: %w", err)
					}
				}
				for range messages {
					if _, err := confirmed.NextMsg(natsTimeout); err != nil {
						return fmt.Errorf("nats: confirm ack: %w", err)
					}
				}
				m.Took(StepComplete, start)
				m.Done(len(messages))
				left -= len(messages)
			}
		}
		return nil
	})
}
