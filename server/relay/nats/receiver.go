package nats

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/relay"
	"github.com/queuebox/queuebox/server/relay/internal/link"
)

const defaultAckWait = 30 * time.Second

// receiver reads a stream through a durable pull consumer.
type receiver struct {
	Endpoint endpoint `yaml:",inline"`
	// Required. The stream.
	Stream string `yaml:"stream"`
	// Required. The durable pull consumer, which all replicas share. If it is missing, QueueBox creates
	// one that reads the whole stream. To filter subjects or start elsewhere, create the consumer
	// yourself.
	Consumer string `yaml:"consumer"`
	// The maximum number of unacknowledged messages of the consumer, across all replicas. With `1`, the
	// source stores messages in the stream's order, but only one per database transaction. A value such
	// as `256` is much faster and does not keep order.
	// Default: An existing consumer's value, otherwise `1`.
	MaxAckPending int `yaml:"max-ack-pending"`
	// How long NATS waits before it redelivers the messages that a failed QueueBox replica had
	// received.
	// Default: An existing consumer's value, otherwise `30s`.
	AckWait time.Duration `yaml:"ack-wait"`
}

func newReceiver(s *relay.Section) (relay.Receiver, error) {
	r := &receiver{}
	if err := s.Decode(r); err != nil {
		return nil, err
	}
	const wantName = `want a name without whitespace, ".", "*", ">" or slashes`
	switch {
	case !isName(r.Stream):
		return nil, s.Errorf("stream", wantName)
	case !isName(r.Consumer):
		return nil, s.Errorf("consumer", wantName)
	case r.MaxAckPending < 0:
		return nil, s.Errorf("max-ack-pending", "is %d; use 1 or more", r.MaxAckPending)
	case r.AckWait != 0 && r.AckWait < 100*time.Millisecond:
		return nil, s.Errorf("ack-wait", "is %v; use 100ms or more", r.AckWait)
	}
	return r, r.Endpoint.init(s)
}

func isName(s string) bool {
	return s != "" && !strings.ContainsAny(s, `.*>/\`) && !strings.ContainsFunc(s, isBlank)
}

func (r *receiver) Consume(ctx context.Context, s *relay.Source) error {
	dial, abort := link.NewDialer(ctx)
	defer abort()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	onError := func(err error) {
		if !errors.Is(err, nats.ErrPermissionViolation) || !strings.Contains(err.Error(), streamInfoSubject) {
			fail(err)
		}
	}

	conn, err := r.Endpoint.connect(dial, onError, func() { fail(nats.ErrConnectionClosed) })
	if err != nil {
		return fmt.Errorf("connect: %w", err)
	}
	defer conn.Close()
	// The flush makes the server read the last acknowledgements before the socket is closed.
	defer conn.FlushTimeout(link.Grace) //nolint:errcheck // the server redelivers what was not acknowledged

	js, err := jetstream.New(conn)
	if err != nil {
		return err
	}

	consumer, err := r.open(ctx, js)
	if err == nil {
		info := *consumer.CachedInfo()
		w := &watcher{js: js, source: s, stream: r.Stream, consumer: r.Consumer}
		var watching sync.WaitGroup
		watching.Go(func() { w.run(ctx, &info) })
		err = consume(ctx, fail, consumer, s, w)
		fail(err)
		watching.Wait()
	}
	return fmt.Errorf("consumer %q of stream %q: %w", r.Consumer, r.Stream, cmp.Or(context.Cause(ctx), err))
}

// open returns the JetStream consumer named r.Consumer, creating it if necessary. If the consumer
// already exists, open updates it with the configured options.
func (r *receiver) open(ctx context.Context, js jetstream.JetStream) (jetstream.Consumer, error) {
	consumer, err := js.Consumer(ctx, r.Stream, r.Consumer)
	if errors.Is(err, jetstream.ErrConsumerNotFound) {
		// By default, allow only one unacknowledged message, so that a later message cannot overtake
		// one that is redelivered.
		return js.CreateConsumer(ctx, r.Stream, jetstream.ConsumerConfig{
			Durable: r.Consumer, AckPolicy: jetstream.AckExplicitPolicy,
			MaxAckPending: cmp.Or(r.MaxAckPending, 1), AckWait: cmp.Or(r.AckWait, defaultAckWait),
		})
	} else if err != nil {
		return nil, err
	}

	existing := consumer.CachedInfo().Config
	want := existing
	want.MaxAckPending = cmp.Or(r.MaxAckPending, want.MaxAckPending)
	want.AckWait = cmp.Or(r.AckWait, want.AckWait)
	switch {
	case want.AckPolicy != jetstream.AckExplicitPolicy:
		// With AckAll, an acknowledgement also covers all earlier messages. One QueueBox replica could
		// then acknowledge messages that another replica has not stored yet.
		return nil, fmt.Errorf("its ack policy %v can lose messages; use a consumer with explicit acks", want.AckPolicy)
	case want.MaxDeliver > 0:
		return nil, fmt.Errorf("it drops a message after %d deliveries; use a consumer without max_deliver", want.MaxDeliver)
	case want.HeadersOnly:
		return nil, errors.New("it omits message bodies; use a consumer without headers_only")
	case want.MaxAckPending <= 0:
		return nil, errors.New("it does not limit pending acks, so memory use would be unbounded; set max-ack-pending")
	case want.MaxAckPending != existing.MaxAckPending || want.AckWait != existing.AckWait:
		return js.UpdateConsumer(ctx, r.Stream, want)
	}
	return consumer, nil
}

// consume stores the consumer's messages in s and acknowledges them, until ctx ends or an error
// occurs. It calls fail with any asynchronous error from the subscription.
func consume(ctx context.Context, fail context.CancelCauseFunc, consumer jetstream.Consumer, s *relay.Source, w *watcher) error {
	config := consumer.CachedInfo().Config
	held := &unacked{arrived: make(chan struct{}, 1), maxPending: config.MaxAckPending}
	receive := func(m jetstream.Msg) {
		if !held.add(m) {
			s.PossiblySkipped(ctx, "NATS removes the messages of stream "+w.stream+" faster than the source can store them")
		}
	}
	subscription, err := consumer.Consume(receive,
		jetstream.PullMaxMessages(cmp.Or(config.MaxRequestBatch, jetstream.DefaultMaxMessages)),
		jetstream.PullExpiry(min(cmp.Or(config.MaxRequestExpires, jetstream.DefaultExpires), jetstream.DefaultExpires)),
		jetstream.ConsumeErrHandler(func(_ jetstream.ConsumeContext, err error) { fail(err) }))
	if err != nil {
		return err
	}

	defer func() {
		held.release(subscription)
		final, cancel := context.WithTimeout(context.WithoutCancel(ctx), link.Grace/2)
		defer cancel()
		w.reportRemoved(final, held.oldest())
	}()

	s.Connected()
	go w.watchHeld(ctx, held)
	go held.keepInProgress(ctx, slices.Min(append([]time.Duration{config.AckWait}, config.BackOff...)))

	for {
		select {
		case <-held.arrived:
		case <-ctx.Done():
			return ctx.Err()
		}
		if err := storeHeld(ctx, held, s, w); err != nil {
			return err
		}
	}
}

// storeHeld stores and acknowledges the messages that have arrived.
func storeHeld(ctx context.Context, held *unacked, s *relay.Source, w *watcher) (err error) {
	batch := held.list()
	if len(batch) == 0 {
		return nil
	}

	events := make([]relay.Event, len(batch))
	stored := storedBatch{messages: make([]*jetstream.MsgMetadata, len(batch))}
	for i, m := range batch {
		if stored.messages[i], err = m.Metadata(); err != nil {
			return err
		}
		events[i] = eventOf(m, stored.messages[i])
	}
	if err := s.Store(ctx, events); err != nil {
		return err
	}

	arrived := held.list()
	held.remove(len(batch))
	for _, m := range batch {
		if err := m.Ack(); err != nil {
			return err
		}
	}

	// NATS exceeds the limit only after it has removed a pending message, and may have passed over
	// others by then. Later arrivals therefore do not show that the consumer has kept up.
	stored.full = len(arrived) >= held.maxPending
	if stored.newest, err = arrived[min(len(arrived), held.maxPending)-1].Metadata(); err != nil {
		return err
	}

	// The check's round trip overlaps that of the acknowledgement and the next delivery.
	w.checkBatch(ctx, stored)
	return nil
}

// maxHeldBytes limits the memory of the messages beyond the consumer's limit on pending
// acknowledgements. NATS exceeds that limit, because a message that it removes no longer counts.
const maxHeldBytes = 16 << 20

// unacked holds the messages that have been received and not yet stored, in order.
type unacked struct {
	arrived    chan struct{}
	maxPending int

	mu       sync.Mutex
	messages []jetstream.Msg
	bytes    int
}

// sizeOf estimates the memory that a message uses.
func sizeOf(m jetstream.Msg) int {
	const overhead = 1024
	return overhead + (&nats.Msg{Header: m.Headers(), Data: m.Data()}).Size()
}

// add returns false if there is no room for m. NATS then delivers it again, unless it removes it first.
func (u *unacked) add(m jetstream.Msg) bool {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.messages) > 2*u.maxPending && u.bytes > maxHeldBytes {
		return false
	}
	u.messages = append(u.messages, m)
	u.bytes += sizeOf(m)
	select {
	case u.arrived <- struct{}{}:
	default:
	}
	return true
}

// oldest returns the stream's sequence number of the first message, or zero if there is none.
func (u *unacked) oldest() uint64 {
	u.mu.Lock()
	defer u.mu.Unlock()
	if len(u.messages) == 0 {
		return 0
	}
	metadata, err := u.messages[0].Metadata()
	if err != nil {
		return 0
	}
	return metadata.Sequence.Stream
}

func (u *unacked) list() []jetstream.Msg {
	u.mu.Lock()
	defer u.mu.Unlock()
	return slices.Clone(u.messages)
}

// remove forgets the first n messages.
func (u *unacked) remove(n int) {
	u.mu.Lock()
	defer u.mu.Unlock()
	for _, m := range u.messages[:n] {
		u.bytes -= sizeOf(m)
	}
	u.messages = slices.Delete(u.messages, 0, n)
}

// keepInProgress prevents redelivery of the messages in u while the database is slow. Until ctx
// ends, it periodically tells the NATS server that they are still being processed.
func (u *unacked) keepInProgress(ctx context.Context, ackWait time.Duration) {
	for retry.Sleep(ctx, max(ackWait/3, 10*time.Millisecond)) == nil {
		for _, m := range u.list() {
			_ = m.InProgress() // a failure causes at most a redelivery, which is deduplicated
		}
	}
}

// release ends the subscription and negatively acknowledges the messages that were not stored, so
// that the server redelivers them at once instead of after AckWait.
func (u *unacked) release(subscription jetstream.ConsumeContext) {
	closed := subscription.Closed()
	subscription.Drain()
	select {
	case <-closed:
	case <-time.After(link.Grace / 2):
	}
	for _, m := range u.list() {
		_ = m.Nak() // if Nak fails, the server redelivers the message after AckWait
	}
}

func eventOf(m jetstream.Msg, metadata *jetstream.MsgMetadata) relay.Event {
	headers := make(map[string]string, len(m.Headers()))
	// Two header names may differ only in case. Sort them, so that a redelivery has the same result.
	for _, name := range slices.Sorted(maps.Keys(m.Headers())) {
		for _, value := range m.Headers().Values(name) {
			relay.AddHeader(headers, name, value)
		}
	}
	relay.SetEnvelope(headers, map[string]string{
		"jetstream-subject":   m.Subject(),
		"jetstream-stream":    metadata.Stream,
		"jetstream-sequence":  strconv.FormatUint(metadata.Sequence.Stream, 10),
		"jetstream-timestamp": metadata.Timestamp.UTC().Format(time.RFC3339Nano),
	})
	// In the CloudEvents binding for NATS, neither mode needs a Content-Type header.
	contentType := cmp.Or(headers["content-type"], headers["ce-datacontenttype"])
	if contentType == "" && headers["ce-specversion"] == "" && relay.IsCloudEvent(m.Data()) {
		contentType = relay.StructuredType
	}
	return relay.Event{
		Body: m.Data(), ContentType: contentType, Headers: headers, Topic: m.Subject(),
		// Sequence numbers restart when a stream is recreated. Include the timestamp in the id, so that
		// a new message is not discarded as a duplicate of an old one.
		BrokerID: fmt.Sprintf("%s/%d/%d", metadata.Stream, metadata.Sequence.Stream, metadata.Timestamp.UnixNano()),
	}
}
