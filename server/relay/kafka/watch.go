package kafka

import (
	"cmp"
	"context"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"
	"github.com/twmb/franz-go/pkg/kmsg"

	"github.com/queuebox/queuebox/internal/retry"
	"github.com/queuebox/queuebox/server/relay"
)

// watcher finds what the client library handles silently: lost connections, and offsets that Kafka
// has deleted.
type watcher struct {
	source *relay.Source
	// doubts is the number of probes that must succeed before the source counts as connected. A
	// probe can succeed although fetches fail, for example without the permission to read.
	doubts atomic.Int32
	// connectErr explains a probe that times out while the client retries.
	connectErr atomic.Pointer[error]

	mu   sync.Mutex
	next map[partition]int64 // the offset after the last record that was read or committed
}

type partition struct {
	topic string
	id    int32
}

// assigned receives the group's committed offsets of newly assigned partitions.
func (w *watcher) assigned(_ context.Context, _ *kgo.Client, res *kmsg.OffsetFetchResponse) error {
	w.mu.Lock()
	defer w.mu.Unlock()
	for _, t := range res.Topics {
		for _, p := range t.Partitions {
			w.next[partition{t.Topic, p.Partition}] = p.Offset // -1 if there is none
		}
	}
	return nil
}

// advance records that the source continues at next, and reports whether Kafka has deleted unread
// records before start. Compaction and transactions leave gaps too, but do not move a log's start.
func (w *watcher) advance(ctx context.Context, p partition, start, next int64) (skipped bool) {
	w.mu.Lock()
	defer w.mu.Unlock()
	expected, known := w.next[p]
	if skipped = known && 0 <= expected && expected < start; skipped {
		w.source.Skipped(ctx, fmt.Sprintf("Kafka deleted offsets %d to %d of topic %s, partition %d, before they were read", expected, start-1, p.topic, p.id))
	}
	w.next[p] = max(expected, next)
	return skipped
}

// run probes the partitions' leaders and the group's coordinator until ctx ends.
func (w *watcher) run(ctx context.Context, client *kgo.Client, group string, topics []string) {
	for wait := time.Duration(0); retry.Sleep(ctx, wait) == nil; wait = relay.ProbeInterval {
		starts, err := w.probe(ctx, kadm.NewClient(client), group, topics)
		if err != nil && ctx.Err() == nil {
			w.source.Disconnected(ctx, err)
		} else if err == nil && w.doubts.Add(-1) < 0 {
			w.source.Connected()
		}
		// No fetch reveals a deletion that has emptied a partition. Commit the new start, so that the
		// loss is reported only once. Buffered records may precede it.
		for topic, assigned := range client.CommittedOffsets() {
			for id := range assigned {
				if o, ok := starts.Lookup(topic, id); ok && client.BufferedFetchRecords() == 0 && w.advance(ctx, partition{topic, id}, o.Offset, o.Offset) {
					client.MarkCommitOffsets(map[string]map[int32]kgo.EpochOffset{topic: {id: {Epoch: o.LeaderEpoch, Offset: o.Offset}}})
				}
			}
		}
	}
}

func (w *watcher) probe(ctx context.Context, admin *kadm.Client, group string, topics []string) (kadm.ListedOffsets, error) {
	ctx, cancel := context.WithTimeout(ctx, relay.ProbeInterval)
	defer cancel()
	starts, err := admin.ListStartOffsets(ctx, topics...)
	starts.Each(func(o kadm.ListedOffset) {
		if o.Err != nil {
			err = cmp.Or(err, fmt.Errorf("topic %s: %w", o.Topic, o.Err))
		}
	})
	if err == nil {
		_, err = admin.FetchOffsets(ctx, group)
	}
	cause := w.connectErr.Swap(nil)
	if err != nil && ctx.Err() != nil {
		err = *cmp.Or(cause, new(fmt.Errorf("no answer within %v: %w", relay.ProbeInterval, err)))
	}
	return starts, err
}
