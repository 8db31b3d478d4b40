package kafka

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync"
	"time"

	"github.com/twmb/franz-go/pkg/kerr"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/queuebox/queuebox/server/relay"
)

const (
	// fetchBytes limits the size of a fetch response. The client buffers one response per broker.
	// Kafka exceeds the limit only if a single record batch is larger.
	fetchBytes = 2 << 20
	// maxDecompressedBytes limits one batch after decompression.
	maxDecompressedBytes = 256 << 20
	// pollRecords is the largest number of records for one call to Store.
	pollRecords = 500
	// leaveTimeout limits the time to commit the final offsets and leave the consumer group, in case
	// Kafka is unreachable.
	leaveTimeout = 2 * time.Second
)

type consumer struct {
	opts   []kgo.Opt
	group  string
	topics []string
}

type consumerSpec struct {
	Cluster clusterSpec `yaml:",inline"`
	// Required. The topics to read.
	Topics []string `yaml:"topics"`
	// Required. The consumer group. QueueBox replicas divide the partitions among themselves. Give each
	// source its own group.
	Group string `yaml:"group"`
	// How long Kafka waits for a failed QueueBox replica before it reassigns the partitions. By
	// default, brokers accept 6 s to 30 min.
	SessionTimeout time.Duration `yaml:"session-timeout" default:"30s"`
}

func newConsumer(s *relay.Section) (relay.Receiver, error) {
	var spec consumerSpec
	if err := s.Decode(&spec); err != nil {
		return nil, err
	}

	opts, err := spec.Cluster.options(s)
	switch {
	case err != nil:
		return nil, err
	case len(spec.Topics) == 0:
		return nil, s.Errorf("topics", "is required; list at least one topic")
	case spec.Group == "":
		return nil, s.Errorf("group", "is required; name a consumer group that only this source uses")
	case spec.SessionTimeout < time.Second || spec.SessionTimeout > time.Hour:
		return nil, s.Errorf("session-timeout", "is %v; use a duration from 1s to 1h", spec.SessionTimeout)
	}
	for i, topic := range spec.Topics {
		if err := checkTopic(topic); err != nil {
			return nil, s.Errorf(fmt.Sprintf("topics[%d]", i), "%q %w", topic, err)
		}
	}

	return &consumer{group: spec.Group, topics: spec.Topics, opts: append(opts,
		kgo.ConsumerGroup(spec.Group), kgo.ConsumeTopics(spec.Topics...),
		kgo.ConsumeStartOffset(kgo.NewOffset().AtStart()), kgo.FetchIsolationLevel(kgo.ReadCommitted()),
		kgo.SessionTimeout(spec.SessionTimeout), kgo.HeartbeatInterval(min(spec.SessionTimeout/3, 3*time.Second)),
		kgo.FetchMaxBytes(fetchBytes), kgo.MaxDecompressBatchBytes(maxDecompressedBytes),
		// Keep fetches short, because the client does not read a newly assigned partition until the
		// fetch in progress returns.
		kgo.FetchMaxWait(time.Second),
		// Commit the offsets of transaction markers too, so that their deletion does not look like a loss.
		kgo.KeepControlRecords(),
		kgo.KeepRetryableFetchErrors(), // makes PollRecords report a missing topic
		// Commit only the offsets that Consume passes to MarkCommitRecords after storing the records.
		// The client commits those offsets every second, on a rebalance and in Close.
		kgo.AutoCommitMarks(), kgo.AutoCommitInterval(time.Second),
	)}, nil
}

// Consume implements [relay.Consumer].
//
// A rebalance does not wait for Store, which may be blocked for as long as the database is down.
// The previous and the new owner of a partition can therefore store the same records. Each owner
// stores them in order, and the idempotency key discards the second copy, so the queue has each
// record once and in order.
func (c *consumer) Consume(ctx context.Context, s *relay.Source) error {
	report := func(err error) {
		if err != nil && ctx.Err() == nil && !errors.Is(err, context.Canceled) {
			s.ReportError(ctx, err)
		}
	}
	w := &watcher{source: s, next: map[partition]int64{}}
	onConnect := func(err error) {
		report(err)
		if err != nil {
			w.connectErr.Store(&err)
		}
	}

	// The client must outlive ctx, because client.Close commits the final offsets after ctx ends.
	clientCtx, abort := context.WithCancel(context.WithoutCancel(ctx))
	defer abort()
	client, err := kgo.NewClient(append(slices.Clone(c.opts), kgo.WithContext(clientCtx), kgo.WithHooks(connectHook(onConnect)), kgo.OnOffsetsFetched(w.assigned),
		kgo.AutoCommitCallback(func(_ *kgo.Client, _ *kmsg.OffsetCommitRequest, res *kmsg.OffsetCommitResponse, err error) {
			if err := commitError(res, err); err != nil {
				report(fmt.Errorf("commit offsets: %w", err))
			}
		}))...)
	if err != nil {
		return err
	}
	defer func() {
		defer time.AfterFunc(leaveTimeout, abort).Stop()
		client.Close()
	}()

	var wg sync.WaitGroup
	defer wg.Wait()
	watching, stop := context.WithCancel(ctx)
	defer stop()
	wg.Go(func() { w.run(watching, client, c.group, c.topics) })

	for {
		fetches := client.PollRecords(ctx, pollRecords)
		if ctx.Err() != nil {
			return ctx.Err()
		}

		for _, failure := range fetches.Errors() {
			err := failure.Err
			if failure.Topic != "" {
				err = fmt.Errorf("fetch from topic %s: %w", failure.Topic, err)
			}
			if errors.Is(err, kerr.UnknownTopicID) {
				// The topic was recreated, and this client cannot read the new topic. Return, so that the
				// relay calls Consume again and a new client is created.
				return err
			}
			if loss, ok := errors.AsType[*kgo.ErrDataLoss](err); ok {
				s.Skipped(ctx, loss.Error())
			} else {
				w.doubts.Store(2)
				s.Disconnected(ctx, err)
			}
		}

		fetches.EachPartition(func(p kgo.FetchTopicPartition) {
			if n := len(p.Records); n > 0 {
				w.advance(ctx, partition{p.Topic, p.Partition}, min(p.LogStartOffset, p.Records[0].Offset), p.Records[n-1].Offset+1)
			}
		})

		records := fetches.Records()
		events := make([]relay.Event, 0, len(records))
		for _, r := range records {
			if !r.Attrs.IsControl() {
				events = append(events, eventOf(r))
			}
		}
		if err := s.Store(ctx, events); err != nil {
			return err
		}
		client.MarkCommitRecords(records...)
	}
}

// commitError returns the error of an offset commit: err if the request failed, or otherwise the
// first partition error in res, if any.
func commitError(res *kmsg.OffsetCommitResponse, err error) error {
	if err != nil {
		return err
	}
	for _, topic := range res.Topics {
		for _, partition := range topic.Partitions {
			if err := kerr.ErrorForCode(partition.ErrorCode); err != nil {
				return err
			}
		}
	}
	return nil
}

func eventOf(r *kgo.Record) relay.Event {
	headers := make(map[string]string, len(r.Headers))
	for _, h := range r.Headers {
		relay.AddHeader(headers, h.Key, string(h.Value))
	}
	var timestamp string
	if r.Timestamp.UnixMilli() >= 0 { // -1 means that the record has none
		timestamp = r.Timestamp.UTC().Format(time.RFC3339Nano)
	}
	relay.SetEnvelope(headers, map[string]string{
		"kafka-topic":     r.Topic,
		"kafka-partition": strconv.Itoa(int(r.Partition)),
		"kafka-offset":    strconv.FormatInt(r.Offset, 10),
		timestampHeader:   timestamp,
	})
	return relay.Event{
		Body: r.Value, ContentType: headers[contentTypeHeader], Headers: headers, Topic: r.Topic, Key: string(r.Key),
		EmptyKey: r.Key != nil && len(r.Key) == 0, Tombstone: r.Value == nil,
		// Offsets restart at zero when a topic is recreated. Include the timestamp in the id, so that a
		// new record is not discarded as a duplicate of an old one.
		BrokerID: fmt.Sprintf("%s/%d/%d/%d", r.Topic, r.Partition, r.Offset, r.Timestamp.UnixMilli()),
	}
}
