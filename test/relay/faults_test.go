package relay

import (
	"fmt"
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/stretchr/testify/require"
	"github.com/twmb/franz-go/pkg/kadm"
	"github.com/twmb/franz-go/pkg/kgo"

	queueboxv1 "github.com/queuebox/queuebox/gen/queuebox/v1"
	"github.com/queuebox/queuebox/test/e2e"
	"github.com/queuebox/queuebox/test/testutil/dbserver"
)

const connectedMetric = "queuebox_inbox_source_connected"

// skipped returns the finding of a queue about skipped data, or "".
func (r *replica) skipped(t *testing.T, queue string) string {
	t.Helper()
	out, err := r.client.Admin.ExplainQueue(t.Context(), &queueboxv1.ExplainQueueRequest{Queue: queue})
	require.NoError(t, err)
	for _, f := range out.GetFindings() {
		if f.GetCause() == queueboxv1.QueueCause_QUEUE_CAUSE_SOURCE_SKIPPED_DATA {
			return f.GetDescription()
		}
	}
	return ""
}

func (r *replica) awaitSkipped(t *testing.T, queue, text string) {
	t.Helper()
	eventually(t, "a finding that says "+text, func() bool { return strings.Contains(r.skipped(t, queue), text) })
}

func (r *replica) awaitConnected(t *testing.T, want int) {
	t.Helper()
	eventually(t, fmt.Sprint(want, " connected sources"), func() bool { return r.count(t, connectedMetric) == want })
}

// The Kafka client reconnects without telling its user.
func TestM10IdleKafkaSourceNoticesAnOutageAndItsEnd(t *testing.T) {
	k := newTopicFixture(t, 1)
	r := startReplica(t, e2e.SQLite(t).URL, k.source())
	r.awaitConnected(t, 1)
	resume := dbserver.Suspend(t, k.broker.Pid())
	r.awaitConnected(t, 0)
	resume()
	r.awaitConnected(t, 1)
}

func TestM10SourceWithoutItsTopicQueueOrStreamIsDisconnected(t *testing.T) {
	t.Parallel()
	k, q, n := newTopicFixture(t, 1), newAMQPQueue(t), newNATSFixture(t, natsBroker.get(t))
	r := startReplica(t, e2e.SQLite(t).URL, strings.TrimSuffix(k.source(), "}")+
		fmt.Sprintf(", amqp: {amqp: {%s, queue: %s}}, nats: {%s}}", q.login, q.name, n.source("in", "")))
	r.awaitConnected(t, 3)
	_, err := k.admin.DeleteTopic(t.Context(), k.name)
	require.NoError(t, err)
	_, err = q.ch.QueueDelete(q.name, false, false, false)
	require.NoError(t, err)
	require.NoError(t, n.js.DeleteStream(t.Context(), n.name))
	r.awaitConnected(t, 0)
	k.create(t, 1)
	q.declare(t)
	n.create(t)
	r.awaitConnected(t, 3)
}

func TestM10KafkaDeletesUnreadRecords(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		// While QueueBox is down, unread records are produced and deleted, and later ones are kept.
		unread, later int
		want          string
	}{
		"some records":              {2, 1, "offsets 2 to 4 "},
		"every record":              {2, 0, "offsets 2 to 4 "},
		"only a transaction marker": {0, 1, ""},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			k := newTopicFixture(t, 1)
			producer := k.client(t, kgo.TransactionalID(k.name))
			// transact writes n records and a marker, and returns the offset after the marker.
			transact := func(n int) (end int64) {
				require.NoError(t, producer.BeginTransaction())
				for range n {
					record, err := producer.ProduceSync(t.Context(), kgo.StringRecord("x")).First()
					require.NoError(t, err)
					end = record.Offset + 2
				}
				require.NoError(t, producer.EndTransaction(t.Context(), kgo.TryCommit))
				return end
			}
			transact(1)
			r := startReplica(t, e2e.SQLite(t).URL, k.source())
			r.await(t, 1, inboxMetric, `status="stored"`)
			eventually(t, "the commit of the marker", func() bool { return k.committed(t)[0] == 2 })
			r.stop(t)

			start, cut := max(2, transact(c.unread)), kadm.Offsets{}
			transact(c.later)
			cut.AddOffset(k.name, 0, start, -1)
			eventually(t, "the deletion", func() bool { // markers are written in the background
				deleted, err := k.admin.DeleteRecords(t.Context(), cut)
				return err == nil && deleted.Error() == nil
			})
			r.Restart()
			r.client = r.Client(t)
			r.await(t, c.later, inboxMetric, `status="stored"`)
			if r.awaitSkipped(t, "in", c.want); c.want == "" {
				require.Empty(t, r.skipped(t, "in"))
			}
			eventually(t, "a commit after the loss", func() bool { return k.committed(t)[0] >= start })
		})
	}
}

func TestM10JetStreamRemovesUnreadMessages(t *testing.T) {
	t.Parallel()
	js, config, sources := newNATSFixture(t, natsBroker.get(t)).js, "sources:\n", map[string]*natsFixture{}
	for name, stream := range map[string]jetstream.StreamConfig{
		"purged": {}, "limited": {MaxMsgs: 1}, "intact": {}, "filtered": {}, "compacted": {MaxMsgsPerSubject: 1},
	} {
		f := &natsFixture{broker: natsBroker.get(t), js: js, name: uniqueName()}
		stream.Name, stream.Subjects = f.name, []string{f.name, f.name + ".other"}
		var err error
		f.Stream, err = js.CreateStream(t.Context(), stream)
		require.NoError(t, err)
		if name == "filtered" {
			_, err = f.CreateConsumer(t.Context(), jetstream.ConsumerConfig{Durable: "in", FilterSubject: f.name})
			require.NoError(t, err)
		}
		// Messages that were removed before the source existed are not its loss.
		f.publish(t, "old")
		require.NoError(t, f.Purge(t.Context()))
		f.publish(t, "first")
		sources[name], config = f, config+fmt.Sprintf("  %s: {%s}\n", name, f.source("in", ""))
	}
	r := startReplica(t, e2e.SQLite(t).URL, config)
	r.await(t, len(sources), inboxMetric, `status="stored"`)
	r.stop(t)
	for _, f := range sources {
		_, err := js.Publish(t.Context(), f.name+".other", nil)
		require.NoError(t, err)
		f.publish(t, "second")
		f.publish(t, "third")
	}
	require.NoError(t, sources["purged"].Purge(t.Context()))
	r.Restart()
	r.client = r.Client(t)
	r.awaitSkipped(t, "purged", "at least 3 of the messages")
	r.awaitSkipped(t, "limited", "at least 2 of the messages")
	for _, name := range []string{"intact", "filtered", "compacted"} {
		require.Empty(t, r.skipped(t, name), name)
	}
}
